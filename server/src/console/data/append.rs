//! Appending one event from a form.

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_proto::v1::{AppendRequest, NewEvent};
use axum::http::StatusCode;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::{Answer, Data, Failure, Json, sent};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    stream: String,
    r#type: String,
    /// JSON as it was typed, or nothing.
    data: String,
    /// Random id, so that a form that is sent again is appended once.
    #[serde(deserialize_with = "sent::hex")]
    id: Bytes,
    /// Time since the form was first sent with this id, as in `AppendRequest`.
    #[serde(default)]
    first_sent_ms_ago: u64,
}

/// Says whether the form should be offered.
pub(super) async fn offer(data: Data) -> Answer {
    let pass = data.visitor.check().await.map_err(anabranch_proto::convert::refusal_status)?;
    let may = pass.permissions().is_none_or(|all| all.allow_some(&Verb::Append.on(Streams::ALL)));
    Ok(Json(json!({ "allowed": may && data.takes_appends })))
}

pub(super) async fn append(data: Data, body: Bytes) -> Answer {
    if !data.takes_appends {
        let message = "this console takes no appends; set console-appends = true".into();
        return Err(Failure { code: StatusCode::FORBIDDEN, message });
    }
    let Form { stream, r#type, data: payload, id, first_sent_ms_ago } = sent::read(&body)?;
    if stream.starts_with('$') || r#type.starts_with('$') {
        return Err(Failure::bad(
            "names that begin with $ belong to the store; use its commands".into(),
        ));
    }
    if !payload.is_empty()
        && let Err(error) = serde_json::from_str::<IgnoredAny>(&payload)
    {
        return Err(Failure::bad(format!("data: is not JSON: {error}")));
    }
    let events =
        vec![NewEvent { stream, r#type, id, payload: payload.into(), ..Default::default() }];
    let request = AppendRequest { events, first_sent_ms_ago, ..Default::default() };
    let appended = data.events().append(request).await?;
    Ok(Json(
        json!({ "revision": appended.get_ref().revisions.first().map(|one| one.last_revision) }),
    ))
}

//! Users, roles and the audit log.

use anabranch_core::atlas::access::{AUDIT, Change, Holder};
use anabranch_proto::v1::read_request::{End, From, Target};
use anabranch_proto::v1::{
    AccessRule, Direction, ExplainAccessRequest, ListAccessRequest, ReadRequest, RecordedEvent,
};
use serde_json::{Value, json};

use super::{Answer, Asked, Data, Json};

/// Number of records of the audit log on the page.
const RECORDS: u64 = 50;

/// Returns all settings, in words.
pub(super) async fn list(data: Data) -> Answer {
    let answer = data.access().list(ListAccessRequest::default()).await?.into_inner();
    let shown = |Change { holder, setting, .. }| {
        let (Holder::User(name) | Holder::Role(name)) = &holder;
        json!({ "isUser": matches!(holder, Holder::User(_)), "name": name, "setting": setting.to_string() })
    };
    let settings: Value =
        answer.settings.into_iter().flat_map(Change::try_from).map(shown).collect();
    Ok(Json(json!({ "enabled": answer.enabled, "settings": settings })))
}

/// Says which rule decides.
pub(super) async fn explain(data: Data, asked: Asked) -> Answer {
    let wanted = Some(AccessRule { verb: asked.text("verb"), streams: asked.text("streams") });
    let request = ExplainAccessRequest { user: asked.text("user"), wanted, ..Default::default() };
    let answer = data.access().explain(request).await?.into_inner();
    Ok(Json(json!({ "allowed": answer.allowed, "why": answer.why })))
}

/// Returns the newest records of the audit log.
pub(super) async fn audit(data: Data) -> Answer {
    let request = ReadRequest {
        target: Some(Target::Category(AUDIT.to_owned())),
        direction: Direction::Backwards as i32,
        from: Some(From::End(End {})),
        max_events: RECORDS,
        ..Default::default()
    };
    let shown = |event: &RecordedEvent| {
        json!({
            "at": event.unix_ms,
            "region": event.dot.as_ref().and_then(|dot| Some(&dot.origin.as_ref()?.region)),
            "outcome": event.r#type,
            "record": serde_json::from_slice::<Value>(&event.payload).ok(),
        })
    };
    Ok(Json(data.read(request).await?.iter().map(shown).collect()))
}

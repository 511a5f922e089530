//! Answers as JSON. The JSON of users is inserted as text, so no number or escape changes.

use std::fmt::Display;

use anabranch_base::hex::to_hex;
use anabranch_base::utc::{parse_date_ms, utc};
use anabranch_core::happened::TIME_KEY;
use anabranch_core::query::split_tags;
use anabranch_core::{Dot, timer};
use anabranch_proto::convert::event_id;
use anabranch_proto::v1;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::body::is_too_deep;

pub(crate) fn json(json: &dyn Display) -> Response {
    let text = format!("{json}\n");
    ([(CONTENT_TYPE, "application/json")], [(CONTENT_LENGTH, text.len())], text).into_response()
}

/// Returns an object that has members, with one more before them. `json` is not read again.
pub(crate) fn with_member(object: &Value, name: &str, json: &str) -> String {
    format!("{{\"{name}\":{json},{}", &object.to_string()[1..])
}

/// Answers with an object and one more member, which is a list of JSON texts.
pub(crate) fn with_list(object: &Value, name: &str, list: &[String]) -> Response {
    json(&with_member(object, name, &format!("[{}]", list.join(","))))
}

pub(crate) fn dot(dot: Option<&v1::Dot>) -> Option<String> {
    Some(Dot::try_from(dot?.clone()).ok()?.to_string())
}

/// Returns a range of dots. They differ only in the number after the `:`.
pub(crate) fn lost(range: &v1::refusal::WriteLost) -> Value {
    let last = range.first.clone().map(|first| v1::Dot { seq: range.last, ..first });
    json!({ "first": dot(range.first.as_ref()), "last": dot(last.as_ref()) })
}

pub(crate) fn why(refused: &v1::refusal::Group) -> String {
    refused.why().as_str_name().to_lowercase()
}

pub(crate) fn event(event: &v1::RecordedEvent) -> String {
    let own_time = event.metadata.get(TIME_KEY).and_then(|time| parse_date_ms(time));
    let (tags, metadata) = split_tags(&event.metadata);
    let mut object = json!({
        "dot": dot(event.dot.as_ref()),
        "region": event.dot.as_ref().and_then(|dot| Some(&dot.origin.as_ref()?.region)),
        "id": event_id("id", &event.id).ok().flatten().map(|id| id.to_string()),
        "stream": event.stream,
        "revision": event.revision,
        "type": event.r#type,
        "time": utc(own_time.unwrap_or(event.unix_ms)),
        "unix_ms": event.unix_ms,
        "metadata": metadata,
        "tags": tags,
    });
    match event.global_position {
        Some(position) => object["global_position"] = position.into(),
        None => object["position"] = event.position.into(),
    }
    if let Some(found) = &event.concurrency {
        let standing = found.standing().as_str_name().trim_start_matches("CONFLICT_STANDING_");
        object["conflict"] = json!({ "standing": standing.to_lowercase() });
    }
    match serde_json::from_slice::<&RawValue>(&event.payload) {
        // One deep payload must not make the whole page unreadable.
        Ok(data) if !is_too_deep(&event.payload) => with_member(&object, "data", data.get()),
        _ => with_member(&object, "data_hex", &format!("\"{}\"", to_hex(&event.payload))),
    }
}

pub(crate) fn appended(appended: &v1::AppendResponse) -> Value {
    let written = appended.revisions.iter().find(|one| timer::parts(&one.stream).is_none());
    let mut json = json!({
        "dot": dot(appended.first.as_ref()),
        "revision": written.map(|stream| stream.last_revision),
        "position": appended.position,
        "regions": appended.regions,
        "repeated": appended.repeated,
        "session_token": to_hex(&appended.session_token),
    });
    if !appended.inserted.is_empty() {
        json["inserted"] = appended.inserted.clone().into();
    }
    json
}

pub(crate) fn aggregate(aggregate: &v1::Aggregate) -> String {
    let object = json!({
        "stream": aggregate.stream,
        "version": aggregate.version,
        "events": aggregate.events,
        "bad_events": aggregate.bad_events,
        "exists": !aggregate.absent,
        "session_token": to_hex(&aggregate.session_token),
    });
    with_member(&object, "value", &String::from_utf8_lossy(&aggregate.value))
}

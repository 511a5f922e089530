//! Appends to one stream.

use std::collections::BTreeMap;

use anabranch_core::Limits;
use anabranch_core::limits::EVENT_TAGS;
use anabranch_core::query::tag_key;
use anabranch_gateway::Gateway;
use anabranch_proto::convert::TRACEPARENT;
use anabranch_proto::v1;
use anabranch_proto::v1::append_request::Done;
use anabranch_proto::v1::expectation::{Any, Exists, Expected, NoStream};
use bytes::Bytes;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::body::{self, Field, Object};
use crate::call::Call;
use crate::condition::condition;
use crate::{Answer, Failure, groups, show, timers};

const KEY: &str = "Idempotency-Key";
const KEY_BYTES_MAX: usize = 255;
const EVENTS_MAX: usize = Limits::DEFAULT.append_events;

pub(crate) async fn append(mut call: Call) -> Answer {
    let wait_ms = call.query.wait_ms()?;
    let names = [
        "events",
        "cancel_timers",
        "expected_revision",
        "condition",
        "regions",
        "first_sent_ms_ago",
        "ack",
    ];
    let mut body = body::read(&call.body)?.object(&names)?;
    let cancelled = body.or_default("cancel_timers", |ids| ids.list(EVENTS_MAX, timers::cancel))?;
    let mut events = if cancelled.is_empty() {
        body.required("events")?.list(EVENTS_MAX, event)?
    } else {
        body.or_default("events", |events| events.list(EVENTS_MAX, event))?
    };
    events.extend(cancelled);
    // The name is copied for each event.
    if call.name.len() > Limits::DEFAULT.name_bytes {
        return Err(Failure::beyond("stream", "bytes", Limits::DEFAULT.name_bytes));
    }
    events.iter_mut().for_each(|event| event.stream.clone_from(&call.name));
    let condition = body.optional("condition", condition)?;
    let mut options = options(&call, body, wait_ms)?;
    options.expectations.extend(condition);
    send(call, v1::AppendRequest { events, ..options }).await
}

/// Returns an append without events, with the options that `body` has.
pub(crate) fn options(
    call: &Call,
    mut body: Object<'_>,
    wait_ms: u32,
) -> Result<v1::AppendRequest, Failure> {
    let on_stream =
        |expected| v1::Expectation { stream: call.name.clone(), expected: Some(expected) };
    Ok(v1::AppendRequest {
        expectations: Vec::from_iter(body.optional("expected_revision", expected)?.map(on_stream)),
        regions: body.or_default("regions", Field::count)?,
        first_sent_ms_ago: body.or_default("first_sent_ms_ago", Field::number)?,
        done: body.optional("ack", done)?,
        session_token: call.session_token.clone(),
        session_deadline_ms: wait_ms,
        ..Default::default()
    })
}

pub(crate) async fn send(mut call: Call, mut request: v1::AppendRequest) -> Answer {
    request.producer = apply_key(&call, &mut request.events)?;
    let append = async |gateway: Gateway, call| Ok(gateway.appends().append(call, request).await?);
    let appended = call.ask("/anabranch.v1.Events/Append", append).await?;
    Ok(show::json(&show::appended(&appended)))
}

/// Returns the producer that stands for the idempotency key. The log remembers it, so every later leader does.
///
/// The log compares the ids of a retry, but not its metadata. So each event without an id gets one that depends on its
/// metadata. The payload stays out of the id, which outlives deletion and forgetting.
pub(crate) fn apply_key(
    call: &Call,
    events: &mut [v1::NewEvent],
) -> Result<Option<v1::Producer>, Failure> {
    let Some(key) = call.header(KEY)? else { return Ok(None) };
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(Failure::invalid(KEY, format!("must have 1 to {KEY_BYTES_MAX} bytes")));
    }
    let of_key = call.hash(key);
    let id = |hasher: &blake3::Hasher| Bytes::copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    for (nth, event) in (0_u64..).zip(events).filter(|(_, event)| event.id.is_empty()) {
        let mut hasher = of_key.clone();
        hasher.update(&nth.to_le_bytes());
        let pairs = event.metadata.iter().filter(|(name, _)| *name != TRACEPARENT);
        for text in pairs.flat_map(|(name, value)| [name, value]) {
            hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        }
        event.id = id(&hasher);
    }
    Ok(Some(v1::Producer { id: id(&of_key), epoch: 0, sequence: 1 }))
}

fn event(field: Field<'_>) -> Result<v1::NewEvent, Failure> {
    let mut event =
        field.object(&["type", "data", "data_hex", "metadata", "tags", "id", "timer"])?;
    let payload = match (event.optional("data", Ok)?, event.optional("data_hex", Field::bytes)?) {
        (Some(data), Some(_)) => return Err(data.wrong("cannot be given together with data_hex")),
        (Some(data), None) => Bytes::copy_from_slice(data.json.as_bytes()),
        (None, bytes) => bytes.unwrap_or_default(),
    };
    let mut metadata = event.or_default("metadata", pairs)?;
    let tags = event.or_default("tags", |tags| tags.list(EVENT_TAGS, Field::text))?;
    metadata.extend(tags.iter().map(|tag| (tag_key(tag), String::new())));
    let mut new = v1::NewEvent {
        stream: String::new(),
        r#type: event.required("type")?.text()?,
        id: event.or_default("id", uuid)?,
        metadata,
        payload,
    };
    if let Some(timer) = event.optional("timer", Ok)? {
        timers::schedule(&mut new, timer)?;
    }
    Ok(new)
}

fn pairs(field: Field<'_>) -> Result<BTreeMap<String, String>, Failure> {
    field.map()?.members.into_iter().map(|(name, value)| Ok((name, value.text()?))).collect()
}

fn uuid(field: Field<'_>) -> Result<Bytes, Failure> {
    let text: String = serde_json::from_str(field.json).unwrap_or_default();
    let id = Uuid::try_parse(&text).ok().filter(|_| text.len() == Hyphenated::LENGTH);
    id.map(|id| Bytes::copy_from_slice(id.as_bytes()))
        .ok_or_else(|| field.wrong("must be a UUID with its hyphens"))
}

fn expected(field: Field<'_>) -> Result<Expected, Failure> {
    match (field.json.parse(), serde_json::from_str::<String>(field.json).as_deref()) {
        (Ok(revision), _) => Ok(Expected::Revision(revision)),
        (_, Ok("no_stream")) => Ok(Expected::NoStream(NoStream {})),
        (_, Ok("exists")) => Ok(Expected::Exists(Exists {})),
        (_, Ok("any")) => Ok(Expected::Any(Any {})),
        _ => Err(field.wrong(r#"must be a whole number from 0, "no_stream", "exists" or "any""#)),
    }
}

fn done(field: Field<'_>) -> Result<Done, Failure> {
    let mut done = field.object(&["group", "receipts"])?;
    Ok(Done {
        group: done.required("group")?.text()?,
        receipts: groups::receipts(done.required("receipts")?)?,
    })
}

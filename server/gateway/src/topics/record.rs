//! Records as events, and events as records.
//!
//! The value is the payload, so readers of our own API can use a log topic. The rest of a record is metadata. These names are a
//! stored format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use anabranch_core::happened::{
    ORIGIN_KEY, RECOVERED_KEY, REGION_KEY, RENAMED_KEY, TIME_KEY, parse_time,
};
use anabranch_core::kafka::{BINARY_KEY, KEY, NO_VALUE, RECORD};
use anabranch_core::limits::EVENT_TAGS;
use anabranch_core::query::{TAG_PREFIX, is_condition};
use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use anabranch_core::{Bundle, Dot, Event, EventId, EventRef};
use anabranch_log::store::PlacedEvent;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Fault;
use super::batch::{self, Batch, NO_HEADERS, Record, Shown};

const HEADERS: &str = "headers-base64";
/// Mark of a record whose timestamp is that of its append.
pub(super) const APPEND_TIME: &str = "append-time";

/// Returns the events for records of a partition.
pub(super) fn events_of(stream: &str, records: Vec<Record>) -> Vec<Event> {
    records.into_iter().map(|record| event_of(stream, record)).collect()
}

/// Marks the events of a batch that gets the time of its append. They keep the producer's time, which tells retries apart.
pub(super) fn timed(batch: &Batch, mut events: Vec<Event>) -> Vec<Event> {
    for event in events.iter_mut().filter(|_| batch.has_append_time) {
        event.metadata.insert(APPEND_TIME.to_owned(), String::new());
    }
    events
}

/// Returns the timestamp that the producer has given to a record, or 0.
pub(super) fn produced_ms(event: &Event) -> u64 {
    event.metadata.get(TIME_KEY).and_then(|time| parse_time(time)).unwrap_or(0)
}

/// Does the same as [`events_of`], and gives each event the subject that a header names. Its value is then encrypted.
pub(super) fn events_with_subjects(
    stream: &str,
    records: Vec<Record>,
) -> Result<Vec<Event>, Fault> {
    let with_subject = |record: Record| {
        let mut subject = None;
        batch::store_headers(&record.headers, |name, value| {
            if name == SUBJECT.as_bytes() {
                subject = Some(String::from_utf8_lossy(value).into_owned());
            }
        })?;
        let mut event = event_of(stream, record);
        event.metadata.extend(subject.map(|subject| (SUBJECT.to_owned(), subject)));
        Ok(event)
    };
    records.into_iter().map(with_subject).collect()
}

/// Returns the metadata for the headers that are tags. The gateway checks it, and one tag too many is enough for that.
fn tags_in(headers: &[u8]) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::new();
    // The headers were checked when their record was read.
    let _ = batch::store_headers(headers, |name, value| {
        if name.starts_with(TAG_PREFIX.as_bytes()) && value.is_empty() && tags.len() <= EVENT_TAGS {
            tags.insert(String::from_utf8_lossy(name).into_owned(), String::new());
        }
    });
    tags
}

fn event_of(stream: &str, Record { timestamp, key, value, headers }: Record) -> Event {
    let key = key.map(|key| match std::str::from_utf8(&key) {
        Ok(text) => (KEY, text.to_owned()),
        Err(_) => (BINARY_KEY, STANDARD.encode(&key)),
    });
    let pairs = [
        key,
        (timestamp >= 0).then(|| (TIME_KEY, timestamp.to_string())),
        (headers != NO_HEADERS).then(|| (HEADERS, STANDARD.encode(&headers))),
        value.is_none().then(|| (NO_VALUE, String::new())),
    ];
    let mut metadata = tags_in(&headers);
    metadata.extend(pairs.into_iter().flatten().map(|(name, text)| (name.to_owned(), text)));
    Event {
        stream: stream.to_owned(),
        id: None,
        kind: RECORD.to_owned(),
        metadata,
        payload: value.unwrap_or_default(),
    }
}

/// Returns the record for an event. The value of a forgotten subject is null.
#[inline]
pub(super) fn record_of<'a>(
    bundle: &Bundle,
    event: &EventRef<'a>,
    value: Option<&'a [u8]>,
) -> Shown<'a> {
    let appended = bundle.stamp().unix_ms().cast_signed();
    if let Some(record) = as_produced(event, value, appended) {
        return record;
    }
    let of_dot = || EventId::of_dot(&Dot { origin: bundle.origin().clone(), seq: event.seq });
    let id = event.id.unwrap_or_else(of_dot).to_string();
    let metadata = event.metadata().map(|(name, text)| {
        (if value.is_none() && name == SUBJECT { FORGOTTEN } else { name }, text)
    });
    let mut pairs = vec![("type", event.kind), ("id", &*id)];
    metadata.for_each(|pair| pairs.push(pair));
    Shown {
        timestamp: appended,
        is_append_time: false,
        key: Some(event.stream.as_bytes().into()),
        value,
        headers: batch::headers(&pairs).into(),
    }
}

/// Returns the timestamp of the record for an event.
pub(super) fn timestamp_of(one: &PlacedEvent) -> i64 {
    let appended = one.stamp().unix_ms().cast_signed();
    let event = EventRef::read(&one.event.encoded, one.seq()).ok();
    event
        .and_then(|event| as_produced(&event, None, appended))
        .map_or(appended, |record| record.timestamp)
}

/// Returns `None` for an event of our own API: it has another type, or other metadata.
#[inline]
fn as_produced<'a>(
    event: &EventRef<'a>,
    value: Option<&'a [u8]>,
    appended: i64,
) -> Option<Shown<'a>> {
    if event.kind != RECORD {
        return None;
    }
    let mut record = Shown {
        timestamp: -1,
        is_append_time: false,
        key: None,
        value,
        headers: Cow::Borrowed(NO_HEADERS),
    };
    for (name, text) in event.metadata() {
        match name {
            KEY => record.key = Some(text.as_bytes().into()),
            BINARY_KEY => record.key = Some(STANDARD.decode(text).ok()?.into()),
            TIME_KEY => record.timestamp = parse_time(text)?.cast_signed(),
            HEADERS => {
                let headers = STANDARD.decode(text).ok()?;
                batch::check_headers(&headers).ok()?;
                record.headers = Cow::Owned(headers);
            }
            NO_VALUE => record.value = None,
            APPEND_TIME => record.is_append_time = true,
            // An import or a recovery adds these.
            ORIGIN_KEY | REGION_KEY | RECOVERED_KEY | RENAMED_KEY | "traceparent" => {}
            _ if is_condition(name, text) => {}
            // These are copies of headers.
            _ if (name == SUBJECT || (name.starts_with(TAG_PREFIX) && text.is_empty()))
                && event.metadata().any(|(name, _)| name == HEADERS) => {}
            _ => return None,
        }
    }
    if record.is_append_time {
        record.timestamp = appended;
    }
    Some(record)
}

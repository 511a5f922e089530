//! Records as events, and events as records.
//!
//! The value is the payload, so readers of our own API can use a log topic. The rest of a record is metadata. These names are a
//! stored format.

use std::collections::BTreeMap;

use anabranch_core::happened::{ORIGIN_KEY, REGION_KEY, TIME_KEY, parse_time};
use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use anabranch_core::{Event, EventId};
use anabranch_engine::gateway::read::Plain;
use anabranch_log::store::PlacedEvent;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::batch::{self, Record, at_most};
use super::wire::Fault;

/// Type of the events that Kafka's producers write.
const KIND: &str = "KafkaRecord";
const KEY: &str = "key";
/// A key that is not text.
const BINARY_KEY: &str = "key-base64";
const HEADERS: &str = "headers-base64";
const NO_VALUE: &str = "null";
/// Bytes of the key and the headers together. In base64, they fit into the metadata.
const KEY_AND_HEADERS_BYTES: usize = 12_000;
/// Headers as they are sent, if there are none.
const NO_HEADERS: Bytes = Bytes::from_static(&[0]);

/// Returns the events for records of a partition.
pub(super) fn events_of(stream: &str, records: Vec<Record>) -> Result<Vec<Event>, Fault> {
    records.into_iter().map(|record| event_of(stream, record)).collect()
}

/// Does the same as [`events_of`], and gives each event the subject that a header names. Its value is then encrypted.
pub(super) fn events_with_subjects(
    stream: &str,
    records: Vec<Record>,
) -> Result<Vec<Event>, Fault> {
    let with_subject = |record: Record| {
        let subject = batch::header(record.headers.clone(), SUBJECT)?;
        let mut event = event_of(stream, record)?;
        if let Some(subject) = subject {
            event
                .metadata
                .insert(SUBJECT.to_owned(), String::from_utf8_lossy(&subject).into_owned());
        }
        Ok(event)
    };
    records.into_iter().map(with_subject).collect()
}

fn event_of(
    stream: &str,
    Record { timestamp, key, value, headers }: Record,
) -> Result<Event, Fault> {
    at_most(
        "bytes of a record's key and headers",
        KEY_AND_HEADERS_BYTES,
        key.as_ref().map_or(0, Bytes::len) + headers.len() - 1,
    )?;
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
    let mut metadata = BTreeMap::new();
    metadata.extend(pairs.into_iter().flatten().map(|(name, text)| (name.to_owned(), text)));
    Ok(Event {
        stream: stream.to_owned(),
        id: None,
        kind: KIND.to_owned(),
        metadata,
        payload: value.unwrap_or_default(),
    })
}

/// Returns the record for an event. The value of a forgotten subject is null.
pub(super) fn record_of(one: &PlacedEvent, plain: Plain) -> Record {
    let is_forgotten = plain == Plain::Forgotten;
    let value = match plain {
        // A slice would keep its whole bundle in memory.
        Plain::AsStored => Some(Bytes::copy_from_slice(&one.event.payload)),
        Plain::Decrypted(payload) => Some(payload),
        Plain::Forgotten => None,
    };
    if *one.event.kind == *KIND
        && let Some(record) = as_produced(one, value.clone())
    {
        return record;
    }
    let id = one.event.id.unwrap_or_else(|| EventId::of_dot(&one.dot())).to_string();
    let metadata = one.event.metadata();
    let metadata = metadata.iter().map(|(name, text)| {
        (if is_forgotten && **name == *SUBJECT { FORGOTTEN } else { name }, &**text)
    });
    let pairs: Vec<_> =
        [("type", &*one.event.kind), ("id", &*id)].into_iter().chain(metadata).collect();
    let key = Some(Bytes::copy_from_slice(one.event.stream.as_bytes()));
    Record {
        timestamp: one.stamp().unix_ms().cast_signed(),
        key,
        value,
        headers: batch::headers(&pairs),
    }
}

/// Returns the timestamp of the record for an event.
pub(super) fn timestamp_of(one: &PlacedEvent) -> i64 {
    let produced = (*one.event.kind == *KIND).then(|| as_produced(one, None)).flatten();
    produced.map_or(one.stamp().unix_ms().cast_signed(), |record| record.timestamp)
}

/// Returns `None` if a client of our own API has used the type, with other metadata.
fn as_produced(one: &PlacedEvent, value: Option<Bytes>) -> Option<Record> {
    let mut record = Record { timestamp: -1, key: None, value, headers: NO_HEADERS };
    for (name, text) in one.event.metadata() {
        match &*name {
            KEY => record.key = Some(Bytes::copy_from_slice(text.as_bytes())),
            BINARY_KEY => record.key = Some(STANDARD.decode(&*text).ok()?.into()),
            TIME_KEY => record.timestamp = parse_time(&text)?.cast_signed(),
            HEADERS => {
                record.headers = STANDARD.decode(&*text).ok()?.into();
                batch::check_headers(record.headers.clone()).ok()?;
            }
            NO_VALUE => record.value = None,
            // An import adds these.
            ORIGIN_KEY | REGION_KEY | "traceparent" => {}
            SUBJECT if one.event.metadata().iter().any(|(name, _)| **name == *HEADERS) => {}
            _ => return None,
        }
    }
    Some(record)
}

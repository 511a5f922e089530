//! Events of KurrentDB as ours, and back.
//!
//! Their metadata is bytes, and ours is pairs of text. So the bytes travel under one key, and come back unchanged.

use std::borrow::Cow;
use std::collections::BTreeMap;

use anabranch_base::utc::parse_date_ms;
pub use anabranch_core::event::LINK;
use anabranch_core::happened::{RECOVERED_KEY, RENAMED_KEY, TIME_KEY, parse_time};
use anabranch_core::retention::TOMBSTONED;
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::subject::FORGOTTEN;
use anabranch_core::{Dot, Event, EventId};
use anabranch_gateway::kurrentdb::DELETES;
use anabranch_gateway::kurrentdb::link::PIN;
use anabranch_proto::convert::TRACEPARENT;
use anabranch_proto::kurrentdb::uuid::Halves;
use anabranch_proto::kurrentdb::{self as wire};
use anabranch_proto::v1;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;
use tonic::Status;

use super::error::missing;
use super::{subject, tags};

/// Keys of the facts that KurrentDB keeps with each event. The content type is also a key of our metadata.
pub(super) const TYPE: &str = "type";
pub(super) const CONTENT_TYPE: &str = "content-type";
pub(super) const CREATED: &str = "created";
/// Keys of our metadata for theirs, if it is text and if it is not.
pub(super) const METADATA: &str = "kurrentdb-metadata";
pub(super) const METADATA_BASE64: &str = "kurrentdb-metadata-base64";
/// Key of the position that an imported event had in KurrentDB.
pub const IMPORTED_FROM: &str = "kurrentdb-position";

pub(super) const JSON: &str = "application/json";
pub(super) const BINARY: &str = "application/octet-stream";
/// Type of the last event of a stream that is closed for good.
pub const STREAM_DELETED: &str = "$streamDeleted";
/// KurrentDB counts time in steps of 100 ns.
pub(super) const TICKS_PER_MS: u64 = 10_000;

/// Reads the name of a stream.
pub fn name_of(stream: Option<wire::StreamName>) -> Result<String, Status> {
    let name =
        stream.filter(|stream| !stream.name.is_empty()).ok_or_else(|| missing("stream"))?.name;
    String::from_utf8(name.into())
        .map_err(|_| Status::invalid_argument("the name of the stream is not valid UTF-8"))
}

/// Writes the name of a stream.
pub fn named(stream: impl Into<String>) -> Option<wire::StreamName> {
    Some(wire::StreamName { name: stream.into().into() })
}

/// Reads a UUID in either form.
pub(super) fn id_of(uuid: &wire::Uuid) -> Result<EventId, Status> {
    match (&uuid.text, uuid.halves) {
        (Some(text), _) => parse_id(text),
        (None, Some(Halves { high, low })) => Ok(EventId(
            (u128::from(high.cast_unsigned()) << 64 | u128::from(low.cast_unsigned()))
                .to_be_bytes(),
        )),
        (None, None) => Err(missing("id")),
    }
}

pub(super) fn parse_id(text: &str) -> Result<EventId, Status> {
    uuid::Uuid::try_parse(text)
        .map(|id| EventId(id.into_bytes()))
        .map_err(|_| Status::invalid_argument(format!("the id {text:.40} is not a UUID")))
}

/// Form in which a client wants UUIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Uuids {
    Halves,
    Text,
}

impl Uuids {
    pub(super) fn asked(form: Option<wire::UuidForm>) -> Self {
        if form.is_some_and(|form| form.text.is_some()) { Self::Text } else { Self::Halves }
    }

    pub(super) fn write(self, id: EventId) -> Option<wire::Uuid> {
        let number = u128::from_be_bytes(id.0);
        let halves = Halves { high: (number >> 64) as i64, low: number as i64 };
        Some(match self {
            Self::Halves => wire::Uuid { halves: Some(halves), text: None },
            Self::Text => wire::Uuid { halves: None, text: Some(id.to_string()) },
        })
    }
}

pub(super) fn expectation_of(wire: Option<wire::Expectation>) -> Result<Expectation, Status> {
    let wire = wire.ok_or_else(|| missing("options"))?;
    let expected = match wire {
        wire::Expectation { revision: Some(revision), .. } => Expected::Revision(revision),
        wire::Expectation { no_stream: Some(_), .. } => Expected::NoStream,
        wire::Expectation { exists: Some(_), .. } => Expected::Exists,
        wire::Expectation { any: Some(_), .. } => Expected::Any,
        _ => return Err(missing("expected revision")),
    };
    Ok(Expectation { stream: name_of(wire.stream)?, expected })
}

/// Returns our metadata for theirs.
pub(super) fn metadata_of(content_type: String, bytes: &[u8]) -> BTreeMap<String, String> {
    pair_for(bytes).into_iter().chain([(CONTENT_TYPE.to_owned(), content_type)]).collect()
}

fn pair_for(metadata: &[u8]) -> Option<(String, String)> {
    match std::str::from_utf8(metadata) {
        Ok("") => None,
        Ok(text) => Some((METADATA.to_owned(), text.to_owned())),
        Err(_) => Some((METADATA_BASE64.to_owned(), STANDARD.encode(metadata))),
    }
}

/// Reads an event that a client appends.
pub(super) fn new_event(stream: &str, new: wire::NewEvent) -> Result<Event, Status> {
    let id = Some(id_of(&new.id.unwrap_or_default())?);
    let mut metadata = new.system;
    let kind = metadata.remove(TYPE).ok_or_else(|| missing("type of an event"))?;
    // Most clients send nothing else, so their map can serve as ours.
    if metadata.len() != 1 || !metadata.contains_key(CONTENT_TYPE) {
        let content_type = metadata.remove(CONTENT_TYPE).unwrap_or_else(|| BINARY.to_owned());
        metadata = metadata_of(content_type, &[]);
    }
    metadata.extend(pair_for(&new.metadata));
    Ok(Event { stream: stream.to_owned(), id, kind, metadata, payload: new.data })
}

/// Reads an event of a KurrentDB that is imported. It keeps its id and its time.
pub fn imported(recorded: wire::RecordedEvent) -> Result<Event, Status> {
    let wire::RecordedEvent { id, stream, system, metadata, data, .. } = recorded;
    let ticks = system.get(CREATED).and_then(|ticks| parse_time(ticks));
    let mut event = new_event(&name_of(stream)?, wire::NewEvent { id, system, metadata, data })?;
    event
        .metadata
        .extend(ticks.map(|ticks| (TIME_KEY.to_owned(), (ticks / TICKS_PER_MS).to_string())));
    subject::lift(&event.kind, &mut event.metadata).map_err(Status::invalid_argument)?;
    tags::lift(&mut event).map_err(Status::invalid_argument)?;
    Ok(event)
}

/// Returns the type that KurrentDB's clients see. They know the store's own events by a `$` in front.
pub(super) fn type_of<'a>(stream: &str, kind: &'a str) -> Cow<'a, str> {
    if kind == TOMBSTONED {
        STREAM_DELETED.into()
    } else if stream.starts_with('$') && !kind.starts_with('$') {
        format!("${kind}").into()
    } else {
        kind.into()
    }
}

/// Returns the `$correlationId` in the metadata of an event.
pub(super) fn correlation_of(event: &v1::RecordedEvent) -> Option<String> {
    let fields: BTreeMap<String, &RawValue> =
        serde_json::from_str(event.metadata.get(METADATA)?).ok()?;
    let id = fields.get("$correlationId")?.get();
    Some(serde_json::from_str(id).unwrap_or_else(|_| id.to_owned()))
}

pub(super) fn id_in(event: &v1::RecordedEvent) -> EventId {
    EventId(event.id[..].try_into().expect("the node gives every event an id"))
}

pub(super) fn dot_in(event: &v1::RecordedEvent) -> Option<Dot> {
    event.dot.clone()?.try_into().ok()
}

pub(super) fn created(unix_ms: u64) -> String {
    unix_ms.saturating_mul(TICKS_PER_MS).to_string()
}

pub(super) fn system(kind: String, content_type: String, unix_ms: u64) -> BTreeMap<String, String> {
    [
        (TYPE.to_owned(), kind),
        (CONTENT_TYPE.to_owned(), content_type),
        (CREATED.to_owned(), created(unix_ms)),
    ]
    .into()
}

/// Facts that KurrentDB keeps with an event, as our metadata has them.
pub(super) struct Facts<'a> {
    pub(super) unix_ms: u64,
    pub(super) content_type: &'a str,
    /// The pairs of an event from our own API become a JSON object.
    pub(super) metadata: Cow<'a, [u8]>,
}

impl<'a> Facts<'a> {
    /// Reads the metadata of an event that was appended at `unix_ms`.
    pub(super) fn of(
        pairs: impl Iterator<Item = (&'a str, &'a str)>,
        payload: &[u8],
        mut unix_ms: u64,
    ) -> Self {
        let mut content_type = None;
        let mut text = None;
        let mut rest = BTreeMap::new();
        for (key, value) in pairs {
            match key {
                TIME_KEY => unix_ms = parse_date_ms(value).unwrap_or(unix_ms),
                CONTENT_TYPE => content_type = Some(value),
                METADATA => text = Some(value.as_bytes().into()),
                IMPORTED_FROM | RECOVERED_KEY | RENAMED_KEY | PIN | DELETES | TRACEPARENT => {}
                _ => rest.extend([(key, value)]),
            }
        }
        let content_type = content_type.unwrap_or_else(|| {
            let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(payload).is_ok();
            if is_json { JSON } else { BINARY }
        });
        let binary = rest.get(METADATA_BASE64).and_then(|text| STANDARD.decode(text).ok());
        let metadata = match binary.map(Cow::Owned).or(text) {
            Some(bytes) => bytes,
            None if rest.is_empty() => Cow::default(),
            None => serde_json::to_vec(&rest).expect("pairs of text have a JSON form").into(),
        };
        Self { unix_ms, content_type, metadata }
    }
}

/// Writes an event at `position`.
pub(super) fn recorded(
    mut event: v1::RecordedEvent,
    position: u64,
    uuids: Uuids,
) -> wire::RecordedEvent {
    let id = uuids.write(id_in(&event));
    let kind = type_of(&event.stream, &event.r#type).into_owned();
    let pairs = &mut event.metadata;
    if pairs.contains_key(FORGOTTEN) {
        subject::mark_forgotten(pairs);
        // Clients would fail to parse the empty payload as JSON.
        pairs.remove(CONTENT_TYPE);
    }
    let pairs = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let facts = Facts::of(pairs, &event.payload, event.unix_ms);
    wire::RecordedEvent {
        id,
        stream: named(event.stream),
        revision: event.revision,
        prepare: position,
        commit: position,
        system: system(kind, facts.content_type.to_owned(), facts.unix_ms),
        metadata: facts.metadata.into_owned().into(),
        data: event.payload,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(metadata: BTreeMap<String, String>, payload: &'static str) -> wire::RecordedEvent {
        let event = v1::RecordedEvent {
            id: vec![7; 16].into(),
            metadata,
            payload: payload.into(),
            ..Default::default()
        };
        recorded(event, 1, Uuids::Text)
    }

    #[test]
    fn a_correlation_keeps_its_digits_beside_any_number() {
        let metadata =
            metadata_of(JSON.to_owned(), br#"{"n":1e999,"$correlationId":18446744073709551617}"#);
        let event = v1::RecordedEvent { metadata, ..Default::default() };
        assert_eq!(correlation_of(&event).unwrap(), "18446744073709551617");
    }

    #[test]
    fn metadata_comes_back_byte_for_byte() {
        for bytes in [&b""[..], b"{ \"b\": 1, \"a\": 2 }", b"\xff\x00", b"\x00"] {
            let mut metadata = metadata_of(BINARY.to_owned(), bytes);
            metadata.insert(RECOVERED_KEY.to_owned(), "eu/1:7".to_owned());
            metadata.insert(RENAMED_KEY.to_owned(), "old new".to_owned());
            let back = shown(metadata, "{}");
            assert_eq!((&back.metadata[..], &*back.system[CONTENT_TYPE]), (bytes, BINARY));
        }
    }

    #[test]
    fn an_event_of_our_own_api_has_json_metadata_and_a_guessed_content_type() {
        let back = shown([("by".to_owned(), "ada".to_owned())].into(), "{}");
        assert_eq!(
            (&back.metadata[..], &*back.system[CONTENT_TYPE]),
            (&br#"{"by":"ada"}"#[..], JSON)
        );
        assert_eq!(shown(BTreeMap::new(), "{").system[CONTENT_TYPE], BINARY);
    }

    #[test]
    fn a_time_after_the_year_9999_is_not_shown_as_the_creation() {
        let created = |time: &str| {
            let metadata = [(TIME_KEY.to_owned(), time.to_owned())].into();
            shown(metadata, "{}").system[CREATED].clone()
        };
        assert_eq!(created("5"), "50000");
        assert_eq!(created("1767225600000000000"), shown(BTreeMap::new(), "{}").system[CREATED]);
    }

    #[test]
    fn both_forms_of_a_uuid_mean_the_same_id() {
        let id = parse_id("f0e1d2c3-b4a5-4697-8879-6a5b4c3d2e1f").unwrap();
        for form in [Uuids::Text, Uuids::Halves] {
            assert_eq!(id_of(&form.write(id).unwrap()).unwrap(), id);
        }
        assert!(parse_id("+0e1d2c3-b4a5-4697-8879-6a5b4c3d2e1f").is_err());
    }
}

//! Events and requests: what a client asks to append, and how a bundle encodes it.
//!
//! The leader that sequences an event encodes it once. The log, followers, other regions and
//! readers all use these same bytes. Only a resident event has a second form, without its payload.

mod holders;
mod id;
mod label;
mod placeholder;
mod request;
mod spare;

pub use holders::{Holders, InvalidHolders};
pub use id::EventId;
pub use label::{Labels, SaltSeed};
pub use placeholder::{WITHHELD, placeholder_json};
pub use request::{ContentHash, ProducerTag, Request, RequestRef, RetryKey};
pub use spare::Spare;

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::codec::{DecodeError, Put, SliceReader, Text, varint_len};
use crate::fingerprint::Fingerprint;
use crate::happened::{Happened, SKEW_MS};
use crate::id::Seq;
use crate::stamp::Stamp;

/// Type of an event that points to another one, for clients of KurrentDB. Its data is `REVISION@STREAM`.
pub const LINK: &str = "$>";

/// Event that a client asks to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Stream that the event belongs to.
    pub stream: String,
    /// Id given by the client, if any.
    pub id: Option<EventId>,
    /// Type of the event, such as `FileChanged`.
    pub kind: String,
    /// Short text pairs besides the payload, such as a trace context or a content type.
    pub metadata: BTreeMap<String, String>,
    /// Bytes of the client. The store never interprets them.
    pub payload: Bytes,
}

/// Type of the events that Kafka's producers write.
pub(crate) const KAFKA_RECORD: &str = "KafkaRecord";

/// Beginning of the names of the streams of timers.
pub(crate) const TIMER_PREFIX: &str = "$timer-";
/// Type of the events that change the rights to bounded counters.
pub(crate) const RIGHTS_TYPE: &str = "$rights";
/// Metadata key that marks these events. Its value is empty, unless the event is [`Rest::Rights`].
pub(crate) const RIGHTS_MARK: &str = "$counters";

/// Part of an event that compaction leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Rest {
    /// See [`EventRef::is_stub`].
    Stub,
    /// A change of rights with this payload. The value of its mark is the former fingerprint, in hex.
    Rights(String),
}

/// Reason why reading these bytes again cannot fail.
const READ_BEFORE: &str = "read once when the event was decoded";

const HAS_ID: u8 = 1;
const IS_STUB: u8 = 2;
/// A label follows the metadata. A stub has none.
const IS_RESIDENT: u8 = 4;
/// Encoded metadata of the stub of a postdated event: the key `>` without a value.
const POSTDATED: &[u8] = b"\x01\x01>\x00";
/// The same for any other event with an id, with the key `<`. A stub of release 0.2.0 has neither.
const NOT_POSTDATED: &[u8] = b"\x01\x01<\x00";

fn is_of_the_store(stream: &str, kind: &str) -> bool {
    stream.starts_with('$') || kind.starts_with('$')
}

impl Event {
    /// Returns an event without id and metadata.
    pub fn bare(stream: String, kind: &str, payload: Bytes) -> Self {
        Self { stream, id: None, kind: kind.to_owned(), metadata: BTreeMap::new(), payload }
    }

    /// Returns true if the stream or the type is one of the store's own, which begin with `$`.
    pub fn is_of_the_store(&self) -> bool {
        is_of_the_store(&self.stream, &self.kind)
    }

    /// Returns the number of bytes before the payload.
    fn head_len(&self) -> usize {
        let text = |text: &str| varint_len(text.len() as u64) + text.len();
        let metadata = self.metadata.iter().map(|(key, value)| text(key) + text(value));
        let id = self.id.map_or(0, |id| id.0.len());
        let names = text(&self.stream) + text(&self.kind);
        1 + id + names + varint_len(self.metadata.len() as u64) + metadata.sum::<usize>()
    }

    /// Returns the number of bytes that the event takes in a bundle.
    pub fn encoded_len(&self) -> usize {
        let len = self.head_len() + self.payload.len();
        varint_len(len as u64) + len
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint((self.head_len() + self.payload.len()) as u64);
        self.encode_head(0, out);
        out.put(&self.payload);
    }

    #[inline]
    fn encode_head(&self, flags: u8, out: &mut Vec<u8>) {
        out.put_byte(if self.id.is_some() { flags | HAS_ID } else { flags });
        if let Some(id) = self.id {
            out.put(&id.0);
        }
        out.put_slice_with_len(self.stream.as_bytes());
        out.put_slice_with_len(self.kind.as_bytes());
        out.put_varint(self.metadata.len() as u64);
        for (key, value) in &self.metadata {
            out.put_slice_with_len(key.as_bytes());
            out.put_slice_with_len(value.as_bytes());
        }
    }
}

/// Event that borrows the bytes of its bundle. To keep an event, use [`EventView`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventRef<'a> {
    /// Number of the event within its origin.
    pub seq: Seq,
    /// Id given by the client, if any. [`EventId::of_dot`] makes the id of an event without one.
    pub id: Option<EventId>,
    /// Stream that the event belongs to.
    pub stream: &'a str,
    /// Type of the event.
    pub kind: &'a str,
    /// Encoded metadata; see [`metadata`](Self::metadata).
    metadata: &'a [u8],
    /// Bytes of the client. Empty if the event [is withheld](Self::is_withheld).
    pub payload: &'a [u8],
    /// Whole encoded event. Hashes are computed over its [`withheld_form`](Self::withheld_form).
    pub encoded: &'a [u8],
}

impl<'a> EventRef<'a> {
    /// Reads the next event of a bundle's body. It often has the stream and the type of the event `before`.
    fn decode(
        reader: &mut SliceReader<'a>,
        seq: Seq,
        before: Option<&Self>,
    ) -> Result<Self, DecodeError> {
        Self::read_like(reader.slice("event")?, seq, before)
    }

    /// Reads the bytes that [`encoded`](Self::encoded) holds.
    pub fn read(encoded: &'a [u8], seq: Seq) -> Result<Self, DecodeError> {
        Self::read_like(encoded, seq, None)
    }

    #[inline]
    pub(crate) fn read_like(
        encoded: &'a [u8],
        seq: Seq,
        before: Option<&Self>,
    ) -> Result<Self, DecodeError> {
        let mut fields = SliceReader::new(encoded);
        let flags = fields.byte("event flags")?;
        if flags > (IS_RESIDENT | HAS_ID) {
            return Err(DecodeError::Invalid { what: "event flags", value: flags.into() });
        }
        let id = if flags & HAS_ID == 0 { None } else { Some(EventId(fields.array("event id")?)) };
        let stream = fields.text_like(before.map(|event| event.stream), "stream name")?;
        let kind = fields.text_like(before.map(|event| event.kind), "event type")?;
        let rest = fields.rest();
        for _ in 0..fields.count("metadata", 2)? {
            fields.text("metadata key")?;
            fields.text("metadata value")?;
        }
        let mut payload = fields.rest();
        let metadata = &rest[..rest.len() - payload.len()];
        if flags & IS_RESIDENT != 0 {
            payload = label::payload_behind(payload)?;
        }
        Ok(Self { seq, id, stream, kind, metadata, payload, encoded })
    }

    /// Returns the same as [`Event::is_of_the_store`].
    pub fn is_of_the_store(&self) -> bool {
        is_of_the_store(self.stream, self.kind)
    }

    /// Returns the text pairs besides the payload, ordered by key.
    pub fn metadata(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        pairs(self.metadata)
    }

    pub(crate) fn keys_after(
        &self,
        prefix: &'static str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
        keys_after(self.metadata, prefix)
    }

    /// Returns true if compaction has left only the stream and the id. The payload is then the event's fingerprint.
    /// In a system stream, the type stays too, and so does the metadata of all but a timer.
    pub fn is_stub(&self) -> bool {
        self.encoded[0] & IS_STUB != 0
    }

    /// Returns the fingerprint of the event. A stub has the one of the event that it replaces.
    pub(crate) fn fingerprint(&self, origin_seed: u64) -> Fingerprint {
        if self.is_stub()
            && let Ok(kept) = self.payload.try_into()
        {
            return Fingerprint(u128::from_le_bytes(kept));
        }
        if let Some(kept) = self.kept_print() {
            return kept;
        }
        // An odd multiplier makes seeds of neighbouring seqs differ in many bits.
        let seed = origin_seed ^ self.seq.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Fingerprint(xxh3_128_with_seed(self.withheld_form(), seed))
    }

    #[inline]
    fn kept_print(&self) -> Option<Fingerprint> {
        kept_print(self.kind, self.metadata)
    }

    /// Returns a change of rights with another payload, and another value of its mark.
    fn with_rights(&self, payload: String, mark: String) -> Event {
        let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let mut metadata = BTreeMap::from_iter(self.metadata().map(owned));
        metadata.entry(RIGHTS_MARK.to_owned()).and_modify(|value| *value = mark);
        Event {
            id: self.id,
            metadata,
            ..Event::bare(self.stream.into(), self.kind, payload.into())
        }
    }

    fn encode_rest(&self, rest: Rest, print: Fingerprint, stamp: Stamp, out: &mut Vec<u8>) {
        match rest {
            Rest::Stub => self.encode_stub(print, stamp, out),
            Rest::Rights(payload) => {
                self.with_rights(payload, format!("{:032x}", print.0)).encode(out)
            }
        }
    }

    /// Returns true if the event has an id or is a Kafka record, and its own time was in the future at `stamp`. Its stub tells
    /// the same. One of release 0.2.0 does not, so it counts if it has an id.
    pub(crate) fn may_be_postdated(&self, stamp: Stamp) -> bool {
        if self.is_stub() {
            return self.metadata == POSTDATED
                || (self.id.is_some() && self.metadata != NOT_POSTDATED);
        }
        (self.id.is_some() || self.kind == KAFKA_RECORD)
            && Happened::read(self.metadata()).unix_ms > Some(stamp.unix_ms() + SKEW_MS)
    }

    fn encode_stub(&self, print: Fingerprint, stamp: Stamp, out: &mut Vec<u8>) {
        let mut stub = Vec::with_capacity(40 + self.stream.len());
        stub.put_byte((self.encoded[0] & HAS_ID) | IS_STUB);
        self.id.iter().for_each(|id| stub.put(&id.0));
        stub.put_slice_with_len(self.stream.as_bytes());
        if self.stream.starts_with('$') {
            stub.put_slice_with_len(self.kind.as_bytes());
            stub.put(if self.stream.starts_with(TIMER_PREFIX) { &[0] } else { self.metadata });
        } else {
            // No type, and none of the event's metadata.
            stub.put_byte(0);
            stub.put(match self.id {
                _ if self.is_stub() => self.metadata,
                _ if self.may_be_postdated(stamp) => POSTDATED,
                Some(_) => NOT_POSTDATED,
                None => &[0],
            });
        }
        stub.put_u128(print.0);
        out.put_slice_with_len(&stub);
    }

    /// Returns the event as a view that shares the allocation `whole`.
    ///
    /// # Panics
    /// If the event does not lie in `whole`.
    pub fn view(&self, whole: &Bytes) -> EventView {
        EventView {
            seq: self.seq,
            id: self.id,
            stream: Text::part_of(whole, self.stream),
            kind: Text::part_of(whole, self.kind),
            metadata: whole.slice_ref(self.metadata),
            payload: whole.slice_ref(self.payload),
            encoded: whole.slice_ref(self.encoded),
        }
    }
}

/// Event that shares the bytes of its bundle, so it can be kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventView {
    /// Number of the event within its origin.
    pub seq: Seq,
    /// Id given by the client, if any. [`EventId::of_dot`] makes the id of an event without one.
    pub id: Option<EventId>,
    /// Stream that the event belongs to.
    pub stream: Text,
    /// Type of the event.
    pub kind: Text,
    /// Encoded metadata; see [`metadata`](Self::metadata).
    metadata: Bytes,
    /// Bytes of the client. Empty if the event [is withheld](Self::is_withheld).
    pub payload: Bytes,
    /// Whole encoded event. Hashes are computed over its [`withheld_form`](Self::withheld_form).
    pub encoded: Bytes,
}

impl EventView {
    /// Returns true if the event or its stub tells that its own time was in the future at `stamp`.
    pub fn is_postdated(&self, stamp: Stamp) -> bool {
        self.metadata == POSTDATED || self.happened().unix_ms > Some(stamp.unix_ms() + SKEW_MS)
    }

    /// Returns the same as [`EventRef::is_stub`].
    pub fn is_stub(&self) -> bool {
        self.encoded[0] & IS_STUB != 0
    }

    /// Returns true if compaction has removed the payload, or a part of it.
    pub fn is_compacted(&self) -> bool {
        self.is_stub() || kept_print(&self.kind, &self.metadata).is_some()
    }

    /// Returns a change of rights as if it had been written with this payload.
    pub(crate) fn with_rights(&self, payload: String) -> Self {
        let event = EventRef::read(&self.encoded, self.seq).expect(READ_BEFORE);
        let event = event.with_rights(payload, String::new());
        let mut encoded = Vec::new();
        event.encode_head(0, &mut encoded);
        encoded.put(&event.payload);
        let encoded = Bytes::from(encoded);
        EventRef::read(&encoded, self.seq).expect("it was just encoded").view(&encoded)
    }

    /// Returns the time and region that the event names in its metadata.
    pub fn happened(&self) -> Happened<'_> {
        Happened::read(pairs(&self.metadata))
    }

    /// Returns the same as [`Event::is_of_the_store`].
    pub fn is_of_the_store(&self) -> bool {
        is_of_the_store(&self.stream, &self.kind)
    }

    /// Returns the text pairs besides the payload, ordered by key.
    pub fn metadata(&self) -> Vec<(Text, Text)> {
        let shared = |text| Text::part_of(&self.metadata, text);
        pairs(&self.metadata).map(|(key, value)| (shared(key), shared(value))).collect()
    }

    pub(crate) fn keys_after(&self, prefix: &'static str) -> impl Iterator<Item = (&str, &[u8])> {
        keys_after(&self.metadata, prefix)
    }
}

/// Returns the former fingerprint of a [`Rest::Rights`].
#[inline]
fn kept_print(kind: &str, metadata: &[u8]) -> Option<Fingerprint> {
    if kind != RIGHTS_TYPE {
        return None;
    }
    let (_, hex) = pairs(metadata).find(|(key, value)| *key == RIGHTS_MARK && value.len() == 32)?;
    u128::from_str_radix(hex, 16).ok().map(Fingerprint)
}

/// Returns the rest of each key that begins with `prefix`, and its value. Unlike [`pairs`], it skips all other texts unread.
fn keys_after<'a>(
    metadata: &'a [u8],
    prefix: &'static str,
) -> impl Iterator<Item = (&'a str, &'a [u8])> + use<'a> {
    let mut reader = SliceReader::new(metadata);
    let count = reader.varint("metadata").expect(READ_BEFORE);
    (0..count).filter_map(move |_| {
        let key = reader.slice("metadata key").expect(READ_BEFORE);
        let value = reader.slice("metadata value").expect(READ_BEFORE);
        Some((std::str::from_utf8(key.strip_prefix(prefix.as_bytes())?).ok()?, value))
    })
}

/// Returns the text pairs of encoded metadata.
///
/// # Panics
/// If the bytes were not decoded before. Decoding an event checks its metadata.
fn pairs<'a>(metadata: &'a [u8]) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let mut reader = SliceReader::new(metadata);
    let count = reader.count("metadata", 2).expect(READ_BEFORE);
    (0..count).map(move |_| {
        let mut text = |what| reader.text(what).expect(READ_BEFORE);
        (text("metadata key"), text("metadata value"))
    })
}

/// Returns `of_stream`, but calls it only once for neighbours with the same stream.
pub(crate) fn once_for_neighbours<'a, T: Copy>(
    of_stream: impl Fn(&str) -> T,
) -> impl FnMut(&'a str) -> T {
    let mut last = None;
    move |stream| match last {
        Some((known, value)) if known == stream => value,
        _ => last.insert((stream, of_stream(stream))).1,
    }
}

/// Returns the category of a stream: the part of its name before the first `-`, or the whole name.
pub fn category(stream: &str) -> &str {
    stream.bytes().position(|byte| byte == b'-').map_or(stream, |end| &stream[..end])
}

/// Returns the one of `parts` parts that a name is hashed to. It is the same in every region and version.
///
/// # Panics
/// If `parts` is 0.
pub fn part_of(name: &str, parts: u16) -> u16 {
    (xxhash_rust::xxh3::xxh3_64(name.as_bytes()) % u64::from(parts)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ProducerId;

    pub(crate) fn event(stream: &str, payload: &str) -> Event {
        Event {
            stream: stream.into(),
            id: None,
            kind: "Happened".into(),
            metadata: BTreeMap::from([("trace".into(), "t-1".into())]),
            payload: Bytes::copy_from_slice(payload.as_bytes()),
        }
    }

    #[test]
    fn requests_come_back_with_dense_numbers() {
        let tag = ProducerTag { id: ProducerId([7; 16]), epoch: 2, sequence: 300 };
        let mut second = event("cart-2", "");
        second.id = Some(EventId([9; 16]));
        let request = Request { producer: Some(tag), events: vec![event("cart-1", "one"), second] };
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        let bytes = Bytes::from(bytes);
        let mut reader = SliceReader::new(&bytes);
        let view = RequestRef::decode(&mut reader, Seq(41)).unwrap();
        assert!(reader.rest().is_empty(), "all of it is the request");
        assert_eq!(view.producer, Some(tag));
        assert_eq!((view.events[0].seq, view.events[1].seq), (Seq(41), Seq(42)));
        assert_eq!(view.events[0].payload, b"one");
        assert_eq!(
            view.events[0].view(&bytes).metadata(),
            vec![(Text::from("trace"), Text::from("t-1"))]
        );
        assert_eq!(view.events[1].id, Some(EventId([9; 16])));
        assert_eq!(view.events[1].stream, "cart-2");
    }

    #[test]
    fn every_cut_of_a_request_is_refused_not_misread() {
        let request = Request { producer: None, events: vec![event("a-1", "xyz")] };
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        for len in 0..bytes.len() {
            let mut reader = SliceReader::new(&bytes[..len]);
            assert!(RequestRef::decode(&mut reader, Seq(1)).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn categories_end_at_the_first_dash() {
        assert_eq!(category("cart-7-b"), "cart");
        assert_eq!(category("plain"), "plain");
    }
}

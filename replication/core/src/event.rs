//! Events and requests: what a client asks to append, and how a bundle encodes it.
//!
//! The leader that sequences an event encodes it once. The log, followers, other regions and
//! readers all use these same bytes.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::codec::{DecodeError, Put, SliceReader, Text, varint_len};
use crate::fingerprint::Fingerprint;
use crate::happened::{Happened, SKEW_MS};
use crate::id::{Dot, ProducerId, Seq};
use crate::stamp::Stamp;

/// Id that a client may give an event. A retry is recognised by it, or by its producer and
/// sequence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EventId(pub [u8; 16]);

/// Version bits of a UUID, in place.
const VERSION_8: u8 = 0x80;

impl EventId {
    /// Returns the id of an event whose client gave none. It is derived from the dot, so it is the
    /// same in every region.
    pub fn of_dot(dot: &Dot) -> Self {
        let mut bytes = Vec::with_capacity(64);
        dot.origin.encode(&mut bytes);
        bytes.put_u64(dot.seq.0);
        let hash = blake3::hash(&bytes);
        let mut id: [u8; 16] = hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes");
        // RFC 9562: version 8 (custom), variant 10.
        id[6] = (id[6] & 0x0f) | VERSION_8;
        id[8] = (id[8] & 0x3f) | 0x80;
        Self(id)
    }

    /// Returns true if this is the id derived from `dot`. Clients rarely use ids of version 8, so
    /// this seldom has to compute a hash.
    pub fn is_of_dot(&self, dot: &Dot) -> bool {
        self.0[6] & 0xf0 == VERSION_8 && *self == Self::of_dot(dot)
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        let a = &hex[..8];
        let b = &hex[8..12];
        let c = &hex[12..16];
        write!(f, "{a}-{b}-{c}-{}-{}", &hex[16..20], &hex[20..])
    }
}
impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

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

/// Key of a request for exactly-once: the same three values always mean the same request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProducerTag {
    /// Producer that sends the request.
    pub id: ProducerId,
    /// Epoch of the producer. A higher epoch fences every lower one.
    pub epoch: u32,
    /// Number of the request within the epoch.
    pub sequence: u64,
}

/// Events that a client appends together: all of them or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Producer and sequence, if the client wants its retries recognised by them.
    pub producer: Option<ProducerTag>,
    /// At least one event.
    pub events: Vec<Event>,
}

/// Hash over the content of a request: the streams, types, ids and payloads of its events, in
/// order.
///
/// It is equal for every attempt at the same request. So a request with a known sequence or id is a
/// retry only if this hash is equal too. Metadata is left out, because a trace context differs from
/// attempt to attempt.
///
/// The subject of an event stands for its payload: each attempt is encrypted differently, and a hash of
/// the plain text would outlive the key. The server compares such payloads itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ContentHash(pub u64);

impl ContentHash {
    /// Hash of a request without events.
    const START: Self = Self(0);

    fn then(self, stream: &str, kind: &str, id: Option<EventId>, payload: &[u8]) -> Self {
        // The hash so far seeds the hash of each part. So the result depends on where one part ends
        // and the next begins.
        let id = id.map_or([0; 16], |id| id.0);
        let parts = [stream.as_bytes(), kind.as_bytes(), &id, payload];
        Self(parts.iter().fold(self.0, |hash, part| xxh3_64_with_seed(part, hash)))
    }
}

impl Request {
    /// Returns the ids that the client gave to the events, each with its stream.
    pub(crate) fn ids(&self) -> impl Iterator<Item = (&str, EventId)> {
        self.events.iter().filter_map(|event| Some((event.stream.as_str(), event.id?)))
    }

    /// Returns the hash over the content of the request.
    pub fn content_hash(&self) -> ContentHash {
        self.events.iter().fold(ContentHash::START, |hash, event| {
            let content = event.subject().map_or(&event.payload[..], str::as_bytes);
            hash.then(&event.stream, &event.kind, event.id, content)
        })
    }
}

/// Type of the events that Kafka's producers write.
pub(crate) const KAFKA_RECORD: &str = "KafkaRecord";

/// Reason why reading these bytes again cannot fail.
const READ_BEFORE: &str = "read once when the event was decoded";

const HAS_ID: u8 = 1;
const IS_STUB: u8 = 2;
const HAS_PRODUCER: u8 = 1;
const HAS_CONTENT: u8 = 2;
const HAS_PURGED: u8 = 4;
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
        out.put_byte(if self.id.is_some() { HAS_ID } else { 0 });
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
        out.put(&self.payload);
    }
}

impl Request {
    /// Returns the number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        let producer = self.producer.map_or(0, |tag| tag.id.0.len() + 4 + varint_len(tag.sequence));
        let events = self.events.iter().map(Event::encoded_len);
        1 + producer + varint_len(self.events.len() as u64) + events.sum::<usize>()
    }

    /// Appends the request to the body of a bundle.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_producer(0, self.producer, out);
        out.put_varint(self.events.len() as u64);
        for event in &self.events {
            event.encode(out);
        }
    }
}

/// Appends the flags of a request, and its producer.
fn encode_producer(flags: u8, producer: Option<ProducerTag>, out: &mut Vec<u8>) {
    let Some(tag) = producer else { return out.put_byte(flags) };
    out.put_byte(flags | HAS_PRODUCER);
    out.put(&tag.id.0);
    out.put_u32(tag.epoch);
    out.put_varint(tag.sequence);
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
    /// Bytes of the client.
    pub payload: &'a [u8],
    /// Whole encoded event. Hashes are computed over these bytes.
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
        let id = match fields.byte("event flags")? & !IS_STUB {
            0 => None,
            HAS_ID => Some(EventId(fields.array("event id")?)),
            value => return Err(DecodeError::Invalid { what: "event flags", value: value.into() }),
        };
        let stream = fields.text_like(before.map(|event| event.stream), "stream name")?;
        let kind = fields.text_like(before.map(|event| event.kind), "event type")?;
        let rest = fields.rest();
        for _ in 0..fields.count("metadata", 2)? {
            fields.text("metadata key")?;
            fields.text("metadata value")?;
        }
        let payload = fields.rest();
        let metadata = &rest[..rest.len() - payload.len()];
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
    /// In a system stream, the type and the metadata stay too.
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
        // An odd multiplier makes seeds of neighbouring seqs differ in many bits.
        let seed = origin_seed ^ self.seq.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Fingerprint(xxh3_128_with_seed(self.encoded, seed))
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
        stub.put_byte(self.encoded[0] | IS_STUB);
        self.id.iter().for_each(|id| stub.put(&id.0));
        stub.put_slice_with_len(self.stream.as_bytes());
        if self.stream.starts_with('$') {
            stub.put_slice_with_len(self.kind.as_bytes());
            stub.put(self.metadata);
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

/// Request that borrows the bytes of its bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestRef<'a> {
    /// Producer and sequence, if the client gave them.
    pub producer: Option<ProducerTag>,
    /// Appended events, numbered without gaps.
    pub events: Vec<EventRef<'a>>,
    /// Number of purged events before these. So it is the index of the first one in the request as it was appended.
    pub purged: u64,
    /// Hash of the content before compaction.
    content: Option<ContentHash>,
}

/// Largest number of events for which room is reserved at once. A count in the input may be wrong,
/// so it is trusted only up to here.
const EVENTS_AT_ONCE: usize = 1024;

impl<'a> RequestRef<'a> {
    /// Reads the next request of a bundle's body, whose first event is number `first`.
    pub fn decode(reader: &mut SliceReader<'a>, first: Seq) -> Result<Self, DecodeError> {
        let (mut request, count) = Self::decode_head(reader)?;
        let events = &mut request.events;
        events.reserve_exact(count.min(EVENTS_AT_ONCE));
        for nth in 0..count as u64 {
            events.push(EventRef::decode(reader, first.plus(nth), events.last())?);
        }
        Ok(request)
    }

    /// Reads a request up to its events, and returns their number too.
    #[inline]
    pub(crate) fn decode_head(reader: &mut SliceReader<'a>) -> Result<(Self, usize), DecodeError> {
        let flags = reader.byte("request flags")?;
        let producer = match flags & !(HAS_CONTENT | HAS_PURGED) {
            0 => None,
            HAS_PRODUCER => Some(ProducerTag {
                id: ProducerId(reader.array("producer id")?),
                epoch: reader.u32("producer epoch")?,
                sequence: reader.varint("producer sequence")?,
            }),
            value => {
                return Err(DecodeError::Invalid { what: "request flags", value: value.into() });
            }
        };
        let content =
            (flags & HAS_CONTENT != 0).then(|| reader.array("content hash")).transpose()?;
        let content = content.map(|bytes| ContentHash(u64::from_le_bytes(bytes)));
        let purged = if flags & HAS_PURGED == 0 { 0 } else { reader.u32("purged events")?.into() };
        let count = reader.count("events of a request", 5)?;
        if count == 0 {
            return Err(DecodeError::Invalid { what: "events of a request", value: 0 });
        }
        Ok((Self { producer, events: Vec::new(), purged, content }, count))
    }

    /// Returns the hash over the content of the request.
    pub fn content_hash(&self) -> ContentHash {
        self.content.unwrap_or_else(|| {
            self.events.iter().fold(ContentHash::START, |hash, event| {
                let content = event.subject().map_or(event.payload, str::as_bytes);
                hash.then(event.stream, event.kind, event.id, content)
            })
        })
    }

    /// Returns the request with only these events, if it has any of them. It keeps the hash of its whole content.
    pub(crate) fn within(mut self, seqs: &std::ops::Range<Seq>) -> Option<Self> {
        self.content = Some(self.content_hash());
        self.purged += self.events.partition_point(|event| event.seq < seqs.start) as u64;
        self.events.retain(|event| seqs.contains(&event.seq));
        (!self.events.is_empty()).then_some(self)
    }

    /// Appends the request to the body of a compacted bundle. An event becomes a stub if `stub` returns its fingerprint.
    pub(crate) fn encode_compacted(
        &self,
        stamp: Stamp,
        stub: impl Fn(&EventRef<'_>) -> Option<Fingerprint>,
        out: &mut Vec<u8>,
    ) {
        let flags = if self.purged == 0 { HAS_CONTENT } else { HAS_CONTENT | HAS_PURGED };
        encode_producer(flags, self.producer, out);
        out.put_u64(self.content_hash().0);
        if self.purged > 0 {
            out.put_u32(self.purged as u32);
        }
        out.put_varint(self.events.len() as u64);
        for event in &self.events {
            match stub(event) {
                Some(print) => event.encode_stub(print, stamp, out),
                None => out.put_slice_with_len(event.encoded),
            }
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
    /// Bytes of the client.
    pub payload: Bytes,
    /// Whole encoded event. Hashes are computed over these bytes.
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

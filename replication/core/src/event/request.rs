//! Requests: the events of one append, and the hash by which its retries are known.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::label::Salt;
use super::{Event, EventId, EventRef, Holders, Rest};
use crate::codec::{DecodeError, Put, SliceReader, varint_len};
use crate::fingerprint::Fingerprint;
use crate::id::{ProducerId, Seq};
use crate::stamp::Stamp;

const HAS_PRODUCER: u8 = 1;
const HAS_CONTENT: u8 = 2;
const HAS_PURGED: u8 = 4;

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

/// Hash of a name by which the log finds the first attempt of a request. Index files depend on it, so it must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryKey(pub u64);

impl RetryKey {
    /// Returns the key of an event with this id. The same id in another stream is another event.
    pub fn of_id(stream: &str, id: EventId) -> Self {
        Self(xxh3_64_with_seed(&id.0, xxh3_64(stream.as_bytes())))
    }

    fn of_sequence(ProducerTag { id, epoch, sequence }: ProducerTag) -> Self {
        Self(xxh3_64_with_seed(&sequence.to_le_bytes(), xxh3_64_with_seed(&id.0, epoch.into())))
    }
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
///
/// A request with a resident event has its [blind hash](Request::blind_hash), which excluded regions can compute too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ContentHash(pub u64);

impl ContentHash {
    /// Hash of a request without events.
    const START: Self = Self(0);
    /// The same for blind hashes. It differs, so that no payload is taken for an empty one.
    const BLIND: Self = Self(1);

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
    pub fn ids(&self) -> impl Iterator<Item = (&str, EventId)> {
        self.events.iter().filter_map(|event| Some((event.stream.as_str(), event.id?)))
    }

    /// Returns true if each event can be recognised by itself, so that those which are stored can be left out.
    pub fn is_divisible(&self) -> bool {
        self.events.iter().all(|event| event.id.is_some() && !event.stream.starts_with('$'))
    }

    /// Returns the hash over the content of the request.
    pub fn content_hash(&self) -> ContentHash {
        self.events.iter().fold(ContentHash::START, |hash, event| {
            let content = event.subject().map_or(&event.payload[..], str::as_bytes);
            hash.then(&event.stream, &event.kind, event.id, content)
        })
    }

    /// Returns the hash that the request has once any of its events is resident. It covers no payload.
    pub fn blind_hash(&self) -> ContentHash {
        self.events.iter().fold(ContentHash::BLIND, |hash, event| {
            hash.then(
                &event.stream,
                &event.kind,
                event.id,
                event.subject().unwrap_or("").as_bytes(),
            )
        })
    }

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

    /// Appends the request like [`encode`](Self::encode). `label` is called for each event in turn.
    pub(crate) fn encode_labelled<'a>(
        &self,
        mut label: impl FnMut() -> Option<(&'a Holders, Salt)>,
        out: &mut Vec<u8>,
    ) {
        encode_producer(0, self.producer, out);
        out.put_varint(self.events.len() as u64);
        for event in &self.events {
            match label() {
                Some((holders, salt)) => event.encode_resident(holders, &salt, out),
                None => event.encode(out),
            }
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
            if self.events.iter().any(EventRef::is_resident) {
                return self.blind_hash();
            }
            self.events.iter().fold(ContentHash::START, |hash, event| {
                let content = event.subject().map_or(event.payload, str::as_bytes);
                hash.then(event.stream, event.kind, event.id, content)
            })
        })
    }

    /// Returns the keys of the request, each with its event: one for each id, and the sequence at the first event without one.
    pub fn retry_keys(&self) -> impl Iterator<Item = (RetryKey, &EventRef<'a>)> {
        let mut producer = self.producer;
        self.events.iter().filter_map(move |event| match event.id {
            Some(id) => Some((RetryKey::of_id(event.stream, id), event)),
            None => Some((RetryKey::of_sequence(producer.take()?), event)),
        })
    }

    /// Returns the same as [`Request::blind_hash`], unless compaction has changed the events.
    pub fn blind_hash(&self) -> ContentHash {
        self.events.iter().fold(ContentHash::BLIND, |hash, event| {
            hash.then(
                event.stream,
                event.kind,
                event.id,
                event.named_subject().unwrap_or("").as_bytes(),
            )
        })
    }

    /// Returns the request with only these events, if it has any of them. It keeps the hash of its whole content.
    pub(crate) fn within(mut self, seqs: &std::ops::Range<Seq>) -> Option<Self> {
        self.content = Some(self.content_hash());
        self.purged += self.events.partition_point(|event| event.seq < seqs.start) as u64;
        self.events.retain(|event| seqs.contains(&event.seq));
        (!self.events.is_empty()).then_some(self)
    }

    /// Appends the request to the body of a compacted bundle. `rest` returns what stays of an event, and its fingerprint.
    pub(crate) fn encode_compacted(
        &self,
        stamp: Stamp,
        rest: impl Fn(&EventRef<'_>) -> Option<(Rest, Fingerprint)>,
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
            match rest(event) {
                Some((rest, print)) => event.encode_rest(rest, print, stamp, out),
                None => out.put_slice_with_len(event.encoded),
            }
        }
    }
}

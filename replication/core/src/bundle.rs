//! Bundles: the events of one Raft entry of their origin, byte for byte as they are stored and
//! sent.
//!
//! A bundle describes itself. It names its origin, the numbers of its events, their stamp, all
//! events that the region held when the bundle was made (its context), and the hash of the previous
//! bundle. The leader of the origin makes the bytes once. They are the same in the log of the
//! origin, on the network and in the log of every other region; [`Chain`] proves it.
//!
//! Only compaction changes them: it replaces deleted events by stubs. The bundle keeps its chain hash then, and gets a
//! second hash over its new bytes. Purging goes further, and leaves [gaps](Bundle::is_gap) and [pieces](Bundle::is_piece).
//!
//! The payloads of [resident](Bundle::has_resident) events are outside both hashes, so they can be withheld.
//!
//! Between regions, and in the logs of other regions, a [`Signature`] stands before these bytes.

mod gap;
mod layout;
mod outline;
mod resident;
mod tally;

pub use layout::Layout;
pub use outline::Outline;
pub use tally::{Counts, Tally};

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

pub use crate::chain::Chain;
use crate::codec::{DecodeError, Put, Reader, SliceReader};
use crate::context::Context;
use crate::event::{EventRef, EventView, Request, RequestRef, Rest};
use crate::fingerprint;
use crate::id::{Dot, Origin, ProducerId, Seq};
use crate::signature::{Signature, SignedHead};
use crate::stamp::Stamp;

const VERSION: u8 = 1;
const COMPACTED: u8 = 2;
/// A signature follows, and then a bundle of another version.
const SIGNED: u8 = 3;
const GAP: u8 = 4;
/// Bit that [`VERSION`] and [`COMPACTED`] have in a bundle with resident events.
const RESIDENT: u8 = 8;
const CHAIN_LEN: usize = 16;

/// Description of a bundle, which comes before its events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleHeader {
    /// Origin of the events.
    pub origin: Origin,
    /// Number of the first event.
    pub first: Seq,
    /// Number of events, at least 1.
    pub events: u32,
    /// Stamp of all events.
    pub stamp: Stamp,
    /// Events of *other* origins that the region held when it made the bundle. Of its own origin,
    /// it held all events before the bundle.
    pub context: Context,
    /// Chain hash of the previous bundle.
    pub prev: Chain,
}

/// Producer of a request, and the place of the request in its encoded bundle.
pub type RequestRange = (Option<ProducerId>, Range<usize>);

/// Decoded bundle. It shares the bytes that it was decoded from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundle {
    header: BundleHeader,
    chain: Chain,
    body: Bytes,
    encoded: Bytes,
    signature: Option<Arc<Signature>>,
}

impl BundleHeader {
    fn assert_describes(&self, requests: &[Request]) {
        let events: usize = requests.iter().map(|request| request.events.len()).sum();
        assert_eq!(events, self.events as usize, "events of the bundle at {:?}", self.first);
        assert_eq!(
            self.context.seq(&self.origin),
            Seq(0),
            "a bundle's context contains its own origin"
        );
    }

    fn encode(&self, version: u8) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        out.put_byte(version);
        self.origin.encode(&mut out);
        out.put_varint(self.first.0);
        out.put_varint(u64::from(self.events));
        out.put_u64(self.stamp.0);
        self.context.encode(&mut out);
        out.put(&self.prev.0);
        out
    }
}

impl Bundle {
    /// Builds the bundle that `header` describes from `requests`.
    ///
    /// # Panics
    /// If the requests do not hold exactly `header.events` events, or if the context contains the
    /// bundle's own origin.
    pub fn build(header: BundleHeader, requests: &[Request]) -> Self {
        Self::build_behind(header, requests, 0, |_, _| {}).0
    }

    /// Builds a bundle like [`build`](Self::build), in a buffer that starts with other bytes.
    /// `before` writes these. It gets the length of the bundle, and may write up to `room` bytes.
    /// Returns the bundle and the whole buffer.
    pub(crate) fn build_behind(
        header: BundleHeader,
        requests: &[Request],
        room: usize,
        before: impl FnOnce(usize, &mut Vec<u8>),
    ) -> (Self, Bytes) {
        header.assert_describes(requests);
        // This length is exact. A large buffer that has to grow is copied, and its pages are
        // cleared, several times.
        let body: usize = requests.iter().map(Request::encoded_len).sum();
        let head = header.encode(VERSION);
        let len = head.len() + body + CHAIN_LEN;
        let mut out = Vec::with_capacity(room + len);
        before(len, &mut out);
        let start = out.len();
        out.put(&head);
        for request in requests {
            request.encode(&mut out);
        }
        let body_end = out.len();
        assert_eq!(body_end, start + head.len() + body);
        let chain = Chain::of(&out[start..]);
        out.put(&chain.0);
        let whole = Bytes::from(out);
        let body = whole.slice(start + head.len()..body_end);
        (Self { header, chain, body, encoded: whole.slice(start..), signature: None }, whole)
    }

    /// Reads a bundle from another region or node. Checks the chain hash and every event.
    ///
    /// # Errors
    /// Any [`DecodeError`]. [`DecodeError::Chain`] if the bytes were altered. A gap or a piece is invalid here.
    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let bundle = Self::decode_trusted(encoded)?;
        let hashed = &bundle.encoded[..bundle.encoded.len() - CHAIN_LEN];
        if resident::hash(hashed, bundle.body_range())? != bundle.content() {
            return Err(DecodeError::Chain { at: bundle.first_dot().to_string() });
        }
        if bundle.is_thinned() {
            return Err(DecodeError::Invalid { what: "purged seq", value: bundle.first().0 });
        }
        bundle.check_labels(&bundle.try_look()?)?;
        Ok(bundle)
    }

    /// Reads a bundle from this node's own log. Only the header is checked, because the log's
    /// records have checksums.
    ///
    /// # Errors
    /// Any [`DecodeError`] of the header.
    pub fn decode_trusted(encoded: Bytes) -> Result<Self, DecodeError> {
        let (signature, encoded) = if encoded.first() == Some(&SIGNED) {
            let mut reader = Reader::new(encoded.slice(1..));
            (Some(Signature::decode(&mut reader)?.into()), reader.rest())
        } else {
            (None, encoded)
        };
        let mut reader = Reader::new(encoded.clone());
        let hashes = match reader.byte("bundle version")? {
            version if version & !RESIDENT == VERSION => CHAIN_LEN,
            version if version & !RESIDENT == COMPACTED || version == GAP => 2 * CHAIN_LEN,
            value => {
                return Err(DecodeError::Invalid { what: "bundle version", value: value.into() });
            }
        };
        let origin = Origin::decode(&mut reader)?;
        let first = Seq(reader.varint("first seq")?);
        let count = reader.varint("event count")?;
        let bad_count = DecodeError::Invalid { what: "event count", value: count };
        let events = u32::try_from(count).ok().filter(|n| *n > 0).ok_or(bad_count)?;
        // Half of the range of numbers stays unused, so that sums of numbers cannot overflow.
        if first == Seq(0) || first.0 > u64::MAX / 2 {
            return Err(DecodeError::Invalid { what: "first seq", value: first.0 });
        }
        let stamp = Stamp(reader.u64("stamp")?);
        let context = Context::decode(&mut reader)?;
        let prev = Chain(reader.array("previous chain")?);
        let body_len = reader.remaining().checked_sub(hashes);
        let short = DecodeError::Short { what: "chain", needed: hashes, left: reader.remaining() };
        let body = reader.take("body", body_len.ok_or(short)?)?;
        let chain = Chain(reader.array("chain")?);
        if encoded[0] == GAP {
            Tally::decode(&body, events)?;
        }
        let header = BundleHeader { origin, first, events, stamp, context, prev };
        Ok(Self { header, chain, body, encoded, signature })
    }

    /// Returns the bundle with only the `rest` of each event that has one, and the bytes that these events had, if there are any.
    pub(crate) fn with_rests(
        &self,
        rest: impl Fn(&EventRef<'_>) -> Option<Rest>,
    ) -> Option<(Self, usize)> {
        let goes = |event: &EventRef<'_>| rest(event).is_some();
        let requests = self.look();
        let events = requests.iter().flat_map(|request| &request.events);
        let bytes = events
            .filter(|event| goes(event))
            .map(|event| event.encoded.len())
            .reduce(usize::saturating_add)?;
        let seed = fingerprint::origin_seed(self.origin());
        let mut events = requests.iter().flat_map(|request| &request.events);
        let resident =
            self.has_resident() && events.any(|event| event.is_resident() && !goes(event));
        let mut out = self.header.encode(if resident { COMPACTED | RESIDENT } else { COMPACTED });
        let head_len = out.len();
        for request in &requests {
            let rest = |event: &EventRef<'_>| Some((rest(event)?, event.fingerprint(seed)));
            request.encode_compacted(self.stamp(), rest, &mut out);
        }
        let compacted = Self::rewritten(out, head_len, self.chain);
        // The signature still proves the chain hash, though not these bytes.
        Some((compacted.with_signature(self.signature.clone()), bytes))
    }

    /// Ends a header and a body with the chain hash, and with a hash of these new bytes.
    fn rewritten(mut out: Vec<u8>, head_len: usize, chain: Chain) -> Self {
        let body = head_len..out.len();
        out.put(&chain.0);
        let hash = resident::hash(&out, body).expect("its events are valid");
        out.put(&hash.0);
        Self::decode_trusted(out.into()).expect("its header is valid")
    }

    /// Returns true if the bundle has stubs, or is a gap or a piece.
    pub fn is_compacted(&self) -> bool {
        self.encoded[0] & !RESIDENT != VERSION
    }

    /// Returns the place of the body in the encoded bundle.
    fn body_range(&self) -> Range<usize> {
        let end = self.encoded.len() - if self.is_compacted() { 2 * CHAIN_LEN } else { CHAIN_LEN };
        end - self.body.len()..end
    }

    /// Returns the places of the requests. No other place has a byte that a caller has chosen.
    ///
    /// # Errors
    /// Any [`DecodeError`], also for a gap.
    pub fn request_ranges(&self) -> Result<Vec<RequestRange>, DecodeError> {
        let end = self.body_range().end;
        let mut reader = SliceReader::new(&self.body);
        let mut ranges = Vec::new();
        while !reader.rest().is_empty() {
            let start = end - reader.rest().len();
            let (request, events) = RequestRef::decode_head(&mut reader)?;
            (0..events).try_for_each(|_| reader.slice("event").map(drop))?;
            ranges.push((request.producer.map(|tag| tag.id), start..end - reader.rest().len()));
        }
        Ok(ranges)
    }

    /// Returns the description of the bundle.
    pub fn header(&self) -> &BundleHeader {
        &self.header
    }
    /// Returns the origin of the events.
    pub fn origin(&self) -> &Origin {
        &self.header.origin
    }
    /// Returns the number of the first event.
    pub fn first(&self) -> Seq {
        self.header.first
    }
    /// Returns the number of the last event.
    pub fn last(&self) -> Seq {
        self.header.first.plus(u64::from(self.header.events) - 1)
    }
    /// Returns the dot of the first event.
    pub fn first_dot(&self) -> Dot {
        Dot { origin: self.origin().clone(), seq: self.first() }
    }
    /// Returns the stamp of all events.
    pub fn stamp(&self) -> Stamp {
        self.header.stamp
    }
    /// Returns the chain hash after this bundle.
    pub fn chain(&self) -> Chain {
        self.chain
    }
    /// Returns the bytes without the signature.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }
    /// Returns the number of bytes that [`put_signed`](Self::put_signed) appends.
    pub fn signed_len(&self) -> usize {
        self.encoded.len() + self.signature.as_ref().map_or(0, |_| 1 + Signature::LEN)
    }
    /// Appends the signature, if there is one, and the bytes.
    pub fn put_signed(&self, out: &mut Vec<u8>) {
        if let Some(signature) = &self.signature {
            out.put_byte(SIGNED);
            signature.encode(out);
        }
        out.put(&self.encoded);
    }

    /// Returns the hash of the bytes as they are now, less resident payloads. It is the chain hash, unless the bundle was compacted.
    pub fn content(&self) -> Chain {
        Chain(*self.encoded.last_chunk().expect("a bundle ends with a hash"))
    }
    /// Returns the bundle with another signature, or with none.
    pub fn with_signature(self, signature: Option<Arc<Signature>>) -> Self {
        Self { signature, ..self }
    }
    /// Returns the end of the bundle with the signature, if it has one.
    pub fn signed_head(&self) -> Option<SignedHead> {
        let signature = self.signature.clone()?;
        Some(SignedHead {
            origin: self.origin().clone(),
            last: self.last(),
            chain: self.chain,
            signature,
        })
    }
    /// Returns true if the bundle has a signature, and was not compacted since. The signature is not checked.
    pub fn is_as_signed(&self) -> bool {
        self.signature.as_ref().is_some_and(|signature| signature.content == self.content())
    }

    /// Returns the requests of the bundle, oldest first. They borrow the bytes of the bundle.
    ///
    /// # Panics
    /// If the body is damaged. That can only be our own bug: [`decode`](Self::decode) checks a
    /// bundle from elsewhere, and the log's checksum protects a bundle from the log.
    pub fn look(&self) -> Vec<RequestRef<'_>> {
        self.try_look().unwrap_or_else(|e| panic!("bundle at {}: {e}", self.first_dot()))
    }

    /// Returns the events of the bundle, oldest first.
    ///
    /// # Panics
    /// If the body is damaged, as in [`look`](Self::look).
    pub fn events(&self) -> Vec<EventView> {
        let requests = self.look();
        requests.iter().flat_map(|request| &request.events).map(|event| self.view(event)).collect()
    }

    /// Returns an event of this bundle in a form that can be kept.
    ///
    /// # Panics
    /// If the event belongs to another bundle.
    pub fn view(&self, event: &EventRef<'_>) -> EventView {
        event.view(&self.body)
    }

    /// Returns a part of one of the bundle's events in a form that can be kept.
    ///
    /// # Panics
    /// If the part belongs to another bundle.
    pub fn part(&self, of_event: &[u8]) -> Bytes {
        self.body.slice_ref(of_event)
    }

    /// Returns the requests like [`look`](Self::look), but reports damage as an error. Use it after
    /// [`decode_trusted`](Self::decode_trusted), for a bundle from a sender that is trusted not to
    /// alter it.
    ///
    /// # Errors
    /// Any [`DecodeError`] of an event.
    pub fn try_look(&self) -> Result<Vec<RequestRef<'_>>, DecodeError> {
        if self.is_gap() {
            return Ok(Vec::new());
        }
        let mut reader = SliceReader::new(&self.body);
        let mut requests = Vec::new();
        let mut events = 0u64;
        while !reader.rest().is_empty() {
            let request = RequestRef::decode(&mut reader, self.first().plus(events))?;
            if request.purged > 0 && !self.is_piece() {
                return Err(DecodeError::Invalid { what: "purged events", value: request.purged });
            }
            events += request.events.len() as u64;
            requests.push(request);
        }
        if events == u64::from(self.header.events) {
            Ok(requests)
        } else {
            Err(DecodeError::Invalid { what: "events in the body", value: events })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Event;
    use crate::id::{Incarnation, RegionName, ShardId};

    fn sample() -> Bundle {
        let origin = |region| Origin {
            region: RegionName::new(region).unwrap(),
            incarnation: Incarnation(5),
            shard: ShardId(0),
        };
        let event = |payload: &'static str| Event {
            stream: "cart-1".into(),
            id: None,
            kind: "Added".into(),
            metadata: Default::default(),
            payload: Bytes::from_static(payload.as_bytes()),
        };
        let header = BundleHeader {
            origin: origin("eu"),
            first: Seq(10),
            events: 3,
            stamp: Stamp(77),
            context: [(origin("us"), Seq(4))].into_iter().collect(),
            prev: Chain([3; 16]),
        };
        let requests = [
            Request { producer: None, events: vec![event("a"), event("b")] },
            Request { producer: None, events: vec![event("c")] },
        ];
        Bundle::build(header, &requests)
    }

    #[test]
    fn bundles_come_back_whole() {
        let bundle = sample();
        let back = Bundle::decode(bundle.encoded().clone()).unwrap();
        assert_eq!(back, bundle);
        assert_eq!(back.last(), Seq(12));
        let payloads: Vec<_> = back.events().iter().map(|e| (e.seq, e.payload.clone())).collect();
        let expected = [(10, "a"), (11, "b"), (12, "c")];
        assert_eq!(payloads, expected.map(|(s, p)| (Seq(s), Bytes::from(p))));
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let good = sample().encoded().to_vec();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Bundle::decode(bad.into()).is_err(), "bit {bit} flipped");
        }
    }

    #[test]
    fn any_cut_is_noticed() {
        let good = sample().encoded().clone();
        for len in 0..good.len() {
            assert!(Bundle::decode(good.slice(..len)).is_err(), "cut at {len}");
        }
    }
}

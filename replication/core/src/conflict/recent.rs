//! Recent events of a stream, which later events may be concurrent with.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::run::Run;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Origin, Seq};
use crate::stamp::Stamp;

/// Events of one stream that were walked past, and that a later event may not have seen.
///
/// It must be given every event of the stream, in an order that puts causes first. An event can be
/// dropped ([`prune`](Self::prune)) once every region held it before writing any event that is
/// still to come. Nothing to come is concurrent with such an event, so dropping it is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recent {
    tails: BTreeMap<Origin, Tail>,
}

/// Events of one origin in the stream, bundle by bundle, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Tail {
    /// Number of events that were given, including those dropped since. So the events of a range
    /// are counted by subtraction.
    fed: u64,
    parts: VecDeque<Part>,
}

/// Events of one bundle in the stream, or of several that were joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Part {
    first: Seq,
    last: Seq,
    /// Number of events of this origin before the bundle.
    before: u64,
    stamp: Stamp,
    /// Place of the first event in the order that is walked.
    position: u64,
}

/// Bytes of memory for one bundle's events of a stream.
const PART_BYTES: usize = size_of::<Part>();
/// Approximate bytes of memory for one origin, besides its bundles.
const TAIL_BYTES: usize = 160;

impl Recent {
    /// Adds `events`, which are all events of one bundle in this stream. They begin at `position`
    /// of the order that is walked, and `context` is what their region held of other origins.
    /// Returns the earlier events that are concurrent with them.
    ///
    /// Shape: at most one run for each origin, ordered by origin. Empty if there is no conflict. A
    /// context always ends where a bundle ends, because a region imports bundles as a whole.
    ///
    /// # Panics
    /// If `events` do not come after the earlier events of their origin. They would be found twice.
    pub fn feed(&mut self, events: &Run, position: u64, context: &Context) -> Vec<Run> {
        let others = self.tails.iter().filter(|(origin, _)| **origin != events.origin);
        let against =
            others.filter_map(|(origin, tail)| tail.beyond(origin, context.seq(origin))).collect();
        self.keep(events, position);
        against
    }

    fn keep(&mut self, events: &Run, position: u64) {
        if !self.tails.contains_key(&events.origin) {
            self.tails.insert(events.origin.clone(), Tail::default());
        }
        let tail = self.tails.get_mut(&events.origin).expect("the origin was just inserted");
        if let Some(newest) = tail.parts.back() {
            assert!(
                newest.last < events.first,
                "event {} was given after event {}",
                events.first,
                newest.last
            );
        }
        let first = events.first;
        let last = events.last;
        let stamp = events.first_stamp;
        tail.parts.push_back(Part { first, last, before: tail.fed, stamp, position });
        tail.fed = tail.fed.saturating_add(events.events);
    }

    /// Drops the events in `stable`. Every region must have held this cut before it writes any
    /// event that is still to come.
    pub fn prune(&mut self, stable: &Context) {
        self.tails.retain(|origin, tail| {
            let held = stable.seq(origin);
            while tail.parts.front().is_some_and(|part| part.last <= held) {
                tail.parts.pop_front();
            }
            !tail.parts.is_empty()
        });
    }

    /// Halves the memory, by joining neighbouring bundles. Before each later [`feed`](Self::feed), the caller must
    /// [`split`](Self::split) the ranges that its context [`divides`](Self::divides).
    pub fn coarsen(&mut self) {
        for tail in self.tails.values_mut() {
            // The newest bundle stays alone, because runs end with its stamp.
            let newest = tail.parts.pop_back();
            let pairs = tail.parts.make_contiguous().chunks(2);
            let joined = pairs.map(|pair| Part { last: pair[pair.len() - 1].last, ..pair[0] });
            tail.parts = joined.chain(newest).collect();
        }
    }

    /// Returns the joined bundles of which `context` holds only some, as their origin and their numbers.
    pub fn divides(&self, context: &Context) -> Vec<(Origin, RangeInclusive<Seq>)> {
        let divided = self.tails.iter().filter_map(|(origin, tail)| {
            let held = context.seq(origin);
            let part = tail.parts.get(tail.first_beyond(held)).filter(|part| part.first <= held)?;
            Some((origin.clone(), part.first..=part.last))
        });
        divided.collect()
    }

    /// Separates the last events of such a range, which are `rest`, from those up to `held`.
    pub fn split(&mut self, origin: &Origin, held: Seq, rest: Option<Run>) {
        let Some(tail) = self.tails.get_mut(origin) else { return };
        let at = tail.first_beyond(held);
        let end = tail.parts.get(at + 1).map_or(tail.fed, |next| next.before);
        let whole = tail.parts[at];
        assert!(whole.first <= held, "{held} does not divide {whole:?}");
        tail.parts[at].last = held;
        let Some(rest) = rest else { return };
        let before = end.saturating_sub(rest.events);
        tail.parts
            .insert(at + 1, Part { first: rest.first, before, stamp: rest.first_stamp, ..whole });
    }

    /// Returns the place of the oldest event kept, in the order that is walked.
    pub fn oldest(&self) -> Option<u64> {
        self.tails.values().filter_map(|tail| tail.parts.front()).map(|part| part.position).min()
    }
    /// Returns true if no events are kept.
    pub fn is_empty(&self) -> bool {
        self.tails.is_empty()
    }
    /// Returns the number of bundles whose events are kept.
    pub fn parts(&self) -> usize {
        self.tails.values().map(|tail| tail.parts.len()).sum()
    }
    /// Returns the approximate number of bytes of memory in use.
    pub fn memory(&self) -> usize {
        self.tails.len() * TAIL_BYTES + self.parts() * PART_BYTES
    }

    /// Appends the events that are kept, by origin.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.tails.len() as u64);
        for (origin, tail) in &self.tails {
            origin.encode(out);
            out.put_varint(tail.fed);
            out.put_varint(tail.parts.len() as u64);
            for part in &tail.parts {
                out.put_varint(part.first.0);
                out.put_varint(part.last.0);
                out.put_varint(part.before);
                out.put_u64(part.stamp.0);
                out.put_varint(part.position);
            }
        }
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut recent = Self::default();
        for _ in 0..reader.count("origins of a stream", Origin::ENCODED_MIN + 2)? {
            let origin = Origin::decode(reader)?;
            let fed = reader.varint("events fed")?;
            let count = reader.count("bundles of a stream", 4 + 8)?;
            let parts = (0..count).map(|_| Part::decode(reader)).collect::<Result<_, _>>()?;
            recent.tails.insert(origin, Tail { fed, parts });
        }
        Ok(recent)
    }
}

impl Tail {
    fn first_beyond(&self, held: Seq) -> usize {
        self.parts.partition_point(|part| part.last <= held)
    }

    /// Returns the events after `held`.
    fn beyond(&self, origin: &Origin, held: Seq) -> Option<Run> {
        let first = self.parts.get(self.first_beyond(held))?;
        let last = self.parts.back()?;
        Some(Run {
            origin: origin.clone(),
            first: first.first,
            last: last.last,
            events: self.fed.saturating_sub(first.before),
            first_stamp: first.stamp,
            last_stamp: last.stamp,
        })
    }
}

impl Part {
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            first: Seq(reader.varint("first seq of a bundle")?),
            last: Seq(reader.varint("last seq of a bundle")?),
            before: reader.varint("events before a bundle")?,
            stamp: Stamp(reader.u64("stamp of a bundle")?),
            position: reader.varint("position of a bundle")?,
        })
    }
}

//! Twins: the copies of one event that a retry has written in several regions, before these heard from each other.
//!
//! The log keeps all copies, and each has a revision and a position. Readers get one of them (docs/adr/0060-twins.md).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Dot, Origin, Seq};
use crate::stamp::Stamp;

/// One copy of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Twin {
    /// Identity of the copy.
    pub dot: Dot,
    /// Its stamp.
    pub stamp: Stamp,
    /// Its position in this region.
    pub position: u64,
}

/// All events of a log that have several copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Twins {
    /// For each copy, all copies of its event, by position.
    copies: BTreeMap<Origin, BTreeMap<Seq, Arc<[Twin]>>>,
    streams: BTreeMap<Box<str>, InStream>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct InStream {
    /// Newest run of revisions that are all copies of earlier events.
    run: Range<u64>,
    /// Each copy that came after another one.
    later: BTreeSet<Dot>,
}

impl Twins {
    /// Returns true if no event has several copies.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Returns all copies of an event, by position, or none if it has only one.
    #[inline]
    pub fn copies_of(&self, origin: &Origin, seq: Seq) -> &[Twin] {
        self.copies.get(origin).and_then(|copies| copies.get(&seq)).map_or(&[], |all| all)
    }

    /// Returns the other copies of an event.
    #[inline]
    pub fn of(&self, origin: &Origin, seq: Seq) -> impl Iterator<Item = &Twin> {
        let is_other = move |twin: &&Twin| twin.dot.seq != seq || twin.dot.origin != *origin;
        self.copies_of(origin, seq).iter().filter(is_other)
    }

    /// Returns true if one of these events has another copy.
    pub fn has_any(&self, origin: &Origin, seqs: Range<Seq>) -> bool {
        self.copies.get(origin).is_some_and(|copies| copies.range(seqs).next().is_some())
    }

    /// Returns the streams that have copies.
    pub(crate) fn streams(&self) -> impl Iterator<Item = &str> {
        self.streams.keys().map(|stream| &**stream)
    }

    /// Returns the copies of each event of a stream that has several.
    pub fn in_stream(&self, stream: &str) -> impl Iterator<Item = &[Twin]> {
        let later = self.streams.get(stream).into_iter().flat_map(|of| &of.later);
        let events = later.map(|dot| self.copies_of(&dot.origin, dot.seq));
        BTreeMap::from_iter(events.filter_map(|all| Some((&all.first()?.dot, all)))).into_values()
    }

    /// Returns the revision after the last event that a reader gets of a stream with this many events.
    pub fn shown_end(&self, stream: &str, events: u64) -> u64 {
        let run = self.streams.get(stream).map(|of| &of.run);
        run.filter(|run| run.end == events).map_or(events, |run| run.start)
    }

    /// Returns the number of copies in a stream that outlive the deletion of a cut, but that no reader gets.
    pub fn hidden_beyond(&self, stream: &str, cut: &Context) -> u64 {
        let hidden = |all: &[Twin]| {
            all.iter().filter(|twin| !cut.covers_dot(&twin.dot)).count().min(all.len() - 1)
        };
        self.in_stream(stream).map(hidden).sum::<usize>() as u64
    }

    /// The copies of a stream must come in the order of their revisions.
    pub(crate) fn pair(&mut self, earlier: Twin, later: Twin, stream: &str, revision: u64) {
        let of_stream = self.streams.entry(stream.into()).or_default();
        of_stream.later.insert(later.dot.clone());
        let run = &mut of_stream.run;
        if run.end < revision {
            run.start = revision;
        }
        run.end = run.end.max(revision + 1);
        let mut all = Vec::new();
        for twin in [earlier, later] {
            all.extend_from_slice(self.copies_of(&twin.dot.origin, twin.dot.seq));
            all.push(twin);
        }
        all.sort_unstable_by_key(|twin| twin.position);
        all.dedup();
        self.put(all.into());
    }

    fn put(&mut self, all: Arc<[Twin]>) {
        for Twin { dot, .. } in &*all {
            self.copies.entry(dot.origin.clone()).or_default().insert(dot.seq, Arc::clone(&all));
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let events = self.copies.iter().flat_map(|(origin, copies)| {
            copies
                .iter()
                .filter(move |(seq, all)| (&all[0].dot.origin, all[0].dot.seq) == (origin, **seq))
        });
        out.put_varint(events.clone().count() as u64);
        for (_, all) in events {
            out.put_varint(all.len() as u64);
            for Twin { dot, stamp, position } in &**all {
                dot.origin.encode(out);
                out.put_varint(dot.seq.0);
                out.put_u64(stamp.0);
                out.put_varint(*position);
            }
        }
        out.put_varint(self.streams.len() as u64);
        for (stream, InStream { run, later }) in &self.streams {
            out.put_slice_with_len(stream.as_bytes());
            out.put_varint(run.start);
            out.put_varint(run.end);
            out.put_varint(later.len() as u64);
            for dot in later {
                dot.origin.encode(out);
                out.put_varint(dot.seq.0);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut twins = Self::default();
        for _ in 0..reader.count("events with copies", 2 * Origin::ENCODED_MIN)? {
            let all = (0..reader.count("copies", Origin::ENCODED_MIN)?).map(|_| {
                let dot = read_dot(reader)?;
                let stamp = Stamp(reader.u64("stamp")?);
                Ok(Twin { dot, stamp, position: reader.varint("position")? })
            });
            twins.put(all.collect::<Result<_, DecodeError>>()?);
        }
        for _ in 0..reader.count("streams with copies", 3)? {
            let stream = reader.text("stream")?;
            let run = reader.varint("revision")?..reader.varint("revision")?;
            let later =
                (0..reader.count("later copies", Origin::ENCODED_MIN)?).map(|_| read_dot(reader));
            let later = later.collect::<Result<_, DecodeError>>()?;
            twins.streams.insert(stream.as_str().into(), InStream { run, later });
        }
        Ok(twins)
    }
}

fn read_dot(reader: &mut Reader) -> Result<Dot, DecodeError> {
    Ok(Dot { origin: Origin::decode(reader)?, seq: Seq(reader.varint("seq")?) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{at, origin};

    fn twin(region: &str, seq: u64, position: u64) -> Twin {
        Twin { dot: Dot { origin: origin(region), seq: Seq(seq) }, stamp: at(seq), position }
    }

    #[test]
    fn a_third_copy_joins_the_two_others_and_all_survive_a_checkpoint() {
        let mut twins = Twins::default();
        twins.pair(twin("eu", 1, 0), twin("us", 4, 1), "a-1", 1);
        twins.pair(twin("us", 4, 1), twin("asia", 2, 2), "a-1", 2);
        let others = Vec::from_iter(twins.of(&origin("eu"), Seq(1)).cloned());
        assert_eq!(others, [twin("us", 4, 1), twin("asia", 2, 2)]);
        assert_eq!(twins.of(&origin("eu"), Seq(2)).count(), 0);
        let mut bytes = Vec::new();
        twins.encode(&mut bytes);
        assert_eq!(Twins::decode(&mut Reader::new(bytes.into())).unwrap(), twins);
    }

    #[test]
    fn only_the_copies_at_the_very_end_of_a_stream_are_left_out_of_its_end() {
        let mut twins = Twins::default();
        twins.pair(twin("eu", 1, 0), twin("us", 1, 3), "a-1", 3);
        twins.pair(twin("eu", 2, 1), twin("us", 2, 4), "a-1", 4);
        assert_eq!([5, 6].map(|events| twins.shown_end("a-1", events)), [3, 6]);
        twins.pair(twin("eu", 3, 2), twin("us", 4, 6), "a-1", 6);
        assert_eq!((twins.shown_end("a-1", 7), twins.shown_end("a-2", 7)), (6, 7));
    }
}

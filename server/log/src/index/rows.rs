//! Facts about consecutive log entries, in the order of the log. They are the input of an index file.

use std::collections::BTreeMap;
use std::ops::Range;

use anabranch_core::event::RequestRef;
use anabranch_core::{Command, EventRef, Origin, Seq, Stamp, event};

use super::frontier::{Frontier, Head, raised_to};
use super::keys::Keys;
use super::place::{BundlePlace, EntryPlace};
use super::postings::{Postings, SegmentTerms};
use super::tables::StreamRow;
use super::tags::{Tags, tag_hash};
use super::terms::{ByField, Field};

/// Hash function for names. A parameter, so that tests can make names collide.
pub(crate) type NameHash = fn(&str) -> u64;

/// The hash function used outside tests. Index files depend on it, so changing it needs a new file version.
pub(crate) fn name_hash(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

/// The input of one index file: the rows up to the end of a segment, without later ones.
pub(crate) struct SegmentRows {
    /// The frontier before the first row, and after the last.
    pub(crate) start: Frontier,
    pub(crate) end: Frontier,
    /// The first entry that the rows cover, and one past the last.
    pub(crate) entry_range: Range<u64>,
    pub(crate) entries: Vec<EntryPlace>,
    /// Not sorted yet.
    pub(crate) streams: Vec<StreamRow>,
    pub(crate) terms: SegmentTerms,
    pub(crate) bundles: Vec<(Origin, Vec<BundlePlace>)>,
}

/// An event. Its position follows from its index among the rows, see [`Rows::position_of`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct EventRow {
    pub(crate) stream: u64,
    pub(crate) revision: u64,
}

/// Rows of the accepted commands, from entry `first_entry` on.
#[derive(Debug, Clone)]
pub(crate) struct Rows {
    /// The frontier before the first row.
    pub(crate) start: Frontier,
    /// The first entry that the rows cover.
    pub(crate) first_entry: u64,
    pub(crate) entries: Vec<EntryPlace>,
    pub(crate) events: Vec<EventRow>,
    /// For each gap, the index in `events` and the position of what follows it.
    gaps: Vec<(usize, u64)>,
    pub(crate) postings: ByField<Postings>,
    pub(crate) tags: Tags,
    pub(crate) keys: Keys,
    pub(crate) bundles: BTreeMap<Origin, Vec<BundlePlace>>,
    /// Stamps to which commands without events raised the log's last stamp, by entry.
    promises: Vec<(u64, Stamp)>,
}

impl Rows {
    pub(crate) fn new(start: Frontier, first_entry: u64) -> Self {
        Self {
            start,
            first_entry,
            entries: Vec::new(),
            events: Vec::new(),
            gaps: Vec::new(),
            postings: Field::ALL.map(Postings::new),
            tags: Tags::default(),
            keys: Keys::default(),
            bundles: BTreeMap::new(),
            promises: Vec::new(),
        }
    }

    /// Adds an accepted command.
    pub(crate) fn push(&mut self, entry: u64, command: &Command, hash: NameHash) {
        let time = raised_to(command);
        let Some(position) = command.position() else {
            if time > Stamp::ZERO {
                self.promises.push((entry, time));
            }
            return;
        };
        let events = command.events();
        self.entries.push(EntryPlace { entry, position, events, time });
        for (ordinal, placed) in command.bundles().iter().enumerate() {
            let bundle = &placed.bundle;
            let place = BundlePlace {
                entry,
                ordinal: ordinal as u32,
                first: bundle.first(),
                last: bundle.last(),
                stamp: bundle.stamp(),
                chain: bundle.chain(),
                bytes: bundle.encoded().len() as u32,
            };
            match self.bundles.get_mut(bundle.origin()) {
                Some(places) => places.push(place),
                None => {
                    self.bundles.insert(bundle.origin().clone(), vec![place]);
                }
            }
            if bundle.is_gap() {
                let end = self.end_position() + u64::from(bundle.header().events);
                self.gaps.push((self.events.len(), end));
                continue;
            }
            let requests = bundle.look();
            let start = self.end_position();
            for (key, event) in requests.iter().flat_map(RequestRef::retry_keys) {
                self.keys.push(key, start + (event.seq.0 - bundle.first().0));
            }
            let alike =
                |a: &EventRef<'_>, b: &EventRef<'_>| (a.stream, a.kind) == (b.stream, b.kind);
            let mut revisions = placed.revisions.iter().copied();
            for events in requests.iter().flat_map(|request| request.events.chunk_by(alike)) {
                let EventRef { stream, kind, .. } = events[0];
                let run = self.end_position()..self.end_position() + events.len() as u64;
                for (postings, name) in
                    self.postings.iter_mut().zip([event::category(stream), kind])
                {
                    postings.push(name, run.clone(), position, hash);
                }
                for (event, at) in events.iter().zip(run) {
                    event.tags().for_each(|tag| self.tags.push(tag_hash(tag, hash), at..at + 1));
                }
                let stream = hash(stream);
                let row = |revision| EventRow { stream, revision };
                self.events.extend(revisions.by_ref().take(events.len()).map(row));
            }
        }
    }

    /// Returns one past the last position.
    pub(crate) fn end_position(&self) -> u64 {
        self.position_of(self.events.len())
    }

    /// Returns the position of the event at `nth` in `events`.
    pub(crate) fn position_of(&self, nth: usize) -> u64 {
        let before = &self.gaps[..self.gaps.partition_point(|(next, _)| *next <= nth)];
        let (first, position) = before.last().copied().unwrap_or((0, self.start.next_position));
        position + (nth - first) as u64
    }

    /// Returns the numbers of gaps and of events before `position`, where an entry begins or the rows end.
    fn count_before(&self, position: u64) -> (usize, usize) {
        let before = &self.gaps[..self.gaps.partition_point(|(_, end)| *end <= position)];
        let (events, end) = before.last().copied().unwrap_or((0, self.start.next_position));
        (before.len(), events + (position - end) as usize)
    }

    /// Returns the input for the index file of the entries before `end`.
    pub(crate) fn of_segment(&self, end: u64) -> SegmentRows {
        let entries = self.entries[..self.entries_before(end)].to_vec();
        let start = self.start.next_position;
        let next_position = entries.last().map_or(start, EntryPlace::end_position);
        let (_, events) = self.count_before(next_position);
        let row = |(nth, row): (usize, &EventRow)| StreamRow {
            hash: row.stream,
            revision: row.revision,
            position: self.position_of(nth),
        };
        let streams = self.events[..events].iter().enumerate().map(row).collect();
        let bundles = self.bundles.iter().map(|(origin, places)| {
            let count = places.partition_point(|place| place.entry < end);
            (origin.clone(), places[..count].to_vec())
        });
        let bundles: Vec<_> = bundles.filter(|(_, places)| !places.is_empty()).collect();
        let heads = bundles.iter().filter_map(|(origin, places)| Some((origin, places.last()?)));
        let promises = &self.promises[..self.promises_before(end)];
        SegmentRows {
            start: self.start.clone(),
            end: self.frontier(next_position, heads, &entries, promises),
            entry_range: self.first_entry..end,
            entries,
            streams,
            terms: SegmentTerms::new(&self.postings, &self.tags, &self.keys, start..next_position),
            bundles,
        }
    }

    /// Drops the rows of entries before `end`. `start` is the frontier at `end`.
    pub(crate) fn drop_before(&mut self, end: u64, start: Frontier) {
        let (gaps, events) = self.count_before(start.next_position);
        self.entries.drain(..self.entries_before(end));
        self.events.drain(..events);
        self.gaps.drain(..gaps);
        self.gaps.iter_mut().for_each(|(next, _)| *next -= events);
        self.postings.iter_mut().for_each(|postings| postings.drop_before(start.next_position));
        self.tags.drop_before(start.next_position);
        self.keys.drop_before(start.next_position);
        self.promises.drain(..self.promises_before(end));
        for places in self.bundles.values_mut() {
            let count = places.partition_point(|place| place.entry < end);
            places.drain(..count);
        }
        self.bundles.retain(|_, places| !places.is_empty());
        self.first_entry = end;
        self.start = start;
    }

    /// Returns the frontier after the last row.
    pub(crate) fn end(&self) -> Frontier {
        let heads =
            self.bundles.iter().filter_map(|(origin, places)| Some((origin, places.last()?)));
        self.frontier(self.end_position(), heads, &self.entries, &self.promises)
    }

    /// Returns the frontier after a first part of the rows. `heads` are the last bundles in that part.
    fn frontier<'a>(
        &self,
        next_position: u64,
        heads: impl Iterator<Item = (&'a Origin, &'a BundlePlace)>,
        entries: &[EntryPlace],
        promises: &[(u64, Stamp)],
    ) -> Frontier {
        let mut end = self.start.clone();
        end.next_position = next_position;
        for (origin, last) in heads {
            let next = last.last.next();
            end.place_head(origin, Head { next, chain: last.chain });
        }
        let events = entries.iter().map(|entry| entry.time);
        let promises = promises.iter().map(|(_, stamp)| *stamp);
        end.stamp = events.chain(promises).fold(end.stamp, Stamp::max);
        end
    }

    /// Returns the entry that holds `position`, which must be among the rows.
    pub(crate) fn entry_at(&self, position: u64) -> EntryPlace {
        let after = self.entries.partition_point(|place| place.position <= position);
        self.entries[after - 1]
    }

    fn entries_before(&self, end: u64) -> usize {
        self.entries.partition_point(|place| place.entry < end)
    }

    fn promises_before(&self, end: u64) -> usize {
        self.promises.partition_point(|(entry, _)| *entry < end)
    }
}

/// Returns the bundles in `places` without gaps, starting with the one that contains `from`, at most `limit`.
pub(crate) fn bundles_from(places: &[BundlePlace], from: Seq, limit: usize) -> Vec<BundlePlace> {
    let start = places.partition_point(|place| place.last < from);
    places[start..].iter().take(limit).copied().collect()
}

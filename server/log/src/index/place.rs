//! Results of the index: places of events, bundles and entries in the log.

use std::ops::Range;

use anabranch_core::event::RetryKey;
use anabranch_core::query::Item;
use anabranch_core::{Chain, Seq, Stamp};

/// Direction of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From older to newer.
    Forward,
    /// From newer to older.
    Backward,
}

impl Direction {
    /// Returns rising `items` in this direction.
    pub(crate) fn order<T>(
        self,
        mut items: impl DoubleEndedIterator<Item = T>,
    ) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || match self {
            Self::Forward => items.next(),
            Self::Backward => items.next_back(),
        })
    }

    /// Returns the number of `range` that comes first in this direction.
    pub(crate) fn first(self, range: &Range<u64>) -> Option<u64> {
        self.order(range.clone()).next()
    }

    /// Maps positions to numbers that rise in this direction, and back.
    pub(crate) fn mirror(self, range: Range<u64>) -> Range<u64> {
        match self {
            Self::Forward => range,
            Self::Backward => !range.end..!range.start,
        }
    }
}

/// A log entry that holds events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPlace {
    /// Index of the entry.
    pub entry: u64,
    /// Regional position of its first event.
    pub position: u64,
    /// Number of its events, with the purged ones.
    pub events: u64,
    /// Greatest stamp of its bundles.
    pub time: Stamp,
}

impl EntryPlace {
    /// Returns the place of `entry` among sorted `places`.
    pub(crate) fn find(places: &[Self], entry: u64) -> Option<Self> {
        places.binary_search_by_key(&entry, |place| place.entry).ok().map(|nth| places[nth])
    }

    /// Returns one past the position of its last event.
    pub fn end_position(&self) -> u64 {
        self.position + self.events
    }
}

/// An event of a stream whose name has the requested hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamPlace {
    /// Its revision in its stream.
    pub revision: u64,
    /// Its regional position.
    pub position: u64,
    /// Index of the entry that holds it.
    pub entry: u64,
}

/// A bundle of an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BundlePlace {
    /// Index of the entry that holds it.
    pub entry: u64,
    /// Place of the bundle in the entry, from 0.
    pub ordinal: u32,
    /// Sequence number of its first event.
    pub first: Seq,
    /// Sequence number of its last event.
    pub last: Seq,
    /// Its stamp.
    pub stamp: Stamp,
    /// Chain hash of the origin after this bundle.
    pub chain: Chain,
    /// Encoded length in bytes.
    pub bytes: u32,
}

/// Names to search for.
#[derive(Clone, Copy)]
pub enum Wanted<'a> {
    /// Events of this stream.
    Stream(&'a str),
    /// Events of the streams of this category.
    Category(&'a str),
    /// Events of this type.
    Kind(&'a str),
    /// Events of the categories that the function accepts.
    Categories(&'a (dyn Fn(&str) -> bool + Sync)),
    /// Events of the types that the function accepts.
    Kinds(&'a (dyn Fn(&str) -> bool + Sync)),
    /// Events that match this item of a query.
    Item(&'a Item),
    /// The event that has this retry key.
    Key(RetryKey),
}

/// Result of a search by names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidates {
    /// Positions that may match, in the direction of the search. Runs are not empty, and do not overlap.
    pub runs: Vec<Range<u64>>,
    /// Positions that are not searched yet.
    pub rest: Range<u64>,
}

/// Place from which a search for a stream's events continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamSeek {
    /// Hash of the stream's name.
    pub(crate) hash: u64,
    /// Smallest revision (forward) or greatest revision (backward) of interest.
    pub(crate) revision: u64,
    /// The last place of the previous result, if any. Places are ordered by part of the log, then by
    /// revision, then by position. For any single stream this is the order of its events, even if other
    /// streams have the same hash.
    pub(crate) after: Option<StreamPlace>,
}

impl StreamSeek {
    /// Returns the key (revision, position) after which the places of one part are wanted, exclusive. `part`
    /// is the range of positions in that part.
    pub(crate) fn bound(&self, part: &Range<u64>) -> Option<(u64, u64)> {
        let after = self.after.filter(|place| part.contains(&place.position))?;
        Some((after.revision, after.position))
    }
}

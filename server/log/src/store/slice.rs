//! Events as readers get them: views into shared commands.

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::{Bundle, Command, Context, Dot, EventRef, EventView, Origin, Seq, Stamp};

use super::StoreError;
use crate::index::{BundlePlace, Direction};

/// A bundle of an entry. Clones share the command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleRef {
    /// Command of the entry.
    pub command: Arc<Command>,
    /// Index of the entry.
    pub entry: u64,
    /// Place of the bundle in the command, from 0.
    pub ordinal: usize,
    /// Regional position of the bundle's first event.
    pub position: u64,
    /// Number of events before these in the stored bundle. It is 0 unless the command is an *excerpt* of the entry's,
    /// from [`Store::read_few`](super::Store::read_few).
    pub skipped: u64,
}

/// Some consecutive events of one bundle. The slice of a gap has positions and sequence numbers, but no events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleSlice {
    /// The bundle.
    pub source: BundleRef,
    /// Range of events in the bundle; half-open, from 0.
    pub range: Range<usize>,
}

/// An event with its place in the region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacedEvent {
    /// The bundle that holds the event.
    pub source: BundleRef,
    /// Its regional position.
    pub position: u64,
    /// Its revision in its stream, in this region.
    pub revision: u64,
    /// The event itself.
    pub event: EventView,
}

impl BundleRef {
    /// Returns the bundle, with its header and bytes.
    pub fn bundle(&self) -> &Bundle {
        &self.command.bundles()[self.ordinal].bundle
    }
    /// Returns one past the position of the bundle's last event.
    pub fn end_position(&self) -> u64 {
        self.position + u64::from(self.bundle().header().events)
    }
    /// Returns the regional position and the revision of one of the bundle's events.
    ///
    /// # Panics
    /// If the event belongs to another bundle.
    pub fn numbers(&self, event: &EventRef<'_>) -> (u64, u64) {
        let nth = event.seq.0 - self.bundle().first().0;
        (self.position + nth, self.command.bundles()[self.ordinal].revisions[nth as usize])
    }
    /// Returns one of the bundle's events in a form that can be kept.
    ///
    /// # Panics
    /// If the event belongs to another bundle.
    pub fn keep(&self, event: &EventRef<'_>) -> PlacedEvent {
        let (position, _) = self.numbers(event);
        self.place((position - self.position) as usize, self.bundle().view(event))
    }

    pub(super) fn place(&self, nth: usize, event: EventView) -> PlacedEvent {
        PlacedEvent {
            source: self.clone(),
            position: self.position + nth as u64,
            revision: self.command.bundles()[self.ordinal].revisions[nth],
            event,
        }
    }
}

impl BundleSlice {
    /// Returns all events of a bundle.
    pub fn whole(source: BundleRef) -> Self {
        let range = 0..source.bundle().header().events as usize;
        Self { source, range }
    }
    /// Returns the bundle, with its header and bytes.
    pub fn bundle(&self) -> &Bundle {
        self.source.bundle()
    }
    /// Returns true if the events are purged.
    pub fn is_gap(&self) -> bool {
        self.bundle().is_gap()
    }
    /// Returns the sequence numbers of the events in their origin: the first one, and one past the last.
    pub fn seqs(&self) -> Range<Seq> {
        let at = |nth: usize| self.bundle().first().plus(nth as u64);
        at(self.range.start)..at(self.range.end)
    }
    /// Returns the revisions of the events in their streams, in this region.
    pub fn revisions(&self) -> &[u64] {
        let revisions = &self.source.command.bundles()[self.source.ordinal].revisions;
        if self.is_gap() { &[] } else { &revisions[self.range.clone()] }
    }
    /// Returns the regional positions of the events.
    pub fn positions(&self) -> Range<u64> {
        let at = |nth: usize| self.source.position + nth as u64;
        at(self.range.start)..at(self.range.end)
    }
    /// Returns the number of events.
    pub fn len(&self) -> usize {
        self.range.len()
    }
    /// Returns true if the slice has no events. Reads never return such a slice.
    pub fn is_empty(&self) -> bool {
        self.range.is_empty()
    }
    /// Returns the events, oldest first, also if the log was read backward.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = PlacedEvent> + '_ {
        let requests = self.bundle().look();
        let events = requests.iter().flat_map(|request| &request.events);
        let events = events.skip(self.range.start).take(self.range.len());
        let events: Vec<_> = events.map(|event| self.bundle().view(event)).collect();
        events
            .into_iter()
            .enumerate()
            .map(|(nth, event)| self.source.place(self.range.start + nth, event))
    }
}

impl PlacedEvent {
    /// Returns the origin of the event.
    pub fn origin(&self) -> &Origin {
        self.source.bundle().origin()
    }
    /// Returns its sequence number in its origin.
    pub fn seq(&self) -> Seq {
        self.event.seq
    }
    /// Returns its identity.
    pub fn dot(&self) -> Dot {
        Dot { origin: self.origin().clone(), seq: self.event.seq }
    }
    /// Returns its stamp.
    pub fn stamp(&self) -> Stamp {
        self.source.bundle().stamp()
    }
    /// Returns the events of other origins that its region held when the event was written.
    pub fn context(&self) -> &Context {
        &self.source.bundle().header().context
    }
    /// Returns the event itself, and all that its region held when it was written.
    pub fn held(&self) -> Context {
        let mut held = self.context().clone();
        held.advance(self.origin(), self.seq());
        held
    }
    /// Returns the index of the entry that holds the event.
    pub fn entry(&self) -> u64 {
        self.source.entry
    }
}

/// Returns the bundles of a command with their positions, in order.
pub(super) fn bundles_of(
    command: &Arc<Command>,
    entry: u64,
) -> impl DoubleEndedIterator<Item = BundleRef> {
    let mut position = command.position().unwrap_or_default();
    let bundles = command.bundles().iter().enumerate().map(move |(ordinal, placed)| {
        let at = position;
        position += u64::from(placed.bundle.header().events);
        (ordinal, at)
    });
    let places: Vec<(usize, u64)> = bundles.collect();
    let command = command.clone();
    places.into_iter().map(move |(ordinal, position)| BundleRef {
        command: command.clone(),
        entry,
        ordinal,
        position,
        skipped: 0,
    })
}

/// Returns the bundle of a command that the index names.
pub(super) fn placed_at(
    command: &Arc<Command>,
    place: &BundlePlace,
) -> Result<BundleSlice, StoreError> {
    let bundle = bundles_of(command, place.entry).nth(place.ordinal as usize);
    let bundle = bundle.filter(|bundle| bundle.bundle().first() == place.first);
    let position = command.position().unwrap_or_default();
    bundle.map(BundleSlice::whole).ok_or(StoreError::Misplaced { entry: place.entry, position })
}

/// Returns the part of a bundle that begins at `from` and goes in `direction`, with at most `limit` events.
/// A gap has no limit. Returns `None` if the part is empty.
pub(super) fn cut(
    source: BundleRef,
    from: u64,
    direction: Direction,
    limit: usize,
) -> Option<BundleSlice> {
    let len = source.bundle().header().events as usize;
    let limit = if source.bundle().is_gap() { len } else { limit };
    let within = |position: u64| (position.saturating_sub(source.position) as usize).min(len);
    let range = match direction {
        Direction::Forward => {
            let start = within(from);
            start..len.min(start.saturating_add(limit))
        }
        Direction::Backward => {
            let end = within(from.saturating_add(1));
            end.saturating_sub(limit)..end
        }
    };
    (!range.is_empty()).then_some(BundleSlice { source, range })
}

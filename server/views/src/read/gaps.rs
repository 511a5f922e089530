//! Finds out that retention has deleted events which a reader had not got (docs/adr/0064-gaps.md).
//!
//! Each deletion by retention is a record that names cuts. A cut beyond the reader's cursor proves nothing, because it also
//! holds the events of other streams. So the search looks for a deleted event that the reader wanted.

use std::collections::BTreeMap;
use std::ops::Range;

use anabranch_core::event::category;
use anabranch_core::retention::{self, CUTS_RECORDED, Record, Scope};
use anabranch_core::{Context, Dot, EventRef, Region, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};

use super::filter::{Filter, Selection};
use super::place::{Snapshot, first_at_time, first_uncovered};
use super::sieve::Sieve;
use super::spec::{Target, Tuning};
use super::view::View;

/// A reader, as far as gaps depend on it.
pub(crate) trait Reads {
    /// Returns false if the reader has not asked for this deletion to be reported.
    fn minds(&self, record: &PlacedEvent) -> bool;
    /// Returns true if it wants this event, which lies after its cursor.
    fn misses(&self, one: &PlacedEvent) -> bool;
    /// Returns true if it may want the events of this stream that are purged.
    fn may_miss(&self, stream: &str) -> bool;
}

/// Search for the gaps of one reader in one shard.
#[derive(Debug, Default)]
pub struct Gaps {
    /// Position before which all deletions were looked at. `None` stands for the reader's cursor.
    checked: Option<u64>,
}

impl Gaps {
    /// Begins the search for a reader that knows of all deletions so far.
    pub fn from_now(view: &impl View) -> Self {
        Self { checked: Some(view.region(Region::position)) }
    }

    /// Returns false if the target has had no deletion since the last search. Looks only at the end of the index.
    pub fn is_due(&mut self, view: &impl View, target: &Target) -> bool {
        let (end, has_none) =
            view.region(|region| (region.position(), region.retention().deleted().is_empty()));
        let is_quiet = |start| {
            let found =
                records_of(target).candidates(view.store(), start..end, Direction::Forward, 1);
            found.is_ok_and(|found| found.runs.is_empty() && found.rest.is_empty())
        };
        let is_due =
            !has_none && !self.checked.is_some_and(|start| start >= end || is_quiet(start));
        if !is_due {
            self.checked = Some(end);
        }
        is_due
    }

    /// Returns a stream with a gap after the cursor of a read. Waits for the disk.
    pub fn of_read(
        &mut self,
        view: &impl View,
        (target, filter): (&Target, &Filter),
        cursor: &Context,
    ) -> Result<Option<String>, StoreError> {
        // A cursor notes the newest stamp of its region, so it tells which deletions came before it was handed out.
        let own = view.region(|region| region.origin().cloned());
        let known = cursor.last_stamps().find(|last| Some(&last.origin) == own.as_ref());
        let known = known.filter(|_| self.checked.is_none()).map(|last| (last.origin, last.stamp));
        if let Some((_, stamp)) = &known {
            self.checked = Some(first_at_time(view.store(), &Snapshot::of(view), stamp.unix_ms())?);
        }
        let read =
            Read { selection: Selection::new(target.clone(), filter.clone()), filter, known };
        Ok(self.find(view, target, cursor, &read)?.map(|(_, stream)| stream))
    }

    /// Returns the time of a deletion that has left a gap after `covered`, and a stream with that gap. Waits for the disk.
    pub(crate) fn find(
        &mut self,
        view: &impl View,
        target: &Target,
        covered: &Context,
        reader: &impl Reads,
    ) -> Result<Option<(Stamp, String)>, StoreError> {
        let snapshot = Snapshot::of(view);
        let start = first_uncovered(view.store(), &snapshot, covered)?;
        let checked = self.checked.replace(snapshot.position).unwrap_or(0);
        let mut cuts = BTreeMap::<Scope, (Stamp, Context)>::new();
        find(view, &records_of(target), start.max(checked)..snapshot.position, |one| {
            let record = Record::read(&one.event.stream, &one.event.kind, &one.event.payload);
            // A truncation names no time. Someone has asked for exactly that deletion.
            if let Ok(Record::Deleted { not_before, cuts: new }) = record
                && not_before > Stamp::ZERO
                && reader.minds(one)
            {
                for (scope, cut) in new.into_iter().filter(|(_, cut)| !covered.covers(cut)) {
                    let (newest, all) = cuts.entry(scope).or_default();
                    *newest = one.stamp().max(*newest);
                    all.merge(&cut);
                }
            }
            false
        })?;
        for (scope, (stamp, cut)) in cuts {
            let within = match (target, scope) {
                (Target::Stream(own), Scope::Stream(other)) if *own != other => continue,
                (Target::Stream(own), _) => Target::Stream(own.clone()),
                (_, Scope::Stream(stream)) => Target::Stream(stream),
                (_, Scope::Category(name)) => Target::Category(name),
            };
            if let Some(stream) = first_missed(view, within, start, (covered, &cut), reader)? {
                return Ok(Some((stamp, stream)));
            }
        }
        Ok(None)
    }
}

/// Returns the stream of an event between two cuts that the reader misses. The first cut has all events before `start`.
fn first_missed(
    view: &impl View,
    within: Target,
    start: u64,
    (covered, cut): (&Context, &Context),
    reader: &impl Reads,
) -> Result<Option<String>, StoreError> {
    let store = view.store();
    let mut end = start;
    for (origin, seq) in
        cut.beyond(covered).iter().filter(|(it, seq)| *seq > store.last_archived(it))
    {
        let last = store.read_origin(origin, cut.seq(origin).max(seq), 1)?;
        end = end.max(last.first().map_or(0, |slice| slice.source.end_position()));
    }
    let is_between = |dot: Dot| cut.covers_dot(&dot) && !covered.covers_dot(&dot);
    let selection = Selection::new(within.clone(), Filter::default());
    let found =
        find(view, &selection, start..end, |one| is_between(one.dot()) && reader.misses(one))?;
    if found.is_some() || covered.covers(&cut.meet(&view.horizon())) {
        return Ok(found.map(|one| one.event.stream.to_string()));
    }
    // Purged events leave only the head of their stream.
    let listing = view.region(Region::listing);
    let mut grown: Box<dyn Iterator<Item = _>> = match within {
        Target::Category(name) => {
            Box::new(listing.of_category(&name, start).map(|(stream, _)| stream))
        }
        Target::Stream(stream) => {
            let head = view.region(|region| region.stream(&stream));
            Box::new(head.filter(|head| head.last_position >= start).map(|_| stream).into_iter())
        }
        Target::All => Box::new(std::iter::empty()),
    };
    Ok(grown.find(|stream| reader.may_miss(stream)))
}

/// Returns the first selected event at these positions that passes the test. Leaves the archive alone.
fn find(
    view: &impl View,
    selection: &Selection,
    positions: Range<u64>,
    mut test: impl FnMut(&PlacedEvent) -> bool,
) -> Result<Option<PlacedEvent>, StoreError> {
    let (store, Tuning { batch_events, batch_bytes, .. }) = (view.store(), Tuning::DEFAULT);
    let start = positions.start.max(store.archived_end());
    let mut sieve = Sieve::new(start..positions.end.max(start), Direction::Forward);
    while !sieve.open.is_empty() {
        for slice in sieve.read(store, selection, batch_events, batch_bytes)? {
            if let Some(found) = selection.pick(store, &slice).find(&mut test) {
                return Ok(Some(found));
            }
            sieve.open.start = slice.positions().end;
        }
    }
    Ok(None)
}

fn records_of(target: &Target) -> Selection {
    let records = match target {
        Target::Stream(name) | Target::Category(name) => {
            Target::Stream([retention::PREFIX, category(name)].concat())
        }
        Target::All => Target::Category(category(retention::PREFIX).to_owned()),
    };
    Selection::new(records, Filter { types: vec![CUTS_RECORDED.to_owned()], ..Filter::default() })
}

/// Returns the event as it is only looked at.
pub(crate) fn looked_at(one: &PlacedEvent) -> EventRef<'_> {
    EventRef::read(&one.event.encoded, one.seq()).expect("it was decoded before")
}

struct Read<'a> {
    selection: Selection,
    filter: &'a Filter,
    /// Origin of this log, and its newest stamp when the cursor was handed out.
    known: Option<(anabranch_core::Origin, Stamp)>,
}

impl Reads for Read<'_> {
    fn minds(&self, record: &PlacedEvent) -> bool {
        !self
            .known
            .as_ref()
            .is_some_and(|(own, stamp)| record.origin() == own && record.stamp() <= *stamp)
    }

    fn misses(&self, one: &PlacedEvent) -> bool {
        if one.event.is_stub() {
            self.may_miss(&one.event.stream)
        } else {
            self.selection.matches(one)
        }
    }

    fn may_miss(&self, stream: &str) -> bool {
        self.filter.may_have(stream)
    }
}

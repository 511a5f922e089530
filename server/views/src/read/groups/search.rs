//! Finds the events of a consumer group by the index.
//!
//! The settings of a persistent subscription select more events than it wants. Its exact terms apply here too, so
//! that no one has to settle the others one by one.

use std::sync::Arc;

use anabranch_core::groups::{Former, Group, Settings};
use anabranch_core::retention::TOMBSTONED;
use anabranch_core::{Bundle, Context, Dot, EventRef, Seq};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use serde::Deserialize;

use crate::read::deleted::{first_kept_in, is_deleted_in};
use crate::read::filter::Selection;
use crate::read::place::{Snapshot, cut_at, first_uncovered};
use crate::read::sieve::Sieve;
use crate::read::{Filter, Target, View, names};
use crate::schemas::{Lineage, set_within};

/// Number of events that one step reads, and bytes of events for the group at which it ends earlier.
const STEP_EVENTS: usize = 2_048;
const STEP_BYTES: usize = 4 * 1024 * 1024;
/// Largest number of ranges of the log that one step reads or skips.
const STEP_RANGES: usize = 128;

/// One step through the log.
pub struct Scanned {
    /// All events that were looked at, in this step or before.
    pub read: Context,
    /// True if the step has reached the end of the log.
    pub is_end: bool,
}

/// Part of the JSON in [`Settings::foreign`].
#[derive(Default, Deserialize)]
struct Terms {
    source: String,
    filter: names::Wanted,
}

/// Search for the events of a group.
#[derive(Clone)]
pub struct Search {
    settings: Settings,
    former: Arc<[Former]>,
    lineage: Arc<Lineage>,
    /// Position before which `lineage` has all schemas.
    checked: u64,
    step_events: usize,
    selection: Selection,
    names: Arc<names::Filter>,
    /// True if the stream that has the bare name of the category is left out.
    needs_id: bool,
}

impl Search {
    /// Prepares the search for the events that a group has not handled under a former filter. Waits for the disk.
    pub fn of(view: &impl View, group: &Group) -> Result<Self, StoreError> {
        Self::new(view, group.settings(), group.former())
    }

    /// Does the same for these settings, and these former filters. With a pattern, that may take some milliseconds.
    pub fn new(
        view: &impl View,
        settings: &Settings,
        former: &[Former],
    ) -> Result<Self, StoreError> {
        let checked = view.region(|region| region.position());
        let lineage = lineage_for(view, settings, former)?;
        let Terms { source, filter } = serde_json::from_str(&settings.foreign).unwrap_or_default();
        let names = Arc::new(names::Filter::new(filter).unwrap_or_default());
        let mut filter = Filter { types: lineage.with_older(&settings.types), ..names.coarse() };
        if !settings.stream_prefixes.is_empty() {
            filter.stream_prefixes.clone_from(&settings.stream_prefixes);
        }
        let needs_id = source.starts_with("$ce-");
        let target = if !source.is_empty() && !source.starts_with('$') {
            Target::Stream(source)
        } else if settings.category.is_empty() {
            Target::All
        } else {
            Target::Category(settings.category.clone())
        };
        Ok(Self {
            settings: settings.clone(),
            former: former.into(),
            lineage: Arc::new(lineage),
            checked,
            step_events: STEP_EVENTS,
            selection: Selection::new(target, filter),
            names,
            needs_id,
        })
    }

    /// Returns the search within one of the group's streams, with steps of this many events.
    pub fn within(&self, stream: &str, step_events: usize) -> Self {
        let filter =
            Filter { types: self.lineage.with_older(&self.settings.types), ..Filter::default() };
        let selection = Selection::new(Target::Stream(stream.to_owned()), filter);
        Self { selection, step_events, ..self.clone() }
    }

    /// Returns false if the upcasters have changed since the search was prepared. Its last step may then have missed events.
    pub fn is_current(&mut self, view: &impl View) -> Result<bool, StoreError> {
        let end = view.region(|region| region.position());
        let is_current = self.settings.types.is_empty()
            || set_within(view, self.checked..end)?.is_empty()
            || lineage_for(view, &self.settings, &self.former)? == *self.lineage;
        self.checked = if is_current { end } else { self.checked };
        Ok(is_current)
    }

    /// Returns true if a filter, this one or a former one, selects an event. The type of a stub is not known.
    pub fn selects(&self, filter: &Settings, event: &EventRef<'_>) -> bool {
        filter.has(event.stream)
            && (event.is_stub() || self.lineage.has_type(event.stream, event.kind, &filter.types))
    }

    /// Returns true if the group has handled the event, or a copy of it, under a former filter.
    pub fn was_handled(&self, view: &impl View, dot: &Dot, event: &EventRef<'_>) -> bool {
        self.former.iter().filter(|former| self.selects(&former.settings, event)).any(|former| {
            former.has_passed(dot)
                || view.region(|region| {
                    region.twins().of(&dot.origin, dot.seq).any(|twin| former.has_passed(&twin.dot))
                })
        })
    }

    /// Shows `visitor` the next events for the group after those in `read`, in the order of the log.
    pub fn scan(
        &self,
        view: &impl View,
        mut read: Context,
        mut visitor: impl FnMut(&Bundle, &EventRef<'_>),
    ) -> Result<Scanned, StoreError> {
        let store = view.store();
        let snapshot = Snapshot::of(view);
        // `read` has all events before this position.
        let mut covered = first_uncovered(store, &snapshot, &read)?;
        let category = &self.settings.category;
        let kept = if category.is_empty() { 0 } else { first_kept_in(view, category) };
        // The log may hold more than the region has taken in.
        let mut sieve = Sieve::new(covered.max(kept)..snapshot.position, Direction::Forward);
        let mut left = self.step_events;
        let mut bytes = 0;
        for _ in 0..STEP_RANGES {
            if sieve.open.is_empty() || left == 0 || bytes >= STEP_BYTES {
                break;
            }
            for mut slice in sieve.read(store, &self.selection, left, STEP_BYTES - bytes)? {
                if !slice.bundle().is_gap() {
                    slice.range.end = slice.range.start + slice.len().min(left);
                    left -= slice.len();
                }
                let bundle = slice.bundle();
                let seqs = slice.seqs();
                let new = seqs.start.max(read.seq(bundle.origin()).next())..seqs.end;
                for event in bundle.look().iter().flat_map(|request| &request.events) {
                    if new.contains(&event.seq)
                        && self.has(event)
                        && !is_deleted_in(view, bundle, event)
                        && (self.former.is_empty()
                            || !self.was_handled(
                                view,
                                &Dot { origin: bundle.origin().clone(), seq: event.seq },
                                event,
                            ))
                    {
                        bytes += event.encoded.len();
                        visitor(bundle, event);
                    }
                }
                read.advance(bundle.origin(), Seq(seqs.end.0 - 1));
                sieve.open.start = slice.positions().end;
                if covered == slice.positions().start {
                    covered = sieve.open.start;
                }
            }
        }
        if covered < sieve.open.start {
            read.merge(&cut_at(store, &snapshot, sieve.open.start)?);
        }
        Ok(Scanned { read, is_end: sieve.open.is_empty() })
    }

    /// Returns true if the present filter selects an event.
    pub fn has(&self, event: &EventRef<'_>) -> bool {
        let EventRef { stream, kind, .. } = *event;
        let category = &self.settings.category;
        let is_of_source = match &self.selection.target {
            Target::Stream(only) => only == stream,
            Target::Category(_) | Target::All => !self.needs_id || stream != category,
        };
        // The member decides about a tombstone, which has another type there, and reports a pattern that fails.
        is_of_source
            && self.selects(&self.settings, event)
            && (kind == TOMBSTONED || self.names.passes(stream, kind).unwrap_or(true))
    }
}

/// Returns the upcasters that these filters depend on. The subscriptions of other protocols know none.
fn lineage_for(
    view: &impl View,
    settings: &Settings,
    former: &[Former],
) -> Result<Lineage, StoreError> {
    let mut filters = former.iter().map(|former| &former.settings).chain([settings]);
    if settings.keeps_order() && filters.any(|filter| !filter.types.is_empty()) {
        Lineage::of(view, &settings.category)
    } else {
        Ok(Lineage::default())
    }
}

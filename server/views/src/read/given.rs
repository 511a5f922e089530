//! The events that a caller depends on, for its cursor and its session token (docs/adr/0047-given-events.md).
//!
//! A caller depends on the events that it was given. It also depends on the earlier events of their streams, which the
//! revisions count (ADR 0013), and on the deletions that have hidden events from it. To find those would need a search of
//! the whole log. So a token takes all events that another region holds too, and only the *tail* is searched: the
//! events of this region that would be lost with it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::event::category;
use anabranch_core::planted::{self, Bug};
use anabranch_core::retention::{self, DELETED, TOMBSTONED};
use anabranch_core::{Context, Origin, ReadOrder, Seq};
use anabranch_log::index;
use anabranch_log::store::{PlacedEvent, StoreError};

use super::deleted::first_kept;
use super::filter::{Filter, Selection};
use super::sieve::Sieve;
use super::span::Span;
use super::spec::{Direction, From, Spec, Target, Tuning};
use super::stream::revisions;
use super::view::View;
use super::walk::Batch;

/// The end of a shard's log, from the first event that no other region is known to hold.
struct Tail {
    /// Events that outlive the loss of this region.
    surviving: Context,
    /// Origin of this log, if it has events in the tail.
    own: Option<Origin>,
    positions: Range<u64>,
}

impl Tail {
    fn of(view: &impl View) -> Result<Self, StoreError> {
        let (surviving, own, end) = view.region(|region| {
            let surviving = region.held_elsewhere();
            let own = region.origin().filter(|own| surviving.seq(own) < region.frontier().seq(own));
            (surviving, own.cloned(), region.position())
        });
        let mut start = end;
        if let Some(own) = &own {
            let first = view.store().read_origin(own, surviving.seq(own).next(), 1)?;
            start = first.first().map_or(0, |slice| slice.source.position);
        }
        Ok(Self { surviving, own, positions: start..end })
    }

    /// Returns the number of the last selected event of this region in the tail, before the position `end`; else 0.
    fn last(&self, view: &impl View, selection: &Selection, end: u64) -> Result<Seq, StoreError> {
        let open = self.positions.start..end.min(self.positions.end);
        let mut sieve = Sieve::new(open, index::Direction::Backward);
        while !sieve.open.is_empty() {
            for slice in sieve.read(view.store(), selection, 1, Tuning::DEFAULT.batch_bytes)? {
                if self.own.as_ref() == Some(slice.bundle().origin())
                    && let Some(last) = selection.pick(view.store(), &slice).next_back()
                {
                    return Ok(last.seq());
                }
                sieve.open.end = slice.positions().start;
            }
        }
        Ok(Seq(0))
    }

    /// Adds the event that [`last`](Self::last) finds to `seen`. A region that holds it has all earlier ones of this log.
    fn add_last(
        &self,
        view: &impl View,
        selection: &Selection,
        end: u64,
        seen: &mut Context,
    ) -> Result<(), StoreError> {
        if let Some(own) = &self.own {
            seen.advance(own, self.last(view, selection, end)?);
        }
        Ok(())
    }
}

fn all_of(target: Target) -> Selection {
    Selection::new(target, Filter::default())
}

/// Returns a session token's cut for a caller who was shown the present state of these targets. It covers all their
/// events, and leaves out the later ones of this region that no other region holds. May wait for the disk.
///
/// # Errors
/// [`StoreError`] if the log cannot be read.
pub fn covering(
    view: &impl View,
    targets: impl IntoIterator<Item = Target>,
) -> Result<Context, StoreError> {
    let tail = Tail::of(view)?;
    let mut seen = tail.surviving.clone();
    for target in targets {
        tail.add_last(view, &all_of(target), u64::MAX, &mut seen)?;
    }
    Ok(seen)
}

/// The events that a reader depends on.
#[derive(Debug)]
pub(super) struct Given {
    /// Events that its cursor needs.
    pub(super) cursor: Context,
    /// The same, before the last batch.
    pub(super) before: Context,
    /// Events that its session token needs.
    pub(super) token: Context,
    /// Streams that are read, with all their events.
    streams: Arc<Selection>,
    /// True if the reader gets all earlier events of a stream before it gets one.
    is_whole: bool,
    /// Cut at which the walk began, until its first step.
    began: Option<Context>,
}

impl Given {
    pub(super) fn new(spec: &Spec, began: Option<&Context>) -> Self {
        let cursor = match &spec.from {
            From::Cursor(cursor) => cursor.context.given(),
            _ => Context::new(),
        };
        let mut token = spec.session.clone();
        token.merge(&cursor);
        let Filter { stream_prefixes, with_settings, reader, .. } = spec.filter.clone();
        let of_streams = Filter { stream_prefixes, with_settings, reader, ..Filter::default() };
        let way = (spec.order, spec.direction, &spec.from);
        Self {
            before: cursor.clone(),
            cursor,
            token,
            is_whole: spec.filter == of_streams
                && way == (ReadOrder::Regional, Direction::Forwards, &From::Start),
            streams: Arc::new(Selection::new(spec.target.clone(), of_streams)),
            began: Some(began.cloned().unwrap_or_default()),
        }
    }

    /// Adds the result of a step. May wait for the disk.
    pub(super) fn add(&mut self, span: &Span<impl View>, batch: &Batch) -> Result<(), StoreError> {
        let streams = Arc::clone(&self.streams);
        let began = self.began.take();
        for view in span.iter() {
            let leaps = began.as_ref().is_some_and(|began| skips_deleted(view, &streams, began));
            let passed = batch.deleted_in.iter().cloned().map(Target::Stream);
            self.add_deletions(view, passed.chain(leaps.then(|| streams.target.clone())))?;
        }
        self.before.clone_from(&self.cursor);
        for one in &batch.events {
            self.cursor.advance(one.event.origin(), one.event.seq());
        }
        for run in &batch.runs {
            self.cursor.advance(run.slice.bundle().origin(), Seq(run.slice.seqs().end.0 - 1));
        }
        self.token.merge(&self.cursor);
        if !self.is_whole && !planted::is(Bug::RevisionsNotInToken) {
            span.iter().try_for_each(|view| self.add_revisions(view, &streams, batch))?;
        }
        Ok(())
    }

    /// Adds the deletions in the tail that can have hidden events of these streams or categories. If they are lost, events
    /// that the reader has passed come back.
    fn add_deletions(
        &mut self,
        view: &impl View,
        hidden: impl Iterator<Item = Target>,
    ) -> Result<(), StoreError> {
        let mut hidden = hidden.peekable();
        if hidden.peek().is_none() {
            return Ok(());
        }
        // A guest may be the only holder of any of its events: those of a backup, or of a region that is then removed.
        view.region(|region| {
            if !region.origin().is_some_and(|own| region.membership().is_present(own)) {
                self.cursor.merge(region.frontier());
            }
        });
        let tail = Tail::of(view)?;
        let types = vec![DELETED.to_owned(), TOMBSTONED.to_owned()];
        let markers = |of| Selection::new(of, Filter { types: types.clone(), ..Filter::default() });
        let has_markers = tail.last(view, &markers(Target::All), u64::MAX)? > Seq(0);
        let mut categories = BTreeSet::new();
        for target in hidden {
            let (Target::Stream(name) | Target::Category(name)) = &target else { continue };
            categories.insert([retention::PREFIX, category(name)].concat());
            if has_markers && matches!(target, Target::Stream(_)) {
                tail.add_last(view, &markers(target), u64::MAX, &mut self.cursor)?;
            }
        }
        let mut records = categories.into_iter().map(Target::Stream).map(all_of);
        records.try_for_each(|of| tail.add_last(view, &of, u64::MAX, &mut self.cursor))
    }

    /// Adds the events that the revisions in a batch count.
    fn add_revisions(
        &mut self,
        view: &impl View,
        streams: &Selection,
        batch: &Batch,
    ) -> Result<(), StoreError> {
        let Some(own) = view.region(|region| region.origin().cloned()) else { return Ok(()) };
        // The context of an event of this log has all earlier events of the others.
        let sources = batch.events.iter().map(|one| &one.event.source);
        let bundles =
            sources.chain(batch.runs.iter().map(|run| &run.slice.source)).map(|of| of.bundle());
        let written_here = bundles.filter(|bundle| *bundle.origin() == own);
        if let Some(last) = written_here.max_by_key(|bundle| bundle.first()) {
            self.token.merge(&last.header().context);
        }
        let is_remote = |origin: &Origin| origin.shard == own.shard && *origin != own;
        let counts = |one: &PlacedEvent| one.revision > 0 && is_remote(one.origin());
        let events = batch.events.iter().map(|one| &one.event).filter(|one| counts(one));
        let runs = batch.runs.iter().map(|run| &run.slice);
        let runs = runs.filter(|slice| is_remote(slice.bundle().origin()));
        let ends = events.clone().map(|one| one.position);
        let Some(end) = ends.chain(runs.clone().map(|slice| slice.positions().end)).max() else {
            return Ok(());
        };
        let tail = Tail::of(view)?;
        self.token.merge(&tail.surviving);
        // Most readers were given the events in the tail, so one search spares one for each stream.
        if tail.last(view, streams, end)? <= self.token.seq(&own) {
            return Ok(());
        }
        let runs = runs.filter(|slice| slice.positions().end > tail.positions.start);
        let of_runs = runs.flat_map(|slice| slice.events()).filter(counts);
        for one in events.cloned().chain(of_runs) {
            let stream = all_of(Target::Stream(one.event.stream.to_string()));
            tail.add_last(view, &stream, one.position, &mut self.token)?;
        }
        Ok(())
    }
}

/// Returns true if a walk from `began` leaps over deleted events, without looking at them.
fn skips_deleted(view: &impl View, streams: &Selection, began: &Context) -> bool {
    !began.covers(&streams.deleted(view))
        && match &streams.target {
            Target::Stream(name) => {
                first_kept(view, name, view.region(|region| revisions(region, name))) > 0
            }
            Target::Category(_) | Target::All => true,
        }
}

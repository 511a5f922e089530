//! The streams whose aggregates some events may have changed.
//!
//! The search follows each origin by the index. So its cost depends on the number of changes, and not on that of the aggregates.

use std::collections::BTreeSet;
use std::ops::Range;

use anabranch_base::env::Awaited;
use anabranch_core::aggregate::Definition;
use anabranch_core::atlas::members;
use anabranch_core::conflict::Declaration;
use anabranch_core::declared::Declare;
use anabranch_core::declared::names_of;
use anabranch_core::event::category;
use anabranch_core::feed::Cuts;
use anabranch_core::planted::{self, Bug};
use anabranch_core::retention::{Record, Scope};
use anabranch_core::{Context, EventRef, Origin, Seq, subject};
use anabranch_log::index::{Direction, Wanted};

use super::AggregateError;
use super::feed::causes;
use crate::read::{Target, View, revisions};

/// Bytes in one read.
const READ_BYTES: usize = 64 * 1024;
/// Most reads of one origin for a new round.
const READS_MAX: usize = if cfg!(test) { 3 } else { 256 };
/// Number of streams from which a round reports all streams instead.
const STREAMS_MAX: usize = if cfg!(test) { 20 } else { 100_000 };

/// Result of a search.
pub(super) struct Touched {
    /// The streams, or `None` if any aggregate may have changed.
    pub(super) streams: Option<BTreeSet<String>>,
    /// Changes that the streams account for, with those before the search.
    pub(super) reached: Cuts,
    /// True if the search has come to its end.
    pub(super) is_complete: bool,
}

impl Touched {
    /// Searches the changes between two cuts, until it has about `limit` streams. With `usize::MAX`, it never stops early.
    pub(super) fn search(
        view: &impl View,
        definition: &Definition,
        awaited: &Awaited,
        from: &Cuts,
        to: &Cuts,
        limit: usize,
    ) -> Result<Self, AggregateError> {
        let mut search =
            Search { view, definition, awaited, limit, streams: Some(BTreeSet::new()) };
        let own = [Target::Category(definition.category.clone())];
        let mut reached = from.clone();
        search.walk(&causes(&definition.category), &mut reached.held, &to.held)?;
        if planted::is(Bug::FeedMissesFinality) {
            reached.settled.merge(&to.settled);
        }
        search.walk(&own, &mut reached.settled, &to.settled)?;
        search.walk(&own, &mut reached.expired, &to.expired)?;
        let is_complete = reached.held.covers(&to.held)
            && reached.settled.covers(&to.settled)
            && reached.expired.covers(&to.expired);
        // A purge drops all records of retention except the first and the last. It raises the horizon before that.
        let records = Scope::Category(definition.category.clone()).records();
        let may_be_purged = !from.held.covers(&view.horizon().meet(&to.held))
            && view.region(|region| revisions(region, &records)) > 2;
        Ok(Self { streams: search.streams.filter(|_| !may_be_purged), reached, is_complete })
    }
}

struct Search<'a, V> {
    view: &'a V,
    definition: &'a Definition,
    awaited: &'a Awaited,
    limit: usize,
    streams: Option<BTreeSet<String>>,
}

impl<V: View> Search<'_, V> {
    /// Moves `reached` towards `to`. Each origin gets its share, so that a busy one does not hold up the others.
    fn walk(
        &mut self,
        targets: &[Target],
        reached: &mut Context,
        to: &Context,
    ) -> Result<(), AggregateError> {
        let open = to.beyond(reached);
        let share = self.limit.div_ceil(open.iter().count().max(1));
        for (origin, last) in open.iter() {
            let next =
                self.follow(targets, origin, reached.seq(origin).next()..last.next(), share)?;
            reached.advance(origin, Seq(next.0 - 1));
        }
        Ok(())
    }

    /// Takes events of one origin until it has found `share` new streams. Returns the number of the first event that is left.
    fn follow(
        &mut self,
        targets: &[Target],
        origin: &Origin,
        mut seqs: Range<Seq>,
        share: usize,
    ) -> Result<Seq, AggregateError> {
        let store = self.view.store();
        let wanted = Vec::from_iter(targets.iter().map(wanted));
        let enough = self.count().saturating_add(share);
        let reads = if self.limit == usize::MAX { usize::MAX } else { READS_MAX };
        for _ in 0..reads {
            if !self.awaited.still() {
                return Err(AggregateError::Abandoned);
            }
            seqs = store.origin_candidates(&[&wanted], origin, seqs, Direction::Forward)?;
            if seqs.is_empty() {
                break;
            }
            let slices = store.read_origin(origin, seqs.start, READ_BYTES)?;
            if slices.is_empty() {
                let done = seqs.start.0 - 1;
                return Err(AggregateError::Behind { done, of: seqs.end.0 - 1 });
            }
            for bundle in slices.iter().map(|slice| slice.bundle()) {
                let requests = bundle.look();
                let events = requests.iter().flat_map(|request| &request.events);
                let is_wanted = |event: &&EventRef<'_>| {
                    seqs.contains(&event.seq) && targets.iter().any(|of| has(of, event.stream))
                };
                for event in events.filter(is_wanted) {
                    self.take(event)?;
                    if self.count() >= enough {
                        return Ok(event.seq.next());
                    }
                }
                seqs.start = bundle.last().next().min(seqs.end);
            }
        }
        Ok(seqs.start)
    }

    fn count(&self) -> usize {
        self.streams.as_ref().map_or(usize::MAX, BTreeSet::len)
    }

    /// Notes the streams that an event changes.
    fn take(&mut self, event: &EventRef<'_>) -> Result<(), AggregateError> {
        let Definition { category: name, .. } = self.definition;
        let stream = event.stream;
        if !stream.starts_with('$') {
            self.add(stream);
        } else if let Some(subject) = stream.strip_prefix(subject::STREAM_PREFIX) {
            let streams = self.view.keys().map(|keys| keys.streams_of(subject, usize::MAX));
            streams.transpose()?.iter().flatten().for_each(|stream| self.add(stream));
        } else if (self.definition.ignores_losers() && names_of(name).any(|name| stream == Declaration::stream_of(&name)))
            // A vote can move the late events of a region in the global order.
            || (self.definition.has_ordered() && stream == members::STREAM)
        {
            self.streams = None;
        } else if !planted::is(Bug::FeedMissesRetention) {
            let scopes = match Record::read(stream, event.kind, event.payload) {
                Ok(Record::Deleted { cuts, .. }) => cuts.into_iter().map(|(of, _)| of).collect(),
                Ok(Record::Compacted { scope, .. }) => vec![scope],
                Ok(Record::Rule(..)) | Err(_) => Vec::new(),
            };
            for scope in scopes {
                // The cut of the whole category is followed by itself.
                if let Scope::Stream(stream) = scope {
                    self.add(&stream);
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, stream: &str) {
        if let Some(streams) = &mut self.streams
            && category(stream) == self.definition.category
            && !streams.contains(stream)
        {
            streams.insert(stream.to_owned());
        }
        self.streams.take_if(|streams| streams.len() > STREAMS_MAX);
    }
}

fn wanted(target: &Target) -> Wanted<'_> {
    match target {
        Target::Stream(name) => Wanted::Stream(name),
        Target::Category(name) => Wanted::Category(name),
        Target::All => Wanted::Categories(&|_| true),
    }
}

fn has(target: &Target, stream: &str) -> bool {
    match target {
        Target::Stream(name) => stream == name,
        Target::Category(name) => category(stream) == name,
        Target::All => true,
    }
}

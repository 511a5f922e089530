//! The events that a purge may drop. [`super::compaction`] says what goes before that.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::Source;
use super::records::Records;
use crate::atlas::members::Places;
use crate::command::PlacedBundle;
use crate::context::Context;
use crate::event::{EventRef, RequestRef, category};
use crate::id::{Origin, Seq};
use crate::kafka::kind::is_topic_stream;
use crate::planted::{self, Bug};
use crate::prepared::{COMMITTED, is_copy};
use crate::region::{Listing, Region};
use crate::retention::{Deleted, may_become_stub};
use crate::timer;
use crate::twins::Twins;

/// Deleted events and spent records, as a region knew them at one moment. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Garbage {
    frontier: Context,
    pub(super) places: Places,
    deleted: Deleted,
    pub(super) twins: Arc<Twins>,
    pub(super) listing: Listing,
    records: Arc<OnceLock<Records>>,
    /// True if all nodes know that the store's own copies of deleted events lose their payloads.
    pub(super) frees_copies: bool,
}

impl From<Deleted> for Garbage {
    fn from(deleted: Deleted) -> Self {
        Self { deleted, ..Self::of(&Region::new()) }
    }
}

impl Garbage {
    /// Returns the garbage that the region has now.
    pub fn of(region: &Region) -> Self {
        Self {
            frontier: region.frontier().clone(),
            places: region.membership().places().clone(),
            deleted: region.retention().deleted().clone(),
            twins: Arc::clone(region.twins()),
            frees_copies: region.has_safe_defaults(),
            listing: region.listing(),
            records: Arc::default(),
        }
    }

    /// Returns the events that the region held. Nothing may be purged until they are final, and all regions hold them.
    pub fn frontier(&self) -> &Context {
        &self.frontier
    }

    /// Returns the deleted events.
    pub fn deleted(&self) -> &Deleted {
        &self.deleted
    }

    /// Does the same as [`Region::is_deleted`].
    pub fn is_deleted(&self, stream: &str, origin: &Origin, seq: Seq) -> bool {
        self.deleted.has_with(&self.twins, stream, origin, seq)
    }

    /// Returns true if this record has scheduled a timer that has ended.
    pub(super) fn has_ended(&self, timer: &str, origin: &Origin, seq: Seq) -> bool {
        seq <= self.frontier.seq(origin) && self.records().has_ended(timer)
    }

    /// Returns true if an event of this bundle is deleted or spent, and no rule keeps its stub. The first call may wait for
    /// the disk.
    pub fn has(&self, placed: &PlacedBundle, event: &EventRef<'_>) -> bool {
        let EventRef { stream, kind, seq, .. } = *event;
        let origin = placed.bundle.origin();
        let revision = placed.revisions[index_in(placed, event)];
        if kind == timer::SCHEDULED && timer::parts(stream).is_some() {
            return self.has_ended(stream, origin, seq);
        }
        if stream.starts_with('$') {
            return self.records().is_spent(event, revision)
                && (!is_copy(stream, kind)
                    || self.deleted.copies().is_spent(stream, kind, origin, seq));
        }
        if planted::is(Bug::PurgeDropsLiveEvents) && seq.0.is_multiple_of(8) {
            return true;
        }
        // KurrentDB's clients may create a deleted stream again. Only the first id tells that from a retry.
        let tells_retry = || {
            revision == 0
                && event.id.is_some()
                && (self.deleted.has_own_cut(stream) || self.records().has_settings(stream))
        };
        self.deleted.has(stream, origin, seq)
            && (event.is_stub() || may_become_stub(event))
            // A tally cannot count the stream that creates a topic: its partition follows another rule.
            && !is_topic_stream(stream)
            // Aggregates count deleted events too.
            && !self.records().has_aggregates(category(stream))
            && !tells_retry()
            // An import takes a line for new if it is dated after all purged events.
            && !event.may_be_postdated(placed.bundle.stamp())
    }

    fn records(&self) -> &Records {
        self.records.get_or_init(|| Records::of(&self.listing))
    }

    /// Returns the indexes of a bundle's events from the first that must stay to the last, if any must.
    pub(super) fn retained<S: Source>(
        &self,
        placed: &PlacedBundle,
        requests: &[RequestRef<'_>],
        source: &mut S,
    ) -> Result<Option<Range<usize>>, S::Error> {
        let mut find = |events: &mut dyn Iterator<Item = (&RequestRef<'_>, &EventRef<'_>)>| {
            for (request, event) in events {
                if !self.has(placed, event)
                    || (!planted::is(Bug::RivalPurged)
                        && source.is_needed(&placed.bundle, event)?)
                {
                    let stay = if stays_whole(request) { &request.events[..] } else { &[*event] };
                    let start = index_in(placed, &stay[0]);
                    return Ok(Some(start..start + stay.len()));
                }
            }
            Ok(None)
        };
        let mut events = requests
            .iter()
            .flat_map(|request| request.events.iter().map(move |event| (request, event)));
        let Some(first) = find(&mut events)? else { return Ok(None) };
        let end = find(&mut events.rev())?.map_or(first.end, |last| last.end);
        Ok(Some(first.start..end))
    }
}

/// Returns true if a piece must not begin or end within the request. The streams of a commit tell who may repeat it.
fn stays_whole(request: &RequestRef<'_>) -> bool {
    request.events.last().is_some_and(|last| last.kind == COMMITTED)
}

fn index_in(placed: &PlacedBundle, event: &EventRef<'_>) -> usize {
    (event.seq.0 - placed.bundle.first().0) as usize
}

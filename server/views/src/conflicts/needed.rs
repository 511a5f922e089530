//! Deleted events whose stubs a purge must keep, because of other events.
//!
//! A conflict is *spent* if all its events are deleted and below the horizon. It leaves the list with the purge. Every other
//! conflict keeps all its events, so a search of the purged log finds it unchanged.
//! The events that are concurrent with those stay too. So each of them had all purged events of its stream before it, and
//! its revision in its own region can still be worked out. KurrentDB's links need that.
//! Under a policy that ranks events, an outcome depends on the conflicts before it, and any category can get such a policy
//! later. So all events stay back to a moment without a conflict.
//!
//! A commit of a Kafka producer that is interrupted looks for the records that it has copied. Their stubs stay until it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::conflict::{Conflict, Run};
use anabranch_core::event::category;
use anabranch_core::kafka::COMMIT_PREFIX;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::region::Region;
use anabranch_core::retention::Deleted;
use anabranch_core::{Bundle, Context, Dot, EventRef, Origin, ReadOrder, Seq, Stamp};
use anabranch_log::derived::states::StateError;
use anabranch_log::store::{Store, StoreError};
use tokio::time::Instant;

use super::{ConflictError, Conflicts, LOOKED_AT_MAX, Side};
use crate::read::groups::by_dots;
use crate::read::{View, revisions, revisions_in, visit};

/// Type of the event with which a commit of a Kafka producer begins.
pub const COMMIT_BEGAN: &str = "CommitBegan";

/// Events that one purge must not drop.
#[derive(Debug, Default)]
pub struct Needed {
    /// Events in conflicts, for each order.
    rivals: Vec<Rivals>,
    /// Events that all rivals in a stream hold.
    before_rivals: BTreeMap<String, Context>,
    /// Beginning of the oldest commit that is under way.
    commit: Option<Stamp>,
    log_topics: BTreeSet<String>,
}

impl Needed {
    /// Returns true if at least a stub of the event must stay.
    pub fn keeps(&self, bundle: &Bundle, event: &EventRef<'_>) -> bool {
        let is_rival =
            self.rivals.iter().any(|of| of.has(event.stream, bundle.origin(), event.seq));
        let may_be_copy = self.commit.is_some_and(|began| began <= bundle.stamp())
            && self.log_topics.contains(category(event.stream));
        let before = self.before_rivals.get(event.stream);
        may_be_copy || is_rival || before.is_some_and(|cut| event.seq > cut.seq(bundle.origin()))
    }
}

/// First and last seqs of ranges that do not overlap, by stream and origin.
#[derive(Debug, Default)]
struct Rivals(BTreeMap<String, BTreeMap<Origin, BTreeMap<Seq, Seq>>>);

impl Rivals {
    fn of(side: &Side, horizon: &Context, deleted: &Deleted) -> Result<Self, StateError> {
        let mut rivals = Self::default();
        let mut next = 0;
        loop {
            let (rows, _) = side.rows(None, next, LOOKED_AT_MAX)?;
            for row in rows.iter().filter(|row| !is_spent(&row.conflict, horizon, deleted)) {
                let stream = &*row.conflict.stream;
                // Spent records of system streams are purged without being deleted.
                let may_go = |run: &&Run| {
                    run.first <= horizon.seq(&run.origin)
                        && (stream.starts_with('$') || deleted.has(stream, &run.origin, run.first))
                };
                runs(&row.conflict).filter(may_go).for_each(|run| rivals.add(stream, run));
            }
            match rows.last() {
                Some(last) if rows.len() == LOOKED_AT_MAX => next = last.position + 1,
                _ => return Ok(rivals),
            }
        }
    }

    fn add(&mut self, stream: &str, run: &Run) {
        let ranges =
            self.0.entry(stream.to_owned()).or_default().entry(run.origin.clone()).or_default();
        let Run { mut first, mut last, .. } = *run;
        while let Some((&from, &to)) = ranges.range(..=last).next_back()
            && first <= to
        {
            ranges.remove(&from);
            first = first.min(from);
            last = last.max(to);
        }
        ranges.insert(first, last);
    }

    fn has(&self, stream: &str, origin: &Origin, seq: Seq) -> bool {
        let range = || self.0.get(stream)?.get(origin)?.range(..=seq).next_back();
        range().is_some_and(|(_, last)| seq <= *last)
    }
}

/// Returns the events that all rivals hold, for each stream of users. Waits for the disk.
fn before_rivals(
    store: &Store,
    rivals: &[Rivals],
) -> Result<BTreeMap<String, Context>, StoreError> {
    let mut cuts = BTreeMap::<String, Context>::new();
    for (stream, origins) in
        rivals.iter().flat_map(|of| &of.0).filter(|(stream, _)| !stream.starts_with('$'))
    {
        let firsts = origins.iter().filter_map(|(origin, ranges)| {
            Some(Dot { origin: origin.clone(), seq: *ranges.keys().next()? })
        });
        for held in by_dots(store, firsts.collect(), |one| one.held())?.into_values() {
            cuts.entry(stream.clone()).and_modify(|cut| *cut = cut.meet(&held)).or_insert(held);
        }
    }
    Ok(cuts)
}

/// Returns the part of `cut` that every event of a stream outside of that part holds. Waits for the disk.
fn before_conflicts(
    view: &impl View,
    stream: &str,
    mut cut: Context,
) -> Result<Context, StoreError> {
    let mut end = view.region(|region| revisions(region, stream));
    loop {
        let start = revisions_in(view, stream, &cut, end);
        if start == end {
            return Ok(cut);
        }
        visit(view.store(), stream, start..end, |one| cut = cut.meet(&one.held()))?;
        end = start;
    }
}

fn runs(conflict: &Conflict) -> impl Iterator<Item = &Run> {
    conflict.against.iter().chain([&conflict.events])
}

/// Returns true if all events of a conflict are deleted and below the horizon.
pub(super) fn is_spent(conflict: &Conflict, horizon: &Context, deleted: &Deleted) -> bool {
    runs(conflict).all(|run| {
        run.last <= horizon.seq(&run.origin) && deleted.has(&conflict.stream, &run.origin, run.last)
    })
}

/// Returns the beginning of the oldest commit that is under way. Waits for the disk.
fn oldest_commit(view: &impl View) -> Result<Option<Stamp>, StoreError> {
    let listing = view.region(Region::listing);
    let mut began = Vec::new();
    for (stream, head) in
        listing.within(COMMIT_PREFIX).filter(|(_, head)| head.next_revision % 2 == 1)
    {
        let last = view.store().read_revision(&stream, head.next_revision - 1)?;
        began
            .extend(last.filter(|last| *last.event.kind == *COMMIT_BEGAN).map(|last| last.stamp()));
    }
    Ok(began.into_iter().min())
}

impl<V: View> Conflicts<V> {
    /// Returns the events that a purge of `deleted` below `horizon` must keep.
    ///
    /// The applied state must say that all regions hold `horizon`. This node then holds every event that is concurrent with it.
    /// The call waits until all events that the node holds are final and searched.
    ///
    /// # Errors
    /// As [`page`](Self::page).
    pub async fn needed(
        &self,
        horizon: &Context,
        deleted: Deleted,
        deadline: Instant,
    ) -> Result<Needed, ConflictError> {
        let held = self.view.region(|region| region.frontier().clone());
        let mut rivals = Vec::new();
        for order in [ReadOrder::Regional, ReadOrder::Global] {
            let end = self.await_searched(order, &held, deadline).await?;
            let horizon = horizon.clone();
            let deleted = deleted.clone();
            let find = move |side: &Side| Ok(Rivals::of(side, &horizon, &deleted)?);
            rivals.push(self.read(order, end, deadline, find).await?);
        }
        let view = Arc::clone(&self.view);
        blocking(move || {
            let log_topics = view.region(|region| {
                let homed = region.homes().categories().map(|(name, _)| name.to_owned());
                homed.filter(|name| log_partitions(region, name).is_some()).collect()
            });
            let mut before_rivals = before_rivals(view.store(), &rivals)?;
            for (stream, cut) in &mut before_rivals {
                *cut = before_conflicts(&*view, stream, cut.clone())?;
            }
            Ok(Needed { rivals, before_rivals, commit: oldest_commit(&*view)?, log_topics })
        })
        .await
    }

    /// Waits until these events are searched. Returns a position after them.
    async fn await_searched(
        &self,
        order: ReadOrder,
        events: &Context,
        deadline: Instant,
    ) -> Result<u64, ConflictError> {
        loop {
            let walked = self.side(order).board.look(|found| found.walked.clone());
            if walked.covers(events) {
                return Ok(walked.events());
            }
            self.await_walked(order, events.events().max(walked.events() + 1), deadline).await?;
        }
    }
}

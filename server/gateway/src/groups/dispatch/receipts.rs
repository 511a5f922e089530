//! Checks the receipts that this leader has not handed out. They come from an earlier leader, from before a rollback, or are made up.
//!
//! A receipt also passes a range of events before its own. A made-up range could skip the whole log. And each made-up
//! receipt could leave a gap, which every node keeps in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::groups::{self, Receipt, Record, Why};
use anabranch_core::{Context, Dot, Event, Refusal, Seq};
use anabranch_log::store::StoreError;
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::groups::{Search, by_dots};

use super::era_of;
use crate::Groups;

/// Number of ranges of passed events from which only receipts with a lease count. Only a long backlog leaves that many.
const RANGES_MAX: usize = 100_000;

impl Groups {
    /// Refuses an append that settles by a forged receipt. This node must lead.
    pub(crate) async fn check_receipts(
        &self,
        shard: &Shard,
        account: &Account,
        events: &[Event],
    ) -> Result<(), Refusal> {
        // The sequencer refuses an append with a second record.
        let record = events.iter().find_map(|event| Some((groups::name_in(&event.stream)?, event)));
        let Some((name, event)) = record else { return Ok(()) };
        let Ok(Record::Settled(settled)) = Record::read(&event.kind, &event.payload) else {
            return Ok(());
        };
        let receipts = settled.iter().map(|(receipt, _)| receipt).collect();
        let forged = Box::pin(self.forged_receipts(shard, account, name, receipts)).await?;
        forged.first().map_or(Ok(()), |dot| Err(Why::NotOwner.of(name, Some(dot)).into()))
    }

    /// Returns the events whose receipts look valid, but must not count.
    ///
    /// # Errors
    /// This node does not lead, or cannot read its log.
    pub async fn forged_receipts(
        &self,
        shard: &Shard,
        account: &Account,
        name: &str,
        mut receipts: Vec<&Receipt>,
    ) -> Result<BTreeSet<Dot>, Refusal> {
        let running = self.gateway.inner.dispatches[&shard.id()].lock().running.get(name).cloned();
        let mut forged = BTreeSet::new();
        let mut unleased: Vec<Receipt> = shard.region(|region| {
            let (group, era) = match era_of(shard, region, name) {
                // The sequencer still recognises a retry after its group was deleted.
                Err(Refusal::Group(_)) => return Ok::<_, Refusal>(Vec::new()),
                found => found?,
            };
            if let Some((running, _)) = running.filter(|(running, _)| running.era == era) {
                receipts = running.dispatch.lock().without_lease(receipts);
            }
            receipts.retain(|one| {
                group.check(one).is_ok()
                    && group.decider(&one.dot.origin.region, region.membership())
                        == self.gateway.identity().region()
            });
            let has_room = group.ranges() + receipts.len() <= RANGES_MAX;
            let refused =
                receipts.extract_if(.., |one| !has_room || !region.frontier().covers_dot(&one.dot));
            forged.extend(refused.map(|one| one.dot.clone()));
            Ok(receipts.into_iter().cloned().collect())
        })?;
        let doubted =
            Vec::from_iter(unleased.iter().filter(|one| is_in_doubt(shard.state(), one)).cloned());
        if !doubted.is_empty() {
            let state = Arc::clone(shard.state());
            forged.extend(account.append_work(move |_| of_other_events(&state, doubted)).await?);
        }
        unleased.retain(|one| one.from < one.dot.seq);
        if !unleased.is_empty() {
            let state = Arc::clone(shard.state());
            let name = name.to_owned();
            forged.extend(account.append_work(move |_| skipping(&state, &name, unleased)).await?);
        }
        Ok(forged)
    }
}

/// Returns true if only the disk can tell that a receipt is for the event that has its dot.
fn is_in_doubt(state: &ShardState, receipt: &Receipt) -> bool {
    let stamp = state.store().stamp_at_hand(&receipt.dot.origin, receipt.dot.seq);
    !stamp.is_some_and(|stamp| receipt.has_stamp(stamp))
}

/// Returns the events whose receipts were given for a lost event with the same dot. Waits for the disk.
fn of_other_events(state: &ShardState, receipts: Vec<Receipt>) -> Result<Vec<Dot>, Refusal> {
    let dots = receipts.iter().map(|one| one.dot.clone()).collect();
    let events = by_dots(state.store(), dots, |one| (one.stamp(), one.event.stream.to_string()));
    let events = events.map_err(unreadable)?;
    let is_of_other = |one: &Receipt| {
        let event = events.get(&one.dot);
        event.is_some_and(|(stamp, stream)| !one.has_stamp(*stamp) && !one.is_unstamped(stream))
    };
    Ok(receipts.into_iter().filter(is_of_other).map(|one| one.dot).collect())
}

fn unreadable(error: StoreError) -> Refusal {
    Refusal::no_leader(format!("this node cannot read the events: {error}"))
}

/// Returns the events whose receipts would also pass an event that the group has yet to handle. Waits for the disk.
fn skipping(state: &ShardState, name: &str, mut open: Vec<Receipt>) -> Result<Vec<Dot>, Refusal> {
    let group = state.region(|region| region.groups().named(name).cloned())?;
    let search = Search::of(state, &group).map_err(unreadable)?;
    let frontier = state.frontier();
    let mut read = Context::new();
    let mut found = Vec::new();
    while !open.is_empty() {
        for (origin, end) in frontier.iter() {
            let first =
                open.iter().filter(|one| one.dot.origin == *origin).map(|one| one.from).min();
            read.advance(origin, first.map_or(end, |first| Seq(first.0.saturating_sub(1))));
        }
        // Each event, with the former filters that select it too.
        let mut waiting = BTreeMap::new();
        let step = search
            .scan(state, group.skip(&read), |bundle, event| {
                let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                let former = group.former().iter().map(|it| search.selects(&it.settings, event));
                waiting.extend((!group.has_passed(&dot)).then(|| (dot, Vec::from_iter(former))));
            })
            .map_err(unreadable)?;
        let skips = |one: &mut Receipt| {
            let first = Dot { seq: one.from, ..one.dot.clone() };
            let edition = group.edition_of(one).unwrap_or(usize::MAX);
            waiting
                .range(first..one.dot.clone())
                .any(|(_, former)| former.get(edition) != Some(&false))
        };
        found.extend(open.extract_if(.., skips).map(|one| one.dot));
        read = step.read;
        open.retain(|one| !step.is_end && !read.covers_dot(&one.dot));
    }
    Ok(found)
}

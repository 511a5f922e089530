//! Checks failures before they are recorded. Every node keeps them in memory, and a member can make receipts up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::groups::{Group, LANES_MAX, Outcome, PARKED_MAX, Receipt, Settings, Why};
use anabranch_core::{Context, Dot, EventView, Refusal};
use anabranch_log::store::StoreError;
use anabranch_shard::Shard;
use anabranch_views::read::groups::by_dots;
use anabranch_views::schemas::Lineage;

/// Largest number of events that have failed and will come again. A dispatch holds fewer streams than this.
const FAILING_MAX: usize = LANES_MAX + 2 * PARKED_MAX;

/// Returns the failures that must not be recorded: [`Why::NotOwner`] for an event that is not for the group, and
/// [`Why::Full`] for one that the group has no room for.
pub(crate) async fn refused_failures(
    shard: &Shard,
    name: &str,
    settled: &[(Receipt, Outcome)],
) -> Result<BTreeMap<Dot, Why>, Refusal> {
    let mut failures: Vec<_> =
        settled.iter().filter(|(_, outcome)| *outcome != Outcome::Done).collect();
    if failures.is_empty() {
        return Ok(BTreeMap::new());
    }
    let state = shard.state();
    let dots: Vec<_> = failures.iter().map(|(receipt, _)| receipt.dot.clone()).collect();
    let named: Context = dots.iter().map(|dot| (dot.origin.clone(), dot.seq)).collect();
    let missing = named.of_shard(shard.id()).beyond(&state.frontier());
    if !missing.is_empty() {
        state.region(|region| region.check_not_lost(&missing))?;
        return Err(Refusal::NotCaughtUp { missing, waited: Duration::ZERO });
    }
    let settings =
        state.region(|region| region.groups().named(name).map(|group| group.settings().clone()))?;
    let view = Arc::clone(state);
    let is_for_group = blocking(move || {
        let Settings { category, types, .. } = &settings;
        let lineage =
            if types.is_empty() { Lineage::default() } else { Lineage::of(&*view, category)? };
        by_dots(view.store(), dots, |one| {
            let EventView { stream, kind, .. } = &one.event;
            settings.has(stream) && (lineage.has_type(stream, kind, types) || one.event.is_stub())
        })
    })
    .await
    .map_err(|error| unreadable(&error))?;
    let mut refused: BTreeMap<_, _> = failures
        .extract_if(.., |(receipt, _)| is_for_group.get(&receipt.dot) != Some(&true))
        .map(|(receipt, _)| (receipt.dot.clone(), Why::NotOwner))
        .collect();
    let beyond = state
        .region(|region| region.groups().named(name).map(|group| beyond_room(group, &failures)))?;
    refused.extend(beyond.into_iter().map(|dot| (dot, Why::Full)));
    Ok(refused)
}

pub(super) fn unreadable(error: &StoreError) -> Refusal {
    Refusal::no_leader(format!("this node cannot read the events: {error}"))
}

fn beyond_room(group: &Group, failures: &[&(Receipt, Outcome)]) -> BTreeSet<Dot> {
    let (parks, retries): (Vec<_>, Vec<_>) =
        failures.iter().copied().partition(|(receipt, outcome)| {
            matches!(outcome, Outcome::Park(_)) || receipt.attempt >= group.settings().attempts
        });
    let parks = parks.into_iter().skip(PARKED_MAX.saturating_sub(group.parked().count()));
    let first_retries = retries.into_iter().filter(|(receipt, _)| receipt.attempt == 1);
    let retries = first_retries.skip(FAILING_MAX.saturating_sub(group.failing().count()));
    parks.chain(retries).map(|(receipt, _)| receipt.dot.clone()).collect()
}

//! Outcomes of conflicts for the events that a caller reads (docs/adr/0062-losers.md).

use std::collections::BTreeSet;

use anabranch_core::conflict::{RESOLVED, Standing};
use anabranch_core::event::category;
use anabranch_core::planted::{self, Bug};
use anabranch_core::retention::is_marker;
use anabranch_core::{Context, ReadOrder};
use anabranch_views::conflicts::{Asked, Concurrency, ConflictError};
use anabranch_views::moved::Moved;
use anabranch_views::read::{Delivered, View};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Shards;

/// Outcomes of some events, once they can no longer change.
pub(crate) enum Settled {
    /// For each event, whether it has lost.
    Lost(Vec<bool>),
    /// Regions, or a resolution, that they still depend on.
    WaitFor(Vec<String>),
}

/// Returns for each event that `is_asked` the events that it is concurrent with, if there are any.
pub async fn concurrency(
    shards: &Shards,
    order: ReadOrder,
    events: &[Delivered],
    is_asked: &[bool],
    deadline: Instant,
) -> Result<Vec<Option<Concurrency>>, ConflictError> {
    // A shard finds conflicts by its own positions, and knows none of the order over all shards.
    let order = if shards.count() == 1 { order } else { ReadOrder::Regional };
    let mut all = vec![None; events.len()];
    for shard in shards.iter() {
        let own = events.iter().enumerate();
        let own = own.filter(|(nth, one)| is_asked[*nth] && one.event.origin().shard == shard.id());
        let (places, asked): (Vec<_>, Vec<_>) =
            own.map(|(nth, one)| (nth, asked(one, order))).unzip();
        if !asked.is_empty() {
            let found = shard.conflicts().concurrency(order, asked, deadline).await?;
            places.into_iter().zip(found).for_each(|(nth, found)| all[nth] = found);
        }
    }
    Ok(all)
}

/// Returns the outcome of each event that can lose. `Kept` means that it has no rival.
pub async fn outcomes(
    shards: &Shards,
    events: &[Delivered],
    deadline: Instant,
) -> Result<Vec<Option<Concurrency>>, ConflictError> {
    let can_lose = can_lose(shards, events).await?;
    let found = concurrency(shards, ReadOrder::Regional, events, &can_lose, deadline).await?;
    let outcome = |(found, can_lose): (Option<Concurrency>, bool)| match found {
        Some(found) if found.standing == Standing::Kept => {
            Some(Concurrency { standing: Standing::Won, ..found })
        }
        Some(found) => Some(found),
        None => can_lose.then_some(Concurrency::UNRIVALLED),
    };
    Ok(found.into_iter().zip(can_lose).map(outcome).collect())
}

/// Waits until every region holds the events that can lose, their rivals and their resolutions, or until the deadline.
pub(crate) async fn settled(
    shards: &Shards,
    events: &[Delivered],
    deadline: Instant,
) -> Result<Settled, ConflictError> {
    let can_lose = can_lose(shards, events).await?;
    let mut needed = Context::new();
    for (one, _) in events.iter().zip(&can_lose).filter(|(_, can_lose)| **can_lose) {
        needed.advance(one.event.origin(), one.event.seq());
    }
    let mut applied: Moved<_> =
        shards.iter().map(|shard| View::applied(&**shard.state())).collect();
    loop {
        applied.mark_seen();
        let lacking = BTreeSet::from_iter(shards.iter().flat_map(|shard| {
            shard.region(|region| region.not_known_to_hold(&needed.of_shard(shard.id())))
        }));
        if !lacking.is_empty() && !planted::is(Bug::LoserProjected) {
            match timeout_at(deadline, applied.changed()).await {
                Ok(Ok(())) => continue,
                Ok(Err(_)) => return Err(ConflictError::Closed),
                Err(_) => {
                    return Ok(Settled::WaitFor(lacking.iter().map(ToString::to_string).collect()));
                }
            }
        }
        let found = concurrency(shards, ReadOrder::Regional, events, &can_lose, deadline).await?;
        let has =
            |found: &Option<Concurrency>, is| found.as_ref().is_some_and(|it| it.standing == is);
        if let Some(open) = found.iter().position(|found| has(found, Standing::Open)) {
            sleep_until(deadline).await;
            let stream = &events[open].event.event.stream;
            return Ok(Settled::WaitFor(vec![format!("a resolution in {stream}")]));
        }
        let awaited = needed.clone();
        for found in found.iter().flatten() {
            let rivals = found.with.iter().map(|run| run.newest());
            rivals.chain(found.resolved_by.clone()).for_each(|dot| {
                needed.advance(&dot.origin, dot.seq);
            });
        }
        if awaited.covers(&needed) {
            return Ok(Settled::Lost(found.iter().map(|it| has(it, Standing::Lost)).collect()));
        }
    }
}

/// Returns for each event whether a policy picks winners among such events. The store's own records always count.
async fn can_lose(shards: &Shards, events: &[Delivered]) -> Result<Vec<bool>, ConflictError> {
    let is_judged = |one: &Delivered| {
        let event = &one.event.event;
        !(event.stream.starts_with('$') || is_marker(&event.kind) || &*event.kind == RESOLVED)
    };
    let mut can_lose = vec![false; events.len()];
    for shard in shards.iter() {
        let own = events.iter().enumerate();
        let own = own.filter(|(_, one)| one.event.origin().shard == shard.id() && is_judged(one));
        let own = Vec::from_iter(own.map(|(nth, one)| (nth, category(&one.event.event.stream))));
        let categories = BTreeSet::from_iter(own.iter().map(|(_, category)| *category));
        let deciding = shard.conflicts().deciding(categories).await?;
        own.into_iter().for_each(|(nth, category)| can_lose[nth] = deciding.contains(category));
    }
    Ok(can_lose)
}

fn asked(delivered: &Delivered, order: ReadOrder) -> Asked {
    let event = &delivered.event;
    let nth = event.source.skipped + event.seq().0 - event.source.bundle().first().0;
    let position =
        delivered.global_position.filter(|_| order == ReadOrder::Global).unwrap_or(event.position);
    Asked {
        stream: event.event.stream.to_string(),
        dot: event.dot(),
        stamp: event.stamp(),
        position,
        bundle_position: position.saturating_sub(nth),
    }
}

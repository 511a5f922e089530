//! Marks the events that count by the rules of format 4 for bounded counters. See [`rights::MARK`].

use anabranch_core::event::{Event, category};
use anabranch_core::format::Feature;
use anabranch_core::region::Region;
use anabranch_core::retention::is_marker;
use anabranch_core::{Refusal, rights};
use tokio::time::Instant;

use crate::shard::Shard;

/// Marks changes of rights, and deletions of streams with a bounded counter. Before format 4, refuses
/// what would not have its whole effect.
pub(super) async fn mark(
    shard: &Shard,
    events: &mut [Event],
    deadline: Instant,
) -> Result<(), Refusal> {
    for event in events.iter_mut().filter(|event| event.kind.starts_with('$')) {
        let changes_rights = event.kind == rights::EVENT_TYPE;
        let ends =
            is_marker(&event.kind) && has_counter(shard, category(&event.stream), deadline).await?;
        if !changes_rights && !is_marker(&event.kind) {
            continue;
        }
        let is_allowed = shard.state().region(Region::format).allows(Feature::AGGREGATES);
        if !is_allowed && (ends || (changes_rights && rights::is_mixed(&event.payload))) {
            return Err(Feature::AGGREGATES.refusal("events", &[]));
        }
        if is_allowed && (ends || changes_rights) {
            event.metadata.insert(rights::MARK.to_owned(), String::new());
        } else {
            event.metadata.remove(rights::MARK);
        }
    }
    Ok(())
}

async fn has_counter(shard: &Shard, category: &str, deadline: Instant) -> Result<bool, Refusal> {
    if !shard.state().region(|region| region.has_aggregates(category)) {
        return Ok(false);
    }
    let began = Instant::now();
    let newest = shard.aggregates().newest(category, deadline).await;
    let behind = |_| Refusal::NotCaughtUp { missing: Default::default(), waited: began.elapsed() };
    Ok(newest.map_err(behind)?.is_some_and(|definition| definition.has_bounded_counter()))
}

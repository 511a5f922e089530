//! Marks the events that count by newer rules than those of earlier releases. See [`rights::MARK`] and [`CLOSES`].

use anabranch_core::event::{Event, category};
use anabranch_core::retention::{CLOSES, TOMBSTONED, is_marker};
use anabranch_core::{Refusal, Region, rights};
use anabranch_shard::Shard;

use super::schemas::definition;

/// Marks changes of rights, tombstones, and deletions of streams with a bounded counter.
pub(crate) async fn mark(shard: &Shard, events: &mut [Event]) -> Result<(), Refusal> {
    for event in events.iter_mut().filter(|event| event.kind.starts_with('$')) {
        let changes_rights = event.kind == rights::EVENT_TYPE;
        let ends = is_marker(&event.kind) && has_counter(shard, category(&event.stream)).await?;
        if !changes_rights && !is_marker(&event.kind) {
            continue;
        }
        event.metadata.remove(CLOSES);
        if event.kind == TOMBSTONED && shard.region(Region::has_safe_defaults) {
            event.metadata.insert(CLOSES.to_owned(), String::new());
        }
        if ends || changes_rights {
            event.metadata.insert(rights::MARK.to_owned(), String::new());
        } else {
            event.metadata.remove(rights::MARK);
        }
    }
    Ok(())
}

async fn has_counter(shard: &Shard, category: &str) -> Result<bool, Refusal> {
    Ok(definition(shard, category).await?.is_some_and(|it| it.has_bounded_counter()))
}

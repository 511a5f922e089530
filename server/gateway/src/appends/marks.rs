//! Marks the events that count by the rules of format 4 for bounded counters. See [`rights::MARK`].

use anabranch_core::event::{Event, category};
use anabranch_core::retention::is_marker;
use anabranch_core::{Refusal, rights};
use anabranch_shard::Shard;

use super::schemas::definition;

/// Marks changes of rights, and deletions of streams with a bounded counter.
pub(crate) async fn mark(shard: &Shard, events: &mut [Event]) -> Result<(), Refusal> {
    for event in events.iter_mut().filter(|event| event.kind.starts_with('$')) {
        let changes_rights = event.kind == rights::EVENT_TYPE;
        let ends = is_marker(&event.kind) && has_counter(shard, category(&event.stream)).await?;
        if !changes_rights && !is_marker(&event.kind) {
            continue;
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

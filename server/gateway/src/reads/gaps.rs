//! Watches a read for events that retention deletes before the reader gets them.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::Context;
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::{Filter, From, Gaps, Spec, Target};

pub(crate) struct GapWatch {
    wanted: Arc<(Target, Filter)>,
    shards: Vec<(Arc<ShardState>, Gaps)>,
    /// Cursor before the next frame, once there is one.
    cursor: Option<Context>,
    /// Stream of a gap that the reader has not been told of.
    pub(crate) found: Option<String>,
}

impl GapWatch {
    /// Returns `None` for a read that only asks for the events that exist.
    pub(crate) fn of(spec: &Spec, shards: &[&Shard]) -> Option<Self> {
        let cursor = match &spec.from {
            From::Cursor(cursor) if !cursor.context.is_empty() => Some(cursor.context.clone()),
            _ if spec.follow => None,
            _ => return None,
        };
        let shards = shards.iter().map(|shard| {
            let state = shard.state();
            let gaps = if cursor.is_some() { Gaps::default() } else { Gaps::from_now(&**state) };
            (Arc::clone(state), gaps)
        });
        let filter = Filter { with_truncations: false, ..spec.filter.clone() };
        let wanted = Arc::new((spec.target.clone(), filter));
        Some(Self { wanted, shards: shards.collect(), cursor, found: None })
    }

    /// Takes the cursor of a frame, and looks for gaps after the one before.
    pub(crate) async fn move_to(&mut self, next: &Context) {
        let Some(cursor) = &mut self.cursor else { return self.cursor = Some(next.clone()) };
        for (state, gaps) in &mut self.shards {
            if !gaps.is_due(&**state, &self.wanted.0) {
                continue;
            }
            let (state, wanted, cursor) =
                (Arc::clone(state), Arc::clone(&self.wanted), cursor.clone());
            let mut moved = std::mem::take(gaps);
            let found;
            (found, *gaps) =
                blocking(move || (moved.of_read(&*state, (&wanted.0, &wanted.1), &cursor), moved))
                    .await;
            match found {
                Ok(found) => self.found = self.found.take().or(found),
                Err(error) => {
                    tracing::warn!(%error, "cannot tell whether retention has overtaken a reader")
                }
            }
        }
        cursor.clone_from(next);
    }
}

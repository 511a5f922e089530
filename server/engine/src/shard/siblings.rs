//! The one thing that the shards of a node share while they write: the stamp of their newest event.
//!
//! A leader stamps its appends above it, so an effect comes after its cause in another shard. And an idle leader promises
//! its time up to it, so the global order can pass the events of the other shards.

use std::future::pending;

use anabranch_core::Stamp;
use tokio::sync::watch;

/// The other shards of a node. The default has none. Clones share the stamp.
#[derive(Debug, Clone, Default)]
pub struct Siblings(Option<watch::Sender<Stamp>>);

impl Siblings {
    /// Returns what `shards` shards share.
    pub fn new(shards: u16) -> Self {
        Self((shards > 1).then(|| watch::Sender::new(Stamp::ZERO)))
    }

    /// Returns the stamp of the newest event in any shard, or zero if there is only one shard.
    pub fn newest(&self) -> Stamp {
        self.0.as_ref().map_or(Stamp::ZERO, |newest| *newest.borrow())
    }

    pub(super) fn exist(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn note(&self, stamp: Stamp) {
        if let Some(newest) = self.0.as_ref().filter(|newest| *newest.borrow() < stamp) {
            newest.send_modify(|known| *known = stamp.max(*known));
        }
    }

    /// Waits until a shard holds an event above `stamp`.
    pub(super) async fn pass(&self, stamp: Stamp) {
        match &self.0 {
            Some(newest) => drop(newest.subscribe().wait_for(|newest| *newest > stamp).await),
            None => pending().await,
        }
    }
}

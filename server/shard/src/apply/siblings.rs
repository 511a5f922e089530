//! The things that the shards of a node share while they write: their highest format, and the stamp of their newest event.
//!
//! A leader stamps its appends above it, so an effect comes after its cause in another shard. And an idle leader promises
//! its time up to it, so the global order can pass the events of the other shards.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use anabranch_core::opaque::{Opaque, WeakOpaque};
use anabranch_core::{Format, Stamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::state::ShardState;

/// The other shards of a node. The default has none. Clones share the stamp.
#[derive(Debug, Clone, Default)]
pub struct Siblings {
    newest: Option<watch::Sender<Stamp>>,
    format: Arc<AtomicU8>,
    states: Arc<Mutex<Vec<WeakOpaque<ShardState>>>>,
}

impl Siblings {
    /// Returns what `shards` shards share.
    pub fn new(shards: u16) -> Self {
        Self { newest: (shards > 1).then(|| watch::Sender::new(Stamp::ZERO)), ..Self::default() }
    }

    /// Returns the stamp of the newest event in any shard, or zero if there is only one shard.
    pub fn newest(&self) -> Stamp {
        self.newest.as_ref().map_or(Stamp::ZERO, |newest| *newest.borrow())
    }

    /// Returns the highest format of any shard.
    pub(crate) fn format(&self) -> Format {
        Format(self.format.load(Ordering::Relaxed))
    }

    pub(crate) fn note_format(&self, format: Format) {
        self.format.fetch_max(format.0, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, state: &Arc<ShardState>) {
        self.states.lock().push(Opaque::downgrade(&Arc::clone(state).into()));
    }

    /// Returns the states of all shards of the node.
    pub fn states(&self) -> Vec<Opaque<ShardState>> {
        self.states.lock().iter().filter_map(WeakOpaque::upgrade).collect()
    }

    pub(crate) fn exist(&self) -> bool {
        self.newest.is_some()
    }

    pub(crate) fn note(&self, stamp: Stamp) {
        if let Some(newest) = self.newest.as_ref().filter(|newest| *newest.borrow() < stamp) {
            newest.send_modify(|known| *known = stamp.max(*known));
        }
    }

    /// Waits until a shard holds an event above `stamp`.
    pub(crate) async fn pass(&self, stamp: Stamp) {
        match &self.newest {
            Some(newest) => drop(newest.subscribe().wait_for(|newest| *newest > stamp).await),
            None => pending().await,
        }
    }
}

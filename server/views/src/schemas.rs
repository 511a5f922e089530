//! Schemas of categories. Each is read from the log when it is first needed, and again when its stream has grown.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::Origin;
use anabranch_core::event::category;
use anabranch_log::index::{Direction, Wanted};
use anabranch_log::store::StoreError;
use anabranch_schema::{STREAM_PREFIX, Schema};
use parking_lot::Mutex;

use super::read::{View, newest};

/// Most schemas that a node keeps in memory.
const KEPT_MAX: usize = 1_024;

/// Schema that applies to a category.
#[derive(Clone, Default)]
pub struct Current {
    /// Number of events that its stream had.
    pub events: u64,
    /// The schema, if there is a valid one.
    pub schema: Option<Arc<Schema>>,
}

/// Schemas that were needed so far, by their logs and streams.
#[derive(Default)]
pub struct Schemas {
    kept: Mutex<BTreeMap<(Option<Origin>, String), Current>>,
    /// Held while a schema is read, so that the appends that wait for it do not each compile it.
    loading: tokio::sync::Mutex<()>,
}

impl Schemas {
    /// Returns the schema of a category, as this node has applied it.
    pub async fn of<V: View>(&self, view: &V, category: &str) -> Result<Current, StoreError> {
        let stream = [STREAM_PREFIX, category].concat();
        let Some(head) = view.region(|region| region.stream(&stream)) else {
            return Ok(Current::default());
        };
        let events = head.next_revision;
        let key = (view.region(|region| region.origin().cloned()), stream);
        let known = || self.kept.lock().get(&key).filter(|known| known.events >= events).cloned();
        if let Some(known) = known() {
            return Ok(known);
        }
        let _loading = self.loading.lock().await;
        if let Some(known) = known() {
            return Ok(known);
        }
        let store = view.store().clone();
        let name = key.1.clone();
        let parsed = blocking(move || {
            newest(&store, &name, events).map(|text| Schema::parse(&text.unwrap_or_default()))
        })
        .await?;
        let parsed = parsed.inspect_err(|broken| {
            tracing::error!(category, %broken, "the schema is not valid, so appends are not checked; set a new one");
        });
        let current = Current { events, schema: parsed.ok().map(Arc::new) };
        let mut kept = self.kept.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_first();
        }
        kept.insert(key, current.clone());
        Ok(current)
    }
}

/// Returns at least the categories whose schema was set at one of these positions. Waits for the disk.
pub fn set_within(view: &impl View, positions: Range<u64>) -> Result<Vec<String>, StoreError> {
    if positions.is_empty() {
        return Ok(Vec::new());
    }
    let since = positions.start;
    // Subscribers ask for each frame, and the index is cheaper than a listing.
    if since > 0 {
        let wanted = [Wanted::Category(category(STREAM_PREFIX))];
        let found = view.store().candidates(&[&wanted], positions, Direction::Forward, 1)?;
        if found.runs.is_empty() && found.rest.is_empty() {
            return Ok(Vec::new());
        }
    }
    let listing = view.region(|region| region.listing());
    let streams = listing.grown_since(STREAM_PREFIX, since);
    Ok(streams.map(|(stream, _)| stream[STREAM_PREFIX.len()..].to_owned()).collect())
}

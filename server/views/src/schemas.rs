//! Schemas of categories. Each is read from the log when it is first needed, and again when its stream has grown.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::Origin;
use anabranch_core::event::category;
use anabranch_log::index::{Direction, Wanted};
use anabranch_log::store::StoreError;
use anabranch_schema::{STREAM_PREFIX, Schema, Upcasters};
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

/// Types that upcasters turn into others: for each category, the pairs of an old type and a newer one.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lineage(BTreeMap<String, BTreeSet<(String, String)>>);

impl Lineage {
    /// Reads the upcasters of a category; those of all categories if its name is empty. Waits for the disk.
    pub fn of(view: &impl View, category: &str) -> Result<Self, StoreError> {
        let categories = if category.is_empty() {
            set_within(view, 0..u64::MAX)?
        } else {
            vec![category.into()]
        };
        let mut lineage = Self::default();
        for category in categories {
            let stream = [STREAM_PREFIX, &category].concat();
            let Some(head) = view.region(|region| region.stream(&stream)) else { continue };
            let text = newest(view.store(), &stream, head.next_revision)?.unwrap_or_default();
            let upcasters = Upcasters::of(&text);
            let pairs = upcasters.pairs().map(|(old, new)| (old.clone(), new.clone()));
            let pairs = BTreeSet::from_iter(pairs);
            lineage.0.extend((!pairs.is_empty()).then_some((category, pairs)));
        }
        Ok(lineage)
    }

    /// Returns true if an event has one of these types, or becomes one. An empty list stands for all types.
    pub fn has_type(&self, stream: &str, kind: &str, types: &[String]) -> bool {
        let leads_there = |(old, new): &(String, String)| old == kind && types.contains(new);
        types.is_empty()
            || types.iter().any(|wanted| wanted == kind)
            || self.0.get(category(stream)).is_some_and(|pairs| pairs.iter().any(leads_there))
    }

    /// Returns these types, and those that become one of them in some category.
    pub fn with_older(&self, types: &[String]) -> Vec<String> {
        let older = self.0.values().flatten().filter(|(_, new)| types.contains(new));
        BTreeSet::from_iter(older.map(|(old, _)| old).chain(types)).into_iter().cloned().collect()
    }

    /// Returns the types that these become, and that a filter of them leaves out. `has_category` tells where it applies.
    pub fn missed(
        &self,
        types: &[String],
        has_category: impl Fn(&str) -> bool,
    ) -> BTreeSet<String> {
        let categories = self.0.iter().filter(|(category, _)| has_category(category));
        let missed = categories.flat_map(|(category, pairs)| {
            pairs
                .iter()
                .filter(|(old, new)| types.contains(old) && !self.has_type(category, new, types))
        });
        missed.map(|(_, new)| new.clone()).collect()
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

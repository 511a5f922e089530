//! The definitions that writers need. They are read from the log, so that no write waits for the follower.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::aggregate::{Catalog, Definition, Input};
use anabranch_core::declared::Declare;
use anabranch_core::{Context, Origin};
use anabranch_log::store::StoreError;
use parking_lot::Mutex;

use super::Aggregates;
use super::seen::{Seen, each};
use crate::read::{View, revisions};

/// Metadata key of a declaration that makes every node compute the aggregates again, and every copy of them begin again.
pub const REBUILD: &str = "rebuild";

/// Most categories whose declarations a shard keeps.
const KEPT_MAX: usize = 1_024;

/// Declarations by their log and stream.
#[derive(Default)]
pub(super) struct Definitions(Mutex<BTreeMap<(Option<Origin>, String), Read>>);

/// The first events of a stream of definitions.
#[derive(Clone, Default)]
struct Read {
    events: u64,
    catalog: Arc<Catalog>,
    /// The last declarations with [`REBUILD`].
    rebuilds: Context,
}

pub(super) fn rebuilds(declaration: &Seen) -> bool {
    declaration.event.metadata().iter().any(|(key, _)| **key == *REBUILD)
}

impl<V: View> Aggregates<V> {
    /// Returns the newest definition of the category that this node holds, even if it is not served yet.
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read.
    pub async fn newest(&self, category: &str) -> Result<Option<Arc<Definition>>, StoreError> {
        Ok(self.declared(category).await?.and_then(|read| read.catalog.of(category).cloned()))
    }

    /// Returns the last declarations with [`REBUILD`]. Aggregates that were read without them may have changed in any way.
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read.
    pub async fn rebuilds(&self, category: &str) -> Result<Context, StoreError> {
        Ok(self.declared(category).await?.map(|read| read.rebuilds).unwrap_or_default())
    }

    async fn declared(&self, category: &str) -> Result<Option<Read>, StoreError> {
        let stream = Definition::stream_of(category);
        let events = self.view.region(|region| revisions(region, &stream));
        if events == 0 {
            return Ok(None);
        }
        let key = (self.view.region(|region| region.origin().cloned()), stream);
        let mut read = self.definitions.0.lock().get(&key).cloned().unwrap_or_default();
        if read.events >= events {
            return Ok(Some(read));
        }
        let (store, stream) = (self.view.store().clone(), key.1.clone());
        let read = blocking(move || {
            let catalog = Arc::make_mut(&mut read.catalog);
            each(&store, &stream, read.events..events, |seen| {
                let Input { dot, stamp, stream, kind, payload, .. } = seen.input();
                // An event that declares nothing changes nothing.
                if catalog.take(dot.clone(), stamp, stream, kind, payload).is_ok() && rebuilds(seen)
                {
                    read.rebuilds.advance(&dot.origin, dot.seq);
                }
                true
            })?;
            Ok::<_, StoreError>(Read { events, ..read })
        })
        .await?;
        let mut kept = self.definitions.0.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_first();
        }
        kept.insert(key, read.clone());
        Ok(Some(read))
    }
}

//! Questions that come before a write: where an index of a list is, and if a definition is known, and which one checks
//! an append.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::{Awaited, blocking};
use anabranch_core::aggregate::{Catalog, Definition, Input, State};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::{Context, Origin};
use anabranch_log::store::{PlacedEvent, StoreError};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::past::Past;
use super::projection::Projection;
use super::residence::Merged;
use super::seen::each;
use super::{AggregateError, Aggregates, Residence, of_pass, referring};
use crate::read::{View, revisions, visit};

impl<V: View> Aggregates<V> {
    /// Calls `look` with the merged fields of a stream, under a definition that has the lists of `newest`. The state
    /// is that of `observed`, if that is given. Returns the result, and the regions that may learn it.
    ///
    /// # Errors
    /// As [`get_at`](Self::get_at).
    pub async fn with_lists<T: Send + 'static>(
        &self,
        stream: &str,
        newest: &Definition,
        observed: Option<&Context>,
        (deadline, account): (Instant, &Account),
        look: impl Fn(&Definition, &State) -> T + Clone + Send + 'static,
    ) -> Result<(T, Residence), AggregateError> {
        let lists = newest.fields.iter().filter(|(_, kind)| kind.is_list());
        let has_lists = |served: &Definition| {
            lists.clone().all(|(name, kind)| served.fields.get(name) == Some(kind))
        };
        let none = Context::new();
        let projection = self.projection(category(stream), &none, deadline, has_lists).await?;
        let of = move |definition: &Definition, view: &V, merged: &Merged| {
            (look(definition, &merged.state), referring(view, merged.residence.clone()))
        };
        let (name, cut, present) = (stream.to_owned(), observed.cloned(), of.clone());
        let now = move |served: &Projection, view: &V, _: &Awaited| {
            let found = served.look(view, &name, |merged| {
                let is_seen = cut.as_ref().is_none_or(|cut| cut.covers(&merged.history.latest));
                is_seen.then(|| present(served.definition(), view, merged))
            });
            found.map_err(|error| of_pass(served, error))
        };
        if let Some(found) = self.read(category(stream), &none, deadline, now).await? {
            return Ok(found);
        }
        let (view, name) = (Arc::clone(&self.view), stream.to_owned());
        let cut = observed.cloned().unwrap_or_default();
        let then = move |awaited: &Awaited| {
            let definition = projection.definition();
            let merged = Past::of(&*view, definition, &name, &cut, awaited)?.merged()?;
            Ok(of(definition, &view, &merged))
        };
        account.append_work(then).await
    }

    /// Returns the declarations that this node has for the version of `known`, which is their merge.
    ///
    /// # Errors
    /// [`AggregateError::Store`].
    pub async fn declarations(
        &self,
        known: &Definition,
    ) -> Result<Vec<Definition>, AggregateError> {
        let view = Arc::clone(&self.view);
        let (stream, version) = (Definition::stream_of(&known.category), known.version);
        blocking(move || {
            let events = view.region(|region| revisions(region, &stream));
            let mut all = Vec::new();
            each(view.store(), &stream, 0..events, |seen| {
                let declared = Definition::read(&stream, &seen.event.kind, &seen.event.payload);
                all.extend(declared.ok().filter(|declared| declared.version == version));
                true
            })?;
            Ok(all)
        })
        .await
    }

    /// Waits until every region is known to hold all declarations that this node has for a category. This node then has the
    /// concurrent ones too. Returns false at the deadline.
    ///
    /// # Errors
    /// [`AggregateError::Store`].
    pub async fn await_agreed(
        &self,
        category: &str,
        deadline: Instant,
    ) -> Result<bool, AggregateError> {
        let stream = Definition::stream_of(category);
        let mut applied = self.view.applied();
        let (mut read, mut declared) = (0, Context::new());
        loop {
            applied.borrow_and_update();
            let (events, known) =
                self.view.region(|region| (revisions(region, &stream), region.known_to_all()));
            if read < events {
                let (view, stream) = (Arc::clone(&self.view), stream.clone());
                let more = blocking(move || {
                    let mut more = Context::new();
                    let note = |one: &PlacedEvent| more.advance(one.origin(), one.seq());
                    visit(view.store(), &stream, read..events, note).map(|()| more)
                });
                declared.merge(&more.await?);
                read = events;
            }
            if known.covers(&declared) {
                return Ok(true);
            }
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                return Ok(false);
            }
        }
    }
}

/// Most categories whose declarations a node keeps for the checks of appends.
const KEPT_MAX: usize = 1_024;

/// Definitions for the checks of appends. They are read from the log, so that no append waits for the follower.
#[derive(Default)]
pub struct Definitions {
    /// Declarations by their log and stream.
    kept: Mutex<BTreeMap<(Option<Origin>, String), Read>>,
}

/// The first events of a stream of definitions.
#[derive(Clone, Default)]
struct Read {
    events: u64,
    catalog: Arc<Catalog>,
}

impl Definitions {
    /// Returns the definition of a category, as this node has applied it.
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read.
    pub async fn of(
        &self,
        view: &impl View,
        category: &str,
    ) -> Result<Option<Arc<Definition>>, StoreError> {
        let stream = Definition::stream_of(category);
        let events = view.region(|region| revisions(region, &stream));
        if events == 0 {
            return Ok(None);
        }
        let key = (view.region(|region| region.origin().cloned()), stream);
        let mut read = self.kept.lock().get(&key).cloned().unwrap_or_default();
        if read.events < events {
            let (store, stream) = (view.store().clone(), key.1.clone());
            read = blocking(move || {
                let catalog = Arc::make_mut(&mut read.catalog);
                each(&store, &stream, read.events..events, |seen| {
                    let Input { dot, stamp, stream, kind, payload, .. } = seen.input();
                    // An event that declares nothing changes nothing.
                    let _ = catalog.take(dot.clone(), stamp, stream, kind, payload);
                    true
                })?;
                Ok::<_, StoreError>(Read { events, ..read })
            })
            .await?;
            let mut kept = self.kept.lock();
            if kept.len() >= KEPT_MAX {
                kept.pop_first();
            }
            kept.insert(key, read.clone());
        }
        Ok(read.catalog.of(category).cloned())
    }
}

//! Questions that come before a write: where an index of a list is, and if a definition is known.

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::{Awaited, blocking};
use anabranch_core::Context;
use anabranch_core::aggregate::{Definition, State};
use anabranch_core::conflict::Policy;
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_log::store::PlacedEvent;
use tokio::time::{Instant, timeout_at};

use super::losers;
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

    /// Returns the conflict policy of a category.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn policy(&self, category: &str) -> Result<Policy, AggregateError> {
        let (view, category) = (Arc::clone(&self.view), category.to_owned());
        Ok(blocking(move || losers::policy(&*view, &category, |_| true)).await?)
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

//! Questions that come before a write: where an index of a list is, and if a definition is known.

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::{Awaited, blocking};
use anabranch_core::Context;
use anabranch_core::aggregate::{Definition, State};
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use tokio::time::Instant;

use super::past::Past;
use super::projection::Projection;
use super::residence::Merged;
use super::seen::each;
use super::{AggregateError, Aggregates, Residence, of_pass, referring};
use crate::read::{View, revisions};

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

    /// Returns true if an event of this node declares this very definition. The one that applies may have further fields.
    ///
    /// # Errors
    /// [`AggregateError::Store`].
    pub async fn is_declared(&self, definition: &Definition) -> Result<bool, AggregateError> {
        let (view, definition) = (Arc::clone(&self.view), definition.clone());
        blocking(move || {
            let stream = Definition::stream_of(&definition.category);
            let events = view.region(|region| revisions(region, &stream));
            let mut is_found = false;
            each(view.store(), &stream, 0..events, |seen| {
                let declared = Definition::read(&stream, &seen.event.kind, &seen.event.payload);
                is_found = declared.is_ok_and(|declared| declared == definition);
                !is_found
            })?;
            Ok(is_found)
        })
        .await
    }
}

//! The feed of a category's changed aggregates, in one shard (docs/adr/0058-feed-of-aggregates.md).
//!
//! It keeps no state. The log says which streams have changed since a place ([`touched`](super::touched)), and the
//! projection has their values. A value may contain later events than its round. Those are reported again.

use crate::moved::Moved;
use std::collections::BTreeSet;

use anabranch_base::env::Awaited;
use anabranch_core::aggregate::Definition;
use anabranch_core::atlas::members;
use anabranch_core::conflict::Declaration;
use anabranch_core::declared::Declare;
use anabranch_core::event::category;
use anabranch_core::feed::{Cuts, Edition, Place, Round};
use anabranch_core::retention::Scope;
use anabranch_core::{Context, subject};
use tokio::time::Instant;

use super::projection::Projection;
use super::touched::Touched;
use super::{AggregateError, Aggregates, Page, Parts, whole_page};
use crate::read::{Target, View};

/// Returns the streams whose events can change the aggregates of a category.
pub fn causes(name: &str) -> Vec<Target> {
    vec![
        Target::Category(name.to_owned()),
        Target::Stream(Definition::stream_of(name)),
        Target::Category(Declaration::CATEGORY.to_owned()),
        Target::Stream(Scope::Category(name.to_owned()).records()),
        Target::Category(category(subject::STREAM_PREFIX).to_owned()),
        Target::Stream(members::STREAM.to_owned()),
    ]
}

impl<V: View> Aggregates<V> {
    /// Returns watches that change with each event that can change the aggregate of a stream.
    pub fn causes_of(&self, stream: &str) -> Moved<()> {
        let (listeners, name) = (self.view.listeners(), category(stream));
        let watch = |cause| match cause {
            Target::Category(own) if own == name => listeners.of_stream(stream),
            Target::Category(name) => listeners.of_category(&name),
            Target::Stream(name) => listeners.of_stream(&name),
            other => unreachable!("{other:?} is not a cause"),
        };
        causes(name).into_iter().map(watch).collect()
    }

    /// Returns true while the aggregates of a newer definition are being built.
    pub fn is_building(&self, category: &str) -> bool {
        self.board.building(category).is_some()
    }

    /// Returns the next aggregates of the round at `place`, or of a new round, and the place with that round. The caller moves
    /// the place past the aggregates that it delivers.
    ///
    /// A new round ends within `held`. This node must hold these events, and all that the place names.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn changes(
        &self,
        category: &str,
        (place, held): (Place, Context),
        limit: usize,
        deadline: Instant,
    ) -> Result<(Page, Place), AggregateError> {
        let none = Context::new();
        // A reader that has the next version must not go back to the one that this node still serves.
        let is_recent = |served: &Definition| served.version >= place.edition.version;
        self.projection(category, &none, deadline, is_recent).await?;
        let read = move |served: &Projection, view: &V, awaited: &Awaited| {
            let mut place = place.clone();
            let among = plan(served, view, awaited, &mut place, &held, limit)?;
            let after = place.round.as_ref().and_then(|round| round.after.as_deref());
            let parts = Parts::default();
            let page = whole_page(served, view, awaited, among.as_ref(), (after, limit), &parts)?;
            Ok(page.map(|page| (page, place)))
        };
        self.read(category, &none, deadline, read).await
    }

    /// Returns true if a reader at `place` has every change that these events have made.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn has_reported(
        &self,
        category: &str,
        (place, events): (Place, Context),
        deadline: Instant,
    ) -> Result<bool, AggregateError> {
        if place.done.held.covers(&events) {
            return Ok(true);
        }
        if place.round.as_ref().is_some_and(|round| round.is_of_all) || !self.seen().covers(&events)
        {
            return Ok(false);
        }
        let read = move |served: &Projection, view: &V, awaited: &Awaited| {
            let to = Cuts { settled: Context::new(), ..present(served, view, &events) };
            let touched = Touched::search(view, served.definition(), awaited, &place.done, &to, 1)?;
            let is_quiet = touched.is_complete && touched.streams.is_some_and(|it| it.is_empty());
            Ok(Some(is_quiet && place.edition == Edition::of(served.definition())))
        };
        self.read(category, &Context::new(), deadline, read).await
    }
}

/// Returns the changes within `held` that every read from now on shows.
fn present(served: &Projection, view: &impl View, held: &Context) -> Cuts {
    let category = &served.definition().category;
    let settled = served.settled().map(|settled| settled.cut()).unwrap_or_default();
    let expired = view.region(|region| region.retention().deleted().of_category(category));
    let held: Context = held.iter().map(|(origin, seq)| (origin.clone(), seq)).collect();
    Cuts { settled: settled.meet(&held), expired: expired.meet(&held), held }
}

/// Makes sure that the place has a round. Returns its streams, or `None` for all.
fn plan(
    served: &Projection,
    view: &impl View,
    awaited: &Awaited,
    place: &mut Place,
    held: &Context,
    limit: usize,
) -> Result<Option<BTreeSet<String>>, AggregateError> {
    let definition = served.definition();
    let now = present(served, view, held);
    // Another node may have been further in the global order. This one shows older final values until it is there too, so
    // the events that are not final here are reported again.
    for cuts in place.round.iter_mut().map(|round| &mut round.to).chain([&mut place.done]) {
        if !now.settled.covers(&cuts.settled) {
            cuts.held = cuts.held.meet(&now.settled);
        }
        cuts.settled = cuts.settled.meet(&now.settled);
    }
    let edition = Edition::of(definition);
    if std::mem::replace(&mut place.edition, edition) == edition {
        let touched = match &place.round {
            Some(round) if round.is_of_all => return Ok(None),
            Some(round) => {
                Touched::search(view, definition, awaited, &place.done, &round.to, usize::MAX)?
            }
            None => Touched::search(view, definition, awaited, &place.done, &now, limit)?,
        };
        if let Touched { streams: Some(streams), reached: to, is_complete } = touched {
            place.round.get_or_insert(Round { to, is_of_all: false, is_complete, after: None });
            return Ok(Some(streams));
        }
    }
    place.round = Some(Round { to: now, is_of_all: true, is_complete: true, after: None });
    Ok(None)
}

//! Aggregates: states that are folded from the log in the background, and served to readers.
//!
//! Definitions are events in streams of one category ([`anabranch_core::declared`]), so every region has the
//! same ones. The follower of a shard ([`follow`]) goes through the log in regional order and gives each
//! event to the [`projection`] of its category. A newer definition is built while the older one is served,
//! and takes over when it has seen as many events. Everything here is derived: states and progress are
//! written to disk together every few seconds, and states that are missing or damaged are folded from the log
//! again.
//!
//! Ordered fields are folded by a second [`walk`], through the final part of the global order. Events that a
//! node holds beyond that part are folded when a reader asks ([`settled`]).
//!
//! [`anabranch_core::aggregate`] decides how an event changes a state.

mod cache;
mod categories;
mod error;
mod follow;
mod in_order;
mod projection;
mod residence;
mod seen;
mod settled;
#[cfg(test)]
mod tests;
mod walk;
mod without;

pub use error::AggregateError;
pub use projection::{Shown, ShownOrdered, Tally};
pub use residence::Residence;

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::{Awaited, blocking, blocking_while_awaited};
use anabranch_core::aggregate::{Definition, Ordered, Origins};
use anabranch_core::event::category;
use anabranch_core::{Context, ShardId};
use anabranch_log::derived::states::States;
use anabranch_log::index::Direction;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::board::Board;
use crate::budget::Budget;
use crate::follow::run;
use crate::read::{NotCovered, View, await_covered, visit};
use cache::Foldable;
use categories::{Categories, Category};
use follow::Follower;
use in_order::in_order;
use projection::Projection;
use residence::Merged;
use settled::NotShown;
use without::Without;

/// Largest number of events that are folded for one answer about the past.
const FOLD_EVENTS_MAX: u64 = 1_000_000;
/// Events and bytes in one read for such an answer.
const READ_EVENTS: usize = 2048;
const READ_BYTES: usize = 4 * 1024 * 1024;

/// Progress of the aggregates of one definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionStatus {
    /// The definition.
    pub definition: Arc<Definition>,
    /// True if readers see these aggregates. False while they are being built.
    pub serving: bool,
    /// Number of events in the log that were looked at.
    pub position: u64,
    /// Number of events that were folded, and of bad ones.
    pub tally: Tally,
    /// Progress of the ordered fields, if there are any.
    pub settled: Option<SettledStatus>,
}

/// Progress of ordered fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledStatus {
    /// Number of events in the global order that were looked at.
    pub position: u64,
    /// Number of events that were folded, and of bad ones.
    pub tally: Tally,
}

/// The aggregates of one shard on this node.
pub struct Aggregates<V> {
    view: Arc<V>,
    board: Arc<Board<Categories>>,
}

impl<V: View> Aggregates<V> {
    /// Opens the aggregates that `states` keeps. Returns them and their background task.
    ///
    /// The caller must run the task; it ends after `stop`.
    pub fn open(
        view: Arc<V>,
        shard: ShardId,
        states: Arc<dyn States>,
        budget: Budget,
        stop: watch::Receiver<bool>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let board = Arc::new(Board::new());
        let applied = view.applied();
        let follower = Follower::open(Arc::clone(&view), shard, states, budget, Arc::clone(&board));
        (Self { view, board }, run(follower, applied, stop))
    }

    /// Returns the newest definition of the category that this node holds, even if it is not served yet.
    ///
    /// # Errors
    /// [`AggregateError::Behind`] at the deadline.
    pub async fn newest(
        &self,
        category: &str,
        deadline: Instant,
    ) -> Result<Option<Arc<Definition>>, AggregateError> {
        let wanted = self.view.region(|region| region.position());
        let newest = |category: &Category| {
            let newest = category.building.as_ref().or(category.serving.as_ref());
            newest.map(|projection| Arc::clone(projection.definition()))
        };
        let mut next = self.board.next();
        loop {
            let (done, newest) = self.board.look(|categories| {
                (*next.borrow_and_update(), categories.get(category).and_then(newest))
            });
            if done >= Some(wanted) {
                return Ok(newest);
            }
            match timeout_at(deadline, next.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(AggregateError::Closed),
                Err(_) => return Err(behind(done, wanted)),
            }
        }
    }

    /// Gives the aggregates a moment to take in what this node holds.
    pub async fn catch_up(&self) {
        self.board.catch_up(self.view.region(|region| region.position())).await;
    }

    /// Returns all definitions with the progress of their aggregates, by category. May wait for the disk.
    pub fn definitions(&self) -> Vec<DefinitionStatus> {
        let projections = self.board.look(|categories| {
            let both = |category: &Category| {
                [(true, category.serving.clone()), (false, category.building.clone())]
            };
            categories.values().flat_map(both).collect::<Vec<_>>()
        });
        let status = |(serving, projection): (bool, Option<Arc<Projection>>)| {
            let projection = projection?;
            Some(DefinitionStatus {
                definition: Arc::clone(projection.definition()),
                serving,
                position: projection.next(),
                tally: projection.tally(),
                settled: projection.settled().map(|settled| SettledStatus {
                    position: settled.cut().events(),
                    tally: settled.tally(),
                }),
            })
        };
        projections.into_iter().filter_map(status).collect()
    }

    /// Returns a watch that moves whenever aggregates may have changed.
    pub fn moved(&self) -> watch::Receiver<Option<u64>> {
        self.board.next()
    }

    /// Returns everything that this node holds. Readers of the aggregates have seen no more than that.
    pub fn seen(&self) -> Context {
        self.view.region(|region| region.frontier().clone())
    }

    /// Returns the aggregate of a stream. It contains everything that this node held at the time of the call,
    /// and everything in `session`.
    ///
    /// # Errors
    /// [`AggregateError`] at the deadline, or at once if waiting cannot help.
    pub async fn get(
        &self,
        stream: &str,
        session: &Context,
        deadline: Instant,
    ) -> Result<Shown, AggregateError> {
        let name = stream.to_owned();
        let show = move |served: &Projection, view: &V, awaited: &Awaited| {
            let shown = served.show(&name).map_err(|error| of_states(served, error))?;
            shown.map_or(Ok(None), |shown| completed(served, view, awaited, shown))
        };
        self.read(category(stream), session, deadline, show).await
    }

    /// Returns up to `limit` aggregates of a category that follow the stream `after`, sorted by stream name.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn page(
        &self,
        category: &str,
        after: Option<String>,
        limit: usize,
        session: &Context,
        deadline: Instant,
    ) -> Result<Vec<Shown>, AggregateError> {
        let page = move |served: &Projection, view: &V, awaited: &Awaited| {
            let page = served.page(after.as_deref(), limit);
            let page = page.map_err(|error| of_states(served, error))?;
            let completed = |shown| completed(served, view, awaited, shown);
            // None if the aggregates were given up in the meantime.
            page.map_or(Ok(None), |page| page.into_iter().map(completed).collect())
        };
        self.read(category, session, deadline, page).await
    }

    /// Reads from the aggregates that are served. If these are given up during the read, reads from the next
    /// ones.
    async fn read<T: Send + 'static>(
        &self,
        category: &str,
        session: &Context,
        deadline: Instant,
        read: impl Fn(&Projection, &V, &Awaited) -> Result<Option<T>, AggregateError>
        + Clone
        + Send
        + 'static,
    ) -> Result<T, AggregateError> {
        loop {
            let projection = self.projection(category, session, deadline).await?;
            let read = read.clone();
            let view = Arc::clone(&self.view);
            match blocking_while_awaited(move |awaited| read(&projection, &view, awaited)).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {}
                Err(error) => {
                    if let AggregateError::States { source, .. } = &error {
                        self.board.report(source.clone());
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Returns the aggregate of a stream as of a cut. Every region that holds the cut returns the same.
    ///
    /// The fold counts as long work of the caller with this `account`.
    ///
    /// # Errors
    /// As [`get`](Self::get); [`AggregateError::TooLong`].
    pub async fn get_at(
        &self,
        stream: &str,
        cut: &Context,
        deadline: Instant,
        account: &Account,
    ) -> Result<Shown, AggregateError> {
        let projection = self.projection(category(stream), cut, deadline).await?;
        let events =
            self.view.region(|region| region.stream(stream).map_or(0, |h| h.next_revision));
        if events > FOLD_EVENTS_MAX {
            let stream = stream.to_owned();
            let limit = FOLD_EVENTS_MAX;
            return Err(AggregateError::TooLong { stream, events, limit });
        }
        let view = Arc::clone(&self.view);
        let stream = stream.to_owned();
        let cut = cut.clone();
        let work = move |awaited: &Awaited| {
            let past = Past { view: &*view, stream: &stream, cut: &cut, events, awaited };
            past.fold(&projection).map(|shown| referring(&*view, shown))
        };
        account.long_work(work).await
    }

    /// Returns the aggregates of a category once they contain what this node and the session hold now.
    async fn projection(
        &self,
        category: &str,
        session: &Context,
        deadline: Instant,
    ) -> Result<Arc<Projection>, AggregateError> {
        self.await_context(session, deadline).await?;
        let wanted = self.view.region(|region| region.position());
        let mut next = self.board.next();
        loop {
            // Both are read under one lock. Otherwise the aggregates could be replaced in between.
            let (done, serving) = self.board.look(|categories| {
                let both =
                    |category: &Category| (category.serving.clone(), category.building.clone());
                (*next.borrow_and_update(), categories.get(category).map(both))
            });
            match &serving {
                None if done >= Some(wanted) => {
                    let category = category.to_owned();
                    return Err(AggregateError::NoDefinition { category });
                }
                Some((Some(projection), _)) if done >= Some(wanted) && is_current(projection) => {
                    return Ok(Arc::clone(projection));
                }
                _ => {}
            }
            match timeout_at(deadline, next.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(AggregateError::Closed),
                Err(_) => {
                    return Err(match serving {
                        Some((None, Some(building))) => AggregateError::Building {
                            category: category.to_owned(),
                            done: blocking(move || building.next()).await,
                            of: wanted,
                        },
                        _ => behind(done, wanted),
                    });
                }
            }
        }
    }

    /// Waits until this node holds everything in `context`.
    ///
    /// # Errors
    /// [`AggregateError::NotCaughtUp`] at the deadline.
    pub async fn await_context(
        &self,
        context: &Context,
        deadline: Instant,
    ) -> Result<(), AggregateError> {
        match await_covered(&*self.view, context, deadline).await {
            Ok(()) => Ok(()),
            Err(NotCovered::Closed) => Err(AggregateError::Closed),
            Err(NotCovered::Missing(missing)) => Err(AggregateError::NotCaughtUp { missing }),
        }
    }
}

fn behind(done: Option<u64>, of: u64) -> AggregateError {
    AggregateError::Behind { done: done.unwrap_or_default(), of }
}

/// Returns false while readers could still see an older value than before the last start.
fn is_current(projection: &Projection) -> bool {
    projection.settled().is_none_or(|settled| settled.is_current())
}

fn of_states(
    projection: &Projection,
    source: anabranch_log::derived::states::StateError,
) -> AggregateError {
    let category = projection.definition().category.clone();
    AggregateError::States { category, source }
}

/// Makes an aggregate that lacks a payload name the holders to ask.
fn referring(view: &impl View, mut shown: Shown) -> Shown {
    if let Residence::Withheld(holders) = &mut shown.residence {
        *holders = view.region(|region| region.holders_to_ask(holders));
    }
    shown
}

/// Leaves out deleted events, and adds the ordered fields, if there are any.
/// Returns None if the aggregates were given up in the meantime.
fn completed(
    projection: &Projection,
    view: &impl View,
    awaited: &Awaited,
    shown: Shown,
) -> Result<Option<Shown>, AggregateError> {
    let stream = shown.stream.clone();
    let show = || {
        let Some(mut shown) = projection.leave_out_deleted(view, shown)? else { return Ok(None) };
        shown.events = Without::of(view, &stream).after_hole(shown.events)?;
        let Some(settled) = projection.settled() else { return Ok(Some(shown)) };
        if !settled.show(view, awaited, &mut shown)? {
            return Ok(None);
        }
        if view.region(|region| !region.residency().is_empty()) {
            // The ordered fields may have newer events than the merged ones.
            let newer = shown.events..shown.ordered.map_or(0, |counts| counts.tentative_events);
            visit(view.store(), &stream, newer, |one| shown.residence.take(&one.event))?;
        }
        Ok(Some(shown))
    };
    match show() {
        Ok(shown) => Ok(shown.map(|shown| referring(view, shown))),
        Err(NotShown::States(source)) => Err(of_states(projection, source)),
        Err(NotShown::Store(error)) => Err(error.into()),
        Err(NotShown::Abandoned) => Err(AggregateError::Abandoned),
        Err(NotShown::Unsettled { events, limit }) => {
            Err(AggregateError::Unsettled { stream, events, limit })
        }
    }
}

/// The first `events` events of a stream, as far as they are in a cut.
struct Past<'a, V> {
    view: &'a V,
    stream: &'a str,
    cut: &'a Context,
    events: u64,
    awaited: &'a Awaited,
}

impl<V: View> Past<'_, V> {
    /// Folds the events: merged fields in this region's order, ordered fields in the global order.
    fn fold(&self, projection: &Projection) -> Result<Shown, AggregateError> {
        let definition = projection.definition();
        let mut merged = Merged::blank(definition);
        let mut origins = Origins::default();
        let none = Context::new();
        let deleted = Without::of(self.view, self.stream);
        let mut next = 0;
        // Purged events have no identity left, so they count in every cut.
        let mut purged = 0;
        let mut of = BTreeSet::new();
        while next < self.events {
            if !self.awaited.still() {
                return Err(AggregateError::Abandoned);
            }
            let store = self.view.store();
            let forward = Direction::Forward;
            let page = store.read_applied(self.stream, next, forward, READ_EVENTS, READ_BYTES)?;
            let end = page.last().map_or(self.events, |last| last.revision + 1);
            purged += end - next - page.len() as u64;
            next = end;
            let wanted = page.into_iter().filter(|event| self.cut.covers_dot(&event.dot()));
            for seen in seen::placed(&wanted.collect::<Vec<_>>()) {
                // The state counts bad events itself.
                deleted.merge(&mut merged, definition, &seen, &none, &mut origins);
                of.insert(seen.dot.origin);
            }
        }
        merged.state.skip(purged);
        let mut shown = projection.shown(self.stream, &merged);
        if definition.has_ordered() {
            let mut ordered = Ordered::new(definition);
            ordered.skip(purged);
            let wanted = |dot: &anabranch_core::Dot| self.cut.covers_dot(dot);
            let take = |seen: &seen::Seen| {
                deleted.order(&mut ordered, definition, seen, &none, &mut origins);
                self.awaited.still()
            };
            let places = self.view.region(|region| region.membership().places().clone());
            in_order(self.view.store(), self.stream, 0..next, &of, &places, wanted, take)?;
            if !self.awaited.still() {
                return Err(AggregateError::Abandoned);
            }
            let (fields, counts) = settled::as_of(definition, &ordered);
            shown.value.extend(fields);
            shown.ordered = Some(counts);
        }
        deleted.check_folded()?;
        Ok(shown)
    }
}

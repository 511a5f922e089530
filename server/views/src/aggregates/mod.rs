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
mod definitions;
mod error;
mod feed;
mod follow;
mod in_order;
mod losers;
mod past;
mod projection;
mod residence;
mod seen;
mod settled;
#[cfg(test)]
mod tests;
mod touched;
mod trying;
mod walk;
mod without;
mod writing;

pub use definitions::REBUILD;
pub use error::AggregateError;
pub use feed::causes;
pub use projection::{Page, Parts, Shown, ShownOrdered, Tally};
pub use residence::Residence;
pub(crate) use seen::each;

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::{Awaited, blocking, blocking_while_awaited};
use anabranch_core::aggregate::Definition;
use anabranch_core::event::category;
use anabranch_core::{Context, ShardId};
use anabranch_log::derived::states::States;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::board::Board;
use crate::budget::Budget;
use crate::follow::{PassError, run};
use crate::read::{NotCovered, View, await_covered, visit};
use categories::{Categories, Category};
use definitions::Definitions;
use follow::Follower;
use past::Past;
use projection::Projection;
use settled::NotShown;
use trying::Trying;
use without::Without;

/// Events and bytes in one read for a fold.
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
    /// Statements that the merge of concurrent declarations has left out.
    pub dropped: Vec<String>,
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
    definitions: Definitions,
    trying: Arc<Mutex<Option<Trying>>>,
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
        let (definitions, trying) = Default::default();
        (Self { view, board, definitions, trying }, run(follower, applied, stop))
    }

    /// Gives the aggregates a moment to take in what this node holds.
    pub async fn catch_up(&self) {
        self.board.catch_up(self.view.region(|region| region.position())).await;
    }

    /// Returns all definitions with the progress of their aggregates, by category. May wait for the disk.
    pub fn definitions(&self) -> Vec<DefinitionStatus> {
        let projections = self.board.look(|categories| {
            let both = |category: &Category| {
                let Category { serving, building, dropped } = category;
                let of_served = if building.is_some() { Vec::new() } else { dropped.clone() };
                [(true, serving.clone(), of_served), (false, building.clone(), dropped.clone())]
            };
            categories.values().flat_map(both).collect::<Vec<_>>()
        });
        let status = |(serving, projection, dropped): (bool, Option<Arc<Projection>>, _)| {
            let projection = projection?;
            Some(DefinitionStatus {
                definition: Arc::clone(projection.definition()),
                serving,
                dropped,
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
        self.get_parts(stream, Arc::default(), session, deadline).await
    }

    /// Does the same as [`get`](Self::get), for parts of the aggregate.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_parts(
        &self,
        stream: &str,
        parts: Arc<Parts>,
        session: &Context,
        deadline: Instant,
    ) -> Result<Shown, AggregateError> {
        let name = stream.to_owned();
        let show = move |served: &Projection, view: &V, awaited: &Awaited| {
            let shown = served.show(view, &name, &parts).map_err(|error| of_pass(served, error))?;
            shown.map_or(Ok(None), |shown| completed(served, view, awaited, &parts, shown))
        };
        self.read(category(stream), session, deadline, show).await
    }

    /// Returns up to `limit` aggregates of a category that follow the stream `after`. Large ones make the page shorter.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn page(
        &self,
        category: &str,
        (after, limit): (Option<String>, usize),
        parts: Arc<Parts>,
        session: &Context,
        deadline: Instant,
    ) -> Result<Page, AggregateError> {
        let page = move |served: &Projection, view: &V, awaited: &Awaited| {
            whole_page(served, view, awaited, None, (after.as_deref(), limit), &parts)
        };
        self.read(category, session, deadline, page).await
    }

    /// Waits until the aggregates of a category can be read.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn await_served(
        &self,
        category: &str,
        session: &Context,
        deadline: Instant,
    ) -> Result<(), AggregateError> {
        self.projection(category, session, deadline, |_| true).await.map(drop)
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
            let projection = self.projection(category, session, deadline, |_| true).await?;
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
        parts: Arc<Parts>,
        cut: &Context,
        deadline: Instant,
        account: &Account,
    ) -> Result<Shown, AggregateError> {
        let projection = self.projection(category(stream), cut, deadline, |_| true).await?;
        let view = Arc::clone(&self.view);
        let stream = stream.to_owned();
        let cut = cut.clone();
        let work = move |awaited: &Awaited| {
            let past = Past::of(&*view, projection.definition(), &stream, &cut, awaited)?;
            let shown = past.shown(&parts)?;
            Ok(Shown { residence: referring(&*view, shown.residence), ..shown })
        };
        account.long_work(work).await
    }

    /// Returns the aggregates of a category once they contain what this node and the session hold now, and their
    /// definition `suits`.
    async fn projection(
        &self,
        category: &str,
        session: &Context,
        deadline: Instant,
        suits: impl Fn(&Definition) -> bool,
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
                Some((Some(projection), _))
                    if done >= Some(wanted)
                        && is_current(projection)
                        && suits(projection.definition()) =>
                {
                    return Ok(Arc::clone(projection));
                }
                _ => {}
            }
            match timeout_at(deadline, next.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(AggregateError::Closed),
                Err(_) => {
                    return Err(match serving {
                        Some((served, Some(building)))
                            if served.as_ref().is_none_or(|served| !suits(served.definition())) =>
                        {
                            AggregateError::Building {
                                category: category.to_owned(),
                                done: blocking(move || building.next()).await,
                                of: wanted,
                            }
                        }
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

fn of_pass(projection: &Projection, error: PassError) -> AggregateError {
    match error {
        PassError::Store(error) => error.into(),
        PassError::States(source) => of_states(projection, source),
    }
}

/// Makes the residence of an aggregate that lacks a payload name the holders to ask.
fn referring(view: &impl View, residence: Residence) -> Residence {
    match residence {
        Residence::Withheld(holders) => {
            Residence::Withheld(view.region(|region| region.holders_to_ask(&holders)))
        }
        other => other,
    }
}

/// Does the same as [`Projection::page`], and adds the ordered fields.
fn whole_page(
    served: &Projection,
    view: &impl View,
    awaited: &Awaited,
    among: Option<&BTreeSet<String>>,
    range: (Option<&str>, usize),
    parts: &Parts,
) -> Result<Option<Page>, AggregateError> {
    let page = served.page(view, among, range, parts).map_err(|error| of_pass(served, error))?;
    let Some(Page { aggregates, is_last }) = page else { return Ok(None) };
    let completed = |shown| completed(served, view, awaited, parts, shown);
    let all: Result<Option<_>, _> = aggregates.into_iter().map(completed).collect();
    Ok(all?.map(|aggregates| Page { aggregates, is_last }))
}

/// Adds the ordered fields, if there are any. Returns None if the aggregates were given up in the meantime.
fn completed(
    projection: &Projection,
    view: &impl View,
    awaited: &Awaited,
    parts: &Parts,
    mut shown: Shown,
) -> Result<Option<Shown>, AggregateError> {
    let stream = shown.stream.clone();
    let show = || {
        shown.events = Without::of(view, &stream).after_hole(shown.events)?;
        let Some(settled) = projection.settled() else { return Ok(Some(shown)) };
        if !settled.show(view, awaited, &mut shown)? {
            return Ok(None);
        }
        shown.select_ordered(projection.definition(), parts);
        if view.region(|region| !region.residency().is_empty()) {
            // The ordered fields may have newer events than the merged ones.
            let newer = shown.events..shown.ordered.map_or(0, |counts| counts.tentative_events);
            visit(view.store(), &stream, newer, |one| shown.residence.take(&one.event))?;
        }
        Ok(Some(shown))
    };
    match show() {
        Ok(shown) => {
            Ok(shown.map(|shown| Shown { residence: referring(view, shown.residence), ..shown }))
        }
        Err(NotShown::States(source)) => Err(of_states(projection, source)),
        Err(NotShown::Store(error)) => Err(error.into()),
        Err(NotShown::Abandoned) => Err(AggregateError::Abandoned),
        Err(NotShown::Unsettled { events, limit }) => {
            Err(AggregateError::Unsettled { stream, events, limit })
        }
    }
}

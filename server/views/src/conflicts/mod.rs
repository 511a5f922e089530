//! Conflicts: concurrent events of a stream. They are found in the background, listed, and shown with events
//! that are read.
//!
//! Two followers ([`follow`]) go through a shard's events, one in regional and one in global order, with the
//! same detector ([`anabranch_core::conflict`]). Each conflict becomes a row ([`rows`]). Rows are written to
//! disk every few seconds, together with the progress; until then, readers see them in memory ([`found`]).
//! Events that may still be concurrent with a later one are remembered ([`recents`]) until the process ends.
//! After a start, the follower therefore goes back to the oldest of them ([`rewind`]).
//!
//! Policies and resolutions are events, so every region has the same ones. A row does not say which event
//! won: that is decided when a reader asks ([`standing`], [`ranked`]).
//!
//! The same walk finds the [`breaches`] of conditions, with the help of [`notes`]. A [`page`] has both kinds.

mod breaches;
mod error;
mod follow;
mod found;
mod needed;
mod notes;
mod page;
mod ranked;
mod recents;
mod rewind;
mod rows;
mod standing;
#[cfg(test)]
mod tests;
mod way;

pub use error::ConflictError;
pub use found::Count;
pub use needed::{COMMIT_BEGAN, Needed};
pub use page::Place;
pub(crate) use rows::unswept;
pub use standing::{Asked, Concurrency};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::conflict::{Breach, Conflict, Declaration, Policy, Standing};
use anabranch_core::declared::Declared;
use anabranch_core::event::category;
use anabranch_core::{Context, Cursor, Dot, ReadOrder, ShardId};
use anabranch_log::derived::states::StateError;
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::board::Board;
use crate::follow::run;
use crate::read::{NotCovered, Snapshot, Target, View, await_covered, cut_at, first_uncovered};
use crate::states::SharedStates;
use follow::Follower;
use found::Found;
use ranked::Ranked;
use rows::{Keys, Row};

/// Largest number of rows that are looked at for one page.
const LOOKED_AT_MAX: usize = if cfg!(test) { 7 } else { 4096 };

/// Conflicts that a caller asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// Streams that they belong to.
    pub target: Target,
    /// Order in which they are listed.
    pub order: ReadOrder,
    /// Cursor that they follow. None begins with the first conflict.
    pub after: Option<Cursor>,
    /// Place to continue from, as the page before returned it; otherwise the cursor is looked up. While
    /// the list passes events that another region's cursor covers, the place moves on and the cursor does
    /// not.
    pub from: Option<Place>,
    /// True if the cursor may be one of another region's regional order.
    pub of_any_region: bool,
    /// True if only undecided conflicts are wanted.
    pub open_only: bool,
    /// True if breaches of conditions are wanted too.
    pub with_breaches: bool,
    /// Largest number of conflicts on a page.
    pub limit: usize,
    /// Events that this node must hold before it answers. In regional order, the answer includes their
    /// conflicts.
    pub session: Context,
}

/// A conflict as readers see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    /// The conflict.
    pub conflict: Conflict,
    /// Breach that it stands for, if any.
    pub breach: Option<Breach>,
    /// Position of its first event in the order. For a breach, that of the later event.
    pub position: u64,
    /// Policy that decides it.
    pub policy: Policy,
    /// Standing of its events in this conflict.
    pub standing: Standing,
    /// Event that won, if one did.
    pub winner: Option<Dot>,
    /// Event that resolved the conflict, if one did.
    pub resolved_by: Option<Dot>,
    /// Cursor after this conflict.
    pub cursor: Cursor,
}

/// Conflicts in the order asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The conflicts.
    pub shown: Vec<Shown>,
    /// Cursor after them, and after all events that were passed over.
    pub cursor: Cursor,
    /// True if there may be more conflicts now.
    pub more: bool,
    /// Place to continue from, in this region.
    pub next: Place,
}

/// The policies and counts of one order, up to the position that was searched.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overview {
    /// Policies by category. A category without one keeps all events.
    pub policies: Vec<Declared<Declaration>>,
    /// Counts by category. Beyond 4096 categories, the others share one count, under the empty name.
    pub counts: BTreeMap<String, Count>,
    /// Number of events that were searched.
    pub position: u64,
}

/// The conflicts of one shard on this node.
pub struct Conflicts<V> {
    view: Arc<V>,
    regional: Side,
    global: Side,
}

/// The conflicts of one order.
#[derive(Clone)]
struct Side {
    order: ReadOrder,
    board: Arc<Board<Found>>,
    states: Arc<SharedStates>,
    keys: Keys,
    ranked: Arc<Ranked>,
}

impl<V: View> Conflicts<V> {
    /// Opens the conflicts that `states` keeps. Returns them and their background task.
    ///
    /// The caller must run the task; it ends after `stop`.
    pub fn open(
        view: Arc<V>,
        shard: ShardId,
        states: &Arc<SharedStates>,
        stop: &watch::Receiver<bool>,
    ) -> (Self, impl Future<Output = ()> + Send + use<V>) {
        let side = |order| Side {
            order,
            board: Arc::new(Board::new()),
            states: Arc::clone(states),
            keys: Keys::new(shard, order),
            ranked: Arc::default(),
        };
        let regional = side(ReadOrder::Regional);
        let global = side(ReadOrder::Global);
        let follow = |side: &Side| {
            let board = Arc::clone(&side.board);
            let follower =
                Follower::open(Arc::clone(&view), shard, side.order, Arc::clone(states), board);
            run(follower, view.applied(), stop.clone())
        };
        let both = (follow(&regional), follow(&global));
        let following = async move {
            tokio::join!(both.0, both.1);
        };
        (Self { view, regional, global }, following)
    }

    fn side(&self, order: ReadOrder) -> &Side {
        match order {
            ReadOrder::Regional => &self.regional,
            ReadOrder::Global => &self.global,
        }
    }

    /// Returns a watch that moves whenever conflicts of an order may have been found.
    pub fn moved(&self, order: ReadOrder) -> watch::Receiver<Option<u64>> {
        self.side(order).board.next()
    }

    /// Returns the conflicts that purges have taken out of the regional counts since the start.
    pub fn purged(&self) -> Count {
        self.regional.board.look(|found| found.purged)
    }

    /// Returns the policies and counts of an order at once.
    pub fn overview(&self, order: ReadOrder) -> Overview {
        self.side(order).board.look(|found| Overview {
            policies: found.policies.iter().cloned().collect(),
            counts: found.counts.clone(),
            position: found.walked.events(),
        })
    }

    /// Returns the policies and counts of an order, once the search has reached everything that this node
    /// holds now (in global order: everything that is final now).
    ///
    /// # Errors
    /// [`ConflictError::Behind`] at the deadline.
    pub async fn overview_now(
        &self,
        order: ReadOrder,
        deadline: Instant,
    ) -> Result<Overview, ConflictError> {
        self.await_walked(order, self.end(order), deadline).await?;
        Ok(self.overview(order))
    }

    /// Returns a cursor that lets only conflicts through that are found from now on.
    pub async fn now(&self, order: ReadOrder) -> Cursor {
        self.side(order).board.catch_up(self.end(order)).await;
        let context = self.side(order).board.look(|found| found.walked.clone());
        Cursor { order, context }
    }

    /// Returns a page of conflicts.
    ///
    /// Unless it is cut short, it includes all conflicts of the events that this node held at the time of the
    /// call (in global order: of those that were final).
    ///
    /// # Errors
    /// [`ConflictError`] at the deadline, or at once if waiting cannot help.
    pub async fn page(&self, query: &Query, deadline: Instant) -> Result<Page, ConflictError> {
        let after = query.after.as_ref().map(|cursor| cursor.context.clone()).unwrap_or_default();
        let mut wanted = query.session.clone();
        wanted.merge(&after);
        match await_covered(&*self.view, &wanted, deadline).await {
            Ok(()) => {}
            Err(NotCovered::Closed) => return Err(ConflictError::Closed),
            Err(NotCovered::Missing(missing)) => {
                return Err(ConflictError::NotCaughtUp { missing });
            }
        }
        let order = query.order;
        // The cursor may come from a region that is further in the global order.
        let end = match order {
            ReadOrder::Regional => self.end(order),
            ReadOrder::Global => self.end(order).max(after.events()),
        };
        let view = Arc::clone(&self.view);
        let query = query.clone();
        let page = move |side: &Side| {
            if let Some(from) = query.from.or(side.place_of(query.after.as_ref())?) {
                return side.page(&*view, &query, &after, from);
            }
            let position = match order {
                ReadOrder::Global => after.events(),
                ReadOrder::Regional if after.is_empty() => 0,
                ReadOrder::Regional => {
                    let from = first_uncovered(view.store(), &Snapshot::of(&*view), &after)?;
                    if from != after.events()
                        && !query.of_any_region
                        && !ends_in_gaps(&*view, &after, from)?
                    {
                        return Err(ConflictError::OfAnotherRegion);
                    }
                    from
                }
            };
            side.page(&*view, &query, &after, Place::before(position))
        };
        self.read(order, end, deadline, page).await
    }

    /// Returns the categories among these whose policies pick winners.
    ///
    /// # Errors
    /// [`StoreError`] if a policy cannot be read.
    pub async fn deciding(
        &self,
        mut among: BTreeSet<&str>,
    ) -> Result<BTreeSet<String>, StoreError> {
        self.view.region(|region| among.retain(|category| region.has_policy(category)));
        if among.is_empty() {
            return Ok(BTreeSet::new());
        }
        let among = Vec::from_iter(among.into_iter().map(str::to_owned));
        let view = Arc::clone(&self.view);
        blocking(move || {
            let mut deciding = BTreeSet::new();
            for category in among {
                if crate::policy::declared_policy(&*view, &category, |_| true)? != Policy::KeepAll {
                    deciding.insert(category);
                }
            }
            Ok(deciding)
        })
        .await
    }

    /// Returns the events that each of `events` is concurrent with, as far as this node holds them.
    ///
    /// Shape: one item for each of `events`, in the same order; none for an event without a conflict.
    /// # Errors
    /// As [`page`](Self::page).
    pub async fn concurrency(
        &self,
        order: ReadOrder,
        events: Vec<Asked>,
        deadline: Instant,
    ) -> Result<Vec<Option<Concurrency>>, ConflictError> {
        // Rivals, policies and resolutions may come after the events.
        let end = events.iter().map(|event| event.position + 1).fold(self.end(order), u64::max);
        let view = Arc::clone(&self.view);
        let read = move |side: &Side| standing::of_events(side, &*view, &events);
        self.read(order, end, deadline, read).await
    }

    /// Reads once every event before `end` was searched. Reads again if all conflicts were given up in the
    /// meantime.
    async fn read<T: Send + 'static>(
        &self,
        order: ReadOrder,
        end: u64,
        deadline: Instant,
        read: impl Fn(&Side) -> Result<T, ConflictError> + Send + Sync + 'static,
    ) -> Result<T, ConflictError> {
        let read = Arc::new(read);
        loop {
            let side = self.side(order).clone();
            let read = Arc::clone(&read);
            let mut next = side.board.next();
            let life = side.life();
            self.await_walked(order, end, deadline).await?;
            if !side.board.is_of(side.states.removals()) {
                // Another follower has removed the states. This order's follower will notice that soon.
                match timeout_at(deadline, next.changed()).await {
                    Ok(Ok(())) => continue,
                    Ok(Err(_)) => return Err(ConflictError::Closed),
                    Err(_) => return Err(ConflictError::Behind { done: 0, of: end }),
                }
            }
            let (side, found) = blocking(move || {
                let found = read(&side);
                (side, found)
            })
            .await;
            if side.life() != life {
                continue;
            }
            if let Err(ConflictError::States(error)) = &found {
                side.board.report(error.clone());
            }
            return found;
        }
    }

    /// Returns the current end of the order.
    fn end(&self, order: ReadOrder) -> u64 {
        match order {
            ReadOrder::Regional => self.view.region(|region| region.position()),
            ReadOrder::Global => self.view.final_position(),
        }
    }

    async fn await_walked(
        &self,
        order: ReadOrder,
        wanted: u64,
        deadline: Instant,
    ) -> Result<(), ConflictError> {
        let mut next = self.side(order).board.next();
        let waited = timeout_at(deadline, next.wait_for(|next| *next >= Some(wanted))).await;
        match waited {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ConflictError::Closed),
            Err(_) => {
                let done = (*self.side(order).board.next().borrow()).unwrap_or_default();
                Err(ConflictError::Behind { done, of: wanted })
            }
        }
    }
}

/// Returns true if a cut holds nothing beyond the gaps that begin at `start`. A purge changes the order within these.
fn ends_in_gaps(view: &impl View, cut: &Context, start: u64) -> Result<bool, StoreError> {
    let store = view.store();
    let mut position = start;
    while let Some(slice) = store.read_positions(position, Direction::Forward, 1, 1)?.first()
        && slice.bundle().is_gap()
    {
        position = slice.source.end_position();
    }
    Ok(position > start && cut_at(store, &Snapshot::of(view), position)?.covers(cut))
}

impl Side {
    /// Returns a value that changes whenever all conflicts are given up.
    fn life(&self) -> (u64, u64) {
        (self.board.life(), self.states.removals())
    }

    /// Returns up to `limit` rows from `position` on, of one stream or of all, and the events that were
    /// searched.
    fn rows(
        &self,
        stream: Option<&str>,
        position: u64,
        limit: usize,
    ) -> Result<(Vec<Arc<Row>>, Context), StateError> {
        // Rows in memory come first: one that is written in the meantime is then seen twice, not missed.
        let (fresh, walked) = self.board.look(|found| {
            let fresh: Vec<_> = match stream {
                None => found.rows.range(position..).map(|(_, row)| Arc::clone(row)).collect(),
                Some(stream) => {
                    let of = (stream.to_owned(), position)..=(stream.to_owned(), u64::MAX);
                    found.of_stream.range(of).map(|(_, row)| Arc::clone(row)).collect()
                }
            };
            (fresh, found.walked.clone())
        });
        let mut rows = rows::read(&*self.states, &self.keys, stream, position, limit)?;
        let next = rows.last().map_or(position, |row| row.position + 1);
        if rows.len() < limit {
            rows.extend(fresh.into_iter().filter(|row| row.position >= next));
        }
        // Rows that were found since then lie beyond the cut that is returned.
        let end = walked.events();
        rows.retain(|row| row.position < end);
        rows.truncate(limit);
        Ok((rows, walked))
    }

    fn policy(&self, stream: &str) -> Policy {
        self.board.look(|found| found.policies.policy(category(stream)).clone())
    }

    /// Returns a row with its outcome by the events in `walked`.
    fn show(&self, view: &impl View, row: &Row, walked: &Context) -> Result<Shown, ConflictError> {
        let conflict = &row.conflict;
        let policy = self.policy(&conflict.stream);
        let dot = conflict.events.newest();
        let stamp = conflict.events.last_stamp;
        let resolved = match policy {
            Policy::Resolver => {
                standing::resolution(self, &conflict.stream, &dot, stamp, &conflict.against)?
            }
            _ => None,
        };
        let named = resolved.as_ref().map(|resolved| &resolved.winner);
        // If one of several events in a bundle wins, it stands for all of them.
        let own = named.filter(|dot| conflict.events.holds(&dot.origin, dot.seq));
        let asked = own.unwrap_or(&dot);
        let Conflict { stream, events, against } = conflict;
        let (standing, winner) =
            self.ranked.with(view, (stream, &policy), walked, |ranked| match ranked {
                Some(outcomes) => (outcomes.standing(events, against), outcomes.winner(conflict)),
                None => {
                    (policy.standing(asked, stamp, against, named), policy.winner(conflict, named))
                }
            })?;
        Ok(Shown {
            standing,
            winner,
            resolved_by: resolved.as_ref().map(|resolved| resolved.by.clone()),
            conflict: conflict.clone(),
            breach: None,
            position: row.position,
            policy,
            cursor: row.cursor(self.order),
        })
    }
}

//! A copy that applies events, and follows forgotten subjects and lost events.
//!
//! No payload may be applied after `forget` has erased its subject. So a subscription has a session that covers all
//! forgettings up to the second cursor, and each of its commits requires that this cursor has not moved.

use std::pin::pin;
use std::time::Duration;

use anabranch_core::atlas::access::FORGOTTEN;
use anabranch_core::refusal::WriteLost;
use anabranch_core::subject::{STREAM_PREFIX, SUBJECT};
use anabranch_core::system::is_marker;
use anabranch_core::{Cursor, ReadOrder, SessionToken};
use anabranch_proto::v1::WorkerProblem;
use futures_util::{FutureExt, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};

use super::row::{Database, IfKnown, Place, Rows, decode, encode};
use super::{BATCH, NO_NODE, OnError, Projection, ProjectionError, ReadModel, STAND_BY, cursor_in};
use crate::client::Client;
use crate::error::ReadError;
use crate::event::Event;
use crate::read::From;
use crate::session::Session;
use crate::subscribe::{Message, Subscription};

/// Time after which a cursor is saved although it has passed no selected event.
const SAVE_IDLE: Duration = Duration::from_secs(10);
/// Least time between two looks for forgotten subjects. An idle subscription gets a message each second.
const LOOK_EVERY: Duration = Duration::from_millis(900);
/// Time that a subscription looks for a node, after it could have left a silent region.
const PATIENCE: Duration = Duration::from_secs(2);
/// Time after which the status names an event that is still being applied.
const SLOW_AFTER: Duration = Duration::from_secs(5);
const BUSY: &str = "the database is busy; trying again";
const MISSING: &str = "the region lacks events that the tables have; waiting. Bring their region back or remove it, \
    or set `give_up_after` (docs/develop/lost-events.md)";

pub(super) struct Model<'a, M>(pub(super) &'a mut M);

impl<M: ReadModel> Database for Model<'_, M> {
    type Error = M::Error;

    async fn query(&mut self, sql: &str) -> Result<Option<String>, M::Error> {
        self.0.query(sql).await
    }

    async fn reset(&mut self) -> Result<(), M::Error> {
        self.0.reset().await
    }
}

/// Reason why a subscription has ended.
enum Halt<E> {
    /// Another copy or a rebuild has moved a cursor.
    Overtaken,
    /// The cursor of forgotten subjects has moved.
    Forgot,
    Store(ReadError),
    Model(E),
}

impl<E> std::convert::From<E> for Halt<E> {
    fn from(error: E) -> Self {
        Self::Model(error)
    }
}

pub(super) struct Follower<'a, M> {
    of: &'a Projection,
    rows: Rows<'a, Model<'a, M>>,
    place: Place,
    is_prepared: bool,
    has_switched: bool,
    missing_since: Option<Instant>,
    /// Event for which `apply` has just found the database busy.
    busy_at: Option<WorkerProblem>,
}

impl<'a, M: ReadModel> Follower<'a, M> {
    pub(super) fn new(of: &'a Projection, rows: Rows<'a, Model<'a, M>>) -> Self {
        let place = Place::default();
        Self {
            of,
            rows,
            place,
            is_prepared: false,
            has_switched: false,
            missing_since: None,
            busy_at: None,
        }
    }

    /// Applies events until another projection replaces this one.
    pub(super) async fn run(mut self) -> Result<(), M::Error> {
        loop {
            match self.round().await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) if self.rows.db.0.is_busy(&error) => {
                    let busy = || WorkerProblem { reason: BUSY.to_owned(), ..Default::default() };
                    self.of.monitor.show(self.busy_at.take().unwrap_or_else(busy));
                    // There may be no transaction.
                    drop(self.rows.roll_back().await);
                    sleep(STAND_BY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Follows one subscription. Returns false if the projection is replaced.
    async fn round(&mut self) -> Result<bool, M::Error> {
        if !self.is_prepared {
            self.rows.prepare(IfKnown::Keep).await?;
            self.is_prepared = true;
        }
        let Some(place) = self.rows.place().await? else { return Ok(false) };
        self.place = place;
        self.of.monitor.count_parked(self.rows.dead_letters().await?);
        self.of.monitor.set_gap(self.rows.has_gap().await?);
        let Err(halt) = self.follow().await;
        match halt {
            Halt::Forgot => {}
            Halt::Overtaken => {
                self.of.monitor.caught_up();
                self.of.monitor.clear();
                sleep(STAND_BY).await;
            }
            Halt::Store(error) => self.recover(error).await?,
            Halt::Model(error) => return Err(error),
        }
        Ok(true)
    }

    async fn follow(&mut self) -> Result<std::convert::Infallible, Halt<M::Error>> {
        // A session of its own keeps lost events from outlasting a rebuild.
        let client = self.of.client.with_session(Session::new());
        self.forget(&client).await?;
        let mut subscription = self.subscribe(&client).map_err(M::Error::from)?;
        let (mut saved_at, mut looked_at) = (Instant::now(), Instant::now());
        let mut is_live = false;
        loop {
            let (events, blocked_by) =
                batch(&mut subscription, &mut is_live).await.map_err(Halt::Store)?;
            if subscription.take_gap().is_some() {
                self.rows.note_gap().await?;
                self.of.monitor.set_gap(true);
            } else if events.is_empty() && self.of.monitor.has_gap() {
                self.of.monitor.set_gap(self.rows.has_gap().await?);
            }
            let cursor = encode(&subscription.cursor().expect("it began at a cursor").encode());
            if !events.is_empty()
                || (cursor != self.place.cursor && saved_at.elapsed() >= SAVE_IDLE)
            {
                self.commit(Place { cursor, ..self.place.clone() }, &events).await?;
                self.of.monitor.committed();
                saved_at = Instant::now();
            } else if self.rows.place().await?.as_ref() != Some(&self.place) {
                return Err(Halt::Overtaken);
            }
            self.missing_since = None;
            if blocked_by.is_empty() {
                self.of.monitor.clear();
            } else {
                self.of.monitor.behind();
                self.of.monitor.say(&format!("its next event waits for {}", blocked_by.join(", ")));
            }
            if is_live && blocked_by.is_empty() {
                self.of.monitor.caught_up();
                self.switch().await?;
            }
            if looked_at.elapsed() >= LOOK_EVERY {
                self.forget(&client.with_session(Session::new())).await?;
                looked_at = Instant::now();
            }
        }
    }

    fn subscribe(&self, client: &Client) -> Result<Subscription, ProjectionError> {
        let Projection { category, filter, order, upcast, .. } = self.of;
        let subscribe = match category {
            Some(category) => client.subscribe_category(category),
            None => client.subscribe_all(),
        };
        let from = From::Cursor(cursor_in(decode(&self.place.cursor)?, *order)?);
        let subscribe = subscribe.filter(filter.clone()).upcast(*upcast).payloads_required(true);
        let subscribe = subscribe
            .without_losers(!self.of.counts_losers)
            .with_truncations(self.of.with_truncations);
        let patience = client.options().region_patience + PATIENCE;
        Ok(subscribe.from(from).give_up_after(patience).start())
    }

    /// Begins a transaction that moves the cursors.
    async fn begin(&mut self, new: &Place) -> Result<(), Halt<M::Error>> {
        self.rows.begin().await?;
        if self.rows.advance(&self.place, new).await? { Ok(()) } else { Err(Halt::Overtaken) }
    }

    async fn commit(&mut self, new: Place, events: &[Event]) -> Result<(), Halt<M::Error>> {
        if let Some(first) = events.first() {
            self.of.monitor.behind_since(first.stamp.unix_ms());
        }
        let has_subject = |one: &&Event| one.metadata.contains_key(SUBJECT) && !one.is_forgotten();
        if let Some(event) = events.iter().find(has_subject).filter(|_| !self.of.rows.forgets) {
            self.of.monitor.show(event.problem("the event has a subject; call `with_forgetting`"));
            let stream = event.stream.clone();
            return Err(M::Error::from(ProjectionError::CannotForget { stream }).into());
        }
        self.begin(&new).await?;
        let mut failed = false;
        for event in events {
            failed = self.apply(event).await?.is_some();
            if failed {
                break;
            }
        }
        if failed {
            // A savepoint for each event is slow, so only a batch that has failed gets them.
            self.rows.roll_back().await?;
            self.begin(&new).await?;
            for event in events {
                self.apply_alone(event).await?;
            }
            self.of.monitor.count_parked(self.rows.dead_letters().await?);
        }
        for marker in events.iter().filter(|event| is_marker(&event.kind)) {
            self.rows.erase_errors(&marker.stream).await?;
        }
        self.rows.commit().await?;
        self.place = new;
        Ok(())
    }

    /// Returns the model's choice if the event has failed, and the projection goes on.
    async fn apply(&mut self, event: &Event) -> Result<Option<OnError>, M::Error> {
        let model = &mut *self.rows.db.0;
        let applied = {
            let mut applying = pin!(model.apply(event));
            match (&mut applying).now_or_never() {
                Some(applied) => applied,
                None if let Ok(applied) = timeout(SLOW_AFTER, &mut applying).await => applied,
                None => {
                    self.of.monitor.show(
                        event.problem(&format!("`apply` has not returned for {SLOW_AFTER:?}")),
                    );
                    applying.await
                }
            }
        };
        let Err(error) = applied else { return Ok(None) };
        if model.is_busy(&error) {
            self.busy_at = Some(event.problem(BUSY));
            return Err(error);
        }
        let choice = model.on_error(event, &error);
        if choice == OnError::Stop {
            let reason = "`apply` has failed; mend it, or let `on_error` skip or park the event";
            self.of.monitor.show(event.problem(reason));
            return Err(error);
        }
        Ok(Some(choice))
    }

    async fn apply_alone(&mut self, event: &Event) -> Result<(), M::Error> {
        self.rows.db.query("SAVEPOINT anabranch_event").await?;
        if let Some(choice) = self.apply(event).await? {
            let ended = "`apply` has failed, and has ended the transaction; it must neither commit nor roll back";
            let rolled_back = self.rows.db.query("ROLLBACK TO anabranch_event").await;
            rolled_back.inspect_err(|_| self.of.monitor.show(event.problem(ended)))?;
            let Event { dot, stream, kind, .. } = event;
            tracing::warn!(%dot, stream, kind, "a projection leaves out an event that has failed");
            if let OnError::Park(reason) = choice {
                self.rows.park(event, &reason).await?;
            }
        }
        self.rows.db.query("RELEASE anabranch_event").await.map(drop)
    }

    /// Replaces the former projection, unless that is done.
    async fn switch(&mut self) -> Result<(), Halt<M::Error>> {
        let Some(old) = self.of.replaces.as_ref().filter(|_| !self.has_switched) else {
            return Ok(());
        };
        self.begin(&self.place.clone()).await?;
        if self.rows.replace(old).await? {
            self.rows.db.0.switch().await?;
        }
        self.rows.commit().await?;
        self.has_switched = true;
        Ok(())
    }

    /// Erases the next forgotten subjects. If there are none, the session of `client` then covers all earlier ones.
    async fn forget(&mut self, client: &Client) -> Result<(), Halt<M::Error>> {
        let Some(saved) = &self.place.forgotten else { return Ok(()) };
        let cursor = regional(saved).map_err(M::Error::from)?;
        let given = SessionToken { context: cursor.context.given() }.encode();
        client.session().merge_answer(&given).map_err(|error| Halt::Store(error.into()))?;
        let read = client.read_category(FORGOTTEN).from(From::Cursor(cursor));
        let mut read = read.limit(BATCH as u64).events();
        let events: Vec<Event> = (&mut read).try_collect().await.map_err(Halt::Store)?;
        let Some(moved) = read.cursor().filter(|_| !events.is_empty()) else { return Ok(()) };
        self.begin(&Place { forgotten: Some(encode(&moved.encode())), ..self.place.clone() })
            .await?;
        for subject in events.iter().filter_map(|event| event.stream.strip_prefix(STREAM_PREFIX)) {
            self.rows.db.0.forget(subject).await?;
        }
        self.rows.commit().await?;
        Err(Halt::Forgot)
    }

    /// Shows why the store gives no events, and gives up those that are lost.
    async fn recover(&mut self, error: ReadError) -> Result<(), M::Error> {
        let is_lost = matches!(error, ReadError::WriteLost(_));
        if !is_lost && !error.retryable() {
            self.of.monitor.say(&format!("it has ended: {error}"));
            return Err(ProjectionError::Read(error).into());
        }
        let Some((new, lost)) = self.loss(is_lost).await? else {
            self.missing_since = None;
            self.of.monitor.say(NO_NODE);
            sleep(STAND_BY).await;
            return Ok(());
        };
        let waited = self.missing_since.get_or_insert_with(Instant::now).elapsed();
        if !is_lost && self.of.give_up_after.is_none_or(|it| waited < it) {
            self.of.monitor.say(MISSING);
            return Ok(());
        }
        self.rows.begin().await?;
        if !self.rows.advance(&self.place, &new).await? {
            return Ok(());
        }
        for range in &lost {
            self.rows.unpark(range).await?;
        }
        if !lost.is_empty() && !self.rows.db.0.undo(&lost).await? {
            self.rows.roll_back().await?;
            self.of.monitor.say("the tables have lost events; implement `undo`, or rebuild");
            return Err(ProjectionError::Read(error).into());
        }
        if new.forgotten != self.place.forgotten {
            tracing::warn!(
                "the forgetting of a subject is lost; repeat the last calls of `forget`"
            );
        }
        self.rows.commit().await
    }

    /// Returns the saved place without the events that are lost, or else missing, and those of them that were applied.
    /// Returns `None` if there are no such events, or if no node answers.
    async fn loss(
        &self,
        is_lost: bool,
    ) -> Result<Option<(Place, Vec<WriteLost>)>, ProjectionError> {
        let without = |cursor: Cursor| {
            let give_up = self.of.client.with_session(Session::new()).give_up().cursor(&cursor);
            if is_lost { give_up } else { give_up.missing() }.send()
        };
        let encoded = |cursor: Option<Cursor>| cursor.map(|cursor| encode(&cursor.encode()));
        let cursor = cursor_in(decode(&self.place.cursor)?, self.of.order)?;
        let Ok(events) = without(cursor).await else { return Ok(None) };
        let mut new = self.place.clone();
        if let Some(saved) = &self.place.forgotten {
            let Ok(subjects) = without(regional(saved)?).await else { return Ok(None) };
            new.forgotten =
                encoded(subjects.cursor.filter(|_| !subjects.lost.is_empty())).or(new.forgotten);
        }
        new.cursor =
            encoded(events.cursor.filter(|_| !events.lost.is_empty())).unwrap_or(new.cursor);
        Ok((new != self.place).then_some((new, events.lost)))
    }
}

fn regional(saved: &str) -> Result<Cursor, ProjectionError> {
    cursor_in(decode(saved)?, ReadOrder::Regional)
}

/// Waits for a message, and returns the events that have come with it.
async fn batch(
    subscription: &mut Subscription,
    is_live: &mut bool,
) -> Result<(Vec<Event>, Vec<String>), ReadError> {
    let (mut events, mut blocked) = (Vec::new(), Vec::new());
    let mut next = Some(subscription.next().await.expect("only an error ends a subscription"));
    while let Some(message) = next {
        blocked.clear();
        match message? {
            Message::Event(event) => events.push(event),
            Message::CaughtUp => *is_live = true,
            Message::FellBehind => *is_live = false,
            Message::Heartbeat { blocked_by } => blocked = blocked_by,
        }
        next =
            (events.len() < BATCH).then(|| subscription.next().now_or_never()).flatten().flatten();
    }
    Ok((events, blocked))
}

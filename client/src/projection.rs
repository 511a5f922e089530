//! Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.
//!
//! A transaction first moves the cursor, on the condition that it is still in its old place. That makes any number of
//! copies safe, and also a commit whose outcome was unknown.

mod aggregates;
mod events;
mod row;
mod status;

use std::time::Duration;

use anabranch_core::atlas::access::FORGOTTEN;
use anabranch_core::refusal::WriteLost;
use anabranch_core::{Cursor, ReadOrder};
use anabranch_proto::v1;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_request::{All, From as WireFrom, Target};
use bytes::Bytes;
use tokio::time::timeout;

use crate::client::Client;
use crate::error::ReadError;
use crate::event::Event;
use crate::read::Filter;
pub use aggregates::{AggregateModel, AggregateProjection};
use events::{Follower, Model};
use row::{IfKnown, Place, Rows, Settings, decode};
use status::Monitor;
pub use status::ProjectionStatus;

/// Most events in one transaction.
const BATCH: usize = 1_000;
/// Pause of a copy that another one has overtaken.
const STAND_BY: Duration = Duration::from_secs(1);
/// First and longest pause between two looks of `wait`, for a projection that runs in another process.
const LOOK_FIRST: Duration = Duration::from_millis(2);
const LOOK_MAX: Duration = Duration::from_millis(200);
const NO_NODE: &str = "no node answers; trying again";

/// Tables in SQLite or PostgreSQL, with a connection of their own. `examples/projection.rs` has one.
pub trait ReadModel: Send {
    /// Error of the database and of your code, such as `anyhow::Error`.
    type Error: std::convert::From<ProjectionError> + Send;

    /// Runs one SQL statement without parameters. Returns the text in the first column of its first row, if it has a row.
    fn query(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send;
    /// Makes the tables exist, and be empty. It runs at the first start and in a rebuild, within a transaction.
    fn reset(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Changes the tables by one event. It runs within a transaction, which it must not end.
    fn apply(&mut self, event: &Event) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns true for an error that passes by itself, such as a lock or a deadlock. The transaction is then repeated.
    fn is_busy(&self, _error: &Self::Error) -> bool {
        false
    }
    /// Decides about an event for which [`apply`](Self::apply) has failed. It may be asked twice.
    fn on_error(&mut self, _event: &Event, _error: &Self::Error) -> OnError {
        OnError::Stop
    }
    /// Removes the effects of lost events, within the transaction that takes them out of the cursor. Returns false if the
    /// model cannot do that. The projection then ends with [`ReadError::WriteLost`].
    fn undo(
        &mut self,
        _lost: &[WriteLost],
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send {
        async { Ok(false) }
    }
    /// Erases the rows of a forgotten subject, within a transaction. See [`Projection::with_forgetting`].
    fn forget(&mut self, _subject: &str) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }
    /// Makes queries use these tables, within a transaction. See [`Projection::replaces`].
    fn switch(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }
}

/// Fate of an event that a [`ReadModel`] could not apply. Its changes to the tables are rolled back.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnError {
    /// The projection ends with the error. [`Projection::status`] names the event.
    Stop,
    /// The projection continues without it.
    Skip,
    /// It gets a row with this reason in the table `anabranch_dead_letters`, and the projection continues.
    Park(String),
}

/// Reasons why a projection fails, apart from its database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProjectionError {
    /// The events could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The read model lacks events of the session.
    #[error("projection {name} has not caught up with the session in {waited:.1?}")]
    Behind {
        /// Name of the projection.
        name: String,
        /// Time that was spent waiting.
        waited: Duration,
    },
    /// An event has a subject, but the projection would keep its rows after the subject is forgotten.
    #[error(
        "an event of {stream} has a subject, whose rows must be erased if it is forgotten; implement `forget`, and call \
         `with_forgetting`"
    )]
    CannotForget {
        /// Stream of the event.
        stream: String,
    },
}

/// Keeps a [`ReadModel`] up to date. Each event changes it exactly once.
#[derive(Clone)]
#[must_use = "a projection does nothing until it is run"]
pub struct Projection {
    client: Client,
    rows: Settings,
    category: Option<String>,
    filter: Filter,
    order: ReadOrder,
    upcast: bool,
    counts_losers: bool,
    with_truncations: bool,
    give_up_after: Option<Duration>,
    replaces: Option<String>,
    monitor: Monitor,
}

impl Client {
    /// Returns a projection of all streams. Its cursor has this name in the table `anabranch_cursors`.
    pub fn projection(&self, name: impl Into<String>) -> Projection {
        Projection {
            client: self.clone(),
            rows: Settings {
                name: name.into(),
                has_dead_letters: true,
                forgets: false,
                frozen_after: None,
            },
            category: None,
            filter: Filter::new(),
            order: ReadOrder::Regional,
            upcast: false,
            counts_losers: false,
            with_truncations: false,
            give_up_after: None,
            replaces: None,
            monitor: Monitor::default(),
        }
    }
}

impl Projection {
    /// Selects the streams of one category.
    pub fn category(self, category: impl Into<String>) -> Self {
        Self { category: Some(category.into()), ..self }
    }
    /// Sets the filter.
    pub fn filter(self, filter: Filter) -> Self {
        Self { filter, ..self }
    }
    /// Sets the order. The default is the regional order, which [`wait`](Self::wait) needs.
    pub fn order(self, order: ReadOrder) -> Self {
        Self { order, ..self }
    }
    /// Does as [`Read::upcast`](crate::Read::upcast).
    pub fn upcast(self, upcast: bool) -> Self {
        Self { upcast, ..self }
    }
    /// Applies each event at once, even if it loses under a conflict policy. By default, an event that can lose waits
    /// until all regions hold it, and losers are left out.
    pub fn count_losers(self) -> Self {
        Self { counts_losers: true, ..self }
    }
    /// Lets [`ReadModel::apply`] also get an event of the type `$truncated` for each deletion that leaves no marker.
    pub fn with_truncations(self) -> Self {
        Self { with_truncations: true, ..self }
    }
    /// Gives up the events that the region has lacked for this time, and calls [`ReadModel::undo`] for them. By default,
    /// the projection waits until their region is back or removed.
    pub fn give_up_after(self, patience: Duration) -> Self {
        Self { give_up_after: Some(patience), ..self }
    }
    /// Calls [`ReadModel::forget`] for each forgotten subject. This needs the permission `read $forgotten`.
    ///
    /// Without it, the projection stops at the first event that has a subject.
    pub fn with_forgetting(self) -> Self {
        Self { rows: Settings { forgets: true, ..self.rows }, ..self }
    }
    /// Takes the place of another projection once this one has caught up: it calls [`ReadModel::switch`], and the other
    /// one ends.
    pub fn replaces(self, name: impl Into<String>) -> Self {
        Self { replaces: Some(name.into()), ..self }
    }
    /// Lets PostgreSQL end a transaction that is idle for this time, so that a frozen copy does not block the others. It
    /// must be longer than any pause within [`ReadModel::apply`]. SQLite refuses it.
    pub fn frozen_after(self, idle: Duration) -> Self {
        Self { rows: Settings { frozen_after: Some(idle), ..self.rows }, ..self }
    }

    /// Applies events until the future is dropped, or until another projection [replaces](Self::replaces) this one. The
    /// model is dropped with it, which ends an open transaction.
    ///
    /// # Errors
    /// Those of the model, and those of a subscription. Run it again with a new connection.
    pub async fn run<M: ReadModel>(&self, mut model: M) -> Result<(), M::Error> {
        if self.replaces.as_ref() == Some(&self.rows.name) {
            return Err(invalid("replaces", "names the projection itself").into());
        }
        let follower = Follower::new(self, Rows::new(Model(&mut model), &self.rows)?);
        let named = (&*self.rows.name, self.category.as_deref().unwrap_or_default());
        self.monitor.report_during(&self.client, named, follower.run()).await
    }

    /// Returns the lag and the problem of the copy that this projection, or a clone of it, runs.
    pub fn status(&self) -> ProjectionStatus {
        self.monitor.status()
    }

    /// Empties the read model. A projection that runs then applies all events again.
    ///
    /// # Errors
    /// Those of the model.
    pub async fn rebuild<M: ReadModel>(&self, mut model: M) -> Result<(), M::Error> {
        Rows::new(Model(&mut model), &self.rows)?.prepare(IfKnown::Clear).await
    }

    /// Waits until the read model has all events of the client's [session](Client::session). It only reads. The projection
    /// may run in another process, but must have run before.
    ///
    /// # Errors
    /// [`ProjectionError::Behind`] after the client's timeout.
    pub async fn wait<M: ReadModel>(&self, model: &mut M) -> Result<(), M::Error> {
        if self.order == ReadOrder::Global {
            return Err(
                invalid("order", "is global, but only the regional order can be awaited").into()
            );
        }
        let mut rows = Rows::new(Model(model), &self.rows)?;
        let session = self.client.session().token();
        let waiting = async {
            let mut pause = LOOK_FIRST;
            loop {
                let commit = self.monitor.next_commit();
                if self.has(rows.served().await?, &session).await? {
                    return Ok(());
                }
                let _ = timeout(pause, commit).await;
                pause = (pause * 2).min(LOOK_MAX);
            }
        };
        in_time(&self.client, &self.rows.name, waiting).await
    }

    /// Returns true if tables at this place have the events and the forgettings of a session token.
    async fn has(&self, place: Place, session: &Bytes) -> Result<bool, ProjectionError> {
        let read = |target, saved: &str| {
            Ok::<_, ProjectionError>(v1::ReadRequest {
                target: Some(target),
                from: Some(WireFrom::Cursor(cursor_in(decode(saved)?, self.order)?.encode())),
                session_token: session.clone(),
                ..v1::ReadRequest::default()
            })
        };
        if let Some(saved) = &place.forgotten
            && !self.includes(&read(Target::Category(FORGOTTEN.to_owned()), saved)?).await?
        {
            return Ok(false);
        }
        let target = self.category.clone().map_or(Target::All(All {}), Target::Category);
        let (filter, upcast) = (Some(self.filter.clone().into_wire()), self.upcast);
        self.includes(&v1::ReadRequest { filter, upcast, ..read(target, &place.cursor)? }).await
    }

    /// Returns true if the cursor of a read is past the events of its session.
    async fn includes(&self, read: &v1::ReadRequest) -> Result<bool, ProjectionError> {
        let ask = |channel| async {
            EventsClient::new(channel)
                .includes(v1::IncludesRequest { read: Some(read.clone()) })
                .await
        };
        Ok(self.client.ask(self.client.asking(true), ask).await?.includes_session)
    }
}

/// Ends a wait after the client's timeout.
async fn in_time<E: std::convert::From<ProjectionError>>(
    client: &Client,
    name: &str,
    waiting: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let waited = client.options().timeout;
    let behind = |_| Err(ProjectionError::Behind { name: name.to_owned(), waited }.into());
    timeout(waited, waiting).await.unwrap_or_else(behind)
}

fn cursor_in(saved: Bytes, order: ReadOrder) -> Result<Cursor, ProjectionError> {
    if saved.is_empty() {
        return Ok(Cursor::start(order));
    }
    let cursor = Cursor::decode(saved).ok().filter(|cursor| cursor.order == order);
    cursor
        .ok_or_else(|| invalid("cursor", "is damaged, or of another order; rebuild the projection"))
}

fn invalid(field: &str, problem: &str) -> ProjectionError {
    ReadError::Invalid { field: field.to_owned(), problem: problem.to_owned() }.into()
}

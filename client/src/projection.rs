//! Read models in SQLite or PostgreSQL, whose cursor changes in the same transaction as their tables.
//!
//! A transaction first moves the cursor, on the condition that it is still in its old place. That makes any number of
//! copies safe, and also a commit whose outcome was unknown.

mod aggregates;
mod row;

use std::time::Duration;

use anabranch_core::{Cursor, ReadOrder};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::ReadError;
use crate::event::Event;
use crate::read::{Filter, From};
use crate::subscribe::Message;
pub use aggregates::{AggregateModel, AggregateProjection};
use row::{CHECK, IfKnown, Row, TABLE, decode, encode};

/// Most events in one transaction, and in one look at the events that wait.
const BATCH: usize = 1_000;
/// Time after which a cursor is saved although it has passed no selected event.
const SAVE_IDLE: Duration = Duration::from_secs(10);
/// Pause of a copy that another one has overtaken.
const STAND_BY: Duration = Duration::from_secs(1);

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
}

/// Keeps a [`ReadModel`] up to date. Each event changes it exactly once.
#[derive(Clone)]
#[must_use = "a projection does nothing until it is run"]
pub struct Projection {
    client: Client,
    name: String,
    category: Option<String>,
    filter: Filter,
    order: ReadOrder,
    upcast: bool,
}

impl Client {
    /// Returns a projection of all streams. Its cursor has this name in the table `anabranch_cursors`.
    pub fn projection(&self, name: impl Into<String>) -> Projection {
        Projection {
            client: self.clone(),
            name: name.into(),
            category: None,
            filter: Filter::new(),
            order: ReadOrder::Regional,
            upcast: false,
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

    /// Applies events until the future is dropped. The model is dropped with it, which ends an open transaction.
    ///
    /// # Errors
    /// Those of the model, and those of a subscription. Run it again with a new connection.
    pub async fn run<M: ReadModel>(&self, mut model: M) -> Result<(), M::Error> {
        self.prepare(&mut model, IfKnown::Keep).await?;
        loop {
            self.follow(&mut model).await?;
            sleep(STAND_BY).await;
        }
    }

    /// Empties the read model. A projection that runs then applies all events again.
    ///
    /// # Errors
    /// Those of the model.
    pub async fn rebuild<M: ReadModel>(&self, mut model: M) -> Result<(), M::Error> {
        self.prepare(&mut model, IfKnown::Clear).await
    }

    /// Waits until the read model has all events of the client's [session](Client::session). The projection may run
    /// in another process, but must have run before.
    ///
    /// # Errors
    /// [`ProjectionError::Behind`] after the client's timeout.
    pub async fn wait<M: ReadModel>(&self, model: &mut M) -> Result<(), M::Error> {
        if self.order == ReadOrder::Global {
            return Err(
                invalid("order", "is global, but only the regional order can be awaited").into()
            );
        }
        let session = self.client.session().seen();
        let began = Instant::now();
        let mut pause = Duration::from_millis(2);
        loop {
            let cursor = self.cursor(&self.saved(model).await?)?;
            if cursor.context.covers(&session) {
                return Ok(());
            }
            // The cursor moves only now and then over events that are not selected.
            let read = match &self.category {
                Some(category) => self.client.read_category(category),
                None => self.client.read_all(),
            };
            let read =
                read.filter(self.filter.clone()).upcast(self.upcast).from(From::Cursor(cursor));
            let waiting =
                read.limit(BATCH as u64).collect().await.map_err(ProjectionError::Read)?;
            if waiting.len() < BATCH && !waiting.iter().any(|event| session.covers_dot(&event.dot))
            {
                return Ok(());
            }
            let waited = began.elapsed();
            if waited >= self.client.options().timeout {
                return Err(ProjectionError::Behind { name: self.name.clone(), waited }.into());
            }
            sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(200));
        }
    }

    /// Resets the model if its row is new, or is cleared.
    async fn prepare<M: ReadModel>(&self, model: &mut M, known: IfKnown) -> Result<(), M::Error> {
        let insert = Row::named(&self.name)?.insert(known);
        // In PostgreSQL, this fails if another copy creates the table at the same time.
        if model.query(TABLE).await.is_err() {
            model.query(TABLE).await?;
        }
        model.query("BEGIN").await?;
        if model.query(&insert).await?.is_some() {
            model.reset().await?;
        }
        model.query("COMMIT").await.map(drop)
    }

    /// Applies events until another copy or a rebuild moves the cursor.
    async fn follow<M: ReadModel>(&self, model: &mut M) -> Result<(), M::Error> {
        let mut saved = self.saved(model).await?;
        let mut saved_at = Instant::now();
        let subscribe = match &self.category {
            Some(category) => self.client.subscribe_category(category),
            None => self.client.subscribe_all(),
        };
        let subscribe =
            subscribe.filter(self.filter.clone()).upcast(self.upcast).payloads_required(true);
        let mut subscription = subscribe.from(From::Cursor(self.cursor(&saved)?)).start();
        while let Some(first) = subscription.next().await {
            let mut events = Vec::new();
            let mut next = Some(first);
            while let Some(message) = next {
                if let Message::Event(event) = message.map_err(ProjectionError::Read)? {
                    events.push(event);
                }
                next = (events.len() < BATCH)
                    .then(|| subscription.next().now_or_never())
                    .flatten()
                    .flatten();
            }
            let cursor = subscription.cursor().expect("it began at a cursor");
            let cursor = encode(&cursor.encode());
            if events.is_empty() && (cursor == saved || saved_at.elapsed() < SAVE_IDLE) {
                if self.saved(model).await? != saved {
                    break;
                }
            } else if self.commit(model, &saved, &cursor, &events).await? {
                (saved, saved_at) = (cursor, Instant::now());
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Returns false, and changes nothing, if the cursor is not at `old`.
    async fn commit<M: ReadModel>(
        &self,
        model: &mut M,
        old: &str,
        new: &str,
        events: &[Event],
    ) -> Result<bool, M::Error> {
        let update = Row::named(&self.name)?.update(old, new);
        model.query("BEGIN").await?;
        let is_moved = model.query(&update).await?.is_some();
        if is_moved {
            for event in events {
                model.apply(event).await?;
            }
        }
        model.query(CHECK).await?;
        model.query("COMMIT").await.map(|_| is_moved)
    }

    async fn saved<M: ReadModel>(&self, model: &mut M) -> Result<String, M::Error> {
        let saved = model.query(&Row::named(&self.name)?.select()).await?;
        Ok(saved.ok_or_else(row::missing)?)
    }

    fn cursor(&self, saved: &str) -> Result<Cursor, ProjectionError> {
        if saved.is_empty() {
            return Ok(Cursor::start(self.order));
        }
        let cursor = Cursor::decode(decode(saved)?).ok();
        cursor.filter(|cursor| cursor.order == self.order).ok_or_else(|| {
            invalid("cursor", "is damaged, or of another order; rebuild the projection")
        })
    }
}

fn invalid(field: &str, problem: &str) -> ProjectionError {
    ReadError::Invalid { field: field.to_owned(), problem: problem.to_owned() }.into()
}

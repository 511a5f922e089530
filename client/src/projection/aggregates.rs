//! Read models that follow the changed aggregates of a category.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::row::{self, CHECK, IfKnown, Row, TABLE, decode, encode};
use super::{BATCH, ProjectionError, STAND_BY};
use crate::aggregates::{Change, ChangePage};
use crate::client::Client;
use crate::error::ReadError;

/// Longest wait for a change. A copy then looks whether another one has moved the cursor.
const POLL: Duration = Duration::from_secs(1);
/// Time after which a cursor is saved although no aggregate has changed.
const SAVE_IDLE: Duration = Duration::from_secs(5);

/// Tables in SQLite or PostgreSQL that are computed from aggregates, with a connection of their own.
pub trait AggregateModel: Send {
    /// Error of the database and of your code, such as `anyhow::Error`.
    type Error: From<ProjectionError> + Send;

    /// Does as [`ReadModel::query`](super::ReadModel::query).
    fn query(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send;
    /// Makes the tables exist, and be empty. It runs within a transaction: at the first start, in a rebuild, and when the
    /// tables have events that the store lacks.
    fn reset(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Replaces or removes the rows of these aggregates. It runs within a transaction, which it must not end.
    fn apply(&mut self, changes: &[Change])
    -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Learns that no node has answered. The projection tries again.
    fn interrupted(&mut self, _: &ReadError) {}
}

/// Keeps an [`AggregateModel`] equal to the aggregates of a category.
///
/// If a region fails before it has replicated events that the tables contain, the projection fills them again from the region
/// that answers. It does so in one transaction.
#[derive(Clone)]
#[must_use = "a projection does nothing until it is run"]
pub struct AggregateProjection {
    client: Client,
    name: String,
    category: String,
}

impl Client {
    /// Returns a projection of the aggregates of a category. Its cursor has this name in the table `anabranch_cursors`.
    pub fn aggregate_projection(
        &self,
        name: impl Into<String>,
        category: impl Into<String>,
    ) -> AggregateProjection {
        AggregateProjection { client: self.clone(), name: name.into(), category: category.into() }
    }
}

impl AggregateProjection {
    /// Applies changes until the future is dropped. The model is dropped with it, which ends an open transaction.
    ///
    /// # Errors
    /// Those of the model, and those of [`Changes::page`](crate::Changes::page) that cannot pass. Run it again with a new
    /// connection.
    pub async fn run<M: AggregateModel>(&self, mut model: M) -> Result<(), M::Error> {
        self.prepare(&mut model, IfKnown::Keep).await?;
        loop {
            self.follow(&mut model).await?;
            sleep(STAND_BY).await;
        }
    }

    /// Empties the read model. A projection that runs then applies all aggregates again.
    ///
    /// # Errors
    /// Those of the model.
    pub async fn rebuild<M: AggregateModel>(&self, model: &mut M) -> Result<(), M::Error> {
        self.prepare(model, IfKnown::Clear).await
    }

    /// Does as [`Projection::wait`](super::Projection::wait).
    ///
    /// # Errors
    /// [`ProjectionError::Behind`] after the client's timeout.
    pub async fn wait<M: AggregateModel>(&self, model: &mut M) -> Result<(), M::Error> {
        let began = Instant::now();
        let mut pause = Duration::from_millis(2);
        loop {
            let changes =
                self.client.changes(&self.category).after(decode(&self.saved(model).await?)?);
            if changes.includes_session().await.map_err(ProjectionError::Read)? {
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

    async fn prepare<M: AggregateModel>(
        &self,
        model: &mut M,
        known: IfKnown,
    ) -> Result<(), M::Error> {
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

    /// Applies changes until another copy or a rebuild moves the cursor.
    async fn follow<M: AggregateModel>(&self, model: &mut M) -> Result<(), M::Error> {
        let mut saved = self.saved(model).await?;
        let mut saved_at = Instant::now();
        let mut cursor = decode(&saved)?;
        loop {
            let page = self.next(model, cursor).await?;
            let is_idle = page.changes.is_empty()
                && !page.reset
                && (encode(&page.cursor) == saved || saved_at.elapsed() < SAVE_IDLE);
            if is_idle {
                if self.saved(model).await? != saved {
                    return Ok(());
                }
                cursor = page.cursor;
            } else {
                let Some(committed) = self.commit(model, &saved, page).await? else {
                    return Ok(());
                };
                (saved, saved_at, cursor) = (encode(&committed), Instant::now(), committed);
            }
        }
    }

    /// Applies a page, and returns the new cursor. Returns `None`, and changes nothing, if the cursor is not at `old`.
    async fn commit<M: AggregateModel>(
        &self,
        model: &mut M,
        old: &str,
        mut page: ChangePage,
    ) -> Result<Option<Bytes>, M::Error> {
        let row = Row::named(&self.name)?;
        // Queries see the old rows until all new ones are there. At the start, there are no old ones.
        let replaces = page.reset && !old.is_empty();
        let mut at = old.to_owned();
        model.query("BEGIN").await?;
        loop {
            let next = encode(&page.cursor);
            if model.query(&row.update(&at, &next)).await?.is_none() {
                return model.query("ROLLBACK").await.map(|_| None);
            }
            if page.reset && replaces {
                model.reset().await?;
            }
            model.apply(&page.changes).await?;
            if page.caught_up || !replaces {
                model.query(CHECK).await?;
                return model.query("COMMIT").await.map(|_| Some(page.cursor));
            }
            (at, page) = (next, self.next(model, page.cursor).await?);
        }
    }

    /// Returns the page after a cursor, however long the store is away.
    async fn next<M: AggregateModel>(
        &self,
        model: &mut M,
        cursor: Bytes,
    ) -> Result<ChangePage, M::Error> {
        let changes = self.client.changes(&self.category).after(cursor);
        let changes = changes.limit(BATCH as u32).wait(POLL).restart_if_behind(true);
        loop {
            match changes.clone().page().await {
                Err(error) if error.retryable() => model.interrupted(&error),
                page => return Ok(page.map_err(ProjectionError::Read)?),
            }
            sleep(STAND_BY).await;
        }
    }

    async fn saved<M: AggregateModel>(&self, model: &mut M) -> Result<String, M::Error> {
        let saved = model.query(&Row::named(&self.name)?.select()).await?;
        Ok(saved.ok_or_else(row::missing)?)
    }
}

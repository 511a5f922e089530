//! Read models that follow the changed aggregates of a category.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::row::{Database, IfKnown, Place, Rows, Settings, decode, encode};
use super::status::{Monitor, ProjectionStatus};
use super::{BATCH, LOOK_FIRST, LOOK_MAX, NO_NODE, ProjectionError, STAND_BY, in_time};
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

struct Model<'a, M>(&'a mut M);

impl<M: AggregateModel> Database for Model<'_, M> {
    type Error = M::Error;

    async fn query(&mut self, sql: &str) -> Result<Option<String>, M::Error> {
        self.0.query(sql).await
    }

    async fn reset(&mut self) -> Result<(), M::Error> {
        self.0.reset().await
    }
}

/// Keeps an [`AggregateModel`] equal to the aggregates of a category.
///
/// If a region fails before it has replicated events that the tables contain, the projection fills them again from the region
/// that answers. It does so in one transaction.
#[derive(Clone)]
#[must_use = "a projection does nothing until it is run"]
pub struct AggregateProjection {
    client: Client,
    rows: Settings,
    category: String,
    monitor: Monitor,
}

impl Client {
    /// Returns a projection of the aggregates of a category. Its cursor has this name in the table `anabranch_cursors`.
    pub fn aggregate_projection(
        &self,
        name: impl Into<String>,
        category: impl Into<String>,
    ) -> AggregateProjection {
        AggregateProjection {
            client: self.clone(),
            rows: Settings {
                name: name.into(),
                has_dead_letters: false,
                forgets: false,
                frozen_after: None,
            },
            category: category.into(),
            monitor: Monitor::default(),
        }
    }
}

impl AggregateProjection {
    /// Does as [`Projection::frozen_after`](super::Projection::frozen_after).
    pub fn frozen_after(self, idle: Duration) -> Self {
        Self { rows: Settings { frozen_after: Some(idle), ..self.rows }, ..self }
    }

    /// Applies changes until the future is dropped, or until another projection replaces this one. The model is dropped
    /// with it, which ends an open transaction.
    ///
    /// # Errors
    /// Those of the model, and those of [`Changes::page`](crate::Changes::page) that cannot pass. Run it again with a new
    /// connection.
    pub async fn run<M: AggregateModel>(&self, mut model: M) -> Result<(), M::Error> {
        let mut rows = Rows::new(Model(&mut model), &self.rows)?;
        let following = async {
            rows.prepare(IfKnown::Keep).await?;
            while let Some(place) = rows.place().await? {
                self.follow(&mut rows, place).await?;
                self.monitor.caught_up();
                sleep(STAND_BY).await;
            }
            Ok(())
        };
        self.monitor.report_during(&self.client, (&self.rows.name, &self.category), following).await
    }

    /// Does as [`Projection::status`](super::Projection::status).
    pub fn status(&self) -> ProjectionStatus {
        self.monitor.status()
    }

    /// Sets the problem of the status, until the next page is applied.
    #[doc(hidden)]
    pub fn show_problem(&self, reason: &str) {
        self.monitor.say(reason);
    }

    /// Sets the number of aggregates that the model has left out.
    #[doc(hidden)]
    pub fn count_parked(&self, parked: u64) {
        self.monitor.count_parked(parked);
    }

    /// Keeps reporting the status between two calls of [`run`](Self::run).
    #[doc(hidden)]
    pub async fn report_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.monitor.report_beside(&self.client, (&self.rows.name, &self.category), work).await
    }

    /// Empties the read model. A projection that runs then applies all aggregates again.
    ///
    /// # Errors
    /// Those of the model.
    pub async fn rebuild<M: AggregateModel>(&self, model: &mut M) -> Result<(), M::Error> {
        Rows::new(Model(model), &self.rows)?.prepare(IfKnown::Clear).await
    }

    /// Does as [`Projection::wait`](super::Projection::wait).
    ///
    /// # Errors
    /// [`ProjectionError::Behind`] after the client's timeout.
    pub async fn wait<M: AggregateModel>(&self, model: &mut M) -> Result<(), M::Error> {
        let mut rows = Rows::new(Model(model), &self.rows)?;
        let waiting = async {
            let mut pause = LOOK_FIRST;
            loop {
                let commit = self.monitor.next_commit();
                let cursor = decode(&rows.served().await?.cursor)?;
                let changes = self.client.changes(&self.category).after(cursor);
                if changes.includes_session().await.map_err(ProjectionError::Read)? {
                    return Ok(());
                }
                let _ = timeout(pause, commit).await;
                pause = (pause * 2).min(LOOK_MAX);
            }
        };
        in_time(&self.client, &self.rows.name, waiting).await
    }

    /// Applies changes until another copy or a rebuild moves the cursor.
    async fn follow<M: AggregateModel>(
        &self,
        rows: &mut Rows<'_, Model<'_, M>>,
        mut saved: Place,
    ) -> Result<(), M::Error> {
        let mut saved_at = Instant::now();
        let mut cursor = decode(&saved.cursor)?;
        loop {
            let page = self.next(rows.db.0, cursor).await?;
            let is_last = page.caught_up;
            let is_idle = page.changes.is_empty()
                && !page.reset
                && (encode(&page.cursor) == saved.cursor || saved_at.elapsed() < SAVE_IDLE);
            if is_idle {
                if rows.place().await?.as_ref() != Some(&saved) {
                    return Ok(());
                }
                cursor = page.cursor;
            } else {
                self.monitor.behind();
                let Some(committed) = self.commit(rows, saved, page).await? else { return Ok(()) };
                self.monitor.committed();
                (saved_at, cursor, saved) = (Instant::now(), decode(&committed.cursor)?, committed);
            }
            self.monitor.clear();
            if is_last {
                self.monitor.caught_up();
            }
        }
    }

    /// Applies a page, and returns the new place. Returns `None`, and changes nothing, if the cursor is not `at` the old one.
    async fn commit<M: AggregateModel>(
        &self,
        rows: &mut Rows<'_, Model<'_, M>>,
        mut at: Place,
        mut page: ChangePage,
    ) -> Result<Option<Place>, M::Error> {
        // Queries see the old rows until all new ones are there. At the start, there are no old ones.
        let replaces = page.reset && !at.cursor.is_empty();
        rows.begin().await?;
        loop {
            let next = Place { cursor: encode(&page.cursor), forgotten: None };
            if !rows.advance(&at, &next).await? {
                return Ok(None);
            }
            if page.reset && replaces {
                rows.db.reset().await?;
            }
            rows.db.0.apply(&page.changes).await?;
            if page.caught_up || !replaces {
                return rows.commit().await.map(|()| Some(next));
            }
            (at, page) = (next, self.next(rows.db.0, page.cursor).await?);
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
            self.monitor.say(NO_NODE);
            sleep(STAND_BY).await;
        }
    }
}

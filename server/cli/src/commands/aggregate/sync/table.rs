//! The table with one row for each aggregate.

use std::fmt;

use anabranch_client::{AggregateModel, AggregateProjection, Change, ProjectionError, ReadError};
use anabranch_core::json::Json;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use super::database::is_of_a_value;
use crate::commands::WrongUsage;
use crate::commands::print::clean;

/// Longest name that PostgreSQL keeps whole.
const NAME_BYTES: usize = 63;

/// Name of a table, which means the same with and without quotes.
#[derive(Clone)]
pub(super) struct Name(String);

impl Name {
    pub(super) fn new(name: &str) -> Result<Self, WrongUsage> {
        let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        if is_plain && name.len() <= NAME_BYTES && name != "anabranch_cursors" {
            return Ok(Self(name.to_owned()));
        }
        Err(WrongUsage(format!(
            "{name:?} cannot be the name of the table; give --table a name of up to {NAME_BYTES} small letters, digits and '_'"
        )))
    }

    /// Returns the name of its row in `anabranch_cursors`.
    pub(super) fn of_cursor(&self) -> String {
        format!("aggregates.{}", self.0)
    }
}

/// Writes the name in quotes, because it may be a word of SQL, such as `order`.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0)
    }
}

/// Reason why the table is no longer filled.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Database(#[from] Error),
    #[error(transparent)]
    Projection(#[from] ProjectionError),
    #[error(
        "the table {0} exists, and this command has not created it; choose another one with --table"
    )]
    Foreign(String),
}

/// One connection to the table.
pub(super) struct Table {
    db: Client,
    name: Name,
}

/// An aggregate as the table holds it. The value is JSON.
struct Row<'a> {
    stream: &'a str,
    version: i64,
    value: Option<String>,
}

impl Table {
    pub(super) fn new(db: Client, name: Name) -> Self {
        Self { db, name }
    }

    /// Runs the projection until it fails. A table that is missing gets all aggregates again.
    pub(super) async fn fill(mut self, projection: &AggregateProjection) -> Result<(), Failure> {
        if !self.exists(&self.name.to_string()).await? {
            projection.rebuild(&mut self).await?;
        }
        let cursor =
            format!("SELECT name FROM anabranch_cursors WHERE name = '{}'", self.name.of_cursor());
        if !self.exists("anabranch_cursors").await? || self.query(&cursor).await?.is_none() {
            return Err(Failure::Foreign(self.name.to_string()));
        }
        projection.run(self).await
    }

    async fn exists(&self, table: &str) -> Result<bool, Error> {
        let sql = "SELECT 1 WHERE to_regclass($1) IS NOT NULL";
        Ok(!self.db.query_typed(sql, &[(&table, Type::TEXT)]).await?.is_empty())
    }

    /// Stores rows. Returns the reason, and stores none, if PostgreSQL refuses one of the values.
    async fn store(&self, rows: &[Row<'_>]) -> Result<Option<Error>, Error> {
        let sql = format!(
            "INSERT INTO {} AS stored (stream, version, value) SELECT * FROM unnest($1, $2, $3::jsonb[])
             ON CONFLICT (stream) DO UPDATE SET version = excluded.version, value = excluded.value
             WHERE (stored.version, stored.value) IS DISTINCT FROM (excluded.version, excluded.value)",
            self.name
        );
        let streams = Vec::from_iter(rows.iter().map(|row| row.stream));
        let versions = Vec::from_iter(rows.iter().map(|row| row.version));
        let values = Vec::from_iter(rows.iter().map(|row| row.value.as_deref()));
        self.db.batch_execute("SAVEPOINT stored").await?;
        let columns = [
            (&streams as _, Type::TEXT_ARRAY),
            (&versions as _, Type::INT8_ARRAY),
            (&values as _, Type::TEXT_ARRAY),
        ];
        match self.db.query_typed(&sql, &columns).await {
            Ok(_) => self.db.batch_execute("RELEASE stored").await.map(|()| None),
            Err(error) if is_of_a_value(&error) => self
                .db
                .batch_execute("ROLLBACK TO stored; RELEASE stored")
                .await
                .map(|()| Some(error)),
            Err(error) => Err(error),
        }
    }

    /// Stores one row, without its value if PostgreSQL refuses that.
    async fn store_alone(&self, row: Row<'_>) -> Result<(), Error> {
        let Some(error) = self.store(std::slice::from_ref(&row)).await? else { return Ok(()) };
        let reason = error.as_db_error().map(|refusal| refusal.message()).unwrap_or_default();
        eprintln!(
            "{}",
            clean(&format!(
                "{}: its value is NULL, because jsonb cannot hold it: {reason}",
                row.stream
            ))
        );
        self.store(&[Row { value: None, ..row }]).await?.map_or(Ok(()), Err)
    }
}

impl AggregateModel for Table {
    type Error = Failure;

    async fn query(&mut self, sql: &str) -> Result<Option<String>, Failure> {
        let rows = self.db.query_typed(sql, &[]).await?;
        Ok(rows.first().map(|row| row.try_get(0)).transpose()?)
    }

    /// Keeps the table itself, with the indexes, views and grants that users have added.
    async fn reset(&mut self) -> Result<(), Failure> {
        let name = &self.name;
        let columns = "stream text PRIMARY KEY, version bigint NOT NULL, value jsonb";
        self.db.batch_execute(&format!("CREATE TABLE IF NOT EXISTS {name} ({columns})")).await?;
        if self.db.execute(&format!("DELETE FROM {name}"), &[]).await? > 0 {
            eprintln!("the table has events that the store lacks; replacing all rows");
        }
        Ok(())
    }

    async fn apply(&mut self, changes: &[Change]) -> Result<(), Failure> {
        let gone = changes.iter().filter(|change| change.aggregate.is_none());
        let gone = Vec::from_iter(gone.map(|change| &*change.stream));
        let delete = format!("DELETE FROM {} WHERE stream = ANY($1)", self.name);
        self.db.query_typed(&delete, &[(&gone, Type::TEXT_ARRAY)]).await?;
        let rows = Vec::from_iter(changes.iter().filter_map(|change| {
            let aggregate = change.aggregate.as_ref()?;
            let value = Some(Json::Object(aggregate.value.clone()).to_string());
            Some(Row { stream: &change.stream, version: aggregate.rounded.version.into(), value })
        }));
        if !rows.is_empty() && self.store(&rows).await?.is_some() {
            for row in rows {
                self.store_alone(row).await?;
            }
        }
        Ok(())
    }

    fn interrupted(&mut self, error: &ReadError) {
        eprintln!("{}; trying again", clean(&error.to_string()));
    }
}

//! The table with one row for each aggregate.
//!
//! A cursor is true only of the rows that were written with it. So a second row of `anabranch_cursors` has the table's
//! *fingerprint*: its OID, and whether it has rows. A table that was replaced or emptied no longer fits it.

use std::fmt;
use std::time::Duration;

use anabranch_client::{AggregateModel, AggregateProjection, Change, ProjectionError, ReadError};
use anabranch_core::json::Json;
use tokio::time::Instant;
use tokio_postgres::types::{ToSql, Type};

use super::database::{Connection, DatabaseError as Error, explain, is_of_a_value};
use crate::commands::WrongUsage;
use crate::commands::print::clean;

/// Longest name that PostgreSQL keeps whole.
const NAME_BYTES: usize = 63;
/// Time between two looks at the fingerprint while nothing changes.
const VERIFY_EVERY: Duration = Duration::from_secs(1);

/// Time between two counts of the rows without a value, while there are any.
const COUNT_EVERY: Duration = Duration::from_secs(10);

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

    /// Returns the name of the row with its fingerprint, as a literal of SQL.
    fn of_fingerprint(&self) -> String {
        format!("'fingerprints.{}'", self.0)
    }

    /// Returns an expression for its present fingerprint.
    fn fingerprint(&self) -> String {
        format!("'{self}'::regclass::oid || ' ' || EXISTS (SELECT FROM {self})")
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
    #[error("the table was replaced or emptied")]
    Replaced,
    #[error(
        "the table refuses the row of {stream}; drop or correct the index that does not fit it (its indexes: {indexes})"
    )]
    Refused { stream: String, indexes: String },
}

/// One connection to the table.
pub(super) struct Table {
    db: Connection,
    name: Name,
    projection: AggregateProjection,
    /// True if a row may be without a value, and the time of the next count of such rows.
    has_blanks: bool,
    count_at: Instant,
    /// Time of the next look at the fingerprint. There is none before the table is prepared.
    verify_at: Option<Instant>,
}

/// An aggregate as the table holds it. The value is JSON.
struct Row<'a> {
    stream: &'a str,
    version: i64,
    value: Option<String>,
}

impl Table {
    pub(super) fn new(db: Connection, name: Name, projection: AggregateProjection) -> Self {
        Self { db, name, projection, has_blanks: true, count_at: Instant::now(), verify_at: None }
    }

    /// Runs the projection until it fails. A table that is missing, replaced or emptied gets all aggregates again.
    pub(super) async fn fill(mut self) -> Result<(), Failure> {
        let projection = self.projection.clone();
        let mut is_whole = false;
        if self.exists(&self.name.to_string()).await? {
            let fits =
                if self.exists("anabranch_cursors").await? { self.fits().await? } else { None };
            is_whole = fits.ok_or_else(|| Failure::Foreign(self.name.to_string()))?;
        }
        if !is_whole {
            projection.rebuild(&mut self).await?;
        }
        self.verify_at = Some(Instant::now() + VERIFY_EVERY);
        projection.run(self).await
    }

    /// Compares the table with its saved fingerprint, if there is one. Within a transaction, this also keeps the table from
    /// being dropped or truncated until the end.
    async fn fits(&self) -> Result<Option<bool>, Error> {
        let (present, row) = (self.name.fingerprint(), self.name.of_fingerprint());
        let sql = format!("SELECT cursor = ({present}) FROM anabranch_cursors WHERE name = {row}");
        Ok(self.db.query(&sql, &[]).await?.first().map(|row| row.try_get(0)).transpose()?)
    }

    async fn verify(&mut self) -> Result<(), Failure> {
        self.verify_at = Some(Instant::now() + VERIFY_EVERY);
        if self.fits().await? != Some(true) {
            return Err(Failure::Replaced);
        }
        if self.has_blanks && self.count_at <= Instant::now() {
            self.count_blanks().await?;
        }
        Ok(())
    }

    async fn save_fingerprint(&self) -> Result<(), Failure> {
        let (present, row) = (self.name.fingerprint(), self.name.of_fingerprint());
        let sql = format!(
            "INSERT INTO anabranch_cursors AS saved VALUES ({row}, {present})
             ON CONFLICT (name) DO UPDATE SET cursor = excluded.cursor WHERE saved.cursor <> excluded.cursor"
        );
        Ok(self.db.run(&sql).await?)
    }

    async fn exists(&self, table: &str) -> Result<bool, Error> {
        let sql = "SELECT 1 WHERE to_regclass($1) IS NOT NULL";
        Ok(!self.db.query(sql, &[(&table, Type::TEXT)]).await?.is_empty())
    }

    /// Runs a statement within a savepoint. Returns the reason, and changes nothing, if PostgreSQL refuses a value.
    async fn attempt(
        &self,
        sql: &str,
        values: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Option<Error>, Error> {
        self.db.run("SAVEPOINT stored").await?;
        match self.db.query(sql, values).await {
            Ok(_) => self.db.run("RELEASE stored").await.map(|()| None),
            Err(error) if is_of_a_value(&error) => {
                self.db.run("ROLLBACK TO stored; RELEASE stored").await.map(|()| Some(error))
            }
            Err(error) => Err(error),
        }
    }

    /// Stores rows, or returns the reason why PostgreSQL refuses one of them.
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
        let columns = [
            (&streams as _, Type::TEXT_ARRAY),
            (&versions as _, Type::INT8_ARRAY),
            (&values as _, Type::TEXT_ARRAY),
        ];
        self.attempt(&sql, &columns).await
    }

    /// Stores one row, without its value if `jsonb` itself cannot hold that.
    async fn store_alone(&mut self, mut row: Row<'_>) -> Result<(), Failure> {
        if let Some(error) =
            self.attempt("SELECT $1::jsonb IS NULL", &[(&row.value, Type::TEXT)]).await?
        {
            let line = format!(
                "{}: its value is NULL, because jsonb cannot hold it: {}",
                row.stream,
                explain(error)
            );
            eprintln!("{}", clean(&line));
            row.value = None;
            if !std::mem::replace(&mut self.has_blanks, true) {
                self.count_at = Instant::now();
            }
        }
        let Some(error) = self.store(std::slice::from_ref(&row)).await? else { return Ok(()) };
        // PostgreSQL does not name the index whose expression has failed.
        let sql = format!(
            "SELECT coalesce(string_agg(indexrelid::regclass::text, ', ' ORDER BY indexrelid), 'none') FROM pg_index
             WHERE indrelid = '{}'::regclass AND NOT indisprimary",
            self.name
        );
        let indexes = self.db.query(&sql, &[]).await?[0].try_get(0).map_err(Error::from)?;
        let failure = Failure::Refused { stream: row.stream.to_owned(), indexes };
        // The reason of the database may quote the value, so it is not reported to the store.
        eprintln!("{}", clean(&explain(error).to_string()));
        self.projection.show_problem(&failure.to_string());
        Err(failure)
    }

    /// Counts the rows without a value, for `anabranch workers`.
    async fn count_blanks(&mut self) -> Result<(), Error> {
        let rows = self
            .db
            .query(&format!("SELECT count(*) FROM {} WHERE value IS NULL", self.name), &[])
            .await?;
        let blanks: i64 = rows[0].try_get(0)?;
        self.projection.count_parked(blanks as u64);
        (self.has_blanks, self.count_at) = (blanks > 0, Instant::now() + COUNT_EVERY);
        Ok(())
    }
}

impl AggregateModel for Table {
    type Error = Failure;

    async fn query(&mut self, sql: &str) -> Result<Option<String>, Failure> {
        if self.verify_at.is_some_and(|at| at <= Instant::now()) {
            self.verify().await?;
        }
        let rows = self.db.query(sql, &[]).await?;
        Ok(rows.first().map(|row| row.try_get(0)).transpose().map_err(Error::from)?)
    }

    /// Keeps the table itself, with the indexes, views and grants that users have added.
    async fn reset(&mut self) -> Result<(), Failure> {
        let name = &self.name;
        let columns = "stream text PRIMARY KEY, version bigint NOT NULL, value jsonb";
        self.db.run(&format!("CREATE TABLE IF NOT EXISTS {name} ({columns})")).await?;
        // A table with other columns has taken the name, and must keep its rows.
        self.db.run(&format!("SELECT stream, version, value FROM {name} LIMIT 0")).await?;
        let had_rows =
            !self.db.query(&format!("SELECT FROM {name} LIMIT 1"), &[]).await?.is_empty();
        self.db.run(&format!("DELETE FROM {name}")).await?;
        if had_rows && self.verify_at.is_some() {
            eprintln!("the table has events that the store lacks; replacing all rows");
        }
        self.save_fingerprint().await
    }

    async fn apply(&mut self, changes: &[Change]) -> Result<(), Failure> {
        self.verify().await?;
        let gone = changes.iter().filter(|change| change.aggregate.is_none());
        let gone = Vec::from_iter(gone.map(|change| &*change.stream));
        let delete = format!("DELETE FROM {} WHERE stream = ANY($1)", self.name);
        self.db.query(&delete, &[(&gone, Type::TEXT_ARRAY)]).await?;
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
        self.save_fingerprint().await
    }

    fn interrupted(&mut self, error: &ReadError) {
        eprintln!("{}; trying again", clean(&error.to_string()));
    }
}

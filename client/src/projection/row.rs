//! The rows that a projection keeps for itself: its cursors and its dead letters. All clients share their form.
//!
//! The row `NAME` of `anabranch_cursors` has the cursor in base64, or `>NEW` once the projection NEW has replaced it. The row
//! `NAME:forgotten` has the cursor in the category `$forgotten`. Values stand in the statements, because each driver marks
//! parameters in its own way.

use std::time::Duration;

use anabranch_core::groups::is_name;
use anabranch_core::refusal::WriteLost;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;

use super::{ProjectionError, invalid};
use crate::event::Event;

const CURSORS: &str =
    "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)";
const DEAD_LETTERS: &str = "CREATE TABLE IF NOT EXISTS anabranch_dead_letters (projection TEXT NOT NULL, \
    dot TEXT NOT NULL, stream TEXT NOT NULL, revision BIGINT NOT NULL, type TEXT NOT NULL, error TEXT NOT NULL)";
/// Statement before a commit. After an error that the model has ignored, PostgreSQL refuses it, but would roll a commit
/// back silently.
const CHECK: &str = "SAVEPOINT anabranch";
/// Characters of a text in a dead letter.
const TEXT_MAX: usize = 1_000;

/// The part that both kinds of models share.
pub(super) trait Database: Send {
    type Error: From<ProjectionError> + Send;

    fn query(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send;
    fn reset(&mut self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Treatment of a row that is there already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfKnown {
    Keep,
    Clear,
}

/// Cursors of a projection, as they are stored. Before they stand in a statement, they pass [`decode`] or [`encode`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) cursor: String,
    /// `None` unless the projection follows forgotten subjects.
    pub(super) forgotten: Option<String>,
}

/// Settings of a projection's rows.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) has_dead_letters: bool,
    pub(super) forgets: bool,
    pub(super) frozen_after: Option<Duration>,
}

/// Rows of one projection, over a connection.
pub(super) struct Rows<'a, D> {
    pub(super) db: D,
    of: &'a Settings,
}

impl<'a, D: Database> Rows<'a, D> {
    pub(super) fn new(db: D, of: &'a Settings) -> Result<Self, ProjectionError> {
        checked("name", &of.name).map(|_| Self { db, of })
    }

    /// Resets the model if its row is new, or is cleared.
    pub(super) async fn prepare(&mut self, known: IfKnown) -> Result<(), D::Error> {
        let name = &self.of.name;
        for table in [CURSORS].into_iter().chain(self.of.has_dead_letters.then_some(DEAD_LETTERS)) {
            // In PostgreSQL, this fails if another copy creates the table at the same time.
            if self.db.query(table).await.is_err() {
                self.db.query(table).await?;
            }
        }
        self.begin().await?;
        let is_empty = self.insert(name, "", known).await?;
        if !is_empty && known == IfKnown::Clear {
            self.roll_back().await?;
            return Err(invalid("name", "was replaced; rebuild its successor").into());
        }
        if self.of.forgets {
            self.insert(&format!("{name}:forgotten"), "", known).await?;
        }
        if is_empty && self.of.has_dead_letters {
            let delete = format!("DELETE FROM anabranch_dead_letters WHERE projection = '{name}'");
            self.db.query(&delete).await?;
        }
        if is_empty {
            self.db
                .query(&format!("DELETE FROM anabranch_cursors WHERE name = '{name}:gap'"))
                .await?;
            self.db.reset().await?;
        }
        self.commit().await
    }

    /// Returns true if it has written the cursor. It never overwrites the name of a successor.
    async fn insert(&mut self, row: &str, cursor: &str, known: IfKnown) -> Result<bool, D::Error> {
        let action = match known {
            IfKnown::Keep => "DO NOTHING",
            IfKnown::Clear => {
                "DO UPDATE SET cursor = excluded.cursor WHERE substr(anabranch_cursors.cursor, 1, 1) <> '>'"
            }
        };
        let insert = format!(
            "INSERT INTO anabranch_cursors VALUES ('{row}', '{cursor}') ON CONFLICT (name) {action} RETURNING name"
        );
        Ok(self.db.query(&insert).await?.is_some())
    }

    /// Returns the cursors; `None` if another projection has replaced this one.
    pub(super) async fn place(&mut self) -> Result<Option<Place>, D::Error> {
        let name = &self.of.name;
        let cursor = self.select(name).await?;
        if cursor.starts_with('>') {
            return Ok(None);
        }
        let mut place = Place { cursor, forgotten: None };
        if self.of.forgets {
            place.forgotten = Some(self.select(&format!("{name}:forgotten")).await?);
        }
        place.forgotten.iter().chain([&place.cursor]).try_for_each(|it| decode(it).map(drop))?;
        Ok(Some(place))
    }

    /// Returns the cursors of the tables that serve queries: those of this projection, or of its last successor.
    pub(super) async fn served(&mut self) -> Result<Place, D::Error> {
        let mut names = vec![self.of.name.clone()];
        loop {
            let name = &names[names.len() - 1];
            let cursor = self.select(name).await?;
            let Some(next) = cursor.strip_prefix('>') else {
                let second = format!("{name}:forgotten");
                let forgotten = if self.of.forgets { self.find(&second).await? } else { None };
                return Ok(Place { cursor, forgotten });
            };
            if names.iter().any(|name| name == next) {
                return Err(invalid("name", "is replaced by itself").into());
            }
            names.push(checked("successor", next)?.to_owned());
        }
    }

    /// Records that retention has deleted events before they were applied.
    pub(super) async fn note_gap(&mut self) -> Result<(), D::Error> {
        self.insert(&format!("{}:gap", self.of.name), "", IfKnown::Keep).await.map(drop)
    }

    pub(super) async fn has_gap(&mut self) -> Result<bool, D::Error> {
        Ok(self.find(&format!("{}:gap", self.of.name)).await?.is_some())
    }

    async fn find(&mut self, row: &str) -> Result<Option<String>, D::Error> {
        self.db.query(&format!("SELECT cursor FROM anabranch_cursors WHERE name = '{row}'")).await
    }

    async fn select(&mut self, row: &str) -> Result<String, D::Error> {
        let missing = || invalid("name", "has no row in anabranch_cursors; run the projection");
        Ok(self.find(row).await?.ok_or_else(missing)?)
    }

    pub(super) async fn begin(&mut self) -> Result<(), D::Error> {
        self.db.query("BEGIN").await?;
        if let Some(limit) = self.of.frozen_after {
            let ms = limit.as_millis().max(1);
            self.db.query(&format!("SET LOCAL idle_in_transaction_session_timeout = {ms}")).await?;
        }
        Ok(())
    }

    /// Moves the cursors within a transaction. Unless they are at `old`, it rolls the transaction back and returns false.
    pub(super) async fn advance(&mut self, old: &Place, new: &Place) -> Result<bool, D::Error> {
        let name = &self.of.name;
        let second = old.forgotten.as_ref().zip(new.forgotten.as_ref());
        let mut moves = vec![(name.clone(), (&old.cursor, &new.cursor))];
        moves.extend(second.map(|cursors| (format!("{name}:forgotten"), cursors)));
        for (row, (old, new)) in moves {
            let update = format!(
                "UPDATE anabranch_cursors SET cursor = '{new}' WHERE name = '{row}' AND cursor = '{old}' RETURNING name"
            );
            if self.db.query(&update).await?.is_none() {
                return self.roll_back().await.map(|()| false);
            }
        }
        Ok(true)
    }

    pub(super) async fn commit(&mut self) -> Result<(), D::Error> {
        self.db.query(CHECK).await?;
        self.db.query("COMMIT").await.map(drop)
    }

    pub(super) async fn roll_back(&mut self) -> Result<(), D::Error> {
        self.db.query("ROLLBACK").await.map(drop)
    }

    /// Marks another projection as replaced by this one. Returns false if it is so already.
    pub(super) async fn replace(&mut self, old: &str) -> Result<bool, D::Error> {
        let pointer = format!(">{}", self.of.name);
        if self.insert(checked("replaces", old)?, &pointer, IfKnown::Clear).await? {
            Ok(true)
        } else if self.select(old).await? == pointer {
            Ok(false)
        } else {
            Err(invalid("replaces", "names a projection that another one has replaced").into())
        }
    }

    pub(super) async fn park(&mut self, event: &Event, error: &str) -> Result<(), D::Error> {
        let Event { dot, revision, .. } = event;
        let [stream, kind, error] = [&*event.stream, &event.kind, error].map(literal);
        let insert = format!(
            "INSERT INTO anabranch_dead_letters (projection, dot, stream, revision, type, error) \
             VALUES ('{}', '{dot}', {stream}, {revision}, {kind}, {error})",
            self.of.name
        );
        self.db.query(&insert).await.map(drop)
    }

    /// Empties the errors in a deleted stream, because an error may quote its event.
    pub(super) async fn erase_errors(&mut self, stream: &str) -> Result<(), D::Error> {
        let update = format!(
            "UPDATE anabranch_dead_letters SET error = '' WHERE projection = '{}' AND stream = {}",
            self.of.name,
            literal(stream)
        );
        self.db.query(&update).await.map(drop)
    }

    /// Deletes the dead letters of lost events, which would be parked twice if they came back.
    pub(super) async fn unpark(&mut self, lost: &WriteLost) -> Result<(), D::Error> {
        let origin = format!("{}:", lost.first.origin);
        let (length, first, last) = (origin.len(), lost.first.seq.0, lost.last.0);
        let delete = format!(
            "DELETE FROM anabranch_dead_letters WHERE projection = '{}' AND CASE WHEN substr(dot, 1, {length}) = '{origin}' \
             THEN CAST(substr(dot, {length} + 1) AS BIGINT) END BETWEEN {first} AND {last}",
            self.of.name
        );
        self.db.query(&delete).await.map(drop)
    }

    pub(super) async fn dead_letters(&mut self) -> Result<u64, D::Error> {
        let count = format!(
            "SELECT CAST(count(*) AS TEXT) FROM anabranch_dead_letters WHERE projection = '{}'",
            self.of.name
        );
        Ok(self.db.query(&count).await?.and_then(|count| count.parse().ok()).unwrap_or(0))
    }
}

/// Returns a name that is safe in a statement.
fn checked<'a>(field: &str, name: &'a str) -> Result<&'a str, ProjectionError> {
    if is_name(name) {
        Ok(name)
    } else {
        Err(invalid(field, "must have 1 to 100 letters, digits, '-', '_' or '.'"))
    }
}

/// Returns an expression for a text. PostgreSQL can be set to take a backslash as an escape, so none precedes a quote.
fn literal(text: &str) -> String {
    let text: String = text.chars().take(TEXT_MAX).collect();
    let quoted = text.replace(['\0', '\u{1}'], "?").replace('\\', "\u{1}").replace('\'', "''");
    format!("replace('{quoted}', '\u{1}', substr('\\ ', 1, 1))")
}

pub(super) fn encode(cursor: &[u8]) -> String {
    BASE64_STANDARD.encode(cursor)
}

/// Decodes a saved cursor. Text that passes is safe in a statement.
pub(super) fn decode(saved: &str) -> Result<Bytes, ProjectionError> {
    let decoded = BASE64_STANDARD.decode(saved);
    decoded.map(Bytes::from).map_err(|_| invalid("cursor", "is damaged; rebuild the projection"))
}

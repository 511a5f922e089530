//! The row of a projection in the table of cursors. Names and cursors stand in the statements, because each driver marks
//! parameters in its own way.

use anabranch_core::groups::is_name;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;

use super::{ProjectionError, invalid};

pub(super) const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)";
/// Statement before a commit. After an error that the model has ignored, PostgreSQL refuses it, but would roll a commit
/// back silently.
pub(super) const CHECK: &str = "SAVEPOINT anabranch";

/// Treatment of a row that is there already.
#[derive(Clone, Copy)]
pub(super) enum IfKnown {
    Keep,
    Clear,
}

/// Name that is safe in a statement.
pub(super) struct Row<'a>(&'a str);

impl<'a> Row<'a> {
    pub(super) fn named(name: &'a str) -> Result<Self, ProjectionError> {
        if is_name(name) {
            Ok(Self(name))
        } else {
            Err(invalid("name", "must have 1 to 100 letters, digits, '-', '_' or '.'"))
        }
    }

    /// Returns a statement that has a result if the cursor is at the start afterwards, and was put there by it.
    pub(super) fn insert(&self, known: IfKnown) -> String {
        let action = match known {
            IfKnown::Keep => "DO NOTHING",
            IfKnown::Clear => "DO UPDATE SET cursor = ''",
        };
        format!(
            "INSERT INTO anabranch_cursors VALUES ('{}', '') ON CONFLICT (name) {action} RETURNING name",
            self.0
        )
    }

    /// Returns a statement that has a result if the cursor was at `old`. Both cursors must have passed [`decode`] or [`encode`].
    pub(super) fn update(&self, old: &str, new: &str) -> String {
        format!(
            "UPDATE anabranch_cursors SET cursor = '{new}' WHERE name = '{}' AND cursor = '{old}' RETURNING name",
            self.0
        )
    }

    pub(super) fn select(&self) -> String {
        format!("SELECT cursor FROM anabranch_cursors WHERE name = '{}'", self.0)
    }
}

pub(super) fn missing() -> ProjectionError {
    invalid("name", "has no row in anabranch_cursors; run the projection")
}

pub(super) fn encode(cursor: &[u8]) -> String {
    BASE64_STANDARD.encode(cursor)
}

/// Decodes a saved cursor. Text that passes is safe in a statement.
pub(super) fn decode(saved: &str) -> Result<Bytes, ProjectionError> {
    let decoded = BASE64_STANDARD.decode(saved);
    decoded.map(Bytes::from).map_err(|_| invalid("cursor", "is damaged; rebuild the projection"))
}

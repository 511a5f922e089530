//! The refusal of a region that lacks payloads, or may not hold them.
//!
//! Programs match [`Refusal`] exhaustively, so within a process this is a [`Refusal::NotNow`] whose text has all its
//! facts. The protocol has fields for them. Clients of release 0.3.0 read the text, so it cannot change.

use super::{Invalid, Refusal};
use crate::event::Holders;

const FIELD: &str = "residency";
const BEFORE_STREAM: &str = "this region does not hold the payloads of ";
const BEFORE_HOLDERS: &str = "; ask one of their holders: ";

/// Payloads that a residency rule keeps in other regions. Read or append there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{BEFORE_STREAM}{stream}{BEFORE_HOLDERS}{holders}")]
pub struct Withheld {
    /// Their stream or category.
    pub stream: String,
    /// Regions that hold them.
    pub holders: Holders,
}

impl Withheld {
    /// Reads the parts of an [`Invalid`], if it is such a refusal.
    pub fn read(field: &str, problem: &str) -> Option<Self> {
        let facts = problem.strip_prefix(BEFORE_STREAM).filter(|_| field == FIELD)?;
        let (stream, holders) = facts.rsplit_once(BEFORE_HOLDERS)?;
        Some(Self { stream: stream.to_owned(), holders: holders.parse().ok()? })
    }
}

impl From<Withheld> for Invalid {
    fn from(withheld: Withheld) -> Self {
        Self::new(FIELD, withheld.to_string(), 0, 0)
    }
}

impl From<Withheld> for Refusal {
    fn from(withheld: Withheld) -> Self {
        Self::NotNow(withheld.into())
    }
}

impl Refusal {
    /// Returns the holders to ask, if a residency rule is the reason.
    pub fn withheld(&self) -> Option<Withheld> {
        let Self::NotNow(Invalid { field, problem, .. }) = self else { return None };
        Withheld::read(field, problem)
    }
}

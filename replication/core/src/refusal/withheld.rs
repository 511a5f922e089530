//! The refusal of a region that lacks payloads, or may not hold them.

use crate::event::Holders;

/// Payloads that a residency rule keeps in other regions. Read or append there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this region does not hold the payloads of {stream}; ask one of their holders: {holders}")]
pub struct Withheld {
    /// Their stream or category.
    pub stream: String,
    /// Regions that hold them.
    pub holders: Holders,
}

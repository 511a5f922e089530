//! Formats: the levels by which releases differ in what they store, send and apply (docs/adr/0037-upgrades.md).

use std::fmt;

/// Level of everything that nodes must understand alike. A node reads all formats up to its newest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u8);

impl Format {
    /// Format of a log that holds no `Finalize`: one of release 0.2.0 or older, or one that was just born.
    pub const BASE: Self = Self(2);
    /// Oldest format in which this release writes events, and which every peer must read.
    pub const FLOOR: Self = Self(5);
    /// First format in which a check needs a home or a policy, and in which readers get one copy of a retried event.
    pub const SAFE_DEFAULTS: Self = Self(6);
    /// Newest format that this release reads.
    pub const NEWEST: Self = Self(6);

    /// Checks that a node which `reads` formats up to that one understands this one.
    ///
    /// # Errors
    /// [`TooNew`].
    pub fn check_readable(self, reads: Self) -> Result<(), TooNew> {
        if self <= reads { Ok(()) } else { Err(TooNew { format: self, reads }) }
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::BASE
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Error: a log has a format that this node does not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the installation is finalized at format {format}, but this node reads formats up to {reads}; start it with a \
     newer release (docs/deploy/upgrading.md)"
)]
pub struct TooNew {
    /// Format of the log.
    pub format: Format,
    /// Newest format that the node reads.
    pub reads: Format,
}

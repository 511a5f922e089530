//! Formats: the levels by which releases differ in what they store, send and apply (docs/adr/0037-upgrades.md).

use std::fmt;

/// Level of everything that nodes must understand alike. A node reads all formats up to its newest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u8);

impl Format {
    /// Format of release 0.2.0. A log begins with it, and a node that announces nothing reads no later one.
    pub const BASE: Self = Self(2);
    /// Newest format that this release reads.
    pub const NEWEST: Self = Self(3);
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

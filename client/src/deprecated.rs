//! Names of release 0.1.
#![allow(deprecated)]

use crate::{DefinitionStatus, Expect, RetryKey, WrongRevision};

/// Former name of [`RetryKey`].
#[deprecated(note = "use `RetryKey`")]
pub type Ticket = RetryKey;

/// Former name of [`DefinitionStatus`].
#[deprecated(note = "use `DefinitionStatus`")]
pub type Standing = DefinitionStatus;

/// Former shape of [`WrongRevision`], from which it can be made.
#[deprecated(note = "use `WrongRevision`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// Name of the stream.
    pub stream: String,
    /// Condition that does not hold.
    pub expected: Expect,
    /// Revision of the stream's last event; `None` if the stream has none.
    pub actual: Option<u64>,
}

impl From<WrongRevision> for Conflict {
    fn from(WrongRevision { expectation, actual }: WrongRevision) -> Self {
        Self { stream: expectation.stream, expected: expectation.expected, actual }
    }
}

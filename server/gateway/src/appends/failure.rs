//! Appends that were not acknowledged, as every protocol learns of them.

use std::time::Duration;

use anabranch_base::admission::Full;
use anabranch_core::Refusal;
use anabranch_core::refusal::Invalid;

use super::admit::Appended;
use crate::shards::NoShard;

/// An append that was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failed {
    /// The reason.
    pub error: Box<AppendError>,
    /// Address of the leader, if it is known. The caller does well to go there next time.
    pub leader: Option<String>,
}

/// Reasons why an append was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// It is refused: nothing was written.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// It was written long ago or never, and the region cannot tell any more. Nothing was written now.
    #[error(
        "it was appended long ago or never, and this region cannot tell any more: requests up to Unix \
         millisecond {until_unix_ms} are not all remembered; read the streams to see"
    )]
    Forgotten {
        /// Of the requests up to here, some are forgotten.
        until_unix_ms: u64,
    },
    /// It was written, but in fewer regions than asked for.
    #[error("held by {reached} of the {wanted} regions asked for")]
    RegionsShort {
        /// Regions asked for.
        wanted: u32,
        /// Regions known to hold it.
        reached: u32,
        /// The append, which stays written.
        appended: Box<Appended>,
    },
    /// It was written, but it takes something away, and is not in force yet.
    #[error("{why}")]
    Unconfirmed {
        /// Regions that are missing.
        why: anabranch_core::refusal::Unconfirmed,
        /// The append, which stays written.
        appended: Box<Appended>,
    },
    /// It may have been written. Retry with the same producer sequence or event ids.
    #[error("{why}")]
    Unknown {
        /// The kind of silence.
        doubt: Doubt,
        /// Time that was waited for an answer.
        waited: Duration,
        /// The event that left it unknown, in words.
        why: String,
    },
}

/// Kinds of silence that leave the outcome of an append unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// There was no answer in time.
    Late,
    /// The node or region that was asked is gone.
    Lost,
}

impl AppendError {
    /// Leaves the outcome unknown, as there was no answer in time.
    pub(crate) fn late(why: impl Into<String>, waited: Duration) -> Self {
        Self::Unknown { doubt: Doubt::Late, waited, why: why.into() }
    }
    /// Leaves the outcome unknown, as the node or region that was asked is gone.
    pub(crate) fn lost(why: impl Into<String>, waited: Duration) -> Self {
        Self::Unknown { doubt: Doubt::Lost, waited, why: why.into() }
    }
}

impl From<AppendError> for Failed {
    fn from(error: AppendError) -> Self {
        Self { error: Box::new(error), leader: None }
    }
}
impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Self {
        AppendError::Refused(refusal).into()
    }
}
impl From<Invalid> for Failed {
    fn from(invalid: Invalid) -> Self {
        Refusal::Invalid(invalid).into()
    }
}
impl From<NoShard> for Failed {
    fn from(error: NoShard) -> Self {
        Invalid::from(error).into()
    }
}
impl From<Full> for Failed {
    fn from(full: Full) -> Self {
        Refusal::from(full).into()
    }
}

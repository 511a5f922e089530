//! Both ends of a session, as machines that own no socket, clock or task.
//!
//! The [`puller`] opens the session with a hello and then sends wants. It sorts and checks the events
//! that arrive, and hands them on. The [`server`] remembers for each wanted origin which event is next,
//! and sends more as its log grows. The [`pulse`] tells whether the other side is still there.

pub mod puller;
pub mod pulse;
pub mod server;
#[cfg(test)]
pub(crate) mod testing;
mod told;

use std::time::Duration;

use anabranch_core::format::TooNew;
use anabranch_core::{DecodeError, Origin, RegionName, Seq, ShardId};

use crate::block::BlockError;
use crate::frame::{Hello, WIRE_VERSION};

/// Most origins that one session sends.
pub const WANTS_MAX: usize = 1_024;

/// Reason why a session cannot continue. The other side or the network caused it.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The other side speaks another version of the wire.
    #[error("remote speaks wire version {theirs}, this node speaks {ours}")]
    Version {
        /// Version of the other side.
        theirs: u16,
        /// Version of this node.
        ours: u16,
    },
    /// The log of the other side has a format that this node does not read.
    #[error(transparent)]
    Format(#[from] TooNew),
    /// The other side belongs to another installation.
    #[error("remote belongs to cluster {theirs:?}, this node belongs to {ours:?}")]
    Cluster {
        /// Cluster of the other side.
        theirs: String,
        /// Cluster of this node.
        ours: String,
    },
    /// The other side does not belong to the region that its certificate or our configuration names.
    #[error("remote says it is region {theirs}, expected {expected}")]
    Region {
        /// Region in its hello, log or digest.
        theirs: RegionName,
        /// Region in its certificate.
        expected: RegionName,
    },
    /// The other side talks about another shard.
    #[error("remote talks about shard {theirs}, but this connection is about shard {ours}")]
    Shard {
        /// Shard of the other side.
        theirs: ShardId,
        /// Shard of this session.
        ours: ShardId,
    },
    /// A frame came too early, or from the wrong side.
    #[error("remote broke the protocol: {frame}")]
    OutOfPlace {
        /// Kind of the frame.
        frame: &'static str,
    },
    /// The bytes are not a frame.
    #[error("read a frame")]
    Frame(#[source] DecodeError),
    /// A bundle is malformed or was changed on its way.
    #[error("batch of {origin} at {at} is damaged")]
    Bundle {
        /// Origin of the wanted events.
        origin: Origin,
        /// Next number that was expected.
        at: Seq,
        /// Problem with the bundle.
        source: DecodeError,
    },
    /// A block is malformed or was changed on its way.
    #[error("read a block")]
    Block(#[from] BlockError),
    /// A bundle does not answer its want.
    #[error("wanted events of {wanted} from {next}, but got a batch of {found} at {first}")]
    Mismatch {
        /// Origin that was wanted.
        wanted: Origin,
        /// Next number that was wanted.
        next: Seq,
        /// Origin of the bundle that came.
        found: Origin,
        /// First number of that bundle.
        first: Seq,
    },
    /// The previous chain hash in a bundle is not the hash of the bundle before.
    #[error("batch of {origin} at {first} does not follow the batch before it: its history forks")]
    Fork {
        /// Origin of the bundle.
        origin: Origin,
        /// First number of the bundle.
        first: Seq,
    },
    /// Later events came, but the next ones did not.
    #[error("events of {origin} from {next} on are missing, but later ones arrived")]
    Gap {
        /// Origin of the events.
        origin: Origin,
        /// Next number that was expected.
        next: Seq,
    },
    /// Nothing came for longer than several heartbeats.
    #[error("remote has been silent for {waited:.1?}")]
    Silent {
        /// Time without any message.
        waited: Duration,
    },
    /// The other side wants more origins than a session sends.
    #[error("remote wants more than {max} origins")]
    TooManyWants {
        /// Most origins that a session sends.
        max: usize,
    },
}

impl SessionError {
    /// Returns true if the received events themselves are wrong. Retrying will not help then; a person
    /// must look.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Bundle { .. } | Self::Block(_) | Self::Mismatch { .. } | Self::Fork { .. }
        )
    }
}

/// Checks the other side's hello against ours, and against the region in its certificate.
///
/// # Errors
/// The first difference that is found.
pub fn check_hello(
    ours: &Hello,
    theirs: &Hello,
    certified: &RegionName,
) -> Result<(), SessionError> {
    if theirs.version != WIRE_VERSION {
        return Err(SessionError::Version { theirs: theirs.version, ours: WIRE_VERSION });
    }
    if theirs.cluster != ours.cluster {
        let theirs = theirs.cluster.clone();
        let ours = ours.cluster.clone();
        return Err(SessionError::Cluster { theirs, ours });
    }
    if theirs.shard != ours.shard {
        return Err(SessionError::Shard { theirs: theirs.shard, ours: ours.shard });
    }
    let region = |theirs: &RegionName| SessionError::Region {
        theirs: theirs.clone(),
        expected: certified.clone(),
    };
    if theirs.region != *certified {
        return Err(region(&theirs.region));
    }
    match &theirs.origin {
        Some(origin) if origin.region != *certified => Err(region(&origin.region)),
        Some(origin) if origin.shard != ours.shard => {
            Err(SessionError::Shard { theirs: origin.shard, ours: ours.shard })
        }
        _ => Ok(()),
    }
}

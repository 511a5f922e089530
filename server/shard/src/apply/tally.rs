//! Plain counts of a shard, from the start of the process. Metrics read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anabranch_core::region::Outcome;
use anabranch_core::{Command, Durations};
use anabranch_raft::{ProposeError, Proposed};

/// Counts of the events that this node has written as the leader, and of those that it has read for callers.
#[derive(Debug, Default)]
pub struct Tally {
    /// Time from proposing a command until it is on the disks of a quorum, and applied here.
    pub commits: Durations,
    /// Events that clients appended in this region.
    pub appended: Written,
    /// Events that were imported from other regions.
    pub imported: Written,
    read: AtomicU64,
    pub(crate) forgeries: AtomicU64,
    pub(crate) deleted_bytes: AtomicU64,
    pub(crate) applied_bytes: AtomicU64,
    pub(crate) purges: AtomicU64,
    pub(crate) installs: AtomicU64,
    pub(crate) repairs: AtomicU64,
    /// Repairs that may have changed a segment, including those that have failed.
    pub(crate) rewrites: AtomicU64,
}

/// Counts of events that were written.
#[derive(Debug, Default)]
pub struct Written {
    events: AtomicU64,
    bytes: AtomicU64,
}

/// Size of a command that was proposed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    is_import: bool,
    events: u64,
    bytes: u64,
}

impl Size {
    /// Returns the size of a command that has `bytes` bytes.
    pub(crate) fn of(command: &Command, bytes: usize) -> Self {
        let (is_import, events) = match command {
            Command::Local { placed, .. } => (false, placed.revisions.len() as u64),
            Command::Import { bundles, .. } => {
                (true, bundles.iter().map(|placed| placed.revisions.len() as u64).sum())
            }
            Command::Genesis { .. }
            | Command::Close { .. }
            | Command::Renew { .. }
            | Command::Sign { .. }
            | Command::Adopt { .. }
            | Command::Finalize { .. } => (false, 0),
        };
        Self { is_import, events, bytes: bytes as u64 }
    }
}

impl Tally {
    /// Counts a command that took `took`, if it was accepted.
    pub(crate) fn landed(
        &self,
        size: Size,
        took: Duration,
        result: &Result<Proposed, ProposeError>,
    ) {
        if !matches!(result, Ok(Proposed { outcome: Outcome::Accepted, .. })) {
            return;
        }
        self.commits.count(took);
        if size.events > 0 {
            let written = if size.is_import { &self.imported } else { &self.appended };
            written.events.fetch_add(size.events, Ordering::Relaxed);
            written.bytes.fetch_add(size.bytes, Ordering::Relaxed);
        }
    }

    /// Counts events that were read for a caller.
    pub fn read(&self, events: usize) {
        self.read.fetch_add(events as u64, Ordering::Relaxed);
    }

    /// Returns the bytes of the commands that this node has applied since its start.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of times that this node has purged its log.
    pub fn purges(&self) -> u64 {
        self.purges.load(Ordering::Relaxed)
    }

    /// Returns the number of snapshots that this node has taken from others.
    pub fn snapshots_installed(&self) -> u64 {
        self.installs.load(Ordering::Relaxed)
    }

    /// Returns the number of damaged segments that were repaired while this node ran.
    pub fn repairs(&self) -> u64 {
        self.repairs.load(Ordering::Relaxed)
    }

    /// Returns the number of wrong signatures that other regions have sent.
    pub fn forgeries(&self) -> u64 {
        self.forgeries.load(Ordering::Relaxed)
    }

    /// Returns the number of events that were read for callers.
    pub fn events_read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }
}

impl Written {
    /// Returns the number of events.
    pub fn events(&self) -> u64 {
        self.events.load(Ordering::Relaxed)
    }

    /// Returns the bytes that these events take in the log.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

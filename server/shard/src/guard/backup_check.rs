//! The result of comparing a log with its scheduled backup (ADR 0007).
//!
//! A backup holds only committed entries. So a log that lacks some of them was rolled back, or began anew.

use std::sync::Arc;

use anabranch_core::{Dot, Origin, Refusal, Seq};

use super::fitness::Forgetful;
use crate::Shard;

/// State of the comparison on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum BackupCheck {
    /// No result yet. Appends wait.
    Pending,
    /// Nothing speaks against the log: it continues the backup, there is none, or the store cannot be read.
    #[default]
    Passed,
    /// The backup has entries that the log lacks. Appends are refused.
    Ahead(Arc<BackupAhead>),
}

/// Proof that a log has lost entries which its backup holds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the backup in {place} is ahead of this region's log: its disks were rolled back to an older copy or lost, \
     or a copy of them has written there. The region does not write, since it could use event numbers twice; \
     keep its disks, and compare them with the backup (docs/runbooks/region-set-back.md)"
)]
pub struct BackupAhead {
    /// Log that was compared.
    pub log: Origin,
    /// Address of the backup.
    pub place: String,
    /// Last event that the region had written by the end of the backup, if that is known.
    pub last: Option<Dot>,
}

impl BackupAhead {
    /// Returns true if another region holds all the events, so that a renewal gives up none of them.
    pub(crate) fn is_covered_by(&self, other: &Forgetful) -> bool {
        self.last.as_ref().is_some_and(|last| {
            last.seq == Seq(0) || (last.origin == other.origin && last.seq <= other.theirs)
        })
    }

    /// Returns the refusal of an append to a log whose last own event is `ours`.
    pub(crate) fn refusal(&self, ours: Seq) -> Refusal {
        let region = self.log.region.clone();
        let theirs = self.last.as_ref().map_or(0, |last| last.seq.0);
        Refusal::Forgetful { region, theirs, ours: ours.0, why: self.to_string() }
    }
}

impl Shard {
    /// Returns the state of the comparison of this log with its backup.
    pub fn backup_check(&self) -> BackupCheck {
        let own = self.region(|region| region.origin().cloned());
        self.inner.evidence.backup_check(own.as_ref())
    }

    /// Lets appends go on, unless there is a result already. Returns false in that case.
    pub fn end_wait_for_backup(&self) -> bool {
        self.inner.evidence.end_wait_for_backup()
    }

    /// Sets the result of a comparison.
    pub fn set_backup_check(&self, check: BackupCheck) {
        self.inner.evidence.set_backup_check(check);
    }
}

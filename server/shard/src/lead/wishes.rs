//! Wishes of an operator, until the shard's leader carries them out.

use std::sync::atomic::{AtomicBool, Ordering};

use anabranch_core::Format;
use anabranch_core::atlas::members::Change;
use parking_lot::Mutex;

/// Wishes that wait.
#[derive(Debug, Default)]
pub(crate) struct Wishes {
    /// Latest ballot that an operator needs. A newer one replaces it.
    ballot: Mutex<Option<Ballot>>,
    /// True if the log is to get a secret.
    secret: AtomicBool,
    /// Format to finalize.
    format: Mutex<Option<Format>>,
}

/// Ballot to open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ballot {
    /// Change that the operator wants. `None` withdraws what this region asked for before, unless a region
    /// has proposed it already.
    pub wish: Option<Change>,
    /// Number of changes when the wish was checked. After another change, it has to be checked again.
    pub after: u32,
    /// Words of the operator, if this region is to decide without the only other member.
    pub alone: Option<String>,
}

impl Wishes {
    pub(crate) fn put(&self, ballot: Ballot) {
        *self.ballot.lock() = Some(ballot);
    }
    pub(crate) fn take(&self) -> Option<Ballot> {
        self.ballot.lock().take()
    }
    pub(crate) fn put_format(&self, format: Format) {
        *self.format.lock() = Some(format);
    }
    pub(crate) fn take_format(&self) -> Option<Format> {
        self.format.lock().take()
    }
    pub(crate) fn put_secret(&self) {
        self.secret.store(true, Ordering::Relaxed);
    }
    pub(crate) fn take_secret(&self) -> bool {
        self.secret.swap(false, Ordering::Relaxed)
    }
}

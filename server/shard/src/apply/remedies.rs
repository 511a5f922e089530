//! Remedies for the lost objects of the archive. They wait here for the leader's next turn (ADR 0051).

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::Command;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The replacement of a lost part.
pub(crate) enum Remedy {
    /// Its own commands, from the backup.
    Copy(Vec<Command>),
    /// A gap, because an operator has given its events up.
    Gap(Box<Command>),
}

/// Knowledge of a node about its lost parts, by the ids of their objects.
#[derive(Default)]
pub(crate) struct LostParts {
    remedies: Mutex<BTreeMap<u128, Remedy>>,
    pub(crate) not_in_backup: Mutex<BTreeSet<u128>>,
    /// Parts whose events the backup has only together with some that may have been purged since.
    pub(crate) only_restorable: Mutex<BTreeSet<u128>>,
    /// Notified of each new remedy.
    pub(crate) added: Notify,
}

impl LostParts {
    pub(crate) fn add(&self, id: u128, remedy: Remedy) {
        self.remedies.lock().insert(id, remedy);
        self.added.notify_one();
    }

    pub(crate) fn has_remedies(&self) -> bool {
        !self.remedies.lock().is_empty()
    }

    pub(crate) fn take(&self) -> BTreeMap<u128, Remedy> {
        std::mem::take(&mut self.remedies.lock())
    }
}

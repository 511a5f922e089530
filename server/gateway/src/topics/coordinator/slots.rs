//! Ledgers in the coordinator's memory, each behind a lock of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::{Open, Trouble};

/// Largest number of ledgers of one kind.
const SLOTS_MAX: usize = 16_384;
/// Time without a request after which a ledger is dropped.
const IDLE: Duration = Duration::from_secs(120);

type Slot<T> = Arc<tokio::sync::Mutex<Option<Open<T>>>>;

pub(super) struct Slots<T>(Mutex<Table<T>>);

struct Table<T> {
    /// Slots with the times of their last requests.
    slots: BTreeMap<String, (Slot<T>, Instant)>,
    tidied: Option<Instant>,
}

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Self(Mutex::new(Table { slots: BTreeMap::new(), tidied: None }))
    }
}

impl<T> Slots<T> {
    /// Waits for the turn at a ledger. Also returns a time since which nobody has asked for it.
    pub(super) async fn lock(
        &self,
        id: &str,
    ) -> Result<(OwnedMutexGuard<Option<Open<T>>>, Instant), Trouble> {
        let (slot, quiet_since) = self.slot(id)?;
        Ok((slot.lock_owned().await, quiet_since))
    }

    fn slot(&self, id: &str) -> Result<(Slot<T>, Instant), Trouble> {
        let now = Instant::now();
        let Table { slots, tidied } = &mut *self.0.lock();
        if tidied.is_none_or(|tidied| tidied + IDLE / 4 <= now) {
            slots.retain(|_, (slot, asked)| now < *asked + IDLE || Arc::strong_count(slot) > 1);
            *tidied = Some(now);
        }
        if slots.len() >= SLOTS_MAX && !slots.contains_key(id) {
            return Err(Trouble::Busy);
        }
        let (slot, asked) = slots
            .entry(id.to_owned())
            .or_insert_with(|| (Slot::default(), now.checked_sub(IDLE).unwrap_or(now)));
        Ok((Arc::clone(slot), std::mem::replace(asked, now)))
    }
}

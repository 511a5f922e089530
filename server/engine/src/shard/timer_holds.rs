//! The holds on timers, as a shard's log has them, and the timers that are overdue.

use anabranch_core::timer::holds::{Holds, STREAM};
use anabranch_log::store::StoreError;
use anabranch_views::read::revisions;
use anabranch_views::timers::Place;

use super::Shard;

/// Number of overdue timers at which counting stops.
const OVERDUE_MAX: usize = 100_000;

impl Shard {
    /// Returns the number of records, and the holds that follow from them. Waits for the disk if a record is new.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn timer_holds(&self) -> Result<(u64, Holds), StoreError> {
        let records = self.state().region(|region| revisions(region, STREAM));
        let (mut read, mut holds) = self.known_timer_holds();
        while read < records
            && let Some(placed) = self.state().store().read_revision(STREAM, read)?
        {
            holds.take(placed.stamp(), &placed.event.kind, &placed.event.payload);
            read += 1;
        }
        *self.inner.timer_holds.lock() = Some((read, holds.clone()));
        Ok((read, holds))
    }

    /// Returns the last result of [`timer_holds`](Self::timer_holds), without waiting.
    pub fn known_timer_holds(&self) -> (u64, Holds) {
        self.inner.timer_holds.lock().clone().unwrap_or_default()
    }

    /// Returns the holds for a status, which must not wait for the archive. Only the first read can need that.
    pub fn shown_timer_holds(&self) -> Holds {
        let is_quick = self.archived_bytes() == 0 || self.inner.timer_holds.lock().is_some();
        let read = is_quick.then(|| self.timer_holds().ok()).flatten();
        read.unwrap_or_else(|| self.known_timer_holds()).1
    }

    /// Counts the timers that are due, up to [`OVERDUE_MAX`]. May wait for the disk.
    pub fn overdue_timers(&self, now_ms: u64) -> u64 {
        let first_due_ms = self.timers().summary().borrow().first_due_ms;
        if first_due_ms.is_none_or(|due_ms| now_ms < due_ms) {
            return 0;
        }
        let mut next = Place::default();
        let mut count = 0;
        while count < OVERDUE_MAX {
            let page = self.timers().by_due(next, 1_000).unwrap_or_default();
            let due = page.partition_point(|place| place.due_ms <= now_ms);
            count += due;
            match page.last() {
                Some(last) if due == page.len() => next = last.next(),
                _ => break,
            }
        }
        count as u64
    }
}

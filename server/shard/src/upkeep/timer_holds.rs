//! The holds on timers, as a shard's log has them, and the timers that wait or are overdue.

use anabranch_base::env::blocking;
use anabranch_core::Region;
use anabranch_core::timer::holds::{Holds, STREAM};
use anabranch_log::store::StoreError;
use anabranch_views::read::revisions;
use anabranch_views::timers::{self, Place, Timer};
use tokio::time::{Instant, timeout_at};

use crate::Shard;

/// Number of overdue timers at which counting stops.
const OVERDUE_MAX: usize = 100_000;
/// Number of timers that are looked at in one read.
const PAGE: usize = 1_000;

impl Shard {
    /// Returns the number of records, and the holds that follow from them. Waits for the disk if a record is new.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn timer_holds(&self) -> Result<(u64, Holds), StoreError> {
        let records = self.region(|region| revisions(region, STREAM));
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
            let page = self.timers().by_due(next, PAGE).unwrap_or_default();
            let due = page.partition_point(|place| place.due_ms <= now_ms);
            count += due;
            match page.last() {
                Some(last) if due == page.len() => next = last.next(),
                _ => break,
            }
        }
        count as u64
    }

    /// Returns true if a timer waits in a stream that `is_meant`, and `None` if this node cannot tell by the deadline.
    pub async fn has_waiting_timer(
        &self,
        deadline: Instant,
        is_meant: impl Fn(&Region, &str) -> bool,
    ) -> Option<bool> {
        let search = async {
            self.timers().reached(self.region(Region::position)).await;
            let mut next = Some(Place::default());
            while let Some(first) = next {
                let shard = self.clone();
                let (page, last) = blocking(move || shard.timers_from(first)).await?;
                let waits = |region: &Region, timer: &Timer| {
                    revisions(region, &timer.records) == 1 && is_meant(region, timer.name().0)
                };
                if self.region(|region| page.iter().any(|timer| waits(region, timer))) {
                    return Some(true);
                }
                next = last.map(Place::next);
            }
            Some(false)
        };
        timeout_at(deadline, search).await.ok().flatten()
    }

    /// Returns a page of timers and its last place, or `None` if one cannot be read. Waits for the disk.
    fn timers_from(&self, first: Place) -> Option<(Vec<Timer>, Option<Place>)> {
        let places = self.timers().by_due(first, PAGE).ok()?;
        let positions = Vec::from_iter(places.iter().map(|place| place.position));
        let (found, failed) = timers::read(self.state().store(), &positions);
        failed.is_none().then(|| (found, places.last().copied()))
    }
}

//! Committed offsets of records that were lost with their home, or in a restore. Most clients do not check them, so they
//! move back to the cut.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::class::Home;
use anabranch_core::kafka::group::{Offset, Offsets};
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::{Code, category_of, partition_stream};
use anabranch_log::index::Direction;
use anabranch_views::read::revisions;

use super::Topics;
use super::epochs::{FIRST, after, before, current, deletions};
use super::metadata::Partition;
use super::partition::unreadable;
use super::restores::Restores;

impl Topics {
    /// Returns the newest epoch in which a client can have reached an offset. `None` leaves it to the time of the commit.
    ///
    /// `asked` has the answers of the writers that this request has already waited for.
    pub(super) async fn epoch_of_commit(
        self: &Arc<Self>,
        partition: &Partition,
        next: i64,
        asked: &mut Vec<(Option<Home>, bool)>,
    ) -> Result<Option<i32>, Code> {
        let epoch = self.epoch(partition);
        if epoch == FIRST && matches!(partition, Partition::Category(..)) {
            return Ok(None);
        }
        if self.has_reached(partition, next).await? {
            return Ok(Some(epoch));
        }
        let deletions = self.deletions(partition);
        let first = FIRST.saturating_add(deletions);
        let home = self.home_of(partition);
        if asked.iter().all(|(known, _)| *known != home) {
            let is_current = self.catch_up().await
                && (self.epoch(partition) == first || self.await_written(partition).await);
            asked.push((home.clone(), is_current));
        }
        if !asked.contains(&(home, true)) {
            return Err(Code::CoordinatorNotAvailable);
        }
        let epoch = self.epoch(partition);
        if self.has_reached(partition, next).await? {
            return Ok(Some(epoch));
        }
        Ok(self.region(|region| before(region, deletions, epoch)).pop().or(Some(first)))
    }

    async fn has_reached(self: &Arc<Self>, partition: &Partition, next: i64) -> Result<bool, Code> {
        let end = match partition {
            Partition::Log(_) => self.end(partition),
            Partition::Category(..) => {
                let (kafka, partition) = (Arc::clone(self), partition.clone());
                blocking(move || kafka.end(&partition)).await
            }
        };
        let end = end.map_err(|_| Code::CoordinatorLoadInProgress)?;
        Ok(u64::try_from(next).map_or(0, |next| self.jumps(partition).revision(next)) <= end)
    }

    /// Returns true if a topic of these offsets may have been cut, or was deleted before.
    pub(super) fn has_epochs(&self, offsets: &Offsets) -> bool {
        offsets.keys().any(|topic| self.life(topic) > 0)
            || self.region(|region| after(region.membership().decided()) > FIRST)
    }

    /// Moves offsets of lost records back. Fails while a cut that may concern one is not known yet. May wait for the disk.
    pub(super) fn rewind(&self, offsets: &mut Offsets) -> Result<(), Code> {
        for (topic, partitions) in offsets {
            let Ok(category) = category_of(topic) else { continue };
            let is_log = self.region(|region| log_partitions(region, &category)).is_some();
            for (nth, offset) in partitions {
                let nth = nth.cast_unsigned();
                let cut = if is_log {
                    let stream = self.region(|region| partition_stream(region, &category, nth));
                    let jumps = self.jumps(&Partition::Log(stream.clone()));
                    let next = u64::try_from(offset.next).map_or(0, |next| jumps.revision(next));
                    if jumps.end(next).cast_signed() < offset.next
                        && offset.next < jumps.offset(next).cast_signed()
                    {
                        offset.next = jumps.end(next).cast_signed();
                    }
                    self.cut_in_log(&stream, offset, next)?
                        .filter(|cut| *cut < next)
                        .map(|cut| jumps.end(cut))
                } else {
                    let by_time = || self.region(Restores::of).epoch_at(offset.asked_ms);
                    let epoch = offset.epoch.or(offset.asked_epoch).unwrap_or_else(by_time);
                    self.cut(&Partition::Category(category.clone(), nth as usize), epoch)?
                };
                offset.next = cut.map_or(offset.next, |cut| cut.cast_signed().min(offset.next));
            }
        }
        Ok(())
    }

    /// Returns the end of an offset's epoch. Without an epoch, as from 0.2.0, the time of the commit tells: the client cannot
    /// have read a record that was written later.
    fn cut_in_log(&self, stream: &str, offset: &Offset, next: u64) -> Result<Option<u64>, Code> {
        let state = self.state();
        if state.region(|region| {
            next > revisions(region, stream)
                && current(region, stream) - deletions(region, stream)
                    < after(region.membership().decided())
        }) {
            return Err(Code::CoordinatorLoadInProgress);
        }
        let partition = Partition::Log(stream.to_owned());
        if let Some(epoch) = offset.epoch.or(offset.asked_epoch) {
            return self.cut(&partition, epoch);
        }
        let mut earliest = None;
        for epoch in state
            .region(|region| before(region, deletions(region, stream), current(region, stream)))
            .into_iter()
            .rev()
        {
            let Some(cut) = self.cut(&partition, epoch)? else { continue };
            if cut < state.region(|region| revisions(region, stream)) {
                let first = state.store().read_applied(stream, cut, Direction::Forward, 1, 1);
                if first
                    .map_err(unreadable)?
                    .iter()
                    .any(|one| one.stamp().unix_ms() <= offset.asked_ms)
                {
                    break;
                }
            }
            earliest = Some(cut);
        }
        Ok(earliest)
    }
}

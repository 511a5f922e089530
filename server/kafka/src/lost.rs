//! Committed offsets of records that were lost with their home. Most clients do not check them, so they move back to the cut.

use anabranch_core::kafka::group::{Offset, Offsets};
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::{Code, category_of, partition_stream};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_views::read::revisions;

use super::Kafka;
use super::epochs::{FIRST, after, current};
use super::partition::unreadable;
use super::topics::Partition;

impl Kafka {
    /// Returns the newest epoch in which a client can have reached an offset, if this node can tell.
    pub(super) fn epoch_of_commit(&self, partition: &Partition, next: i64) -> Option<i32> {
        let Partition::Log(stream) = partition else { return None };
        let raft = self.gateway().shard_of_access().raft();
        let is_ready = raft.leadership().borrow().ready;
        let leads = is_ready && raft.is_in_touch();
        let own = self.gateway().identity().region();
        self.state().region(|region| {
            let epoch = current(region, stream);
            if next <= revisions(region, stream).cast_signed() || (leads && epoch == FIRST) {
                return Some(epoch);
            }
            // The home's leader knows that the present epoch has no such offset.
            let is_home = region.homes().of(stream).is_some_and(|home| home.region == *own);
            (leads && is_home).then_some(epoch - 1)
        })
    }

    /// Returns true if any log topic may have been cut.
    pub(super) fn has_epochs(&self) -> bool {
        self.state().region(|region| after(region.membership().decided()) > FIRST)
    }

    /// Moves offsets of lost records back. Fails while a cut that may concern one is not known yet. May wait for the disk.
    pub(super) fn rewind(&self, offsets: &mut Offsets) -> Result<(), Code> {
        for (topic, partitions) in offsets {
            let Ok(category) = category_of(topic) else { continue };
            if self.state().region(|region| log_partitions(region, &category)).is_none() {
                continue;
            }
            for (nth, offset) in partitions {
                let stream = partition_stream(&category, nth.cast_unsigned());
                if self.state().region(|region| {
                    offset.next > revisions(region, &stream).cast_signed()
                        && current(region, &stream) < after(region.membership().decided())
                }) {
                    return Err(Code::CoordinatorLoadInProgress);
                }
                if let Some(cut) = self.cut_for(&stream, offset).map_err(unreadable)? {
                    offset.next = cut.cast_signed().min(offset.next);
                }
            }
        }
        Ok(())
    }

    /// Returns the end of an offset's epoch. Without an epoch, as from 0.2.0, the time of the commit tells: the client cannot
    /// have read a record that was written later.
    fn cut_for(&self, stream: &str, offset: &Offset) -> Result<Option<u64>, StoreError> {
        if let Some(epoch) = offset.epoch.or(offset.asked_epoch) {
            return self.cut(stream, epoch);
        }
        let state = self.state();
        let mut earliest = None;
        for epoch in (FIRST..state.region(|region| current(region, stream))).rev() {
            let Some(cut) = self.cut(stream, epoch)? else { continue };
            if cut < state.region(|region| revisions(region, stream)) {
                let first = state.store().read_applied(stream, cut, Direction::Forward, 1, 1)?;
                if first.iter().any(|one| one.stamp().unix_ms() <= offset.asked_ms) {
                    break;
                }
            }
            earliest = Some(cut);
        }
        Ok(earliest)
    }
}

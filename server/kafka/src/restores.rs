//! Leader epochs of category topics. These serve only final events, so only the restore of an installation can cut them.
//!
//! A restore ends all incarnations. So an event's stamp tells on which side of it the event is.

use anabranch_core::atlas::members::Change;
use anabranch_core::kafka::Code;
use anabranch_core::region::Region;
use anabranch_core::{Context, Stamp};

use super::Kafka;
use super::epochs::{FIRST, after};
use super::topics::Partition;

/// The time of each restore, and the epoch that it began.
pub(super) struct Restores(Vec<(Stamp, i32)>);

impl Restores {
    pub(super) fn of(region: &Region) -> Self {
        let changes = region.membership().decided();
        let all = changes
            .iter()
            .enumerate()
            .filter(|(_, one)| matches!(one.what, Change::Restore { .. }));
        Self(all.map(|(nth, one)| (one.stamp, after(&changes[..=nth]))).collect())
    }

    /// Returns the epoch of an event with this stamp.
    pub(super) fn epoch_at(&self, stamp: Stamp) -> i32 {
        self.0.iter().rfind(|(at, _)| *at <= stamp).map_or(FIRST, |(_, epoch)| *epoch)
    }

    /// Returns the epoch of new events.
    pub(super) fn epoch(&self) -> i32 {
        self.0.last().map_or(FIRST, |(_, epoch)| *epoch)
    }
}

impl Kafka {
    /// Returns the offset after the last record of an epoch, if a restore has ended it. May wait for the disk.
    pub(super) fn restored_end(
        &self,
        partition: &Partition,
        epoch: i32,
    ) -> Result<Option<u64>, Code> {
        let Restores(all) = self.state().region(Restores::of);
        let Some(&(restored, _)) = all.iter().find(|(_, began)| *began > epoch) else {
            return Ok(None);
        };
        let mut kept = Context::new();
        self.state().region(|region| {
            for (origin, head) in region.heads().filter(|(_, head)| head.stamp < restored) {
                kept.advance(origin, head.seq);
            }
        });
        if !self.offsets.has_counted(&kept) {
            return Err(Code::NotLeaderOrFollower);
        }
        let mut open = 0..self.end(partition)?;
        while !open.is_empty() {
            let probe = open.start.midpoint(open.end);
            let first = self.page(partition, probe, 1)?.swap_remove(0);
            let is_later = first.is_some_and(|one| one.stamp() >= restored);
            open = if is_later { open.start..probe } else { probe + 1..open.end };
        }
        Ok(Some(open.end))
    }
}

//! Leader epochs of category topics. These serve only final events, so only the restore of an installation can cut them.
//!
//! Events that were not final in the backup may have other offsets afterwards. So they belong to the new epoch.

use anabranch_core::atlas::members::Change;
use anabranch_core::kafka::{Code, Shape, topic_stream};
use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, Event};

use super::Topics;
use super::epochs::{FIRST, begun};
use super::metadata::Partition;

/// All restores, oldest first.
pub(super) struct Restores(Vec<Restore>);

struct Restore {
    unix_ms: u64,
    /// Events that have kept their offsets.
    kept: Context,
    /// Epoch that it began.
    epoch: i32,
}

impl Restores {
    pub(super) fn of(region: &Region) -> Self {
        let all = begun(region.membership().decided())
            .filter(|(one, _)| matches!(one.what, Change::Restore { .. }))
            .map(|(one, epoch)| Restore {
                unix_ms: one.stamp.unix_ms(),
                kept: region.kept_by(one),
                epoch,
            });
        Self(all.collect())
    }

    /// Returns the epoch of an event.
    pub(super) fn epoch_of(&self, dot: &Dot) -> i32 {
        self.0.iter().rfind(|one| !one.kept.covers_dot(dot)).map_or(FIRST, |one| one.epoch)
    }

    /// Returns the epoch that was the newest at a time.
    pub(super) fn epoch_at(&self, unix_ms: u64) -> i32 {
        self.0.iter().rfind(|one| one.unix_ms < unix_ms).map_or(FIRST, |one| one.epoch)
    }

    /// Returns the epoch of new events.
    pub(super) fn epoch(&self) -> i32 {
        self.0.last().map_or(FIRST, |one| one.epoch)
    }
}

/// Returns the events that let the offsets jump in the log topics whose home is this restored region.
/// Other topics jump when their homes are taken over.
pub(crate) fn jumps_after_restore(region: &Region) -> Vec<Event> {
    let epoch = Restores::of(region).epoch().cast_unsigned();
    let is_here = |name: &str| {
        let home = region.homes().of(&topic_stream(name));
        home.zip(region.origin()).is_some_and(|(home, own)| home.region == own.region)
    };
    let names = region.homes().categories().map(|(name, _)| name).filter(|name| is_here(name));
    names.filter_map(|name| Shape::jump(region, name, epoch)).collect()
}

impl Topics {
    /// Returns the offset after the last record of an epoch, if a restore has ended it. May wait for the disk.
    pub(super) fn restored_end(
        &self,
        partition: &Partition,
        epoch: i32,
    ) -> Result<Option<u64>, Code> {
        let Restores(all) = self.region(Restores::of);
        let Some(Restore { kept, .. }) = all.iter().find(|one| one.epoch > epoch) else {
            return Ok(None);
        };
        if !self.offsets.has_counted(kept) {
            return Err(Code::NotLeaderOrFollower);
        }
        let mut open = self.first(partition)?..self.end(partition)?;
        // If the epoch has ended among deleted records, the next record counts as its end.
        let mut end = open.end;
        while !open.is_empty() {
            let probe = open.start.midpoint(open.end);
            match self.first_event(partition, probe..open.end)? {
                Some((offset, one)) if kept.covers_dot(&one.dot()) => open.start = offset + 1,
                later => {
                    end = later.map_or(end, |(offset, _)| offset);
                    open.end = probe;
                }
            }
        }
        Ok(Some(end))
    }
}

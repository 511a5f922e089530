//! Leader epochs, by which a consumer learns that its last records were lost with their home (KIP-320).
//!
//! Only a seal or a restore can cut a log topic. So each of them begins an epoch, and a record has the epoch that its writer
//! knew. That follows from the record's context: it is the same in every region, and is not stored. Category topics count
//! only [`restores`](super::restores).
//!
//! Each deletion of a log topic adds 1 to all its epochs. So a consumer of the deleted topic begins the new one at its start.

use std::sync::Arc;

use anabranch_core::atlas::members::{Change, Decided, Status};
use anabranch_core::event::category;
use anabranch_core::kafka::Code;
use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, RegionName, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_views::read::revisions;

use super::by_topic::{
    ByTopic, {self},
};
use super::metadata::Partition;
use super::partition::unreadable;
use super::restores::Restores;
use super::{Session, Topics};

/// Value for an epoch that is not known.
pub const NO_EPOCH: i32 = -1;
/// Epoch of a new installation. Some clients send 0 if they know none.
pub const FIRST: i32 = 1;
/// End of an epoch in which another region may have written more. No offset is beyond it.
const OPEN: i64 = i64::MAX;

/// Returns the changes that begin an epoch, each with that epoch.
///
/// A backup does not know the epochs that were used after it. So a restore takes its time in seconds, which fits until 2092.
pub(super) fn begun(changes: &[Decided]) -> impl Iterator<Item = (&Decided, i32)> {
    let mut epoch = FIRST;
    changes.iter().filter_map(move |one| {
        let least = match one.what {
            Change::Seal { .. } => 0,
            Change::Restore { .. } => (one.stamp.unix_ms() - Stamp::ZERO.unix_ms()) / 1_000,
            _ => return None,
        };
        epoch = epoch.saturating_add(1).max(least.try_into().unwrap_or(FIRST));
        Some((one, epoch))
    })
}

/// Returns the epoch that these changes lead to.
pub(super) fn after(changes: &[Decided]) -> i32 {
    begun(changes).last().map_or(FIRST, |(_, epoch)| epoch)
}

/// Returns the number of times that the topic of a stream was deleted.
pub(super) fn deletions(region: &Region, stream: &str) -> i32 {
    region.retention().topic(category(stream)).life.cast_signed()
}

/// Returns the epochs below `end` that this history has after so many deletions, oldest first.
pub(super) fn before(region: &Region, deletions: i32, end: i32) -> Vec<i32> {
    let later = begun(region.membership().decided()).map(|(_, epoch)| epoch);
    [FIRST]
        .into_iter()
        .chain(later)
        .map(|epoch| epoch.saturating_add(deletions))
        .filter(|epoch| *epoch < end)
        .collect()
}

/// Returns true if an epoch is of a history that a restore or a deletion has discarded.
fn is_discarded(region: &Region, deletions: i32, epoch: i32) -> bool {
    let epoch = epoch.saturating_sub(deletions);
    let next = begun(region.membership().decided()).find(|(_, known)| *known >= epoch);
    epoch < FIRST || (epoch > FIRST && next.is_some_and(|(_, known)| known > epoch))
}

/// Returns the epoch of a stream. The seal of its home counts only once all surviving records are here.
pub(super) fn current(region: &Region, stream: &str) -> i32 {
    let members = region.membership();
    let is_unsettled = |home: &&RegionName| {
        members.status(home) == Some(Status::Sealed) && !region.is_settled(home)
    };
    let home = region.homes().of(stream).map(|home| &home.region).filter(is_unsettled);
    let changes = members.decided();
    let seal = changes.iter().rposition(|one| Some(one.what.region()) == home);
    after(&changes[..seal.unwrap_or(changes.len())]).saturating_add(deletions(region, stream))
}

impl Session {
    /// Returns the offset at which an epoch has ended, for each partition with its known epoch and the wanted one.
    pub async fn ends_of_epochs(
        &self,
        asked: ByTopic<(Option<i32>, i32)>,
    ) -> ByTopic<Result<(i32, i64), Code>> {
        let kafka = Arc::clone(&self.kafka);
        let is_current = kafka.catch_up().await;
        let asked = by_topic::map(asked, |topic, partition, (known, epoch)| {
            let partition = self.readable(topic, partition)?;
            kafka.check_epoch(&partition, known)?;
            if is_current { Ok((partition, epoch)) } else { Err(Code::NotLeaderOrFollower) }
        });
        let search = move |_: &_| {
            by_topic::map(asked, |_, _, asked| {
                asked.and_then(|(partition, epoch)| Ok((epoch, kafka.end_of(&partition, epoch)?)))
            })
        };
        self.pass.account.long_work(search).await
    }
}

impl Topics {
    /// Returns the present epoch of a partition.
    pub(super) fn epoch(&self, partition: &Partition) -> i32 {
        self.region(|region| match partition {
            Partition::Log(stream) => current(region, stream),
            Partition::Category(..) => Restores::of(region).epoch(),
        })
    }

    /// Returns the number that deletions have added to the epochs of a partition.
    pub(super) fn deletions(&self, partition: &Partition) -> i32 {
        let Partition::Log(stream) = partition else { return 0 };
        self.region(|region| deletions(region, stream))
    }

    /// Returns the epoch in which an event was written.
    pub(super) fn epoch_of(&self, one: &PlacedEvent) -> i32 {
        self.epoch_known_to(&one.event.stream, &one.held())
    }

    fn epoch_known_to(&self, stream: &str, held: &Context) -> i32 {
        self.region(|region| {
            let members = region.membership();
            after(&members.decided()[..members.known_to(held) as usize])
                .saturating_add(deletions(region, stream))
        })
    }

    /// Refuses a client that knows an older epoch, so that it checks its offset. A newer one comes from a region that is further.
    pub(super) fn check_epoch(
        &self,
        partition: &Partition,
        known: Option<i32>,
    ) -> Result<(), Code> {
        let is_old = known.is_some_and(|known| known < self.epoch(partition));
        if is_old { Err(Code::FencedLeaderEpoch) } else { Ok(()) }
    }

    fn end_of(&self, partition: &Partition, epoch: i32) -> Result<i64, Code> {
        let own = self.gateway().identity().region();
        let at_home = self.region(|region| {
            let Partition::Log(stream) = partition else { return None };
            region.homes().of(stream).filter(|home| home.region == *own)?;
            Some(revisions(region, stream))
        });
        let cut = self.cut(partition, epoch.max(FIRST))?;
        Ok(cut.or(at_home).map_or(OPEN, |end| self.jumps(partition).end(end).cast_signed()))
    }

    /// Returns the offset after the last record of an epoch, unless more of them can arrive. May wait for the disk.
    pub(super) fn cut(&self, partition: &Partition, epoch: i32) -> Result<Option<u64>, Code> {
        let deletions = self.deletions(partition);
        // That history may have left this one at any record, for example with an older backup.
        if self.region(|region| is_discarded(region, deletions, epoch)) {
            return self.first(partition).map(Some);
        }
        match partition {
            Partition::Log(stream) => self.cut_of_log(stream, epoch).map_err(unreadable),
            Partition::Category(..) => self.restored_end(partition, epoch),
        }
    }

    fn cut_of_log(&self, stream: &str, epoch: i32) -> Result<Option<u64>, StoreError> {
        let known = self.region(|region| {
            let home =
                &region.homes().of(stream).filter(|_| epoch < current(region, stream))?.region;
            let newest = region.frontier().iter().filter(|(origin, _)| origin.region == *home);
            let newest = newest.map(|(origin, seq)| Dot { origin: origin.clone(), seq });
            Some((revisions(region, stream), region.is_settled(home), Vec::from_iter(newest)))
        });
        let Some((end, is_settled, newest_of_home)) = known else { return Ok(None) };
        let store = self.state().store();
        let is_later = |one: PlacedEvent| self.epoch_of(&one) > epoch;
        // The search begins at the end, because old records may be in an archive.
        let mut open = 0..end;
        let mut step = 1_u64;
        while !open.is_empty() {
            let probe = open.end.saturating_sub(step).max(open.start.midpoint(open.end));
            // Purged records count for the epoch of the record before them.
            let found = store.read_applied(stream, probe, Direction::Backward, 1, 1)?;
            open = if found.into_iter().any(is_later) {
                open.start..probe
            } else {
                probe + 1..open.end
            };
            step = step.saturating_mul(2);
        }
        if open.end < end || is_settled {
            return Ok(Some(open.end));
        }
        for Dot { origin, seq } in newest_of_home {
            // A gap has the context of its last event.
            for slice in store.read_origin(&origin, seq, 1)?.iter().take(1) {
                let mut held = slice.bundle().header().context.clone();
                held.advance(&origin, seq);
                if self.epoch_known_to(stream, &held) > epoch {
                    return Ok(Some(end));
                }
            }
        }
        Ok(None)
    }
}

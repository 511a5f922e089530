//! Turns the events of a partition into batches. All of this may wait for the disk.
//!
//! A bundle can have events of many partitions. Only the wanted ones are decoded, and the partitions of a fetch share the
//! work of finding them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use anabranch_core::Dot;
use anabranch_core::bundle::Outline;
use anabranch_core::kafka::kind::adds_partition;
use anabranch_core::kafka::{Code, HOLE};
use anabranch_log::store::{BundleRef, BundleSlice};

use super::Topics;
use super::batch::Batches;
use super::metadata::Partition;
use super::partition::{Pick, damaged, unreadable};
use super::record::record_of;
use super::restores::Restores;
use crate::reads::reading::{Plain, payload};

/// Number of look-ups that one read of a partition makes at most, and of the events that it passes.
const LOOK_UPS: usize = 64;
const EVENTS: usize = 32 * 1024;
/// Bytes of records from which ending with a whole bundle is worth a shorter answer.
const LARGE_BYTES: usize = 64 * 1024;
/// Bytes of the bundles that a fetch keeps for its other partitions.
const KEPT_BYTES: usize = 8 * 1024 * 1024;

/// Bytes that a partition may add to an answer.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// Bytes after which no more bundles are looked up. So partitions that share bundles advance together.
    pub(super) enough: usize,
    pub(super) limit: usize,
    /// True if the answer has no record yet. Its first one may exceed the limit.
    pub(super) is_first: bool,
}

/// Records that were found in a partition.
pub(super) struct Found {
    /// Offset after the last one that was looked at.
    pub(super) next: u64,
    pub(super) batches: Batches,
    /// True if the next record would exceed the limit.
    pub(super) is_full: bool,
}

/// Reason why the events of a bundle were not all taken.
enum Stop {
    Full,
    /// The event at the next offset is not where it seemed to be.
    OtherStream,
    /// The next record is withheld. The fetch that begins there is refused.
    Withheld,
}

/// Reads of one fetch.
pub(super) struct Reading<'a> {
    kafka: &'a Topics,
    /// Outlines by the positions of their bundles. A purge can shorten a bundle.
    outlines: BTreeMap<(u64, u64), Outline>,
    kept_bytes: usize,
}

impl<'a> Reading<'a> {
    pub(super) fn new(kafka: &'a Topics) -> Self {
        Self { kafka, outlines: BTreeMap::new(), kept_bytes: 0 }
    }

    /// Reads records at these offsets. If it meets only holes, the next call goes on behind them.
    pub(super) fn read(
        &mut self,
        partition: &Partition,
        open: Range<u64>,
        room: Room,
    ) -> Result<Found, Code> {
        let place = (partition.clone(), open.start);
        let next = self.kafka.holes.of(&place).unwrap_or(open.start);
        let mut found = Found { next, batches: Batches::default(), is_full: false };
        let mut tried = None;
        let mut passed = 0;
        'look_ups: for _ in 0..LOOK_UPS {
            if found.next >= open.end || found.batches.bytes() >= room.enough || passed >= EVENTS {
                break;
            }
            let before = found.batches.bytes();
            let bytes = room.enough - before;
            // The quick way cannot pass purged events, or those of a stream with the same hash.
            let (picks, end) = if tried.replace(found.next) == Some(found.next) {
                self.exact_picks(partition, found.next..open.end, bytes)?
            } else {
                self.quick_picks(partition, found.next, bytes)?
            };
            if let Some(pick) = picks.first().filter(|_| before == 0) {
                // A buffer that grows is copied, into pages that the kernel must clear first.
                let each = pick.bytes() / pick.events.len().max(1);
                let all = each.saturating_mul((open.end - found.next) as usize);
                let picked: usize = picks.iter().map(Pick::bytes).sum();
                found.batches.reserve(all.min(room.enough.saturating_add(picked)).min(room.limit));
            }
            for mut pick in picks {
                pick.events.retain(|(offset, _)| *offset < open.end);
                passed += pick.events.len();
                match self.take(partition, &pick, room, &mut found)? {
                    Some(Stop::Full) => {
                        found.is_full = true;
                        break 'look_ups;
                    }
                    Some(Stop::OtherStream) => continue 'look_ups,
                    Some(Stop::Withheld) => break 'look_ups,
                    None => {}
                }
            }
            found.next = end.min(open.end);
            // The next bundles are probably as large. One that fits only in part is searched again by the next fetch.
            let added = found.batches.bytes() - before;
            if added >= LARGE_BYTES && found.batches.bytes() + added > room.limit {
                break;
            }
        }
        if found.batches.records == 0 && found.next > open.start {
            self.kafka.holes.keep(place, found.next);
        }
        Ok(found)
    }

    /// Returns the next events, and the offset after them.
    fn quick_picks(
        &self,
        partition: &Partition,
        offset: u64,
        bytes: usize,
    ) -> Result<(Vec<Pick>, u64), Code> {
        let stream = match partition {
            Partition::Log(stream) => stream,
            Partition::Category(category, nth) => {
                return self.kafka.picks_of_category(category, *nth, offset, bytes);
            }
        };
        let slices =
            self.kafka.state().store().likely_slices(stream, offset).map_err(unreadable)?;
        let end = offset + slices.iter().map(BundleSlice::len).sum::<usize>() as u64;
        let pick = |slice: BundleSlice| Pick {
            events: slice.revisions().iter().copied().zip(slice.range.clone()).collect(),
            source: slice.source,
        };
        Ok((slices.into_iter().map(pick).collect(), end))
    }

    fn exact_picks(
        &self,
        partition: &Partition,
        open: Range<u64>,
        bytes: usize,
    ) -> Result<(Vec<Pick>, u64), Code> {
        let page = self.kafka.page(partition, open, bytes)?;
        let bundles = page
            .events
            .chunk_by(|(_, one), (_, other)| key_of(&one.source) == key_of(&other.source));
        let picks = bundles.map(|events| Pick {
            source: events[0].1.source.clone(),
            events: events
                .iter()
                .map(|(offset, one)| (*offset, (one.position - one.source.position) as usize))
                .collect(),
        });
        Ok((picks.collect(), page.end))
    }

    fn outline(&mut self, source: &BundleRef) -> Result<&Outline, Code> {
        if self.kept_bytes > KEPT_BYTES {
            *self = Self::new(self.kafka);
        }
        Ok(match self.outlines.entry(key_of(source)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                self.kept_bytes += source.bundle().encoded().len();
                place.insert(source.bundle().outline().map_err(damaged(source))?)
            }
        })
    }

    fn take(
        &mut self,
        partition: &Partition,
        pick: &Pick,
        room: Room,
        found: &mut Found,
    ) -> Result<Option<Stop>, Code> {
        let kafka = self.kafka;
        let Pick { source, events } = pick;
        let bundle = source.bundle();
        let outline = self.outline(source)?;
        let Found { next, batches, .. } = found;
        // A bundle has one epoch.
        let mut epoch = None;
        let mut before = None;
        for &(offset, nth) in events {
            *next = offset;
            let event = outline.event(nth, before.as_ref()).map_err(damaged(source))?;
            before = Some(event);
            let is_record = match partition {
                Partition::Log(stream) if event.stream != stream => {
                    return Ok(Some(Stop::OtherStream));
                }
                Partition::Log(_) => event.kind != HOLE,
                Partition::Category(..) => !adds_partition(event.stream, event.kind),
            };
            if is_record
                && let Some(plain) =
                    payload(kafka.state(), bundle, &event, partition.order()).map_err(unreadable)?
            {
                let value = match &plain {
                    Plain::AsStored => Some(event.payload),
                    Plain::Decrypted(payload) => Some(&**payload),
                    Plain::Forgotten => None,
                    Plain::Withheld(_) if batches.records > 0 => return Ok(Some(Stop::Withheld)),
                    Plain::Withheld(holders) => {
                        return Err(kafka.refuse_fetch(partition, offset, holders));
                    }
                };
                let epoch = *epoch.get_or_insert_with(|| match partition {
                    Partition::Log(_) => kafka.epoch_of(&source.keep(&event)),
                    Partition::Category(..) => {
                        let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                        kafka.region(Restores::of).epoch_of(&dot)
                    }
                });
                let limit =
                    if room.is_first && batches.records == 0 { usize::MAX } else { room.limit };
                if !batches.try_push(offset, epoch, &record_of(bundle, &event, value), limit) {
                    return Ok(Some(Stop::Full));
                }
            }
            *next += 1;
        }
        Ok(None)
    }
}

fn key_of(bundle: &BundleRef) -> (u64, u64) {
    (bundle.position, bundle.end_position())
}

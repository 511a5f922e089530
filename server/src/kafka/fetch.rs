//! Fetching records from this node's log, and finding offsets.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::Code;
use anabranch_core::region::Region;
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use tokio::time::{Instant, sleep_until};

use super::Kafka;
use super::batch::{self, Record};
use super::connection::Session;
use super::record::record_of;
use super::topics::Partition;
use super::wire::{self, ByTopic, In, Out, Read};
use crate::env::blocking;
use crate::keys::plain;
use crate::views::offsets::NotBuilt;
use crate::views::read::{first_kept, first_kept_in, is_deleted, revisions};

const MAY_FETCH: [Verb; 2] = [Verb::Read, Verb::Consume];
/// Bytes of records in an answer. One record always fits.
const ANSWER_BYTES: usize = 4 * 1024 * 1024;
/// Longest wait for records.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Number of pages of a partition that one fetch reads at most.
const PAGES: usize = 8;
/// Number of events on a page, and bytes of the bundles that hold them.
const PAGE: usize = 4096;
const PAGE_BUNDLE_BYTES: usize = 4 * 1024 * 1024;
/// Times that stand for the two ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Records that are asked for.
#[derive(Clone)]
struct Wanted {
    partition: Partition,
    offset: i64,
    bytes: usize,
}

/// Records that were found in a partition.
struct Found {
    /// Offsets that the partition has.
    held: Range<u64>,
    /// Offset after the last one that was looked at.
    next: u64,
    records: Vec<(u64, Record)>,
    bytes: usize,
}

/// Offsets that a partition has, and a batch of its records, which may be empty.
type Fetched = Result<(Range<u64>, Vec<u8>), Code>;

pub(super) async fn fetch(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let _replica = from.i32()?;
    let until = Instant::now() + WAIT_MAX.min(Duration::from_millis(from.i32()?.max(0) as u64));
    let wants_some = from.i32()? > 0;
    let bytes = (from.i32()?.max(1) as usize).min(ANSWER_BYTES);
    let _isolation = from.i8()?;
    let _session = from.since(7, In::i64)?;
    let asked = from.by_topic(|from| {
        let _leader_epoch = from.since(9, In::i32)?;
        let offset = from.i64()?;
        let _first_offset = from.since(5, In::i64)?;
        Ok((offset, from.i32()?.max(1) as usize))
    })?;
    session.fetches += 1;
    let kafka = Arc::clone(&session.kafka);
    let mut walked = kafka.offsets.walked();
    let fetched = loop {
        walked.borrow_and_update();
        kafka.gateway().renew(&mut session.pass)?;
        let wanted = wire::map(asked.clone(), |topic, partition, (offset, bytes)| {
            Ok(Wanted { partition: session.readable(topic, partition)?, offset, bytes })
        });
        let has_category = wire::entries(&wanted)
            .flatten()
            .any(|one| matches!(one.partition, Partition::Category(..)));
        let logs: Vec<_> = wire::entries(&wanted)
            .flatten()
            .filter(|one| matches!(one.partition, Partition::Log(_)))
            .cloned()
            .collect();
        let turn = session.pass.account.step().await.map_err(Refusal::from)?;
        let (reader, first) = (Arc::clone(&kafka), session.fetches);
        let fetched = blocking(move || reader.fetch_all(wanted, bytes, first)).await;
        drop(turn);
        let is_news =
            |fetched: &Fetched| !fetched.as_ref().is_ok_and(|(_, batch)| batch.is_empty());
        if !wants_some || wire::entries(&fetched).any(is_news) {
            break fetched;
        }
        tokio::select! {
            biased;
            () = sleep_until(until) => break fetched,
            () = kafka.await_records(&logs), if !logs.is_empty() => {}
            Ok(()) = walked.changed(), if has_category => {}
        }
    };
    // No sessions are kept: the client names all its partitions each time.
    out.throttle(0).since(7, |out| out.code(None).i32(0)).by_topic(fetched, |out, fetched| {
        out.code(fetched.as_ref().err().copied());
        let (first, end, batch) = fetched.map_or((-1, -1, Vec::new()), |(held, batch)| {
            (held.start.cast_signed(), held.end.cast_signed(), batch)
        });
        // Everything is stable, nothing is aborted, and no other broker is preferred.
        out.i64(end)
            .i64(end)
            .since(5, |out| out.i64(first))
            .length(0)
            .since(11, |out| out.i32(-1))
            .bytes(&batch)
    });
    Ok(true)
}

pub(super) async fn list_offsets(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let _replica = from.i32()?;
    let _isolation = from.since(2, In::i8)?;
    let asked =
        from.by_topic(|from| from.since(4, In::i32).and_then(|_leader_epoch| from.i64()))?;
    let counted = session.kafka.await_counted().await;
    let asked =
        wire::map(asked, |topic, partition, time| match session.readable(topic, partition)? {
            Partition::Category(..) if counted.is_err() => Err(Code::LeaderNotAvailable),
            partition => Ok((partition, time)),
        });
    let kafka = Arc::clone(&session.kafka);
    let search = move |_: &_| {
        wire::map(asked, |_, _, asked| {
            asked.and_then(|(partition, time)| kafka.offset_at(&partition, time))
        })
    };
    let found = session.pass.account.long_work(search).await;
    out.throttle(2).by_topic(found, |out, found| {
        let (time, offset) = found.unwrap_or((-1, -1));
        out.code(found.err()).i64(time).i64(offset).since(4, |out| out.i32(-1))
    });
    Ok(true)
}

impl Session {
    fn readable(&self, topic: &str, partition: i32) -> Result<Partition, Code> {
        let partition = self.kafka.partition(&self.pass, &MAY_FETCH, topic, partition)?;
        // A node that is cut off from its region sends its consumers to the others.
        if self.gateway().shard_of_access().raft().is_in_touch() {
            Ok(partition)
        } else {
            Err(Code::NotLeaderOrFollower)
        }
    }
}

/// Returns a code after which consumers ask again. Java's end at the one that producers get.
fn not_built(_: NotBuilt) -> Code {
    Code::NotLeaderOrFollower
}

fn unreadable(error: StoreError) -> Code {
    tracing::warn!(%error, "cannot read the records for a Kafka client; it will ask again");
    Code::KafkaStorageError
}

impl Kafka {
    /// Waits until one of these partitions of log topics has the record that is wanted.
    async fn await_records(&self, wanted: &[Wanted]) {
        let mut applied = self.state().applied();
        let has = |region: &Region, one: &Wanted| matches!(&one.partition, Partition::Log(stream) if region.stream(stream).is_some_and(|head| head.next_revision.cast_signed() > one.offset));
        while !self.state().region(|region| wanted.iter().any(|one| has(region, one)))
            && applied.changed().await.is_ok()
        {}
    }

    /// Fetches up to `room` bytes. Partitions take turns at being the first, so that a busy one starves no other.
    fn fetch_all(
        &self,
        wanted: ByTopic<Result<Wanted, Code>>,
        mut room: usize,
        turn: usize,
    ) -> ByTopic<Fetched> {
        let all: Vec<_> = wire::entries(&wanted).collect();
        let mut fetched: Vec<Fetched> = vec![Err(Code::RequestTimedOut); all.len()];
        for nth in (0..all.len()).map(|nth| (nth + turn) % all.len()) {
            fetched[nth] = all[nth].clone().and_then(|Wanted { partition, offset, bytes }| {
                let offset = u64::try_from(offset).map_err(|_| Code::OffsetOutOfRange)?;
                let Found { held, next, records, bytes } =
                    self.read(&partition, offset, bytes.min(room))?;
                if offset < held.start {
                    return Err(Code::OffsetOutOfRange);
                }
                room = room.saturating_sub(bytes);
                // A consumer that comes from another region can be ahead of this one. It waits.
                Ok((
                    held.start..held.end.max(offset),
                    if next > offset { batch::encode(offset, next, &records) } else { Vec::new() },
                ))
            });
        }
        let mut fetched = fetched.into_iter();
        wire::map(wanted, |_, _, _| fetched.next().expect("each partition has its outcome"))
    }

    fn held(&self, partition: &Partition) -> Result<Range<u64>, Code> {
        Ok(match partition {
            Partition::Log(stream) => {
                let end = self.state().region(|region| revisions(region, stream));
                first_kept(&**self.state(), stream, end)..end
            }
            Partition::Category(category, nth) => {
                0..self.offsets.ends(category).map_err(not_built)?[*nth]
            }
        })
    }

    /// Reads records from an offset on, until they have `room` bytes. Deleted events leave holes.
    fn read(&self, partition: &Partition, offset: u64, room: usize) -> Result<Found, Code> {
        let mut found =
            Found { held: self.held(partition)?, next: offset, records: Vec::new(), bytes: 0 };
        for _ in 0..PAGES {
            if !found.held.contains(&found.next) || found.bytes >= room {
                break;
            }
            let page = self.page(partition, found.next, room - found.bytes)?;
            for one in page.into_iter().take((found.held.end - found.next) as usize) {
                if let Some(one) = one.filter(|one| !is_deleted(&**self.state(), one)) {
                    let record = record_of(
                        &one,
                        plain(self.state().keys(), &one.event).map_err(unreadable)?,
                    );
                    found.bytes += record.bytes();
                    found.records.push((found.next, record));
                }
                found.next += 1;
                if found.bytes >= room {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// Returns the events at the next offsets, with about `bytes` bytes at most. `None` stands for one that is known to be deleted.
    fn page(
        &self,
        partition: &Partition,
        offset: u64,
        bytes: usize,
    ) -> Result<Vec<Option<PlacedEvent>>, Code> {
        let store = self.state().store();
        let (category, nth) = match partition {
            Partition::Log(stream) => {
                let events = store
                    .read_stream(stream, offset, Direction::Forward, PAGE.min(bytes), bytes)
                    .map_err(unreadable)?;
                return Ok(events.into_iter().map(Some).collect());
            }
            Partition::Category(category, nth) => (category, *nth),
        };
        let positions = self.offsets.positions(category, nth, offset).map_err(not_built)?;
        let kept = first_kept_in(&**self.state(), category);
        let mut page = Vec::new();
        let mut read = 0;
        let mut pinned = 0;
        while let Some(&first) =
            positions.get(page.len()).filter(|_| read < bytes && pinned < PAGE_BUNDLE_BYTES)
        {
            if first < kept {
                page.push(None);
                continue;
            }
            // One bundle at a time: the next offset can be far away in the regional order.
            let slices =
                store.read_positions(first, Direction::Forward, 1, 1).map_err(unreadable)?;
            let Some(slice) = slices.first() else { break };
            pinned += slice.bundle().encoded().len();
            for one in slice.pick(&positions[page.len()..]) {
                read += one.event.encoded.len();
                page.push(Some(one));
            }
        }
        Ok(page)
    }

    /// Returns the timestamp and the offset of the first record at or after a time. It searches as if timestamps never fell.
    fn offset_at(&self, partition: &Partition, time: i64) -> Result<(i64, i64), Code> {
        let mut open = self.held(partition)?;
        let mut best = match time {
            LATEST => return Ok((-1, open.end.cast_signed())),
            EARLIEST => return Ok((-1, open.start.cast_signed())),
            0.. => (-1, -1),
            _ => return Err(Code::InvalidRequest),
        };
        while !open.is_empty() {
            let middle = open.start.midpoint(open.end);
            let Found { records, next, .. } = self.read(partition, middle, 1)?;
            match records.first() {
                Some((offset, record)) if record.timestamp >= time => {
                    best = (record.timestamp, offset.cast_signed());
                    open.end = middle;
                }
                // Deleted events count as old.
                _ => open.start = next.max(middle + 1),
            }
        }
        Ok(best)
    }
}

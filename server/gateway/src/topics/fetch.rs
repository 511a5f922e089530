//! Fetching records from this node's log.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Refusal;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::Code;
use anabranch_core::topic::Jumps;
use anabranch_views::moved::Moved;
use anabranch_views::read::View;
use futures_util::future::join;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::ahead::Inquiry;
use super::batch::Batches;
use super::by_topic::{self, ByTopic};
use super::epochs::NO_EPOCH;
use super::metadata::Partition;
use super::promises::Promised;
use super::reading::{Found, Reading, Room};
use super::{Session, Topics};

const MAY_FETCH: [Verb; 2] = [Verb::Read, Verb::Consume];
/// Bytes of records in an answer. One record always fits.
const ANSWER_BYTES: usize = 4 * 1024 * 1024;
/// Longest wait for records.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Pause between two looks at an offset that is beyond the end, or at too few bytes.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Time by which a batch without records comes after the client's wait. kafka-go takes it for a time-out then, and otherwise
/// loses its offset.
const EMPTY_BATCH_LATE: Duration = Duration::from_millis(10);

/// A request for records.
pub struct Fetch {
    /// Longest wait for `least` bytes.
    pub wait: Duration,
    /// Bytes that are worth an answer.
    pub least: usize,
    /// Most bytes of the answer.
    pub bytes: usize,
    /// True if the client wants only committed records.
    pub is_committed: bool,
    /// Known leader epoch, offset, and most bytes of each partition.
    pub asked: ByTopic<(Option<i32>, i64, usize)>,
}

/// The answer for one partition.
pub struct Records {
    /// Offsets that the partition has.
    pub held: Range<u64>,
    /// Encoded batches.
    pub batches: Vec<u8>,
}

/// Records that are asked for.
#[derive(Clone)]
struct Wanted {
    partition: Partition,
    offset: u64,
    /// Jumps by which that offset was made dense.
    jumps: Jumps,
    bytes: usize,
    /// Leader epoch that the client knows.
    epoch: Option<i32>,
    /// Inquiry about the offset, if it was beyond the end before.
    inquiry: Option<Arc<Inquiry>>,
    promised: Promised,
}

/// Content of a partition from an offset on.
#[derive(Clone)]
enum Content {
    Nothing,
    Records {
        batches: Vec<u8>,
        records: usize,
        has_more: bool,
    },
    /// Deleted events up to the end.
    Deleted,
    /// Deleted events, of which the last is not found yet, or records that do not fit.
    Searching,
}

/// Offsets that a partition has, and its content.
type Fetched = Result<(Range<u64>, Content), Code>;

fn bytes_of(fetched: &Fetched) -> usize {
    if let Ok((_, Content::Records { batches, .. })) = fetched { batches.len() } else { 0 }
}

fn bytes_in(fetched: &ByTopic<Fetched>) -> usize {
    by_topic::entries(fetched).map(bytes_of).sum()
}

impl Session {
    /// Returns the records of some partitions, once there are enough, or the time is over.
    ///
    /// # Errors
    /// The caller is not let in any more, or has too much in progress.
    pub async fn fetch(&mut self, fetch: Fetch) -> Result<ByTopic<Result<Records, Code>>, Refusal> {
        let Fetch { wait, least, bytes, is_committed, asked } = fetch;
        let (until, bytes) = (Instant::now() + WAIT_MAX.min(wait), bytes.min(ANSWER_BYTES));
        self.learn_aliases(&asked).await;
        self.fetches += 1;
        let kafka = Arc::clone(&self.kafka);
        let fetched = loop {
            kafka.gateway().access().renew(&mut self.pass)?;
            let mut wanted =
                by_topic::map(asked.clone(), |topic, partition, (epoch, offset, bytes)| {
                    let partition = self.readable(self.topic_named(topic)?, partition)?;
                    let offset = u64::try_from(offset).map_err(|_| Code::OffsetOutOfRange)?;
                    let jumps = kafka.jumps(&partition);
                    let offset = jumps.revision(offset);
                    Ok(Wanted {
                        jumps,
                        inquiry: self.ahead.of(&partition, offset),
                        partition,
                        offset,
                        bytes,
                        epoch,
                        promised: Promised::default(),
                    })
                });
            let mut grown = kafka.watch(&wanted);
            kafka.note_promises(&mut wanted, is_committed).await;
            let turn = self.pass.account.step().await.map_err(Refusal::from)?;
            let (reader, all, first) = (Arc::clone(&kafka), wanted.clone(), self.fetches);
            let mut fetched = blocking(move || reader.fetch_all(all, bytes, first)).await;
            drop(turn);
            // The read may have waited, and found records from after a revocation.
            let has_jumped = |one: &Wanted| kafka.jumps(&one.partition) != one.jumps;
            if kafka.gateway().access().renew(&mut self.pass)?
                || by_topic::entries(&wanted).flatten().any(has_jumped)
            {
                continue;
            }
            let mut ahead = Vec::new();
            let mut is_held_up = false;
            let outcomes = fetched.iter_mut().flat_map(|(_, partitions)| partitions);
            for (one, (_, outcome)) in by_topic::entries(&wanted).zip(outcomes) {
                let (Ok(one), Ok((held, content))) = (one, outcome) else { continue };
                is_held_up |= one.promised.limit == Some(one.offset);
                if one.offset > held.end.max(one.promised.end) {
                    ahead.push((one.partition.clone(), one.offset));
                }
                *held = one.jumps.start(held.clone())..one.jumps.end(held.end);
                if let Content::Records { batches, .. } = content {
                    Batches::renumber(batches, |first| one.jumps.offset(first));
                }
            }
            self.ahead.follow(&kafka, ahead);
            let has = |is: fn(&Fetched) -> bool| by_topic::entries(&fetched).any(is);
            let found = bytes_in(&fetched);
            if found >= least
                || has(|one| {
                    matches!(one, Err(_) | Ok((_, Content::Records { has_more: true, .. })))
                })
            {
                break fetched;
            }
            let is_searching = has(|one| matches!(one, Ok((_, Content::Searching))));
            if found > 0 {
                if is_searching || Instant::now() >= until {
                    break fetched;
                }
                // The records are read again: they may be deleted during the wait, and would hold memory.
                drop(fetched);
                let _ = timeout_at(until, join(sleep(LOOK_EVERY), grown.changed())).await;
                continue;
            }
            let has_deleted = has(|one| matches!(one, Ok((_, Content::Deleted))));
            let until = if has_deleted { until + EMPTY_BATCH_LATE } else { until };
            tokio::select! {
                biased;
                () = sleep_until(until) => break fetched,
                () = tokio::task::yield_now(), if is_searching => {}
                Ok(()) = grown.changed() => {}
                () = sleep(LOOK_EVERY), if is_held_up || !self.ahead.is_empty() => {}
            }
        };
        Ok(by_topic::map(fetched, |_, _, fetched| {
            let (held, content) = fetched?;
            let batches = match content {
                Content::Records { batches, records, .. } => {
                    kafka.gateway().reads().count_read(records);
                    batches
                }
                // Such a batch takes a consumer to the end, so that its lag is 0.
                Content::Deleted => Batches::hole_before(held.end, NO_EPOCH),
                Content::Nothing | Content::Searching => Vec::new(),
            };
            Ok(Records { held, batches })
        }))
    }

    pub(super) fn readable(&self, topic: &str, partition: i32) -> Result<Partition, Code> {
        self.check_not_sealed(Code::TopicAuthorizationFailed).map_err(|fault| fault.code)?;
        let partition = self.kafka.partition(&self.pass, &MAY_FETCH, topic, partition)?;
        // A node that is cut off from its region sends its consumers to the others.
        if self.gateway().first_shard().raft().is_in_touch() {
            Ok(partition)
        } else {
            Err(Code::NotLeaderOrFollower)
        }
    }
}

impl Topics {
    /// Keeps the promises of these partitions, and notes what they mean for the consumer.
    async fn note_promises(&self, wanted: &mut ByTopic<Result<Wanted, Code>>, is_committed: bool) {
        let mut open = None;
        for (_, outcome) in wanted.iter_mut().flat_map(|(_, partitions)| partitions) {
            let Ok(Wanted { partition: Partition::Log(stream), offset, promised, .. }) = outcome
            else {
                continue;
            };
            match self.keep_promises(stream, *offset, &mut open).await {
                Ok(Promised { end, limit }) => {
                    let limit = limit.filter(|limit| is_committed && limit >= offset);
                    *promised = Promised { end, limit };
                }
                Err(code) => *outcome = Err(code),
            }
        }
    }

    /// Returns watches that change when one of these partitions may have grown.
    fn watch(&self, wanted: &ByTopic<Result<Wanted, Code>>) -> Moved<()> {
        let watch = |one: &Wanted| match &one.partition {
            Partition::Log(stream) => self.state().listeners().of_stream(stream),
            Partition::Category(category, _) => self.offsets.grown(category),
        };
        by_topic::entries(wanted).flatten().map(watch).collect()
    }

    /// Fetches up to `room` bytes. Partitions take turns at being the first, so that a busy one starves no other.
    fn fetch_all(
        &self,
        wanted: ByTopic<Result<Wanted, Code>>,
        room: usize,
        turn: usize,
    ) -> ByTopic<Fetched> {
        let all: Vec<_> = by_topic::entries(&wanted).collect();
        let mut fetched: Vec<Fetched> = all
            .iter()
            .map(|one| Ok((self.held(one.as_ref().map_err(|code| *code)?)?, Content::Nothing)))
            .collect();
        let mut behind: Vec<_> = all
            .iter()
            .zip(&mut fetched)
            .filter_map(|(one, fetched)| {
                let one = one.as_ref().ok()?;
                let held = fetched.as_ref().ok()?.0.clone();
                (one.offset < held.end).then_some((one, held, fetched))
            })
            .collect();
        let count = behind.len();
        behind.rotate_left(turn % count.max(1));
        let mut reading = Reading::new(self);
        let mut used = 0;
        for (nth, (one, held, fetched)) in behind.into_iter().enumerate() {
            let left = room.saturating_sub(used);
            let enough = one.bytes.min(left.div_ceil(count - nth));
            let share = Room { enough, limit: one.bytes.min(left), is_first: used == 0 };
            let found = reading.read(&one.partition, one.offset.max(held.start)..held.end, share);
            let is_full = found.as_ref().is_ok_and(|found| found.is_full) && left <= one.bytes;
            *fetched = found.map(|found| (held.clone(), content_of(found, held.end)));
            // The other partitions would read their bundles for a few bytes.
            used = if is_full { room } else { used + bytes_of(fetched) };
        }
        // The epoch is checked last, because it may end during the read.
        for (one, fetched) in all.iter().zip(&mut fetched) {
            if let Ok(one) = one
                && let Err(code) = self.check_epoch(&one.partition, one.epoch)
            {
                *fetched = Err(code);
            }
        }
        let mut fetched = fetched.into_iter();
        by_topic::map(wanted, |_, _, _| fetched.next().expect("each partition has its outcome"))
    }

    /// Returns the offsets that a partition has, unless the wanted one is out of range.
    fn held(&self, wanted: &Wanted) -> Result<Range<u64>, Code> {
        let Wanted { partition, offset, inquiry, promised, .. } = wanted.clone();
        let held = self.first_known(&partition)..self.end(&partition)?;
        // A category topic passes over deleted events instead: a reset to the end would skip the live ones of other streams.
        let is_gone = offset < held.start && matches!(partition, Partition::Log(_));
        if is_gone || inquiry.map_or(Ok(false), |one| self.is_beyond(&partition, offset, &one))? {
            return Err(Code::OffsetOutOfRange);
        }
        Ok(held.start..promised.limit.map_or(held.end, |limit| limit.min(held.end)))
    }
}

fn content_of(Found { next, batches, .. }: Found, end: u64) -> Content {
    match batches.records {
        0 if next >= end => Content::Deleted,
        0 => Content::Searching,
        records => {
            Content::Records { batches: batches.finish(next), records, has_more: next < end }
        }
    }
}

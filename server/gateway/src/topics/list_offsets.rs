//! Finding offsets: the two ends of a partition, the first record at or after a time, and the highest timestamp.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::kafka::Code;
use tokio::time::{Instant, sleep, timeout_at};

use super::by_topic::{self, ByTopic};
use super::coordinator::frontier_of;
use super::metadata::Partition;
use super::partition::not_built;
use super::record::timestamp_of;
use super::{Session, Topics};

/// Times that stand for the two ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// Time that stands for the highest timestamp.
const HIGHEST: i64 = -3;
/// Longest wait until this node holds what its leader holds, and the pause between two questions to the leader. The wait
/// outlasts an election, because some admin clients do not ask again.
const APPLIED_WITHIN: Duration = Duration::from_secs(8);
const ASK_EVERY: Duration = Duration::from_millis(50);
/// Longest wait until those events are final.
const FINAL_WITHIN: Duration = Duration::from_millis(500);
/// Bytes of events that a search reads at once.
const PAGE_BYTES: usize = 1024 * 1024;
/// Number of spans of a partition at which neighbours are joined.
const SPANS_MAX: usize = 512;

/// Partitions, each with the time that is asked for.
type Asked = ByTopic<Result<(Partition, i64), Code>>;

/// Highest timestamps of the records that searches have passed. Timestamps can fall, so only these say what may be left out.
#[derive(Clone, Default)]
pub(super) struct Times {
    /// Offset before which all records were seen.
    end: u64,
    /// Number of offsets in a span, as a power of two.
    span_log: u32,
    highest: Vec<i64>,
}

impl Times {
    fn note(&mut self, offset: u64, time: i64) {
        while offset >> self.span_log >= SPANS_MAX as u64 {
            self.highest =
                self.highest.chunks(2).map(|two| two[0].max(two[two.len() - 1])).collect();
            self.span_log += 1;
        }
        let span = (offset >> self.span_log) as usize;
        self.highest.resize(self.highest.len().max(span + 1), i64::MIN);
        self.highest[span] = self.highest[span].max(time);
        self.end = self.end.max(offset + 1);
    }

    /// Returns the first offset from `offset` on whose record can be at or after a time.
    fn candidate(&self, offset: u64, time: i64) -> u64 {
        let mut spans = (0_u64..).zip(&self.highest).skip((offset >> self.span_log) as usize);
        let found = spans.find(|(_, highest)| **highest >= time);
        found.map_or(self.end, |(span, _)| span << self.span_log).max(offset)
    }
}

impl Session {
    /// Returns the timestamp, the offset and the leader epoch for the time that is asked of each partition.
    pub async fn find_offsets(
        &self,
        asked: ByTopic<i64>,
        is_committed: bool,
    ) -> ByTopic<Result<((i64, i64), i32), Code>> {
        let kafka = Arc::clone(&self.kafka);
        let is_current = kafka.catch_up().await;
        let counted = kafka.await_counted().await;
        let asked = by_topic::map(asked, |topic, partition, time| {
            match self.readable(topic, partition)? {
                _ if !is_current => Err(Code::NotLeaderOrFollower),
                Partition::Category(..) if counted.is_err() => Err(Code::LeaderNotAvailable),
                partition => Ok((partition, time)),
            }
        });
        let asked = kafka.await_homes(asked).await;
        if by_topic::entries(&asked)
            .flatten()
            .any(|(one, _)| matches!(one, Partition::Category(..)))
        {
            kafka.await_final().await;
        }
        let compacted =
            by_topic::entries(&asked).flatten().filter_map(|one| kafka.compacted_end(one));
        let compacted = compacted.filter(|_| !is_committed).cloned().collect();
        let uncommitted = kafka.uncommitted_ends(compacted).await;
        let search = move |_: &_| {
            by_topic::map(asked, |_, _, asked| {
                asked.and_then(|(partition, time)| {
                    let found = match (&partition, time) {
                        (Partition::Log(stream), LATEST) if uncommitted.contains_key(stream) => {
                            (-1, uncommitted[stream]?.cast_signed())
                        }
                        _ => kafka.offset_at(&partition, time)?,
                    };
                    let jumps = kafka.jumps(&partition);
                    let offset = match (time, u64::try_from(found.1)) {
                        (_, Err(_)) => return Ok((found, kafka.epoch(&partition))),
                        (LATEST, Ok(end)) => jumps.end(end),
                        (_, Ok(first)) => jumps.start(first..kafka.end(&partition)?),
                    };
                    Ok(((found.0, offset.cast_signed()), kafka.epoch(&partition)))
                })
            })
        };
        self.pass.account.long_work(search).await
    }
}

impl Topics {
    /// Waits until this node holds all that its region has acknowledged. Returns false if it cannot be sure of that.
    pub async fn catch_up(&self) -> bool {
        let deadline = Instant::now() + APPLIED_WITHIN;
        while Instant::now() < deadline {
            if let Some(held) =
                frontier_of(self.gateway(), self.gateway().identity().region()).await
            {
                return self.state().await_context(&held, deadline).await.is_ok();
            }
            sleep(ASK_EVERY).await;
        }
        false
    }

    /// Returns the stream, if the end of a compacted topic is asked for. Applications restore their state up to such an end.
    fn compacted_end<'a>(&self, asked: &'a (Partition, i64)) -> Option<&'a String> {
        let (Partition::Log(stream), LATEST) = asked else { return None };
        self.settings_of(stream).compacts.then_some(stream)
    }

    /// Waits for the records and the staged batches that the homes of compacted topics hold.
    async fn await_homes(&self, mut asked: Asked) -> Asked {
        let mut is_here = BTreeMap::from([(self.gateway().identity().region().clone(), true)]);
        for (_, one) in asked.iter_mut().flat_map(|(_, partitions)| partitions) {
            let Ok(end @ (partition, _)) = &*one else { continue };
            let Some(home) = self.compacted_end(end).and_then(|_| self.home_of(partition)) else {
                continue;
            };
            if !is_here.contains_key(&home.region) {
                is_here.insert(home.region.clone(), self.await_written(partition).await);
            }
            if !is_here[&home.region] {
                *one = Err(Code::NotLeaderOrFollower);
            }
        }
        asked
    }

    /// Waits a moment for the offsets of all events that this node holds. A consumer that starts now can then read them.
    async fn await_final(&self) {
        let held = self.state().frontier();
        let deadline = Instant::now() + FINAL_WITHIN;
        let mut walked = self.offsets.walked();
        // The count avoids the view's lock, which is held while the view waits for the disk.
        let _ = timeout_at(deadline, walked.wait_for(|walked| *walked >= held.events())).await;
    }

    /// Returns the timestamp and the offset that a client asks for with `time`.
    fn offset_at(&self, partition: &Partition, time: i64) -> Result<(i64, i64), Code> {
        let offset = match (time, partition) {
            (LATEST, Partition::Log(_)) => self.end(partition)?,
            (LATEST, Partition::Category(category, nth)) => {
                let ends = self.offsets.held_ends(&**self.state(), category).map_err(not_built)?;
                self.end_among(&ends, category, *nth)
            }
            (EARLIEST, _) => self.first(partition)?,
            (HIGHEST | 0.., _) => {
                let open = self.first(partition)?..self.end(partition)?;
                let mut times = self.times.of(partition).unwrap_or_default();
                let found = if time == HIGHEST {
                    self.highest(partition, open, &mut times)
                } else {
                    self.search(partition, open, time, &mut times)
                };
                self.times.keep(partition.clone(), times);
                return found;
            }
            _ => return Err(Code::InvalidRequest),
        };
        Ok((-1, offset.cast_signed()))
    }

    /// Finds the first record with the highest timestamp.
    fn highest(
        &self,
        partition: &Partition,
        open: Range<u64>,
        times: &mut Times,
    ) -> Result<(i64, i64), Code> {
        // This notes the timestamps of all spans, unless it finds the highest one possible.
        let (time, offset) = self.search(partition, open.clone(), i64::MAX, times)?;
        let mut best = (time, Reverse(offset));
        let starts = (0_i64..).map(|span| Reverse(span << times.span_log));
        let mut spans: Vec<_> = times.highest.iter().copied().zip(starts).collect();
        spans.sort_unstable();
        // The highest record of a span may be deleted by now.
        while let Some((_, Reverse(start))) = spans.pop().filter(|span| *span > best) {
            let start = start.cast_unsigned();
            let mut span = open.start.max(start)..open.end.min(start + (1 << times.span_log));
            while !span.is_empty() {
                let page = self.page(partition, span.clone(), PAGE_BYTES)?;
                for (offset, one) in page.events.iter().filter(|(_, one)| self.is_record(one)) {
                    best = best.max((timestamp_of(one), Reverse(offset.cast_signed())));
                }
                span.start = page.end;
            }
        }
        Ok((best.0, best.1.0))
    }

    fn search(
        &self,
        partition: &Partition,
        mut open: Range<u64>,
        time: i64,
        times: &mut Times,
    ) -> Result<(i64, i64), Code> {
        loop {
            open.start = times.candidate(open.start, time);
            if open.is_empty() {
                return Ok((-1, -1));
            }
            let page = self.page(partition, open.clone(), PAGE_BYTES)?;
            for (offset, one) in page.events.into_iter().filter(|(_, one)| self.is_record(one)) {
                let found = timestamp_of(&one);
                times.note(offset, found);
                if found >= time {
                    return Ok((found, offset.cast_signed()));
                }
            }
            times.note(page.end - 1, i64::MIN);
            open.start = page.end;
        }
    }
}

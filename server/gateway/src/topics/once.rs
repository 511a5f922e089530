//! Appends a batch once, even if the region has forgotten its retry key (ADR 0014).
//!
//! Kafka's producers do not say whether a batch is a retry. So every batch is sent as a retry, as old as it can be. If the
//! region cannot tell, the partition can: the log keeps the retry key of each append, also after compaction. This node searches
//! its copy of the partition, and then expects the revision up to which it has searched. If others have written since,
//! the refusal names the true end. After a search up to there, the batch is known to be younger than that refusal.
//!
//! A purge removes retry keys too. If the search passes purged records, the batch must be younger than these. Otherwise it is
//! refused for good: after a code that lets a producer go on, it would send the batch again in a new epoch.
//! A purge keeps the retry keys of records from the future. So a late timestamp proves that a batch is not purged, whatever the
//! clock of its producer says.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::event::{ContentHash, ProducerTag, RequestRef};
use anabranch_core::happened::{RECOVERED_KEY, SKEW_MS};
use anabranch_core::refusal::Invalid;
use anabranch_core::region::{Known, RequestKey};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::stamp::EPOCH_UNIX_MS;
use anabranch_core::{Event, Refusal, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{Store, StoreError};
use anabranch_shard::ShardState;
use anabranch_views::read::revisions;
use tokio::time::{Instant, timeout_at};

use super::coordinator::{await_regions, regions_for};
use super::memo::Memo;
use crate::reads::reading::has_other_payload;
use crate::{Append, AppendError, Call, Doubt, Gateway, SpareAppend};

/// Random bits of a producer's id. The bits above them hold the time of its birth, in steps of [`BIRTH_STEP_MS`].
const RANDOM_BITS: u32 = 36;
const BIRTH_STEP_MS: u64 = 16_000;
/// Number at which sequences wrap around.
const SEQUENCES: u64 = 1 << 31;

/// Returns the id of a new producer. `newest` is the stamp of the region's newest event.
pub(super) fn new_producer(newest: Stamp, random: i64) -> i64 {
    let steps = newest.unix_ms().saturating_sub(EPOCH_UNIX_MS) / BIRTH_STEP_MS;
    ((steps << RANDOM_BITS).cast_signed() | (random & ((1 << RANDOM_BITS) - 1))) & i64::MAX
}

/// Returns a stamp before which a producer has written nothing. An id that names the future holds no time.
pub(super) fn birth_of(producer: i64, newest: Stamp) -> Stamp {
    let steps = producer.cast_unsigned() >> RANDOM_BITS;
    let birth = Stamp::from_unix_ms(EPOCH_UNIX_MS + steps * BIRTH_STEP_MS);
    if birth <= newest { birth } else { Stamp::ZERO }
}

/// Facts by which an earlier append of a batch is found. A producer's batches are in the order of their sequences.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retry {
    pub(super) tag: ProducerTag,
    /// Retry key of the batch before, if it is known.
    pub(super) previous: Option<ProducerTag>,
    /// Stamp below which the batch was not written.
    pub(super) floor: Stamp,
    /// Time before which it was not written, if one is known.
    pub(super) since: Option<Instant>,
    /// Timestamp that its producer gave to its first record. `None` for the copies of a commit, which are not purged before it ends.
    pub(super) made_ms: Option<u64>,
}

impl Retry {
    /// Returns true if the batch may be among purged events, of which the newest has this stamp.
    fn may_be_purged(&self, newest: Stamp, now_ms: u64) -> bool {
        let purged_ms = newest.unix_ms();
        let age = Duration::from_millis(now_ms.saturating_sub(purged_ms));
        // A producer without a time of birth is from release 0.2.0, whose stubs do not tell that they were postdated.
        let is_later = |ms: u64| self.floor > Stamp::ZERO && ms > purged_ms + SKEW_MS;
        // Half of the age is left for clocks of nodes that differ.
        self.floor <= newest
            && self.since.is_none_or(|since| since.elapsed() >= age / 2)
            && !self.made_ms.is_none_or(is_later)
    }
}

/// Batch that is in this node's log.
pub(super) struct Written {
    pub(super) offset: u64,
    pub(super) stamp: Stamp,
    /// True if this very call has written it.
    pub(super) is_new: bool,
}

/// Result of the search for a retry key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Searched {
    At(u64, Stamp, ContentHash),
    /// The producer has written in this later epoch.
    Fenced(u32),
    NotBefore(u64),
    /// The batch may have been written and purged.
    Purged,
}

/// Searches that were made. One that outlasts its request serves the next attempt.
pub(super) type Searches = Arc<Memo<ProducerTag, Searched>>;

/// Caller who appends batches to partitions.
pub(super) struct Writer<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) searches: &'a Searches,
    pub(super) call: Call,
    pub(super) deadline: Instant,
}

impl Writer<'_> {
    fn state(&self) -> &Arc<ShardState> {
        self.gateway.first_shard().state()
    }

    fn in_doubt(&self, why: String) -> AppendError {
        AppendError::Unknown {
            doubt: Doubt::Late,
            waited: self.call.within.unwrap_or_default(),
            why,
        }
    }

    fn regions_for(&self, batch: &Append) -> u32 {
        regions_for(self.gateway, [&*batch.submission.request.events[0].stream])
    }

    /// Appends, and waits until this node holds the records. So no end offset of this region is behind an acknowledgement.
    /// As many regions as the topic asks for hold them too.
    pub(super) async fn append(&self, mut append: Append) -> Result<Written, AppendError> {
        append.regions = self.regions_for(&append);
        let within = Some(self.deadline.saturating_duration_since(Instant::now()));
        let appended =
            self.gateway.appends().submit(Call { within, ..self.call.clone() }, append).await;
        let appended = appended.map_err(|failed| *failed.error)?;
        let Some((stream, last)) = appended.revisions.first() else {
            return Err(self.in_doubt("the answer names no revision".to_owned()));
        };
        self.await_end(stream, last + 1).await?;
        Ok(Written {
            offset: last + 1 - u64::from(appended.events),
            stamp: appended.stamp,
            is_new: !appended.repeated,
        })
    }

    async fn await_end(&self, stream: &str, end: u64) -> Result<(), AppendError> {
        let mut applied = self.state().applied();
        while self.gateway.region(|region| revisions(region, stream)) < end {
            if !matches!(timeout_at(self.deadline, applied.changed()).await, Ok(Ok(()))) {
                return Err(self.in_doubt(format!("the end of {stream} has not arrived here yet")));
            }
        }
        Ok(())
    }

    /// Appends the events of one partition, unless they are there.
    pub(super) async fn append_once(
        &self,
        retry: Retry,
        mut submission: Submission,
    ) -> Result<Written, AppendError> {
        submission.request.producer = Some(retry.tag);
        let mut aged = Append::from(submission);
        let spare = SpareAppend::of(&mut aged);
        let mut since = retry.since;
        loop {
            aged.submission.first_sent = Some(since.map_or(Duration::MAX, |at| at.elapsed()));
            let forgotten = match self.append(aged).await {
                Err(forgotten @ AppendError::Forgotten { .. }) => forgotten,
                outcome => return outcome,
            };
            let batch = spare.append();
            let stream = &batch.submission.request.events[0].stream;
            let is_used = self.gateway.region(|region| region.has_written(retry.tag)) == Some(true);
            let end = match self.find(retry, &batch).await? {
                Ok(written) => return Ok(written),
                // The sequences have wrapped around. The producer must begin anew.
                Err(_) if is_used => return Err(forgotten),
                Err(end) => end,
            };
            let mut exact = batch.clone();
            let expected = end.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
            exact.submission.regional_checks = true;
            exact.submission.expectations.push(Expectation { stream: stream.clone(), expected });
            since = Some(Instant::now());
            let last = match self.append(exact).await {
                Err(AppendError::Refused(Refusal::WrongRevision { found, .. })) => {
                    found.first().and_then(|wrong| wrong.actual)
                }
                Err(AppendError::Forgotten { .. }) => None,
                outcome => return outcome,
            };
            let Some(last) = last.filter(|_| Instant::now() < self.deadline) else {
                return Err(self.in_doubt(format!("this node is behind the end of {stream}")));
            };
            self.await_end(stream, last + 1).await?;
            if let Ok(written) = self.find(retry, &batch).await? {
                return Ok(written);
            }
            aged = batch;
        }
    }

    /// Returns true if the records from `offset` on have other values. A content hash leaves out those that are resident or
    /// have a subject.
    async fn differs(&self, offset: u64, events: &[Event]) -> Result<bool, AppendError> {
        if self.state().keys().is_none()
            && self.gateway.region(|region| region.residency().is_empty())
        {
            return Ok(false);
        }
        let state = Arc::clone(self.state());
        let events = events.to_vec();
        let comparing = self.call.pass.account.append_work(move |_| -> Result<_, StoreError> {
            let stream = &events[0].stream;
            let stored = state.store().read_applied(
                stream,
                offset,
                Direction::Forward,
                events.len(),
                usize::MAX,
            )?;
            for one in stored {
                let Some(sent) = events.get((one.revision - offset) as usize) else { continue };
                let is_plain =
                    sent.subject().is_none() && !one.event.is_stub() && !one.event.is_withheld();
                if (is_plain && one.event.payload != sent.payload)
                    || has_other_payload(&state, &one.event, sent)?
                {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        comparing.await.map_err(|error| self.in_doubt(format!("read the first attempt: {error}")))
    }

    /// Looks for a batch in this node's copy of its partition. Returns the end of that copy if the batch is not there.
    pub(super) async fn find(
        &self,
        retry: Retry,
        batch: &Append,
    ) -> Result<Result<Written, u64>, AppendError> {
        let Retry { tag, previous, floor, .. } = retry;
        let request = &batch.submission.request;
        let stream = request.events[0].stream.clone();
        let content = request.content_hash();
        let (end, is_absent) = self.gateway.region(|region| {
            let key = RequestKey { producer: Some(tag), ids: &[], content, first_sent: floor };
            // The memory forgets the batches of a producer in their order.
            let is_next = previous.and_then(|previous| region.has_written(previous)) == Some(true)
                && region.has_written(tag) == Some(false);
            (revisions(region, &stream), is_next || region.known(&key) == Known::New)
        });
        if is_absent {
            return Ok(Err(end));
        }
        let state = Arc::clone(self.state());
        let now_ms = self.gateway.clock().unix_ms();
        let searches = Arc::clone(self.searches);
        let searching = self.call.pass.account.append_work(move |_| {
            let start = match searches.of(&tag) {
                Some(Searched::NotBefore(start)) => start,
                None | Some(Searched::Purged) => 0,
                Some(searched) => return Ok(searched),
            };
            search(state.store(), &stream, start..end, retry, now_ms)
                .inspect(|searched| searches.keep(tag, *searched))
        });
        match searching.await {
            Ok(Searched::At(offset, stamp, found))
                if (found == content || found == request.blind_hash())
                    && !self.differs(offset, &request.events).await? =>
            {
                if !await_regions(self.gateway, self.regions_for(batch)).await {
                    return Err(self.in_doubt("too few regions hold the first attempt".to_owned()));
                }
                Ok(Ok(Written { offset, stamp, is_new: false }))
            }
            Ok(Searched::At(..)) => Err(Refusal::SequenceReused { sequence: tag.sequence }.into()),
            Ok(Searched::Fenced(epoch)) => Err(Refusal::Fenced { epoch }.into()),
            Ok(Searched::NotBefore(end)) => Ok(Err(end)),
            Ok(Searched::Purged) => {
                let problem = "may repeat records that are purged; continue with a new producer";
                Err(Refusal::Invalid(Invalid::of("batch", problem)).into())
            }
            Err(error) => Err(self.in_doubt(format!("look for an earlier attempt: {error}"))),
        }
    }
}

/// Returns a request without the ids that `regions recover-events` has given to its records.
fn as_produced<'a>(request: &RequestRef<'a>) -> RequestRef<'a> {
    let mut request = request.clone();
    for event in &mut request.events {
        if event.metadata().any(|(key, _)| key == RECOVERED_KEY) {
            event.id = None;
        }
    }
    request
}

/// Searches revisions of a stream backwards, one bundle at a time, up to an earlier batch of the producer.
fn search(
    store: &Store,
    stream: &str,
    mut open: std::ops::Range<u64>,
    retry: Retry,
    now_ms: u64,
) -> Result<Searched, StoreError> {
    let absent = Searched::NotBefore(open.end);
    let Retry { tag, floor, .. } = retry;
    let mut has_holes = false;
    'bundles: while let Some(revision) = open.next_back() {
        let last = store.read_applied(stream, revision, Direction::Backward, 1, 1)?.pop();
        has_holes |= last.as_ref().is_none_or(|last| last.revision < revision);
        let Some(last) = last.filter(|last| last.stamp() >= floor) else { break };
        for request in last.source.bundle().look().iter().rev() {
            let Some(first) = request.events.iter().find(|event| event.stream == stream) else {
                continue;
            };
            let (_, offset) = last.source.numbers(first);
            open.end = open.end.min(offset);
            let Some(other) = request.producer.filter(|other| other.id == tag.id) else { continue };
            if other == tag {
                let offset = offset.saturating_sub(request.purged);
                return Ok(Searched::At(offset, last.stamp(), as_produced(request).content_hash()));
            }
            if other.epoch > tag.epoch {
                return Ok(Searched::Fenced(other.epoch));
            }
            let behind = tag.sequence.wrapping_sub(other.sequence) % SEQUENCES;
            if other.epoch < tag.epoch || behind < SEQUENCES / 2 {
                break 'bundles;
            }
        }
    }
    let is_in_doubt = has_holes && retry.may_be_purged(store.purged_until()?, now_ms);
    Ok(if is_in_doubt { Searched::Purged } else { absent })
}

#[cfg(test)]
mod tests {
    use anabranch_core::id::ProducerId;
    use anabranch_core::retention::{Record, Scope};
    use anabranch_core::{Request, Seq};
    use anabranch_views::read::testing::{Site, event, origin};

    use super::*;
    use crate::topics::record::events_of;

    #[test]
    fn a_batch_that_may_be_purged_is_never_taken_for_a_new_one() {
        let tag = |id| ProducerTag { id: ProducerId([id; 16]), epoch: 0, sequence: 3 };
        let batch = |id, made_ms: u64| {
            let timestamp = (EPOCH_UNIX_MS + made_ms).cast_signed();
            let record = crate::topics::batch::Record {
                timestamp,
                key: None,
                value: Some("value".into()),
                headers: vec![0].into(),
            };
            Request { producer: Some(tag(id)), events: events_of("t-0", vec![record; 3]) }
        };
        let site = Site::new("eu", &["eu"], 1024);
        site.append_requests(500, vec![batch(4, 99_000)]);
        site.append_requests(1_000, vec![batch(1, 60_000)]);
        site.append_requests(2_000, vec![batch(2, 2_000)]);
        let cuts =
            vec![(Scope::Category("t".into()), [(origin("eu"), Seq(7))].into_iter().collect())];
        site.append(3_000, vec![vec![Record::Deleted { not_before: Stamp::ZERO, cuts }.event()]]);
        (0..3).for_each(|_| site.append(4_000, vec![vec![event("filler", "E", 5_000)]]));
        let find = |id, born_ms, made_ms| {
            let floor = Stamp::from_unix_ms(EPOCH_UNIX_MS + born_ms);
            let made_ms = Some(EPOCH_UNIX_MS + made_ms);
            let retry = Retry { tag: tag(id), previous: None, floor, since: None, made_ms };
            search(site.state.store(), "t-0", 0..9, retry, EPOCH_UNIX_MS + 100_000).unwrap()
        };
        let content = batch(1, 0).content_hash();
        let is_at = |found, due| matches!(found, Searched::At(offset, _, hash) if offset == due && hash == content);
        assert!(is_at(find(1, 1, 60_000), 3));
        site.purge_keeping(&site.frontier(), |_, _| false);
        assert_eq!(find(1, 1, 60_000), Searched::Purged, "the producer's clock is a little ahead");
        assert!(is_at(find(4, 1, 99_000), 0), "the time of a postdated batch has come");
        assert!(is_at(find(2, 1, 2_000), 6), "a part is left");
        assert_eq!(find(3, 1, 99_000), Searched::NotBefore(9), "a new batch of an idle producer");
        assert_eq!(find(3, 0, 99_000), Searched::Purged, "a producer of release 0.2.0");
        assert_eq!(find(3, 5_000, 0), Searched::NotBefore(9), "a new producer");
    }
}

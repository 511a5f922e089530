//! Transactions at their coordinator: staging batches, and carrying a commit out.
//!
//! A commit copies the staged batches page by page, and notes each page in the ledger. The appends of a page have retry keys that
//! follow from the ledger alone. So whoever continues an interrupted commit writes no record twice.
//!
//! The stream `$kafka.commit-ID/REGION` gets one event when a commit begins, and one when it ends. A new leader finds
//! interrupted commits by the odd lengths of these streams, without reading any ledger.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::event::ProducerTag;
use anabranch_core::kafka::transaction::{Answer, Commit, Request, Transaction};
use anabranch_core::kafka::{COMMIT_PREFIX, Code, STAGED_PREFIX, STAGED_STREAM, group};
use anabranch_core::planted::{self, Bug};
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::{Event, Refusal, RegionName};
use anabranch_shard::ShardState;
use anabranch_views::conflicts::COMMIT_BEGAN;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::holders::{lacking, remaining, staged_for, successor};
use super::ledger::{Along, Ledger, events_in, stream_of};
use super::page::{Page, read_page};
use super::question::{Question, Reply, question, tell_groups};
use super::{
    Coordinator, Open, Trouble, asking_region, is_on_standby, pass_of, spread, unfinished,
};
use crate::appends::residency::keep_holders;
use crate::topics::once::{Retry, Writer};
use crate::topics::produce::{producer_id, submission};
use crate::topics::residency::NOT_HELD;
use crate::{AppendError, Call, Gateway};

/// Time for the copies of a page. It leaves the coordinator time to note those that were made.
const COPY_WITHIN: Duration = Duration::from_millis(2_500);
/// Number of commits that are resumed at once.
const RESUMED_AT_ONCE: usize = 16;
/// Pause between two looks for commits that are not finished.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Request about a transaction, with what goes with it.
pub(super) struct Asked {
    pub(super) request: Request,
    pub(super) asked_ms: u64,
    pub(super) on_behalf: String,
    pub(super) batches: Vec<Bytes>,
}

/// Returns true if a commit of an id that was first used in this region has begun, and not ended.
pub(super) fn is_under_way(log: &ShardState, id: &str, born_in: &RegionName) -> bool {
    events_in(log, &format!("{COMMIT_PREFIX}{}", stream_of(id, born_in))) % 2 == 1
}

fn stream_of_kind(prefix: &str, id: &str, state: &Transaction) -> String {
    format!("{prefix}{}", stream_of(id, &state.born_in))
}

impl Coordinator {
    /// Finishes a commit that is under way, and then takes the request, if there is one.
    pub(super) async fn handle_transaction(
        &self,
        gateway: &Gateway,
        question: &Question,
        asked: Option<Asked>,
    ) -> Result<Result<Answer, Code>, Trouble> {
        let id = &question.id;
        let (mut slot, _) = self.transactions.lock(id).await?;
        let (mut open, place) = Open::<Transaction>::of(gateway, question, slot.take()).await?;
        let is_known = place.head.is_some();
        open.fence(gateway, question).await?;
        // A region on standby can neither stage nor copy.
        if is_known && is_on_standby(gateway) {
            let any = || {
                gateway.region(|region| {
                    region
                        .members()
                        .iter()
                        .find(|name| region.membership().is_active(name))
                        .cloned()
                })
            };
            return Err(open
                .hand_over(
                    gateway,
                    asking_region(gateway, question).or_else(any).ok_or(Trouble::Elsewhere)?,
                )
                .await);
        }
        self.finish(gateway, id, &mut open.ledger, None).await?;
        let Some(asked) = asked else {
            open.ledger.state.expire(gateway.clock().unix_ms());
            // The record of a commit may still be on its way. This one is written after it, or not at all.
            if is_known {
                open.ledger.store(gateway, Along::default()).await?;
            }
            return Ok(Ok(Answer::Over));
        };
        // An id follows its producer to another region.
        if let Some(to) = asking_region(gateway, question)
            .filter(|_| is_known && matches!(asked.request, Request::Init { .. }))
        {
            return Err(open.hand_over(gateway, to).await);
        }
        let state = &mut open.ledger.state;
        if state.born_in.is_empty() {
            state.born_in = gateway.identity().region().to_string();
        }
        let before = state.clone();
        let now_ms = gateway.clock().unix_ms();
        state.correct_time(now_ms);
        let answer = state.handle(asked.asked_ms.min(now_ms), asked.request.clone());
        // The sender has kept the batches back. The changed state is dropped.
        if asked.batches.len() < staged_for(&asked.request).count() {
            open.confirm(gateway).await?;
            return Ok(answer.and(Err(NOT_HELD)));
        }
        let placed = self.writers.place(gateway, (id, state), &asked.request, &answer);
        let written = staged_for(&asked.request).filter(|_| answer.is_ok());
        let written: Vec<_> = written.map(str::to_owned).collect();
        if *state == before {
            open.confirm(gateway).await?;
        } else {
            let along = if is_known {
                along(gateway, id, state, asked, &answer)
            } else {
                Along { pass: Some(pass_of(gateway, &asked.on_behalf)), ..Along::default() }
            };
            if state.commit().is_some() {
                self.committing.lock().insert(id.clone());
            }
            let decided = Instant::now();
            // Producers give up at these codes.
            let code = if is_known {
                Code::InvalidRecord
            } else {
                Code::TransactionalIdAuthorizationFailed
            };
            match open.ledger.store(gateway, along).await {
                Err(trouble) if trouble.is_over_quota() => return Ok(Err(code)),
                Err(trouble) if trouble.is_excluded() => return Ok(Err(NOT_HELD)),
                stored => stored?,
            }
            self.finish(gateway, id, &mut open.ledger, Some(decided)).await?;
        }
        self.writers.note(id, &open.ledger.state);
        *slot = Some(open);
        drop(slot);
        spread::await_homes(gateway, &written).await?;
        Ok(placed.map_or(answer, Ok))
    }

    /// Carries a commit out, if one is under way. Nothing of it was copied before `since`.
    async fn finish(
        &self,
        gateway: &Gateway,
        id: &str,
        ledger: &mut Ledger<Transaction>,
        since: Option<Instant>,
    ) -> Result<(), Trouble> {
        let Some(commit) = ledger.state.commit() else { return Ok(()) };
        let regions = spread::regions_for(gateway, ledger.state.streams());
        // No record may outlast a region without the decision and the offsets. A successor then finishes the commit.
        if regions > 1 {
            tell_groups(gateway, &commit.groups, group::Request::Progress, regions).await?;
            if !spread::await_regions(gateway, regions).await {
                return Err(Trouble::RegionsShort(regions));
            }
        }
        while let Some(Commit { staged, served, groups, ticket }) = ledger.state.commit() {
            if !staged.is_empty() {
                let writer = Writer {
                    gateway,
                    searches: &self.searches,
                    call: Call::new(gateway.access().own_pass(), Some(COPY_WITHIN)).checked(),
                    deadline: Instant::now() + COPY_WITHIN,
                };
                let copied =
                    copy_page(&writer, id, &mut ledger.state, staged.clone(), &served, since).await;
                // Only a log that was restored to a time before the end of the transaction lacks its batches.
                if let Err(Trouble::Compacted) = copied {
                    // The next commit must not take this page's streams for served.
                    ledger.state.copied(staged.end);
                    ledger.state.abort();
                    self.end_commit(gateway, id, ledger).await?;
                    tracing::error!(transactional_id = id, "{}", Trouble::Compacted);
                    return copied;
                }
                if let Err(Trouble::NeedsHolder(holders)) = &copied
                    && let Some(to) = successor(gateway, holders)
                {
                    ledger.store(gateway, Along { home: Some(to), ..Along::default() }).await?;
                    return Err(Trouble::Elsewhere);
                }
                // The retry keys of copies are forgotten one day, and a ledger that is behind would then cause a search.
                let has_more = ledger.state.commit().is_some_and(|left| {
                    !left.staged.is_empty() && (left.staged != staged || left.served != served)
                });
                if has_more || (copied.is_ok() && !groups.is_empty()) {
                    ledger.store(gateway, Along::default()).await?;
                }
                copied?;
                continue;
            }
            tell_groups(gateway, &groups, group::Request::Keep(ticket), regions).await?;
            ledger.state.finish();
            self.end_commit(gateway, id, ledger).await?;
        }
        Ok(())
    }

    async fn end_commit(
        &self,
        gateway: &Gateway,
        id: &str,
        ledger: &mut Ledger<Transaction>,
    ) -> Result<(), Trouble> {
        let stream = stream_of_kind(COMMIT_PREFIX, id, &ledger.state);
        let events = vec![Event::bare(stream, "CommitEnded", Bytes::new())];
        ledger.store(gateway, Along { events, ..Along::default() }).await?;
        self.committing.lock().remove(id);
        Ok(())
    }

    /// Finishes the commits that clients and earlier leaders have left, and aborts overdue transactions. Never returns.
    #[anabranch_base::boxed]
    pub async fn keep_committing(self: Arc<Self>, gateway: Gateway) {
        let shard = gateway.first_shard();
        let mut looked = None;
        loop {
            sleep(LOOK_EVERY).await;
            let leadership = shard.raft().leadership().borrow().clone();
            if !leadership.ready {
                continue;
            }
            if self.leading.lock().is_none_or(|(term, _)| term != leadership.term) {
                *self.leading.lock() = Some((leadership.term, Instant::now()));
            }
            // A region that is sealed leaves its commits to its heir.
            let era = shard.region(|region| {
                let settled = region
                    .membership()
                    .statuses()
                    .filter(|(name, _)| region.is_settled(name))
                    .count();
                Some((leadership.term, settled))
            });
            if std::mem::replace(&mut looked, era) != era {
                let listing = shard.region(|region| region.listing());
                let odd = blocking(move || {
                    let odd = listing
                        .within(COMMIT_PREFIX)
                        .filter(|(_, head)| head.next_revision % 2 == 1);
                    odd.filter_map(|(stream, _)| {
                        Some(stream.strip_prefix(COMMIT_PREFIX)?.rsplit_once('/')?.0.to_owned())
                    })
                    .collect()
                });
                let odd: Vec<_> = odd.await;
                self.committing.lock().extend(odd);
            }
            let mut ids = std::mem::take(&mut *self.committing.lock());
            if !unfinished::ids(&gateway).is_empty() {
                let reader = gateway.clone();
                ids.extend(blocking(move || unfinished::overdue(&reader)).await);
            }
            stream::iter(ids)
                .for_each_concurrent(RESUMED_AT_ONCE, |id| self.resume(&gateway, id))
                .await;
        }
    }

    async fn resume(&self, gateway: &Gateway, id: String) {
        let why = match question(gateway, &id, super::Request::Resume).ask_once(gateway, &[]).await
        {
            Ok(Reply::Again(why)) | Err(why) => why,
            Ok(_) => return,
        };
        tracing::warn!(
            transactional_id = id,
            why,
            "a commit or a time-out of a Kafka producer is not finished, so its consumers may wait; retrying"
        );
        self.committing.lock().insert(id);
    }
}

/// Returns the events that go with the change that a request has made.
fn along(
    gateway: &Gateway,
    id: &str,
    state: &Transaction,
    asked: Asked,
    answer: &Result<Answer, Code>,
) -> Along {
    let (Request::Stage(_, heads) | Request::Place(_, heads), Ok(Answer::Staged(outcomes))) =
        (asked.request, answer)
    else {
        let began = state.commit().map(|_| {
            Event::bare(stream_of_kind(COMMIT_PREFIX, id, state), COMMIT_BEGAN, Bytes::new())
        });
        return Along { events: began.into_iter().collect(), ..Along::default() };
    };
    let pass = pass_of(gateway, &asked.on_behalf);
    let staged = |((target, _), batch)| Event {
        metadata: pass
            .authorship()
            .into_iter()
            .chain([(STAGED_STREAM.to_owned(), target)])
            .collect(),
        ..Event::bare(stream_of_kind(STAGED_PREFIX, id, state), "BatchStaged", batch)
    };
    let new = heads
        .into_iter()
        .zip(asked.batches)
        .zip(outcomes)
        .filter(|(_, outcome)| **outcome == Ok(true));
    Along {
        events: new.map(|(batch, _)| staged(batch)).collect(),
        pass: Some(pass),
        ..Along::default()
    }
}

/// Returns the retry key with which the page that begins at a revision of `staging` is copied to a stream.
pub(in crate::topics) fn copy_tag(staging: &str, stream: &str, page: u64) -> ProducerTag {
    ProducerTag { id: producer_id(staging, stream), epoch: 0, sequence: page + 1 }
}

/// Copies the first page of the staged batches to the streams that are not `served`, and notes in `state` what is done.
async fn copy_page(
    writer: &Writer<'_>,
    id: &str,
    state: &mut Transaction,
    staged: Range<u64>,
    served: &BTreeSet<String>,
    since: Option<Instant>,
) -> Result<(), Trouble> {
    let staging = stream_of_kind(STAGED_PREFIX, id, state);
    let page = staged.start;
    let (reader, name) = (writer.gateway.clone(), staging.clone());
    let (floor, Page { end, holders, mut streams, withheld }) = blocking(move || {
        let log = reader.first_shard().state();
        let first = log.store().read_revision(&name, staged.start)?.ok_or(Trouble::Compacted)?;
        Ok::<_, Trouble>((first.stamp(), read_page(&reader, &name, staged)?))
    })
    .await?;
    streams.retain(|stream, _| !served.contains(stream));
    // This expectation marks a commit, which a newer residency rule does not refuse.
    let log = writer.gateway.first_shard().state();
    let mark = log
        .region(|region| !region.residency().is_empty())
        .then(|| Expectation { stream: staging.clone(), expected: Expected::Any });
    let copy = |(stream, events): (String, Vec<Event>)| {
        let tag = copy_tag(&staging, &stream, page);
        let mut copies = submission(None, events);
        copies.expectations.extend(mark.clone());
        log.region(|region| keep_holders(region, &mut copies, |_| holders.clone()));
        async move {
            let written = if planted::is(Bug::KafkaCommitCopiedTwice) {
                writer.append(copies.into()).await
            } else {
                writer
                    .append_once(Retry { tag, previous: None, floor, since, made_ms: None }, copies)
                    .await
            };
            (stream, written)
        }
    };
    let mut outcome = Ok(());
    for (stream, appended) in join_all(streams.into_iter().map(copy)).await {
        match appended {
            // A partition that is deleted for good would have lost the records a moment later.
            Ok(_) | Err(AppendError::Refused(Refusal::Tombstoned { .. })) => state.serve(stream),
            Err(error) => outcome = Err(Trouble::Append(error.into())),
        }
    }
    outcome?;
    if let Some(holders) = holders.filter(|_| !withheld.is_subset(served)) {
        if let Some(others) = remaining(writer.gateway, &holders, served) {
            state.serve(lacking(writer.gateway.identity().region()));
            return Err(Trouble::NeedsHolder(others));
        }
        tracing::error!(
            transactional_id = id,
            %holders,
            "staged records were lost with their holders, so the commit goes on without them"
        );
    }
    state.copied(end);
    Ok(())
}

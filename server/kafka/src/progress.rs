//! Committed offsets of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::group::{Answer, By, Offset, Offsets, Pending, Request};
use anabranch_core::kafka::transaction;
use tokio::time::{Instant, sleep};

use super::Kafka;
use super::connection::Session;
use super::coordinator::ask_transaction;
use super::epochs::{NO_EPOCH, read_epoch};
use super::groups::{ANSWER_BYTES, read_by};
use super::topics::Partition;
use super::transactions::read_producer;
use super::wire::{self, ByTopic, In, Out, Read};

/// Bytes of the text that goes with an offset.
const METADATA_BYTES: usize = 4096;
/// Longest wait for open transactions in one request, and the pause between two looks.
const DECIDED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Age at which offsets are dropped whose transactional id is still unknown.
const LOST_AFTER_MS: u64 = 15 * 60 * 1_000;

/// Committed offsets, and those of transactions by ticket.
type Progress = (Offsets, BTreeMap<String, Pending>);

impl Kafka {
    /// Removes the offsets that were committed before their topic was deleted.
    pub(super) fn drop_void(&self, offsets: &mut Offsets) {
        offsets.retain(|topic, partitions| {
            let life = self.life(topic);
            partitions.retain(|_, offset| offset.life.unwrap_or_default() >= life);
            !partitions.is_empty()
        });
    }
}

impl Session {
    /// Finds the partitions of a request that exist, and that the caller may consume.
    async fn existing<T>(&self, topics: ByTopic<T>) -> ByTopic<Result<(Partition, T), Code>> {
        let mut doubtful = BTreeSet::new();
        let placed = wire::map(topics, |topic, partition, one| {
            let place = self.kafka.partition(&self.pass, &[Verb::Consume], topic, partition)?;
            // Any name can be a category.
            if matches!(place, Partition::Category(..)) {
                doubtful.insert(topic.to_owned());
            }
            Ok((place, one))
        });
        if doubtful.is_empty() {
            return placed;
        }
        let kafka = Arc::clone(&self.kafka);
        let pass = Arc::clone(&self.pass);
        let counted = kafka.await_counted().await;
        let count = move |topic: String| (topic.clone(), kafka.partitions(&pass, &topic, counted));
        let counts: BTreeMap<_, _> =
            blocking(move || doubtful.into_iter().map(count).collect()).await;
        wire::map(placed, |topic, partition, one| match counts.get(topic) {
            Some(Err(code @ Code::UnknownTopicOrPartition)) => Err(*code),
            Some(Ok(count)) if partition.cast_unsigned() >= *count => {
                Err(Code::UnknownTopicOrPartition)
            }
            _ => one,
        })
    }

    /// Reads the offsets of a request. Returns those that may be committed, and the outcome of that check for each partition.
    async fn read_offsets(
        &self,
        from: &mut In,
        leader_epoch_since: i16,
    ) -> Read<(Offsets, ByTopic<Result<(), Code>>)> {
        let asked_ms = self.gateway().clock().unix_ms();
        let topics = from.by_topic(|from| {
            let next = from.i64()?;
            let epoch = read_epoch(from, leader_epoch_since)?;
            Ok(Offset { next, metadata: from.text()?, asked_ms, epoch, ..Offset::default() })
        })?;
        let mut offsets = Offsets::new();
        let mut placed = self.existing(topics).await;
        let mut asked = Vec::new();
        for (_, partitions) in &mut placed {
            for (_, one) in partitions {
                let Ok((place, offset @ Offset { epoch: None, .. })) = one else { continue };
                match self.kafka.epoch_of_commit(place, offset.next, &mut asked).await {
                    Ok(epoch) => offset.asked_epoch = epoch,
                    Err(code) => *one = Err(code),
                }
            }
        }
        let checked = wire::map(placed, |topic, partition, one| {
            let (place, mut offset) = one?;
            // An epoch that is not known here may be of another cluster. Java's consumers would wait for it.
            offset.epoch = offset.epoch.filter(|epoch| *epoch <= self.kafka.epoch(&place));
            offset.life = Some(self.kafka.life(topic)).filter(|life| *life > 0);
            if offset.metadata.len() > METADATA_BYTES {
                return Err(Code::OffsetMetadataTooLarge);
            }
            offsets.entry(topic.to_owned()).or_default().insert(partition, offset);
            Ok(())
        });
        Ok((offsets, checked))
    }

    /// Asks a group to take offsets. A member's id is its proof; other callers must be allowed in.
    async fn offer(
        &self,
        group: &str,
        by: By,
        request: impl FnOnce(By) -> Request,
    ) -> Result<(), Code> {
        if by.generation < 0 {
            self.check_group(group).await?;
        }
        self.ask_group(group, request(by)).await.map(drop)
    }

    /// Returns the offsets of a group, and those that an open transaction may still commit.
    async fn progress(&self, group: &str) -> Result<Progress, Code> {
        match self.ask_group(group, Request::Progress).await? {
            Answer::Progress { offsets, pending, topics } => {
                self.check_topics(topics.iter().map(String::as_str))?;
                Ok((self.rewound(offsets).await?, pending))
            }
            _ => Err(Code::InvalidRequest),
        }
    }

    async fn rewound(&self, mut offsets: Offsets) -> Result<Offsets, Code> {
        self.kafka.drop_void(&mut offsets);
        if !self.kafka.has_epochs(&offsets) {
            return Ok(offsets);
        }
        let kafka = Arc::clone(&self.kafka);
        let rewind = move |_: &_| kafka.rewind(&mut offsets).map(|()| offsets);
        self.pass.account.long_work(rewind).await.map_err(|_| Code::CoordinatorNotAvailable)
    }

    /// Returns the progress of a group after a short wait for the transactions that are open now. Later ones do not count.
    async fn stable_progress(&self, group: &str) -> Result<Progress, Code> {
        let deadline = Instant::now() + DECIDED_WITHIN;
        let (mut offsets, mut pending) = self.progress(group).await?;
        while !pending.is_empty() && Instant::now() < deadline {
            for (ticket, one) in &pending {
                if self.is_over(ticket, one).await {
                    // A commit has told the group by the time that it is over. So what is left was aborted.
                    self.ask_group(group, Request::Discard(ticket.clone())).await?;
                } else {
                    sleep(LOOK_EVERY).await;
                }
            }
            let (now, open) = self.progress(group).await?;
            offsets = now;
            pending.retain(|ticket, _| open.contains_key(ticket));
        }
        Ok((offsets, pending))
    }

    async fn is_over(&self, ticket: &str, Pending { id, offsets }: &Pending) -> bool {
        match ask_transaction(
            self.kafka.gateway(),
            "",
            id,
            transaction::Request::Expire(ticket.to_owned()),
            Vec::new(),
        )
        .await
        {
            // This region has not heard of the id yet. If that lasts, the id was lost with its region.
            Err(Code::InvalidProducerIdMapping) => {
                let now_ms = self.gateway().clock().unix_ms();
                offsets
                    .values()
                    .flat_map(BTreeMap::values)
                    .all(|offset| now_ms.saturating_sub(offset.asked_ms) > LOST_AFTER_MS)
            }
            answer => answer == Ok(transaction::Answer::Over),
        }
    }
}

pub(super) async fn commit(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let by = read_by(&mut from, 7)?;
    if from.version < 5 {
        let _retention_ms = from.i64()?;
    }
    let (offsets, checked) = session.read_offsets(&mut from, 6).await?;
    let committed = session.offer(&group, by, |by| Request::Commit(by, offsets)).await;
    out.throttle(3).by_topic(checked, |out, checked| out.code(checked.and(committed).err()));
    Ok(true)
}

pub(super) async fn commit_in_transaction(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let id = from.text()?;
    let group = from.text()?;
    let producer = read_producer(&mut from)?;
    let by = from.since(3, |from| read_by(from, 3))?.unwrap_or(By {
        member: String::new(),
        generation: -1,
        instance: None,
    });
    let (offsets, checked) = session.read_offsets(&mut from, 2).await?;
    let committed = match session.add_group(&id, producer, &group).await {
        Ok(ticket) => {
            session.offer(&group, by, |by| Request::Pend(by, ticket, Pending { id, offsets })).await
        }
        Err(code) => Err(code),
    };
    out.throttle(0).by_topic(checked, |out, checked| out.code(checked.and(committed).err()));
    Ok(true)
}

pub(super) async fn delete(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let group = from.text()?;
    let placed = session.existing(from.by_topic(|_| Ok(()))?).await;
    let mut partitions = Vec::new();
    let checked = wire::map(placed, |topic, partition, place| {
        place.map(|_| partitions.push((topic.to_owned(), partition)))
    });
    let forgotten = async {
        session.check_group(&group).await?;
        session.ask_group(&group, Request::Forget(partitions)).await
    };
    let forgotten = forgotten.await;
    out.code(forgotten.as_ref().err().copied()).throttle(0);
    let codes = match forgotten {
        Ok(Answer::Subscribed(kept)) => wire::map(checked, |topic, _, checked| {
            checked.err().or(kept.contains(topic).then_some(Code::GroupSubscribedToTopic))
        }),
        _ => Vec::new(),
    };
    out.by_topic(codes, Out::code);
    Ok(true)
}

/// Reads the name of a group, and its partitions that are asked for. `None` stands for all.
fn read_asked(from: &mut In) -> Read<(String, Option<ByTopic<()>>)> {
    let group = from.text()?;
    let _member_of_new_protocol = from.since(9, |from| Ok((from.text()?, from.i32()?)))?;
    let asked = from.optional_list(|from| {
        let topic = (from.text()?, from.list(|from| Ok((from.i32()?, ())))?);
        from.tags().map(|()| topic)
    })?;
    Ok((group, asked))
}

pub(super) async fn fetch(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let groups =
        if from.version >= 8 { from.structs(read_asked)? } else { vec![read_asked(&mut from)?] };
    let must_be_stable = from.since(7, In::bool)?.unwrap_or(true);
    out.throttle(3).since(8, |out| out.length(groups.len()));
    for (group, asked) in groups {
        let progress = if out.len() >= ANSWER_BYTES {
            Err(Code::CoordinatorLoadInProgress)
        } else if must_be_stable {
            session.stable_progress(&group).await
        } else {
            session.progress(&group).await.map(|(offsets, _)| (offsets, BTreeMap::new()))
        };
        write_progress(out.since(8, |out| out.text(&group)), asked, progress);
        out.since(8, Out::tags);
    }
    Ok(true)
}

fn write_progress(out: &mut Out, asked: Option<ByTopic<()>>, progress: Result<Progress, Code>) {
    // Older versions do not know the code for offsets that are pending. They try again if the coordinator is loading.
    let knows_pending = out.version >= 7;
    // After the usual code for a home that is away, librdkafka never asks again.
    let is_away = progress == Err(Code::CoordinatorNotAvailable);
    let mut code = match &progress {
        _ if is_away => {
            (!knows_pending || asked.is_none()).then_some(Code::CoordinatorLoadInProgress)
        }
        progress => progress.as_ref().err().copied(),
    };
    let (offsets, pending) = progress.unwrap_or_default();
    let all = || {
        offsets
            .iter()
            .map(|(topic, known)| {
                (topic.clone(), known.keys().map(|partition| (*partition, ())).collect())
            })
            .collect()
    };
    let mut is_any_pending = false;
    let found = wire::map(asked.unwrap_or_else(all), |topic, partition, ()| {
        let has = |offsets: &Offsets| {
            offsets.get(topic).is_some_and(|known| known.contains_key(&partition))
        };
        let is_pending = is_away || pending.values().any(|pending| has(&pending.offsets));
        is_any_pending |= is_pending;
        if is_pending {
            Err(Code::UnstableOffsetCommit)
        } else {
            Ok(offsets.get(topic).and_then(|known| known.get(&partition)))
        }
    });
    if is_any_pending && !knows_pending {
        code = Some(Code::CoordinatorLoadInProgress);
    }
    out.by_topic(found, |out, found| {
        let offset = found.unwrap_or_default().filter(|_| code.is_none());
        out.i64(offset.map_or(-1, |offset| offset.next));
        out.since(5, |out| out.i32(offset.and_then(|offset| offset.epoch).unwrap_or(NO_EPOCH)));
        out.text(offset.map_or("", |offset| &offset.metadata)).code(code.or(found.err()))
    });
    out.since(2, |out| out.code(code));
}

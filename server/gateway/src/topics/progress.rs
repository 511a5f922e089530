//! Committed offsets of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::group::{Answer, By, Offset, Offsets, Pending, Request};
use anabranch_core::kafka::transaction::{self, Producer};
use tokio::time::{Instant, sleep};

use super::by_topic::{self, ByTopic};
use super::coordinator::ask_transaction;
use super::metadata::Partition;
use super::{Session, Topics};

/// Bytes of the text that goes with an offset.
const METADATA_BYTES: usize = 4096;
/// Longest wait for open transactions in one request, and the pause between two looks.
const DECIDED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Age at which offsets are dropped whose transactional id is still unknown.
const LOST_AFTER_MS: u64 = 15 * 60 * 1_000;

/// Committed offsets, and those of transactions by ticket.
pub type Progress = (Offsets, BTreeMap<String, Pending>);

impl Topics {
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
        let placed = by_topic::map(topics, |topic, partition, one| {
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
        by_topic::map(placed, |topic, partition, one| match counts.get(topic) {
            Some(Err(code @ Code::UnknownTopicOrPartition)) => Err(*code),
            Some(Ok(count)) if partition.cast_unsigned() >= *count => {
                Err(Code::UnknownTopicOrPartition)
            }
            _ => one,
        })
    }

    /// Commits offsets of a group, in the open transaction of a producer if one is named. Returns the outcome for each partition.
    pub async fn commit(
        &self,
        group: &str,
        by: By,
        topics: ByTopic<Offset>,
        within: Option<(String, Producer)>,
    ) -> ByTopic<Option<Code>> {
        let (offsets, checked) = self.check_offsets(topics).await;
        let committed = async {
            let Some((id, producer)) = within else {
                return self.offer(group, by, |by| Request::Commit(by, offsets)).await;
            };
            let ticket = self.add_group(&id, producer, group).await?;
            self.offer(group, by, |by| Request::Pend(by, ticket, Pending { id, offsets })).await
        };
        let committed = committed.await;
        by_topic::map(checked, |_, _, checked| checked.and(committed).err())
    }

    /// Removes offsets of a group. Returns the outcome for each partition.
    pub async fn delete_offsets(
        &self,
        group: &str,
        topics: ByTopic<()>,
    ) -> Result<ByTopic<Option<Code>>, Code> {
        let mut partitions = Vec::new();
        let checked = by_topic::map(self.existing(topics).await, |topic, partition, place| {
            place.map(|_| partitions.push((topic.to_owned(), partition)))
        });
        self.check_group(group).await?;
        let Answer::Subscribed(kept) = self.ask_group(group, Request::Forget(partitions)).await?
        else {
            return Ok(Vec::new());
        };
        Ok(by_topic::map(checked, |topic, _, checked| {
            checked.err().or(kept.contains(topic).then_some(Code::GroupSubscribedToTopic))
        }))
    }

    /// Returns the offsets that may be committed, and the outcome of that check for each partition.
    async fn check_offsets(&self, topics: ByTopic<Offset>) -> (Offsets, ByTopic<Result<(), Code>>) {
        let asked_ms = self.gateway().clock().unix_ms();
        let topics = by_topic::map(topics, |_, _, offset| Offset { asked_ms, ..offset });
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
        let checked = by_topic::map(placed, |topic, partition, one| {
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
        (offsets, checked)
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
    pub async fn progress(&self, group: &str) -> Result<Progress, Code> {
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
    pub async fn stable_progress(&self, group: &str) -> Result<Progress, Code> {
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

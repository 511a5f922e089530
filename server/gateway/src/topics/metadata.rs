//! Topics and brokers, as clients see them. Each node of the region is a broker, and the region's leader leads everything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::event::category;
use anabranch_core::kafka::kind::{declaring_stream, is_deleted, log_partitions};
use anabranch_core::kafka::{Code, PARTITIONS_MAX, category_of, partition_stream, topic_of};
use anabranch_core::region::Region;
use anabranch_core::topic::Settings;
use anabranch_views::offsets::{NotBuilt, PARTITIONS};
use tokio::time::timeout;

use super::{Session, Topics, epochs};
use crate::Pass;

/// Largest number of topics in the list of all.
const LISTED_MAX: usize = 10_000;
/// Longest wait for the offsets of events that are final.
const COUNTED_WITHIN: Duration = Duration::from_secs(1);
/// Time for which an isolated node names the same other node as the leader.
const STAND_IN_MS: u64 = 3_000;
/// Id of a topic that is named instead.
pub const NO_ID: [u8; 16] = [0; 16];

/// Place of the records of a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Partition {
    /// This stream of a log topic.
    Log(String),
    /// This part of a category.
    Category(String, usize),
}

/// Returns the number of partitions of a log topic. One that is deleted has those that are announced, or 0.
fn of_log(region: &Region, category: &str) -> Option<u32> {
    log_partitions(region, category).or_else(|| {
        is_deleted(region, category).then(|| region.retention().topic(category).announced)
    })
}

/// Returns the category of a topic, if the caller may do one of these things with it.
pub(super) fn permitted(pass: &Pass, verbs: &[Verb], topic: &str) -> Result<String, Code> {
    let category = category_of(topic).map_err(|_| Code::InvalidTopic)?;
    let rule = |verb: &Verb| verb.on(Streams::Category(category.clone()));
    if !verbs.iter().any(|verb| pass.may(&rule(verb))) {
        pass.check(&rule(&verbs[0])).map_err(|_| Code::TopicAuthorizationFailed)?;
    }
    Ok(category)
}

/// A topic, as clients see it.
pub struct Described {
    /// Its name.
    pub name: String,
    /// Its id, or the one that was asked for.
    pub id: [u8; 16],
    /// Leader epoch of each partition.
    pub epochs: Result<Vec<i32>, Code>,
}

/// A node, as clients call it.
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: i32,
}

impl std::fmt::Display for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl Session {
    /// Does the same as [`Topics::partitions`], on a thread that may wait.
    pub(super) async fn partitions(
        &self,
        topic: &str,
        counted: Result<(), NotBuilt>,
    ) -> Result<u32, Code> {
        let (kafka, pass, topic) =
            (Arc::clone(&self.kafka), Arc::clone(&self.pass), topic.to_owned());
        blocking(move || kafka.partitions(&pass, &topic, counted)).await
    }

    /// Describes the topics that are named by id or by name, or else all. With `creates`, announces those that do not exist.
    pub async fn describe_topics(
        &self,
        asked: Option<Vec<([u8; 16], String)>>,
        creates: bool,
    ) -> Vec<Described> {
        let is_by_id = |(id, name): &([u8; 16], String)| *id != NO_ID && name.is_empty();
        let has_ids = asked.iter().flatten().any(is_by_id);
        let by_id = if has_ids { self.topics_by_id().await } else { BTreeMap::new() };
        let (kafka, pass) = (Arc::clone(&self.kafka), Arc::clone(&self.pass));
        let counted = kafka.await_counted().await;
        let topics: Vec<_> = blocking(move || {
            let all = || kafka.all_topics(&pass).into_iter().map(|name| (NO_ID, name)).collect();
            let describe = |one| match if is_by_id(&one) { by_id.get(&one.0) } else { Some(&one.1) }
            {
                Some(name) => (kafka.partitions(&pass, name, counted), name.clone(), one.0),
                None => (Err(Code::UnknownTopicId), String::new(), one.0),
            };
            asked.map_or_else(all, BTreeSet::from_iter).into_iter().map(describe).collect()
        })
        .await;
        let mut described = Vec::new();
        for (mut count, name, id) in topics {
            if creates && count == Err(Code::UnknownTopicOrPartition) {
                count = self.first_use(&name).await;
            }
            let id = if count.is_ok() { self.kafka.topic_id(&name) } else { id };
            let category = category_of(&name).unwrap_or_default();
            let epoch = |nth| {
                self.kafka.region(|region| {
                    epochs::current(region, &partition_stream(region, &category, nth))
                })
            };
            described.push(Described {
                epochs: count.map(|count| (0..count).map(epoch).collect()),
                name,
                id,
            });
        }
        described
    }

    /// Returns the topics that the caller may see.
    pub async fn topics_by_id(&self) -> BTreeMap<[u8; 16], String> {
        let (kafka, pass) = (Arc::clone(&self.kafka), Arc::clone(&self.pass));
        blocking(move || {
            kafka.all_topics(&pass).into_iter().map(|name| (kafka.topic_id(&name), name)).collect()
        })
        .await
    }
}

impl Topics {
    /// Returns the settings for the stream of a partition.
    pub(super) fn settings_of(&self, stream: &str) -> Settings {
        self.region(|region| region.retention().topic(category(stream)).settings)
    }

    /// Returns the number of times that a topic was deleted.
    pub(super) fn life(&self, topic: &str) -> u32 {
        let category = category_of(topic).unwrap_or_default();
        self.region(|region| region.retention().topic(&category).life)
    }

    /// Returns the id by which clients tell a topic from a deleted one of the same name.
    pub fn topic_id(&self, topic: &str) -> [u8; 16] {
        let hash = blake3::hash(format!("{topic} {}", self.life(topic)).as_bytes());
        *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
    }

    /// Finds a partition, if the caller may do one of these things with its topic. A category may have no events.
    pub(super) fn partition(
        &self,
        pass: &Pass,
        verbs: &[Verb],
        topic: &str,
        partition: i32,
    ) -> Result<Partition, Code> {
        let category = permitted(pass, verbs, topic)?;
        let partition = partition.cast_unsigned();
        let is_declared =
            || self.region(|region| region.stream(&declaring_stream(&category)).is_some());
        // The record of a new topic can be behind a client that comes from another node.
        let in_log = self.region(|region| {
            Some((of_log(region, &category)?, partition_stream(region, &category, partition)))
        });
        match in_log {
            Some((count, stream)) if partition < count => Ok(Partition::Log(stream)),
            None if (partition as usize) < PARTITIONS
                || (partition < PARTITIONS_MAX && is_declared()) =>
            {
                Ok(Partition::Category(category, partition as usize))
            }
            _ => Err(Code::UnknownTopicOrPartition),
        }
    }

    /// Waits until all events that are final now have their offsets.
    pub async fn await_counted(&self) -> Result<(), NotBuilt> {
        let wanted = self.state().order_position();
        let mut walked = self.offsets.walked();
        let counted = timeout(COUNTED_WITHIN, walked.wait_for(|walked| *walked >= wanted)).await;
        if matches!(counted, Ok(Ok(_))) { Ok(()) } else { Err(NotBuilt) }
    }

    /// Returns the number of partitions of a topic that the caller may see. May wait for the disk.
    pub(super) fn partitions(
        &self,
        pass: &Pass,
        topic: &str,
        counted: Result<(), NotBuilt>,
    ) -> Result<u32, Code> {
        let category = category_of(topic).map_err(|_| Code::InvalidTopic)?;
        if !pass.sees(&Streams::Category(category.clone())) {
            permitted(pass, &[Verb::Read], topic)?;
        }
        let of_log = || self.region(|region| of_log(region, &category)).map(Ok);
        let count = of_log().unwrap_or_else(|| {
            let of_category = self.category_partitions(&category, counted);
            // The event that makes a log topic also counts as one of its category. It may have come just now.
            of_log().unwrap_or(of_category)
        });
        match count {
            Ok(0) => Err(Code::UnknownTopicOrPartition),
            Ok(count) => Ok(count),
            Err(NotBuilt) => Err(Code::LeaderNotAvailable),
        }
    }

    fn category_partitions(
        &self,
        category: &str,
        counted: Result<(), NotBuilt>,
    ) -> Result<u32, NotBuilt> {
        if let Some(count) = self.offsets.partitions(&**self.state(), category)? {
            return Ok(count);
        }
        counted?;
        let ends = self.offsets.held_ends(&**self.state(), category)?;
        let announced = || self.region(|region| region.retention().topic(category).announced);
        Ok(if ends.iter().any(|end| *end > 0) { PARTITIONS as u32 } else { announced() })
    }

    fn all_topics(&self, pass: &Pass) -> BTreeSet<String> {
        let mut categories = self.offsets.categories(LISTED_MAX).unwrap_or_default();
        self.region(|region| {
            let homed = region.homes().categories().map(|(name, _)| name);
            categories.extend(
                homed
                    .filter(|name| log_partitions(region, name).is_some())
                    .take(LISTED_MAX)
                    .map(str::to_owned),
            );
            let announced = region.retention().topics().filter(|(_, topic)| topic.announced > 0);
            categories.extend(announced.map(|(name, _)| name.to_owned()));
            categories.retain(|name| of_log(region, name) != Some(0));
        });
        categories.retain(|category| pass.sees(&Streams::Category(category.clone())));
        categories.iter().map(|category| topic_of(category)).collect()
    }

    /// Returns the nodes of the region, with the leader first. During an election, this node stands in.
    pub fn brokers(&self) -> Vec<Broker> {
        let own = self.gateway().identity().node().0;
        let mut nodes = self.gateway().neighbours();
        if self.gateway().is_isolated() {
            // Clients keep asking a node that answers. The others stand in by turns, since any of them may be down.
            let turn = self.gateway().clock().unix_ms() / STAND_IN_MS;
            nodes.sort_by_key(|node| node.id == own);
            let others = nodes.len().saturating_sub(1);
            nodes[..others].rotate_left(turn as usize % others.max(1));
        } else {
            nodes.retain(|node| node.is_alive);
            nodes.sort_by_key(|node| (!node.is_leader, node.id != own));
        }
        let broker = |node: &crate::Neighbour| {
            let (address, distance) =
                node.kafka.as_ref().map_or((&node.address, self.distance), |at| (at, 0));
            let (host, port) = address.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']).to_owned();
            Some(Broker {
                id: node.id as i32 & i32::MAX,
                host,
                port: port.parse::<i32>().ok()? + distance,
            })
        };
        nodes.iter().filter_map(broker).collect()
    }
}

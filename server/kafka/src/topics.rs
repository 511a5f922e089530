//! Topics and brokers, as clients see them. Each node of the region is a broker, and the region's leader leads everything.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::kafka::kind::{declaring_stream, log_partitions};
use anabranch_core::kafka::{Code, PARTITIONS_MAX, category_of, partition_stream, topic_of};
use anabranch_engine::gateway::Pass;
use anabranch_views::offsets::{NotBuilt, PARTITIONS};
use tokio::time::timeout;

use super::Kafka;
use super::connection::Session;
use super::epochs;
use super::wire::{In, Out, Read};

/// Largest number of topics in the list of all.
const LISTED_MAX: usize = 10_000;
/// Longest wait for the offsets of events that are final.
const COUNTED_WITHIN: Duration = Duration::from_secs(1);
/// Value for permissions that are not told.
pub(super) const NOT_TOLD: i32 = i32::MIN;

/// Place of the records of a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Partition {
    /// This stream of a log topic.
    Log(String),
    /// This part of a category.
    Category(String, usize),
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

/// A node, as clients call it.
struct Broker {
    id: i32,
    host: String,
    port: i32,
}

impl Broker {
    fn write<'a>(&self, out: &'a mut Out) -> &'a mut Out {
        out.i32(self.id).text(&self.host).i32(self.port)
    }
}

impl Kafka {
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
            || self.state().region(|region| region.stream(&declaring_stream(&category)).is_some());
        // The record of a new topic can be behind a client that comes from another node.
        match self.state().region(|region| log_partitions(region, &category)) {
            Some(count) if partition < count => {
                Ok(Partition::Log(partition_stream(&category, partition)))
            }
            None if (partition as usize) < PARTITIONS
                || (partition < PARTITIONS_MAX && is_declared()) =>
            {
                Ok(Partition::Category(category, partition as usize))
            }
            _ => Err(Code::UnknownTopicOrPartition),
        }
    }

    /// Waits until all events that are final now have their offsets.
    pub(super) async fn await_counted(&self) -> Result<(), NotBuilt> {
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
        let of_log = || self.state().region(|region| log_partitions(region, &category));
        if let Some(count) = of_log() {
            return Ok(count);
        }
        let of_category = self.category_partitions(&category, counted);
        // The event that makes a log topic also counts as one of its category. It may have come just now.
        match of_log().map_or(of_category, |count| Ok(Some(count))) {
            Ok(count) => count.ok_or(Code::UnknownTopicOrPartition),
            Err(NotBuilt) => Err(Code::LeaderNotAvailable),
        }
    }

    fn category_partitions(
        &self,
        category: &str,
        counted: Result<(), NotBuilt>,
    ) -> Result<Option<u32>, NotBuilt> {
        if let Some(count) = self.offsets.partitions(&**self.state(), category)? {
            return Ok(Some(count));
        }
        counted?;
        let ends = self.offsets.held_ends(&**self.state(), category)?;
        Ok(ends.iter().any(|end| *end > 0).then_some(PARTITIONS as u32))
    }

    fn all_topics(&self, pass: &Pass) -> BTreeSet<String> {
        let mut categories = self.offsets.categories(LISTED_MAX).unwrap_or_default();
        self.state().region(|region| {
            let homed = region.homes().categories().map(|(name, _)| name);
            categories.extend(
                homed
                    .filter(|name| log_partitions(region, name).is_some())
                    .take(LISTED_MAX)
                    .map(str::to_owned),
            );
        });
        categories.retain(|category| pass.sees(&Streams::Category(category.clone())));
        categories.iter().map(|category| topic_of(category)).collect()
    }

    /// Returns the nodes of the region, with the leader first. Without a leader, this node stands in.
    fn brokers(&self) -> Vec<Broker> {
        let own = self.gateway().identity().node().0;
        let mut nodes = self.gateway().neighbours();
        nodes.retain(|node| node.is_alive);
        nodes.sort_by_key(|node| (!node.is_leader, node.id != own));
        let broker = |node: &anabranch_engine::gateway::Neighbour| {
            let (host, port) = node.address.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']).to_owned();
            Some(Broker {
                id: node.id as i32 & i32::MAX,
                host,
                port: port.parse::<i32>().ok()? + self.distance,
            })
        };
        nodes.iter().filter_map(broker).collect()
    }
}

pub(super) async fn metadata(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let named =
        from.optional_list(|from| from.text().and_then(|name| from.tags().map(|()| name)))?;
    let named = named.filter(|named| from.version > 0 || !named.is_empty());
    let kafka = Arc::clone(&session.kafka);
    let pass = Arc::clone(&session.pass);
    let counted = kafka.await_counted().await;
    let topics: Vec<_> = blocking(move || {
        let names = named.map_or_else(|| kafka.all_topics(&pass), BTreeSet::from_iter);
        names.into_iter().map(|topic| (kafka.partitions(&pass, &topic, counted), topic)).collect()
    })
    .await;
    let brokers = session.kafka.brokers();
    let leader = brokers.first().map_or(-1, |broker| broker.id);
    out.throttle(3).structs(&brokers, |out, broker| broker.write(out).since(1, Out::null_text));
    out.since(2, |out| out.text(&session.kafka.cluster)).since(1, |out| out.i32(leader));
    let replicas = |out: &mut Out| {
        brokers.iter().fold(out.length(brokers.len()), |out, broker| out.i32(broker.id));
    };
    out.structs(topics, |out, (count, topic)| {
        out.code(count.err()).text(&topic).since(1, |out| out.bool(false));
        let category = category_of(&topic).unwrap_or_default();
        out.structs(0..count.unwrap_or_default(), |out, partition| {
            let stream = partition_stream(&category, partition);
            let epoch = session.kafka.state().region(|region| epochs::current(region, &stream));
            out.code(None).i32(partition.cast_signed()).i32(leader).since(7, |out| out.i32(epoch));
            // All nodes hold a partition, and are in sync. None is offline.
            replicas(out);
            replicas(out);
            out.since(5, |out| out.length(0))
        })
        .since(8, |out| out.i32(NOT_TOLD))
    });
    out.since(8, |out| out.i32(NOT_TOLD));
    Ok(true)
}

pub(super) async fn find_coordinator(session: &mut Session, _: In, out: &mut Out) -> Read<bool> {
    out.throttle(1);
    match session.kafka.brokers().first() {
        Some(leader) => leader.write(out.fault(1, None)),
        None => out.fault(1, Some(&Code::CoordinatorNotAvailable.into())).i32(-1).text("").i32(-1),
    };
    Ok(true)
}

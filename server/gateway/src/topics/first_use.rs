//! Creation on first use. Consumers ask for topics too, and a home would take a category from the other regions. So
//! `Metadata` only *announces* a topic. Its first record makes it a log topic, and any event makes it a category topic.

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::{Code, category_of};
use anabranch_core::region::Region;
use anabranch_core::topic::{Configs, Topic};

use super::patience::Patience;
use super::{Fault, Session};

/// Number of topics with a state at which no more are announced. Each takes memory on every node.
const STATES_MAX: usize = 10_000;

impl Session {
    /// Announces a topic that does not exist, if the node and the caller may. Returns its number of partitions.
    pub(super) async fn first_use(&self, topic: &str) -> Result<u32, Code> {
        let partitions = self.kafka.auto_partitions;
        let name = category_of(topic).map_err(|_| Code::InvalidTopic)?;
        let may = |verb: Verb| self.pass.may(&verb.on(Streams::Category(name.clone())));
        let has_room = self.kafka.region(|region| region.retention().topics().len() < STATES_MAX);
        if partitions == 0 || !has_room || !may(Verb::Declare) || !may(Verb::Append) {
            return Err(Code::UnknownTopicOrPartition);
        }
        self.announce(&name, partitions).await.map_err(|_| Code::LeaderNotAvailable)?;
        self.partitions(topic, Ok(())).await
    }

    /// Sets the number of announced partitions. That needs no other region.
    pub(super) async fn announce(&self, name: &str, announced: u32) -> Result<(), Fault> {
        let plan = |region: &Region| {
            let known = region.retention().topic(name);
            let event = Topic { announced, ..known.clone() }.event(name);
            Ok((known.announced != announced).then(|| event.into()))
        };
        self.change(self.admin_call().checked(), &plan).await
    }

    /// Returns the number of partitions of a topic that is announced, and has no kind yet.
    pub(super) async fn announced(&self, name: &str) -> Option<u32> {
        let partitions = self.kafka.region(|region| {
            let partitions = region.retention().topic(name).announced;
            (partitions > 0 && log_partitions(region, name).is_none()).then_some(partitions)
        })?;
        self.is_free(name).await.then_some(partitions)
    }

    /// Makes an announced topic a log topic. Does nothing to any other.
    pub(super) async fn create_announced(&self, topic: &str) -> Result<(), Fault> {
        let Ok(name) = category_of(topic) else { return Ok(()) };
        let Some(partitions) = self.announced(&name).await else { return Ok(()) };
        match Box::pin(self.create(topic, partitions, &Configs::new(), false, Patience::none()))
            .await
        {
            Ok(()) | Err(Fault { code: Code::TopicAlreadyExists, .. }) => Ok(()),
            // A region is away. No record was written, and the client asks again.
            Err(Fault { code: Code::RequestTimedOut | Code::InvalidRequest, why, .. }) => {
                Err(Fault::new(Code::UnknownTopicOrPartition, why))
            }
            Err(fault) => Err(fault),
        }
    }
}

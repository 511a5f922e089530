//! The way from the API and the metrics to the groups of Kafka's clients.

use std::sync::{Arc, Weak};

use anabranch_proto::v1::{KafkaGroup, ListKafkaGroupsRequest};
use futures_util::future::BoxFuture;

use crate::{Gateway, Pass};

/// Groups of Kafka's clients, with their lag in this region.
pub trait KafkaGroups: Send + Sync {
    /// Returns up to `asked.limit` groups that the caller may see.
    fn list(
        self: Arc<Self>,
        pass: Arc<Pass>,
        asked: ListKafkaGroupsRequest,
    ) -> BoxFuture<'static, Vec<KafkaGroup>>;

    /// Returns up to `limit` groups that have offsets, and whose home is this region. Waits for the disk.
    fn at_home(&self, limit: usize) -> Vec<KafkaGroup>;
}

impl Gateway {
    /// Sets the source of Kafka's groups, unless this node has one.
    pub fn show_kafka_groups(&self, groups: Weak<dyn KafkaGroups>) {
        self.inner.kafka_groups.get_or_init(|| groups);
    }

    /// Returns Kafka's groups while this node serves that protocol.
    pub fn kafka_groups(&self) -> Option<Arc<dyn KafkaGroups>> {
        self.inner.kafka_groups.get()?.upgrade()
    }
}

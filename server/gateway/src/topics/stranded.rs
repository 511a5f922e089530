//! Events outside the partitions of a log topic. Version 0.2.0 took them, and no consumer gets them.
//!
//! A topic without records becomes a category topic, as it would have at that append today. One with records cannot: consumers
//! hold its offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::event::category;
use anabranch_core::kafka::kind::{is_part, log_partitions};
use anabranch_core::kafka::{Shape, topic_of};
use anabranch_core::region::{Listing, Region};
use anabranch_core::topic::Topic;
use tokio::time::{Instant, sleep};

use super::Topics;

const LOOK_EVERY: Duration = Duration::from_secs(2);
const CONVERT_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Search {
    /// Partitions of each log topic, by category.
    topics: BTreeMap<String, u32>,
    /// Position up to which streams were compared with these topics.
    seen: u64,
    /// One stream outside the partitions, by category.
    found: BTreeMap<String, String>,
}

impl Search {
    fn advance(mut self, topics: BTreeMap<String, u32>, listing: &Listing) -> Self {
        if topics != self.topics {
            self = Self { topics, ..Self::default() };
        }
        let first_life = Topic::default();
        let mut check = |stream: String| {
            let name = category(&stream);
            if self
                .topics
                .get(name)
                .is_some_and(|partitions| !is_part(&first_life, &stream, *partitions))
            {
                self.found.insert(name.to_owned(), stream);
            }
        };
        if self.seen == 0 {
            let all = self.topics.keys().flat_map(|name| listing.of_category(name, 0));
            all.for_each(|(stream, _)| check(stream));
        } else {
            listing.begun_since("", self.seen).for_each(check);
        }
        self.seen = listing.position();
        self
    }
}

fn log_topics(region: &Region) -> BTreeMap<String, u32> {
    let homed =
        region.homes().categories().filter(|(name, _)| region.retention().topic(name).life == 0);
    homed.filter_map(|(name, _)| Some((name.to_owned(), log_partitions(region, name)?))).collect()
}

/// Converts such topics while this node leads, and warns of the others. Never returns.
pub(super) async fn keep_converting(kafka: Arc<Topics>) {
    let gateway = kafka.gateway();
    let mut search = Search::default();
    let mut warned = BTreeSet::new();
    loop {
        sleep(LOOK_EVERY).await;
        let leads = gateway.first_shard().leads();
        let topics = kafka.region(log_topics);
        if !leads || topics.is_empty() {
            continue;
        }
        let listing = kafka.region(Region::listing);
        search = blocking(move || search.advance(topics, &listing)).await;
        for (name, stream) in &search.found {
            let topic = topic_of(name);
            let shape = kafka.region(|region| Shape::of(region, name));
            if kafka.region(|region| {
                shape.topic.life == 0 && shape.streams().all(|one| region.stream(&one).is_none())
            }) {
                let deadline = Instant::now() + CONVERT_WITHIN;
                if let Err(error) = gateway.appends().convert_topic(&shape, deadline).await {
                    tracing::debug!(topic, %error, "cannot make a category topic yet");
                }
            } else if warned.insert(name.clone()) {
                tracing::warn!(
                    topic,
                    stream,
                    "a stream is not a partition of its log topic, so Kafka's consumers do not get its events; append them to a partition"
                );
            }
        }
    }
}

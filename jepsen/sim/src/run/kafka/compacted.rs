//! A topic that is compacted by key. Each region writes keys of its own, and reads the whole partition in the end.

use std::collections::BTreeMap;

use anabranch_history::checks::kafka::Table;
use rand::Rng;

use super::client::{CREATE_TOPICS, FETCH, OUT_OF_RANGE, PRODUCE, TOPIC_EXISTS};
use super::{Actor, wire};
use crate::cluster::region_name;

const TOPIC: &str = "balances";
const SETTINGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "500"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", "2000"),
];
const FETCH_BYTES: i32 = 64 * 1024;

fn only<T>(item: T) -> Table<T> {
    [((TOPIC.to_owned(), 0), item)].into()
}

impl Actor {
    pub(super) async fn create_compacted(&mut self) {
        let settings = SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let topic = (TOPIC.to_owned(), 1, -1_i16, Vec::<()>::new(), settings);
        let created = self.kafka.insist(&CREATE_TOPICS, &(vec![topic], 4_000, 0_i8)).await;
        assert!(matches!(created, Ok(_) | Err(TOPIC_EXISTS)), "create a topic: {created:?}");
    }

    /// Writes until the faults are over, and then reads for ever.
    pub(super) async fn keep_keys(mut self) {
        let mut nth = 0;
        while !self.is_healed() {
            let producer = self.init(None).await.producer;
            for sequence in 0.. {
                nth += 1;
                // Old keys are left alone, so records stay all over the partition.
                let key = format!("{}.{}", self.home, nth / 4 + self.random.random_range(0..3));
                let value = self.random.random_ratio(4, 5).then(|| nth.to_string());
                let record = (Some(key.as_str()), value.as_deref());
                let batch = wire::keyed_batch(0, producer, sequence, &[record]);
                let was_sure = self.told().keyed.in_doubt.insert(key.clone());
                let request = (None::<String>, -1_i16, 4_000, only(batch));
                let Ok((answers, _)) = self.kafka.insist(&PRODUCE, &request).await else { break };
                if was_sure {
                    self.told().keyed.in_doubt.remove(&key);
                }
                let offset = answers[&(TOPIC.to_owned(), 0)].1;
                self.told().keyed.written.insert(offset, (key, value.unwrap_or_default()));
                self.pause().await;
                if self.is_healed() {
                    break;
                }
            }
        }
        self.rest();
        loop {
            if let Some(scan) = self.scan().await {
                self.told().keyed.scans.insert(region_name(self.home), scan);
            }
            self.pause().await;
        }
    }

    async fn scan(&mut self) -> Option<BTreeMap<i64, String>> {
        let mut scan = BTreeMap::<i64, String>::new();
        loop {
            let from = scan.keys().next_back().map_or(0, |last| last + 1);
            let request = (-1, 100, 1, FETCH_BYTES, 0_i8, only((from, FETCH_BYTES)));
            let (_, fetched) = self.kafka.ask(&FETCH, &request).await.ok()?;
            let (code, end, .., batches) = fetched.into_values().next()?;
            assert_ne!(code, OUT_OF_RANGE, "compaction must leave offset {from} valid");
            let records = wire::records(batches);
            if records.is_empty() {
                return (code == 0 && from == end).then_some(scan);
            }
            scan.extend(records);
        }
    }
}

//! Topics that a fetch names by the text of their id. `@platformatic/kafka` does that in version 12, which has only names.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::kafka::Code;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use super::Session;

/// Topics by the names that look like ids, as of a connection's last fetch. A topic may really have such a name.
#[derive(Default)]
pub(super) struct Aliases(BTreeMap<String, String>);

fn id_in(name: &str) -> Option<[u8; 16]> {
    Uuid::try_parse(name).ok().filter(|_| name.len() == Hyphenated::LENGTH).map(Uuid::into_bytes)
}

impl Session {
    /// Returns the topic that a name stands for. An unknown id must not pass for an empty category: its consumer would reset its offset.
    pub(super) fn topic_named<'a>(&'a self, name: &'a str) -> Result<&'a str, Code> {
        let Some(id) = id_in(name) else { return Ok(name) };
        let topic = self.aliases.0.get(name).map(String::as_str);
        topic
            .filter(|topic| *topic == name || self.kafka.topic_id(topic) == id)
            .ok_or(Code::UnknownTopicOrPartition)
    }

    /// Finds the topics for the names of a fetch.
    pub(super) async fn learn_aliases<T: Sync>(&mut self, asked: &[(String, T)]) {
        if asked.iter().all(|(name, _)| self.topic_named(name).is_ok()) {
            return;
        }
        let names: Vec<_> = asked.iter().map(|(name, _)| name.clone()).collect();
        let by_id = self.topics_by_id().await;
        let (kafka, pass) = (Arc::clone(&self.kafka), Arc::clone(&self.pass));
        let find = move |name: String| {
            let itself = || kafka.partitions(&pass, &name, Ok(())).is_ok().then_some(&name);
            let topic = by_id.get(&id_in(&name)?).or_else(itself)?.clone();
            Some((name, topic))
        };
        self.aliases =
            Aliases(blocking(move || names.into_iter().filter_map(find).collect()).await);
    }
}

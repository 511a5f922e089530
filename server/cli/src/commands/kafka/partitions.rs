//! Carries the partitions of log topics through an export.
//!
//! A log topic has one partition for each event of its topic stream, deleted ones too. An export lacks those, so it ends
//! with a line that has their number.

use std::collections::BTreeMap;

use anabranch_client::{Client, ReadError};
use anabranch_core::event::category;
use anabranch_core::kafka::kind::is_topic_stream;
use anabranch_core::kafka::{PARTITIONS_MAX, add_partitions, has_topic, topic_stream};
use anabranch_core::retention;
use anyhow::{Context, Result};

use crate::history::Entry;

/// Beginning of the stream of such a line. The category follows.
pub const PREFIX: &str = "$kafka.partitions-";

/// Categories whose topic stream may have deleted events, each with the time of a deletion.
#[derive(Default)]
pub struct Partitions(BTreeMap<String, u64>);

impl Partitions {
    /// Notes an event that is exported.
    pub fn note(&mut self, Entry { stream, kind, unix_ms, .. }: &Entry) {
        let is_marker = retention::is_marker(kind) && is_topic_stream(stream);
        let name = stream.strip_prefix(retention::PREFIX).or(is_marker.then(|| category(stream)));
        self.0.extend(name.filter(|name| has_topic(name)).map(|name| (name.to_owned(), *unix_ms)));
    }

    /// Returns the last lines of the export.
    pub async fn lines(self, client: &Client) -> Result<Vec<Entry>, ReadError> {
        let mut lines = Vec::new();
        for (name, unix_ms) in self.0 {
            let Some(homed) = client.classes().get(&name).await? else { continue };
            let partitions = count(client, &name).await?;
            lines.extend((partitions > 0).then(|| Entry {
                region: homed.home.region.to_string(),
                unix_ms,
                stream: format!("{PREFIX}{name}"),
                kind: "Partitions".to_owned(),
                payload: partitions.to_string().into(),
                ..Entry::default()
            }));
        }
        Ok(lines)
    }
}

/// Adds the partitions that a topic lacks, by such a line.
pub async fn complete(client: &Client, line: &Entry) -> Result<()> {
    let name = &line.stream[PREFIX.len()..];
    let wanted: u32 = serde_json::from_slice(&line.payload)
        .with_context(|| format!("line {} has no number of partitions", line.line))?;
    let known = count(client, name).await?;
    if known >= wanted {
        return Ok(());
    }
    let mut adding = add_partitions(name, known, wanted)?;
    // The partitions have their records already.
    adding.expectations.retain(|on| is_topic_stream(&on.stream));
    super::append(client, adding).await
}

async fn count(client: &Client, category: &str) -> Result<u32, ReadError> {
    let stream = topic_stream(category);
    let page = client.streams().prefix(&stream).limit(1).page("").await?;
    let found = page.streams.iter().find(|listed| listed.name == stream);
    Ok(found.map_or(0, |listed| listed.events.min(PARTITIONS_MAX.into()) as u32))
}

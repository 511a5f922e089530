//! Carries the partitions of log topics through an export.
//!
//! A log topic has one partition for each event of its topic stream, deleted ones too. An export lacks those, so it ends
//! with a line that has their number.

use std::collections::BTreeMap;

use anabranch_client::{Client, ReadError, event};
use anabranch_core::event::category;
use anabranch_core::kafka::kind::is_topic_stream;
use anabranch_core::kafka::{PARTITIONS_MAX, has_topic, partition_added, topic_stream};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::topic::Topic;
use anabranch_core::{Event, RegionName, retention};
use anyhow::{Context, Result, ensure};

use crate::errors::explain;
use crate::history::Entry;

/// Beginning of the stream of such a line. The category follows.
pub const PREFIX: &str = "$kafka.partitions-";
/// Largest number of partitions that such a line may add, those of deleted topics included.
const ADDED_MAX: u64 = 1_000_000;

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
            let Some(homed) = client.homes().get(&name).await? else { continue };
            // A removed region answers only reads with sources.
            let last =
                client.read_stream(topic_stream(&name)).with_sources().payloads_required(false);
            let last = last.backwards().limit(1).collect().await?.pop();
            let partitions = last.map_or(0, |last| last.revision + 1);
            lines.extend(
                (partitions > 0).then(|| line(&name, unix_ms, &homed.home.region, partitions)),
            );
        }
        Ok(lines)
    }

    /// Does the same as [`lines`](Self::lines), with the home and the number of partitions of each topic.
    pub fn lines_of(
        self,
        topics: &BTreeMap<String, (RegionName, u64)>,
    ) -> impl Iterator<Item = Entry> {
        self.0.into_iter().filter_map(|(name, unix_ms)| {
            topics
                .get(&name)
                .map(|(home, partitions)| line(&name, unix_ms, home.as_str(), *partitions))
        })
    }
}

fn line(name: &str, unix_ms: u64, home: &str, partitions: u64) -> Entry {
    Entry {
        region: home.to_owned(),
        unix_ms,
        stream: format!("{PREFIX}{name}"),
        kind: "Partitions".to_owned(),
        payload: partitions.to_string().into(),
        ..Entry::default()
    }
}

/// Adds the partitions that a topic lacks, by such a line.
pub async fn complete(client: &Client, line: &Entry) -> Result<()> {
    let name = &line.stream[PREFIX.len()..];
    let wanted: u64 = serde_json::from_slice(&line.payload)
        .with_context(|| format!("line {} has no number of partitions", line.line))?;
    let stream = topic_stream(name);
    let known = length(client, &stream).await?;
    ensure!(wanted <= known + ADDED_MAX, "line {} has too many partitions", line.line);
    for known in (known..wanted).step_by(PARTITIONS_MAX as usize) {
        let mut adding = Submission::from(partition_added(name));
        let more = (wanted - known).min(PARTITIONS_MAX.into());
        adding.request.events.resize(more as usize, partition_added(name));
        let expected = known.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
        adding.expectations.push(Expectation { stream: stream.clone(), expected });
        append(client, adding).await?;
    }
    Ok(())
}

/// Returns the number of events in a stream, deleted ones too.
pub async fn length(client: &Client, stream: &str) -> Result<u64, ReadError> {
    let page = client.streams().prefix(stream).limit(1).page("").await?;
    let found = page.streams.iter().find(|listed| listed.name == stream);
    Ok(found.map_or(0, |listed| listed.events))
}

/// Reads the state of a topic, which need not exist.
pub async fn state_of(client: &Client, category: &str) -> Result<Topic> {
    let events = client.read_stream(Topic::stream(category)).collect().await.map_err(explain)?;
    let all = events.iter().filter_map(|one| Topic::read(&one.payload).ok());
    Ok(all.max_by_key(|one| one.version).unwrap_or_default())
}

/// Appends events that have no metadata.
pub async fn append(
    client: &Client,
    Submission { request, expectations, .. }: Submission,
) -> Result<()> {
    let new = |one: &Event| event(one.kind.clone()).payload(one.payload.clone());
    let (first, rest) = request.events.split_first().context("there is nothing to append")?;
    let append = client.append(&first.stream, new(first));
    let append = rest.iter().fold(append, |append, one| append.and(&one.stream, new(one)));
    expectations
        .into_iter()
        .fold(append, |append, on| append.expect_of(on.stream, on.expected))
        .regional_checks(true)
        .await?;
    Ok(())
}

//! Copies the events of KurrentDB in its order, each at the revision that it has there.
//!
//! Every copy carries its old position, so the last one says where to go on. KurrentDB may have scavenged the beginning
//! of a stream. Those revisions are filled with events that are deleted at once.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use anabranch_client::wire::StatusRequest;
use anabranch_client::{AppendError, Client, Expect, From, NewEvent, Refusal, Scope, event};
use anabranch_core::retention::{Record, TOMBSTONED, settings_of};
use anabranch_core::{Context, Event, Origin, RegionName, ShardId};
use anabranch_proto::convert::incarnation;
use anabranch_proto::kurrentdb as wire;
use anabranch_server::gateway::kurrentdb::settings::{StreamSettings, deletion, every_event_of};
use anabranch_server::kurrentdb::event::{IMPORTED_FROM, STREAM_DELETED, imported};
use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::select_ok;
use serde_json::json;

use super::revisions;
use super::source::Source;
use crate::commands::connect::{Connect, answered};

/// Bytes after which a batch is sent, even if it holds few events.
const BATCH_BYTES: usize = 512 * 1024;
/// Largest number of steps in a batch. A step names up to two streams, and an append up to 1,000.
const STEPS_MAX: usize = 500;
const APPEND_WITHIN: Duration = Duration::from_secs(60);
/// Type of the events that fill revisions.
const FILLER: &str = "$scavenged";

/// Counts of an import.
#[derive(Debug, Default)]
pub struct Tally {
    pub added: u64,
    filled: u64,
    /// Events that had the id of an earlier one in their stream.
    new_ids: u64,
    acls: u64,
}

impl Tally {
    pub fn print(&self, as_json: bool) {
        let Self { added, filled, new_ids, acls } = self;
        if as_json {
            return println!(
                "{}",
                json!({ "added": added, "scavenged": filled, "new_ids": new_ids, "acls_left_out": acls })
            );
        }
        println!("{added} events added");
        let notes = [
            (filled, "revisions had no event in KurrentDB any more; they count as deleted here"),
            (new_ids, "events had the id of an earlier one in their stream, and got a new id"),
            (
                acls,
                "streams had an $acl, which is left out; give roles their permissions with `anabranch access`",
            ),
        ];
        notes
            .iter()
            .filter(|(count, _)| **count > 0)
            .for_each(|(count, what)| eprintln!("note: {count} {what}"));
    }
}

/// An event, and the records that are appended together with it.
struct Step {
    event: Event,
    revision: u64,
    records: Vec<Event>,
}

pub struct Copy {
    source: Source,
    client: Client,
    /// Cut with every event that will ever be written. A deletion takes only those of it that its region holds.
    everything: Context,
    /// Number of revisions of each stream here, with the batch.
    revisions: HashMap<String, u64>,
    /// Position of the last event that was handled.
    position: Option<wire::Position>,
    batch: Vec<Step>,
    batch_bytes: usize,
    steps_max: usize,
    pub tally: Tally,
}

impl Copy {
    /// Finds the place where an earlier import has stopped.
    pub async fn resume(source: Source, to: &Connect, batch: usize) -> Result<Self> {
        let client = to.client().await?;
        ensure!(
            client.status().await?.shards <= 1,
            "a copy of KurrentDB needs a region with one shard (docs/deploy/shards.md)"
        );
        Ok(Self {
            everything: every_event_of(&origins(to).await?),
            revisions: revisions(&client).await?,
            position: last_position(&source, &client).await?,
            source,
            client,
            batch: Vec::new(),
            batch_bytes: 0,
            steps_max: batch.min(STEPS_MAX),
            tally: Tally::default(),
        })
    }

    /// Copies all events that KurrentDB has now.
    pub async fn catch_up(&mut self) -> Result<()> {
        let mut events = self.source.read_all(self.position).await?;
        while let Some(recorded) = events.next().await? {
            let position = wire::Position { commit: recorded.commit, prepare: recorded.prepare };
            if self.position.replace(position) != Some(position) {
                let revision = recorded.revision;
                let mut event = imported(recorded)?;
                event.metadata.insert(
                    IMPORTED_FROM.to_owned(),
                    format!("{}/{}", position.commit, position.prepare),
                );
                self.take(event, revision).await?;
            }
        }
        self.flush().await
    }

    async fn take(&mut self, event: Event, revision: u64) -> Result<()> {
        let stream = event.stream.clone();
        if let Some(of) = settings_of(&stream) {
            return self.take_settings(of, event, revision).await;
        }
        if stream.starts_with('$') {
            return Ok(());
        }
        if event.kind == STREAM_DELETED {
            let is_there =
                self.revisions.contains_key(&stream) && is_closed(&self.client, &stream).await?;
            return if is_there {
                Ok(())
            } else {
                self.add(Event { kind: TOMBSTONED.to_owned(), ..event }, Vec::new()).await
            };
        }
        let next = self.revisions.get(&stream).copied().unwrap_or_default();
        if revision < next {
            return self.check_is_there(&event, revision).await;
        }
        if revision > next
            && next > 0
            && self.source.last_of(&stream, Some(next - 1)).await?.is_some()
        {
            bail!(
                "{stream} lacks the revisions from {next} to {} in KurrentDB, but has earlier ones; only the beginning of a stream may be missing",
                revision - 1
            );
        }
        for missing in next..revision {
            let filler = Event {
                stream: stream.clone(),
                id: None,
                kind: FILLER.to_owned(),
                metadata: BTreeMap::new(),
                payload: Default::default(),
            };
            let deleted =
                (missing + 1 == revision).then(|| deletion(&stream, self.everything.clone()));
            self.add(filler, Vec::from_iter(deleted)).await?;
        }
        self.add(event, Vec::new()).await
    }

    /// Copies the settings of a stream, unless newer ones follow. An old limit would delete events that KurrentDB shows.
    async fn take_settings(&mut self, of: &str, mut event: Event, revision: u64) -> Result<()> {
        let Some(newest) = self
            .source
            .last_of(&event.stream, None)
            .await?
            .filter(|newest| newest.revision == revision)
        else {
            return Ok(());
        };
        self.flush().await?;
        if self.revisions.contains_key(&event.stream)
            && last_of(&self.client, &event.stream)
                .await?
                .is_some_and(|last| Some(last.id()) == event.id)
        {
            return Ok(());
        }
        let about = || format!("the metadata of {of}");
        let settings = StreamSettings::read(&newest.data).map_err(words).with_context(about)?;
        let rule = settings.rule().map_err(words).with_context(about)?;
        // Without a limit, a rule is needed only to replace an earlier one.
        let has_rule = rule.has_limit() || self.revisions.contains_key(&event.stream);
        let mut records = Vec::from_iter(
            has_rule.then(|| Record::Rule(Scope::Stream(of.to_owned()), rule.into()).event()),
        );
        match settings.truncate_before().map_err(words).with_context(about)? {
            0 => {}
            before if before < self.revisions.get(of).copied().unwrap_or_default() => {
                self.client.truncate(of, before).await.with_context(about)?
            }
            _ => records.push(deletion(of, self.everything.clone())),
        }
        self.tally.acls += u64::from(settings.has_acl());
        event.payload = settings.without_acl().payload();
        self.add(event, records).await
    }

    /// Checks that an event at a revision that is taken is the one that an earlier import has put there.
    async fn check_is_there(&mut self, event: &Event, revision: u64) -> Result<()> {
        self.flush().await?;
        let found = self
            .client
            .read_stream(&event.stream)
            .payloads_required(false)
            .from(From::Revision(revision))
            .limit(1)
            .collect()
            .await?;
        let is_copy = |here: &anabranch_client::Event| {
            Some(here.id()) == event.id
                || here.metadata.get(IMPORTED_FROM) == event.metadata.get(IMPORTED_FROM)
        };
        if found.first().is_some_and(|here| here.revision == revision && !is_copy(here)) {
            bail!(
                "{} has another event at revision {revision} here; only the import may write to its streams until the switch",
                event.stream
            );
        }
        Ok(())
    }

    async fn add(&mut self, event: Event, records: Vec<Event>) -> Result<()> {
        let next = self.revisions.entry(event.stream.clone()).or_default();
        let revision = std::mem::replace(next, *next + 1);
        self.batch_bytes +=
            event.payload.len() + event.metadata.values().map(String::len).sum::<usize>();
        self.batch.push(Step { event, revision, records });
        if self.batch.len() >= self.steps_max || self.batch_bytes >= BATCH_BYTES {
            self.flush().await
        } else {
            Ok(())
        }
    }

    /// Appends the batch. A part that is refused is halved, until its streams have one home and the bad event stands alone.
    async fn flush(&mut self) -> Result<()> {
        self.batch_bytes = 0;
        let mut parts = vec![std::mem::take(&mut self.batch)];
        while let Some(mut part) = parts.pop().filter(|part| !part.is_empty()) {
            let refusal = match self.append(&part).await {
                Ok(true) => {
                    let fillers =
                        part.iter().filter(|step| step.event.kind == FILLER).count() as u64;
                    self.tally.filled += fillers;
                    self.tally.added += part.len() as u64 - fillers;
                    continue;
                }
                Ok(false) => None,
                Err(AppendError::Refused(refusal)) => Some(refusal),
                Err(error) => return Err(error.into()),
            };
            let is_about_id = refusal.as_ref().is_none_or(
                |refusal| matches!(refusal, Refusal::Invalid(wrong) if wrong.field == "events.id"),
            );
            if part.len() > 1 {
                let second = part.split_off(part.len() / 2);
                parts.extend([second, part]);
            } else if is_about_id && part[0].event.id.take().is_some() {
                self.tally.new_ids += 1;
                parts.push(part);
            } else {
                let why = refusal.map_or("it was taken for another one".to_owned(), |refusal| {
                    refusal.to_string()
                });
                bail!("append event {} of {}: {why}", part[0].revision, part[0].event.stream);
            }
        }
        Ok(())
    }

    /// Appends steps at their revisions. Returns false if the store took them for a retry of earlier events.
    async fn append(&self, steps: &[Step]) -> Result<bool, AppendError> {
        let mut append = self
            .client
            .append(&*steps[0].event.stream, Vec::<NewEvent>::new())
            .timeout(APPEND_WITHIN);
        let mut first = BTreeMap::new();
        for step in steps {
            first.entry(&step.event.stream).or_insert(step.revision);
            for one in std::iter::once(&step.event).chain(&step.records) {
                append = append.and(&*one.stream, new_event(one));
            }
        }
        for (stream, revision) in first {
            append = append.expect_of(
                stream,
                revision.checked_sub(1).map_or(Expect::NoStream, Expect::Revision),
            );
        }
        let last = &steps[steps.len() - 1];
        Ok(append.regional_checks(true).await?.revision_of(&last.event.stream)
            == Some(last.revision))
    }
}

fn words(status: tonic::Status) -> anyhow::Error {
    anyhow::anyhow!("{}", status.message())
}

fn new_event(one: &Event) -> NewEvent {
    let new = one
        .metadata
        .iter()
        .fold(event(&*one.kind).payload(one.payload.clone()), |new, (key, value)| {
            new.metadata(key, value)
        });
    one.id.into_iter().fold(new, NewEvent::id)
}

async fn last_of(client: &Client, stream: &str) -> Result<Option<anabranch_client::Event>> {
    Ok(client
        .read_stream(stream)
        .payloads_required(false)
        .backwards()
        .limit(1)
        .collect()
        .await?
        .pop())
}

/// Returns true if the stream is closed for good here.
pub async fn is_closed(client: &Client, stream: &str) -> Result<bool> {
    Ok(last_of(client, stream).await?.is_some_and(|last| *last.kind == *TOMBSTONED))
}

/// Returns the logs that may hold copies, now or later.
async fn origins(to: &Connect) -> Result<Vec<Origin>> {
    let ask = |endpoint| {
        Box::pin(async move {
            let answer = to.cluster(endpoint).await?.status(StatusRequest { shard: 0 }).await;
            answer.map(tonic::Response::into_inner).map_err(|status| answered(endpoint, status))
        })
    };
    let (status, _) = select_ok(to.endpoints().iter().map(String::as_str).map(ask)).await?;
    let held: Context = status.frontier.unwrap_or_default().try_into()?;
    let mut origins = Vec::from_iter(held.iter().map(|(origin, _)| origin.clone()));
    for region in status.regions.iter().filter(|region| !region.incarnation.is_empty()) {
        let incarnation = incarnation("incarnation", &region.incarnation)?;
        origins.push(Origin {
            region: RegionName::new(&region.region)?,
            incarnation,
            shard: ShardId(0),
        });
    }
    Ok(origins)
}

/// Returns the old position of the last copy, if this KurrentDB still has that event there.
async fn last_position(source: &Source, client: &Client) -> Result<Option<wire::Position>> {
    let mut events = client.read_all().payloads_required(false).backwards().events();
    while let Some(here) = events.next().await.transpose()? {
        let Some((commit, prepare)) =
            here.metadata.get(IMPORTED_FROM).and_then(|text| text.split_once('/'))
        else {
            continue;
        };
        let position = wire::Position { commit: commit.parse()?, prepare: prepare.parse()? };
        // Another KurrentDB may refuse the position.
        let there =
            async { source.read_all(Some(position)).await?.next().await }.await.ok().flatten();
        let is_same =
            there.map(imported).transpose()?.is_some_and(|there| there.id == Some(here.id()));
        return Ok(is_same.then_some(position));
    }
    Ok(None)
}

//! Appends the events of an import, each of them once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{
    Append, AppendError, Appended, Client, EventId, NewEvent, Producer, ProducerId, Refusal, event,
};
use anabranch_core::happened::{ORIGIN_KEY, REGION_KEY, TIME_KEY};
use anabranch_core::shard::{is_of_rules, shard_of};
use anabranch_core::{Limits, Origin, ShardId};
use anabranch_server::kurrentdb::subject;
use anyhow::{Context, Result};

use super::identity::meaning;
use super::replay::Step;
use super::{Remarks, TIMEOUT, Tally};
use crate::history::Entry;

/// Bytes after which a batch is sent, even if it holds few events.
const BATCH_BYTES: usize = 512 * 1024;

/// Events to be appended together.
#[derive(Default)]
pub struct Batch {
    events: Vec<Step>,
    bytes: usize,
    bare: u64,
}

impl Batch {
    pub fn add(&mut self, mut step: Step) {
        self.bare += u64::from(!label(&mut step.entry));
        self.bytes += step.entry.bytes();
        self.events.push(step);
    }

    pub fn is_full(&self, events_max: usize) -> bool {
        self.events.len() >= events_max || self.bytes >= BATCH_BYTES
    }
}

/// Gives an event the metadata that it is stored with. Returns false if there is no room for its time and region.
pub fn label(entry: &mut Entry) -> bool {
    if !entry.is_forgotten() {
        // The check of the file has refused metadata that cannot be read.
        let _ = subject::lift(&entry.kind, &mut entry.metadata);
    }
    try_label(entry)
}

/// Adds time, region and origin to the metadata. Returns false if the event's own metadata leaves no room.
fn try_label(entry: &mut Entry) -> bool {
    let mut all = entry.metadata.clone();
    if !entry.lacks_time {
        all.insert(TIME_KEY.to_owned(), entry.unix_ms.to_string());
    }
    if !entry.lacks_region {
        all.insert(REGION_KEY.to_owned(), entry.region.clone());
    }
    if let Some(source) = &entry.source {
        all.entry(ORIGIN_KEY.to_owned()).or_insert_with(|| source.dot.to_string());
    }
    let bytes: usize = all.iter().map(|(key, value)| key.len() + value.len()).sum();
    let limits = Limits::DEFAULT;
    let fits = bytes <= limits.metadata_bytes && all.len() <= limits.metadata_entries;
    if fits {
        entry.metadata = all;
    }
    fits
}

/// Sender of batches.
pub struct Sender {
    client: Client,
    producer: Producer,
    shards: u16,
    pub tally: Tally,
    pub remarks: Remarks,
    /// True if any event may exist, even after new ones. The files of two holders share some of their events.
    pub may_overlap: bool,
    /// Origins that had an event in a batch of which nothing existed. The events of an origin are imported in
    /// order, so none of its later events exists in that shard either, unless lines were inserted.
    new: BTreeSet<(ShardId, Option<Origin>)>,
}

impl Sender {
    pub fn new(client: Client, shards: u16, id: ProducerId, remarks: Remarks) -> Self {
        let producer = client.producer_with(id, 1, 1);
        Self {
            client,
            producer,
            shards,
            tally: Tally::default(),
            remarks,
            may_overlap: false,
            new: BTreeSet::new(),
        }
    }

    /// Sends a batch and waits for the result, because the next batch must be written after this one. With it,
    /// the file is imported up to `last_line`.
    pub async fn send(&mut self, batch: Batch, last_line: u64) -> Result<()> {
        let lines = batch.events.iter().map(|step| step.entry.line);
        if let Some((first, last)) = lines.clone().min().zip(lines.max()) {
            for part in by_shard(&batch.events, self.shards) {
                let sent = self.append(&part).await;
                sent.with_context(|| format!("append the events of lines {first} to {last}"))?;
            }
        }
        self.tally.bare += batch.bare;
        self.tally.last_line = last_line;
        Ok(())
    }

    /// Sends an event that must be the only one of its append.
    pub async fn send_alone(&mut self, mut step: Step) -> Result<()> {
        self.tally.bare += u64::from(!try_label(&mut step.entry));
        let sent = self.append_missing(&[&step]).await;
        sent.with_context(|| format!("append the event of line {}", step.entry.line))
    }

    async fn append(&mut self, events: &[&Step]) -> Result<()> {
        let (first, rest) = events.split_first().expect("there is an event to send");
        let shard = shard_of(&first.entry.stream, self.shards);
        let origins = events.iter().map(|step| (shard, step.entry.origin().cloned())).collect();
        let known = self.tally.known;
        let append = self.producer.append(first.entry.stream.clone(), new_event(first));
        let is_new = !self.may_overlap
            && self.new.is_superset(&origins)
            && !events.iter().any(|step| step.is_stored);
        // An earlier attempt may have been at any time.
        let append = if is_new { append } else { append.first_sent(Duration::MAX) };
        match with(append, rest).await {
            Ok(appended) => self.count(events, &appended),
            Err(error) if is_to_be_split(&error) => self.append_missing(events).await?,
            // A tombstone or a forgotten subject refuses events that are not wanted anyway.
            Err(AppendError::Refused(_)) if events.iter().any(|step| step.is_gone) => {
                self.append_missing(events).await?;
            }
            Err(error) => return Err(error.into()),
        }
        if self.tally.known == known {
            self.new.extend(origins);
        } else {
            self.new.clear();
        }
        Ok(())
    }

    /// The node has left out the events that it had.
    fn count(&mut self, sent: &[&Step], appended: &Appended) {
        let added = if appended.repeated { 0 } else { u64::from(appended.events) };
        self.tally.added += added;
        self.tally.known += sent.len() as u64 - added;
    }

    /// Appends only the events that are missing in their streams.
    ///
    /// If the streams of a batch have several homes, it is halved until each append goes to one home.
    ///
    /// This does not use the import's own producer sequences. The number of appends depends on the events
    /// that exist, but the next attempt must use each sequence for the same events.
    async fn append_missing(&mut self, events: &[&Step]) -> Result<()> {
        let there = self.there(events).await?;
        let mut missing = Vec::new();
        for &step in events {
            let Entry { stream, kind, payload, line, .. } = &step.entry;
            match there.get(&(stream.as_str(), step.id)) {
                _ if step.is_gone => self.tally.known += 1,
                None => missing.push(step),
                Some(_) if step.entry.is_forgotten() => self.tally.known += 1,
                Some(found) if found.is_none_or(|it| it == meaning(kind, payload)) => {
                    self.tally.known += 1
                }
                Some(_) => {
                    self.remarks.lose(&format!("line {line}: another event of {stream} has its id"))
                }
            }
        }
        let mut parts = vec![missing.as_slice()];
        while let Some(part) = parts.pop() {
            let Some((first, rest)) = part.split_first() else { continue };
            let append = self.client.append(first.entry.stream.clone(), new_event(first));
            match with(append, rest).await {
                Ok(appended) => self.count(part, &appended),
                // The event exists at the home of its stream, but has not arrived here yet.
                Err(error) if is_known(&error) && rest.is_empty() => self.tally.known += 1,
                Err(error) if is_to_be_split(&error) && !rest.is_empty() => {
                    let (left, right) = part.split_at(part.len() / 2);
                    parts.extend([right, left]);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the content hash for each of the ids that exists in its stream. A placeholder or a forgotten event has none.
    async fn there<'a>(
        &self,
        events: &[&'a Step],
    ) -> Result<BTreeMap<(&'a str, EventId), Option<blake3::Hash>>> {
        let mut wanted: BTreeMap<&str, BTreeSet<EventId>> = BTreeMap::new();
        for step in events {
            wanted.entry(&step.entry.stream).or_default().insert(step.id);
        }
        let mut there = BTreeMap::new();
        for (stream, mut ids) in wanted {
            let mut events =
                self.client.read_stream(stream).payloads_required(false).backwards().events();
            while !ids.is_empty()
                && let Some(event) = events.next().await.transpose()?
            {
                if let Some(id) = ids.take(&event.id()) {
                    let has_payload = !event.is_withheld() && !event.is_forgotten();
                    let hash = has_payload.then(|| meaning(&event.kind, &event.payload));
                    there.insert((stream, id), hash);
                }
            }
        }
        Ok(there)
    }
}

/// Splits a batch into appends that each go to one shard. A rule goes to all, so it is sent alone, in its place.
fn by_shard(events: &[Step], shards: u16) -> Vec<Vec<&Step>> {
    let is_alone = |step: &Step| shards > 1 && is_of_rules(&step.entry.stream);
    let mut parts = Vec::new();
    for run in events.chunk_by(|one, next| !is_alone(one) && !is_alone(next)) {
        let mut of_shard = BTreeMap::<_, Vec<_>>::new();
        run.iter().for_each(|step| {
            of_shard.entry(shard_of(&step.entry.stream, shards)).or_default().push(step)
        });
        parts.extend(of_shard.into_values());
    }
    parts
}

fn new_event(Step { entry, id, .. }: &Step) -> NewEvent {
    let new = event(&entry.kind).payload(entry.payload.clone()).id(*id);
    entry.metadata.iter().fold(new, |new, (key, value)| new.metadata(key, value))
}

/// Adds further events to an append.
fn with(append: Append, events: &[&Step]) -> Append {
    let append = append.timeout(TIMEOUT);
    events.iter().fold(append, |append, step| append.and(&step.entry.stream, new_event(step)))
}

/// Returns true if the region has the event already, or may have had it and has forgotten it.
fn is_known(error: &AppendError) -> bool {
    match error {
        AppendError::Refused(Refusal::Invalid(wrong)) => wrong.field == "events.id",
        AppendError::Forgotten { .. } => true,
        _ => false,
    }
}

/// Returns true if a part of the events may still be appended. Some exist already, or their streams have
/// several homes. Or they break a schema, which an earlier import may have set after them. Or the home of one may not
/// hold the payload of another.
fn is_to_be_split(error: &AppendError) -> bool {
    let have_several_homes = matches!(
        error.refusal(), Some(Refusal::Invalid(wrong)) if wrong.field == "events.stream"
    );
    let may_break_schema = matches!(
        error.refusal(), Some(Refusal::Invalid(wrong)) if wrong.field.ends_with("].payload")
    );
    is_known(error) || have_several_homes || may_break_schema || error.withheld().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_that_is_full_is_left_as_it_is() {
        let with = |bytes: usize, entries: usize| {
            let mut entry = Entry { region: "eu".into(), ..Entry::default() };
            entry.metadata = (0..entries).map(|nth| (format!("{nth:02}"), String::new())).collect();
            let left = bytes - 2 * entries;
            entry.metadata.insert("00".into(), "x".repeat(left));
            entry
        };
        let added = "$time0$regioneu".len();
        let limits = Limits::DEFAULT;
        assert!(try_label(&mut with(limits.metadata_bytes - added, 10)));
        assert!(!try_label(&mut with(limits.metadata_bytes - added + 1, 10)));
        assert!(try_label(&mut with(1_000, limits.metadata_entries - 2)));
        assert!(!try_label(&mut with(1_000, limits.metadata_entries - 1)));
    }
}

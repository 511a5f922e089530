//! Events that an earlier import has brought, perhaps from other lines of the file.
//!
//! A line without an id gets one from its content and its number. So it has another id after a line was inserted or removed
//! before it. Such a line is matched with a stored event of the same content, and takes that event's id. Each stored event
//! stands for one line, so equal lines stay different events.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anabranch_client::{Client, EventId, Read, ReadError};
use anabranch_core::Context;
use anabranch_proto::convert::TRACEPARENT;
use anyhow::Result;
use tonic::Code;

use super::gone::Gone;
use super::originals::Originals;
use super::replay::{Checked, Step};
use super::send::label;
use super::{Remarks, half, own};
use crate::history::Entry;

/// Number of events that can be read in the time of one call.
const EVENTS_OF_A_CALL: u64 = 100;

/// Hash of an event without its id.
type Content = [u8; 16];

/// Lines of a file that are stored already.
#[derive(Default)]
pub struct Earlier {
    /// Stored events that no line has taken yet, by stream.
    streams: BTreeMap<String, HashMap<EventId, Content>>,
    /// Id of the event that each line has taken.
    lines: HashMap<u64, EventId>,
    gone: Gone,
    originals: Originals,
}

impl Earlier {
    /// Notes an event that is to be appended. Lines of exports cannot move, because their order is checked.
    pub fn note(&mut self, entry: &Entry) {
        self.gone.note(&entry.stream);
        if entry.source.is_none() {
            self.streams.entry(entry.stream.clone()).or_default();
        }
    }

    /// Notes the lines whose dots the region holds.
    pub fn note_originals(&mut self, file: &Checked, held: &Context) -> Result<()> {
        if held.iter().any(|(origin, _)| file.has_origin(origin)) {
            for entry in file.open()? {
                let entry = entry?;
                if own::Fate::of(&entry) == own::Fate::Appended && self.originals.note(&entry, held)
                {
                    self.streams.entry(entry.stream).or_default();
                }
            }
        }
        Ok(())
    }

    /// Returns true if a line was exported from an event that the region holds, or has deleted.
    pub fn is_original(&self, entry: &Entry) -> bool {
        self.originals.has(entry, entry.id.is_some_and(|id| self.gone.has(&entry.stream, id)))
    }

    /// Finds the lines that are stored. The region holds `events` events.
    pub async fn locate(
        &mut self,
        client: &Client,
        events: u64,
        file: &Checked,
        remarks: &Remarks,
    ) -> Result<()> {
        let is_small = events / EVENTS_OF_A_CALL < self.streams.len() as u64;
        if !(is_small && self.try_read(client.read_all()).await?) {
            let mut denied = 0;
            for stream in Vec::from_iter(self.streams.keys().cloned()) {
                denied += u64::from(!self.try_read(client.read_stream(stream)).await?);
            }
            remarks.count(denied, "streams may not be read; lines that have moved since an earlier import are added to them again");
        }
        self.streams.retain(|_, stored| !stored.is_empty());
        // After the reads, so that an event which is deleted meanwhile is found by one of the two.
        self.gone.read(client).await?;
        if !self.streams.is_empty() || !self.gone.is_empty() {
            self.match_ids(file)?;
        }
        remarks.count(self.match_contents(file)?, "events were imported before, from other lines");
        let unsure = self.gone.match_lines(file, &mut self.lines)?;
        remarks.count(unsure, "lines count as new, but their streams have deleted events that no line was matched with");
        Ok(())
    }

    /// Gives a line the id under which it is stored.
    pub fn recall(&self, step: &mut Step) {
        if let Some(id) = self.lines.get(&step.entry.line) {
            step.id = *id;
            step.is_stored = true;
        }
        step.is_gone = self.gone.has(&step.entry.stream, step.id);
        step.is_stored |= step.is_gone;
    }

    /// Returns false if the user may not read these events.
    async fn try_read(&mut self, read: Read) -> Result<bool> {
        let mut events = read.events();
        while let Some(event) = events.next().await {
            let event = match event {
                Err(ReadError::Refused { code: Code::PermissionDenied, .. }) => return Ok(false),
                event => event?,
            };
            self.originals.compare(&event);
            if let Some(id) = event.own_id.filter(|_| event.is_forgotten()) {
                self.gone.add(&event.stream, id);
            } else if let Some((stored, id)) = self.streams.get_mut(&event.stream).zip(event.own_id)
            {
                stored.insert(
                    id,
                    content(&event.stream, &event.kind, &event.payload, &event.metadata),
                );
            }
        }
        Ok(true)
    }

    /// Matches the lines that have not moved. They go first, so that a new line never has the id of a stored event.
    fn match_ids(&mut self, file: &Checked) -> Result<()> {
        for entry in file.open()? {
            let Step { entry, id, .. } = Step::alone(entry?);
            let stored = self.streams.get_mut(&entry.stream).and_then(|stored| stored.remove(&id));
            let is_gone = self.gone.take(&entry.stream, id);
            if (stored.is_some() || is_gone) && entry.source.is_none() {
                self.lines.insert(entry.line, id);
            }
        }
        Ok(())
    }

    /// Matches the other lines, and returns their number. A repeated run must choose the same ids, so they are sorted.
    fn match_contents(&mut self, file: &Checked) -> Result<u64> {
        let left = std::mem::take(&mut self.streams).into_values().flatten();
        let mut left = BTreeSet::from_iter(left.map(|(id, content)| (content, id.0)));
        let mut moved = 0;
        let mut entries = file.open()?;
        while !left.is_empty()
            && let Some(entry) = entries.next().transpose()?
        {
            if entry.id.is_some() || entry.source.is_some() || self.lines.contains_key(&entry.line)
            {
                continue;
            }
            let find = |hash| left.range((hash, [0; 16])..=(hash, [0xff; 16])).next().copied();
            let found = find(content_today(entry.clone()));
            if let Some(found) = found.or_else(|| find(content_in_first_release(&entry))) {
                left.remove(&found);
                self.lines.insert(entry.line, EventId(found.1));
                moved += 1;
            }
        }
        Ok(moved)
    }
}

/// Hashes a line as this release stores it.
fn content_today(mut entry: Entry) -> Content {
    own::carry(&mut entry);
    label(&mut entry);
    content(&entry.stream, &entry.kind, &entry.payload, &entry.metadata)
}

/// Hashes a line as release 0.1 has stored it, with other keys for its time and region.
fn content_in_first_release(entry: &Entry) -> Content {
    let mut metadata = entry.metadata.clone();
    metadata.insert("time".to_owned(), (entry.unix_ms / 1_000).to_string());
    metadata.insert("region".to_owned(), entry.region.clone());
    content(&entry.stream, &entry.kind, &entry.payload, &metadata)
}

/// Hashes an event, without the metadata that a node may add.
fn content(
    stream: &str,
    kind: &str,
    payload: &[u8],
    metadata: &BTreeMap<String, String>,
) -> Content {
    let pairs = metadata
        .iter()
        .map(|(key, value)| [key.as_str(), value])
        .filter(|[key, _]| *key != TRACEPARENT);
    let mut hasher = blake3::Hasher::new();
    for part in
        [stream, kind].into_iter().chain(pairs.flatten()).map(str::as_bytes).chain([payload])
    {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    half(&hasher.finalize())
}

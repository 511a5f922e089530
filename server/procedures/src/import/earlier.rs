//! Events that an earlier import has brought, perhaps from other lines of the file.
//!
//! A line without an id gets one from its content and its number. So it has another id after a line was inserted or removed
//! before it. Such a line is matched with a stored event of the same content, and takes that event's id. Each stored event
//! stands for one line, so equal lines stay different events.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use anabranch_client::{Client, EventId, Purged, Read, ReadError};
use anabranch_core::Context;
use anabranch_core::happened::TIME_KEY;
use anabranch_core::retention::TOMBSTONED;
use anyhow::Result;
use tonic::Code;

use super::gone::Gone;
use super::identity::{Content, content, content_in_first_release, content_today, is_marked};
use super::originals::Originals;
use super::replay::{Checked, Step};
use super::tail::is_replayed;
use super::{Remarks, half, own};
use crate::history::Entry;
use crate::replay::Tail;

/// Number of events that can be read in the time of one call.
pub const EVENTS_OF_A_CALL: u64 = 100;

/// Event that a line may stand for.
struct Stored {
    content: Content,
    /// True if its time is not a whole second.
    has_ms: bool,
}

/// Lines of a file that are stored already.
#[derive(Default)]
pub struct Earlier {
    /// Stored events that no line has taken yet, by stream.
    streams: BTreeMap<String, HashMap<EventId, Stored>>,
    /// Id of the event that each line has taken.
    lines: HashMap<u64, EventId>,
    /// Exported lines that were found. They keep the ids of the replay.
    exported: HashSet<u64>,
    /// Streams of applications that have exported lines.
    pub exported_streams: BTreeSet<String>,
    /// Lines whose ids release 0.2 has given to events at another millisecond.
    displaced: HashSet<u64>,
    /// Lines that repeat an earlier one, with its id.
    pub repeats: HashSet<u64>,
    /// Streams of the file that have a tombstone.
    pub closed: HashSet<String>,
    /// True if the file lacks events without a time that were imported into its streams. So it has not just grown.
    pub has_other_file: bool,
    /// Streams of the file that have lost events with their ids.
    pub purged: BTreeMap<String, Purged>,
    /// Lines that stand for such events.
    pub purged_lines: BTreeSet<u64>,
    pub gone: Gone,
    /// Border of the lost lines, if this installation has written the file.
    pub tail: Option<Tail>,
    originals: Originals,
    /// Number of placeholders in the streams of the file.
    withheld: u64,
}

impl Earlier {
    /// Notes an event that is to be appended. Lines of exports cannot move, because their order is checked.
    /// Those with holders are looked up anyway: the present rule does not matter to one that is stored.
    pub fn note(&mut self, entry: &Entry) {
        self.gone.note(&entry.stream);
        if entry.source.is_some()
            && !entry.stream.starts_with('$')
            && !self.exported_streams.contains(&entry.stream)
        {
            self.exported_streams.insert(entry.stream.clone());
        }
        if entry.source.is_none() || entry.holders.is_some() {
            self.streams.entry(entry.stream.clone()).or_default();
        }
    }

    /// Notes the lines whose dots the region holds.
    pub fn note_originals(&mut self, file: &Checked, held: &Context) -> Result<()> {
        if held.iter().any(|(origin, _)| file.has_origin(origin)) {
            for entry in file.open() {
                let entry = entry?;
                if own::Fate::of(&entry) == own::Fate::Appended
                    && !self.is_lost(&entry)
                    && self.originals.note(&entry, held)
                {
                    self.streams.entry(entry.stream).or_default();
                }
            }
        }
        Ok(())
    }

    /// Returns true if this installation has written a line and lost it.
    pub fn is_lost(&self, entry: &Entry) -> bool {
        is_replayed(self.tail.as_ref(), entry)
    }

    /// Returns true if a line was exported from an event that the region holds or has deleted, or if its event is purged.
    /// Also true for a lost line, about which the replay decides.
    pub fn is_left_out(&self, entry: &Entry) -> bool {
        let is_deleted = self.purged.contains_key(&entry.stream)
            || entry.id.is_some_and(|id| self.gone.has(&entry.stream, id));
        self.is_lost(entry)
            || self.originals.has(entry, is_deleted)
            || self.purged_lines.contains(&entry.line)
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
        if !(is_small && self.try_read(client.read_all().payloads_required(false)).await?) {
            let mut denied = 0;
            for stream in Vec::from_iter(self.streams.keys().cloned()) {
                denied += u64::from(
                    !self.try_read(client.read_stream(stream).payloads_required(false)).await?,
                );
            }
            remarks.count(denied, "streams may not be read; lines that have moved since an earlier import are added to them again");
        }
        remarks.count(
            self.withheld,
            "events of these streams are placeholders here; an import does not fill them in",
        );
        self.streams.retain(|_, stored| !stored.is_empty());
        // After the reads, so that an event which is deleted meanwhile is found by one of the two.
        self.purged = self.gone.read(client).await?;
        if !self.streams.is_empty() || !self.gone.is_empty() {
            self.match_ids(file)?;
        }
        remarks.count(
            self.match_contents(file)?,
            "events were imported before, from other lines or in another form",
        );
        let unsure = self.gone.match_lines(file, &mut self.lines)?;
        remarks.count(
            unsure,
            "lines match no event, and their streams have deleted events that match no line",
        );
        Ok(())
    }

    /// Returns true if nothing was found that matters to a line.
    pub fn is_first(&self) -> bool {
        self.lines.is_empty() && self.closed.is_empty()
    }

    /// Gives a line the id under which it is stored.
    pub fn recall(&self, step: &mut Step) {
        if let Some(id) = self.lines.get(&step.entry.line) {
            step.id = *id;
            step.is_stored = true;
        } else if self.displaced.contains(&step.entry.line) {
            step.id = instead_of(step.id);
        }
        step.is_gone =
            self.gone.has(&step.entry.stream, step.id) || self.repeats.contains(&step.entry.line);
        step.is_stored |= step.is_gone || self.exported.contains(&step.entry.line);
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
            if event.kind == TOMBSTONED && self.streams.contains_key(&event.stream) {
                self.closed.insert(event.stream.clone());
            }
            self.withheld +=
                u64::from(event.is_withheld() && self.streams.contains_key(&event.stream));
            if let Some(id) = event.own_id.filter(|_| event.is_forgotten() || event.is_withheld()) {
                // Only the id is left to compare.
                self.gone.add(&event.stream, id, 0);
            } else if let Some((stored, id)) = self.streams.get_mut(&event.stream).zip(event.own_id)
            {
                let content = content(&event.stream, &event.kind, &event.payload, &event.metadata);
                let has_ms = event.metadata.contains_key(TIME_KEY)
                    && !event.happened_ms().is_multiple_of(1_000);
                stored.insert(id, Stored { content, has_ms });
            }
        }
        Ok(true)
    }

    /// Matches the lines that have not moved. They go first, so that a new line never has the id of a stored event.
    fn match_ids(&mut self, file: &Checked) -> Result<()> {
        for entry in file.open() {
            let Step { entry, mut id, .. } = Step::alone(entry?);
            let holder = self.streams.get(&entry.stream).and_then(|stored| stored.get(&id));
            let is_whole_second = !entry.lacks_time && entry.unix_ms.is_multiple_of(1_000);
            if entry.id.is_none() && is_whole_second && holder.is_some_and(|held| held.has_ms) {
                self.displaced.insert(entry.line);
                id = instead_of(id);
            }
            let stored = self.streams.get_mut(&entry.stream).and_then(|stored| stored.remove(&id));
            let is_gone = self.gone.take(&entry.stream, id);
            if (stored.is_some() || is_gone) && entry.source.is_none() {
                self.lines.insert(entry.line, id);
            } else if stored.is_some() {
                self.exported.insert(entry.line);
            }
        }
        Ok(())
    }

    /// Matches the other lines, and returns their number. A repeated run must choose the same ids, so they are sorted.
    fn match_contents(&mut self, file: &Checked) -> Result<u64> {
        let left = std::mem::take(&mut self.streams).into_values().flatten();
        let mut left = BTreeSet::from_iter(
            left.map(|(id, Stored { content, .. })| (is_marked(id, &content), content, id.0)),
        );
        let mut moved = 0;
        let mut entries = file.open();
        while !left.is_empty()
            && let Some(entry) = entries.next().transpose()?
        {
            if entry.id.is_some() || entry.source.is_some() || self.lines.contains_key(&entry.line)
            {
                continue;
            }
            let find = |hash| {
                left.range((entry.lacks_time, hash, [0; 16])..=(entry.lacks_time, hash, [0xff; 16]))
                    .next()
                    .copied()
            };
            let found = find(content_today(entry.clone()));
            if let Some(found) = found.or_else(|| find(content_in_first_release(&entry))) {
                left.remove(&found);
                self.lines.insert(entry.line, EventId(found.2));
                moved += 1;
            }
        }
        self.has_other_file = left.last().is_some_and(|(is_marked, ..)| *is_marked);
        Ok(moved)
    }
}

fn instead_of(id: EventId) -> EventId {
    EventId(half(&blake3::hash(&id.0)))
}

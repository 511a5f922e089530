//! Events of an earlier import that are deleted or forgotten. An import must not bring them back.
//!
//! Only their ids are left, and an id is a hash of the content and the line number. So the former number of a line is found by
//! trying numbers. Neighbours mostly move together, so the search begins at the distance that the last match has moved.

use std::collections::{BTreeMap, HashMap, HashSet};

use anabranch_client::{Client, EventId, Purged};
use anyhow::Result;

use super::identity::Ids as LineIds;
use super::replay::Checked;
use crate::history::Entry;

/// Least distance that is searched for a line, times the number of lines without a match. This bounds the work.
const EFFORT: u64 = 1_000_000;
/// Number of lines by which the earlier file may have been longer.
const REMOVED_MAX: u64 = 10_000;

#[derive(Default)]
struct Ids {
    /// Ids that no line has taken, each with the latest time that its line can have, or 0.
    free: HashMap<EventId, u64>,
    /// Ids that a line has taken.
    taken: HashSet<EventId>,
}

/// Deleted events of a stream whose lines were not found.
#[derive(Clone, Copy)]
pub struct Unmatched {
    pub events: u64,
    /// Latest time that their lines can have.
    pub until_unix_ms: u64,
}

/// Ids of the events that are gone, by stream.
#[derive(Default)]
pub struct Gone(BTreeMap<String, Ids>);

impl Gone {
    /// Notes a stream of the file.
    pub fn note(&mut self, stream: &str) {
        self.0.entry(stream.to_owned()).or_default();
    }

    /// Adds an id. `until_unix_ms` is 0 if no import can bring its event back under another id.
    pub fn add(&mut self, stream: &str, id: EventId, until_unix_ms: u64) {
        if let Some(ids) = self.0.get_mut(stream) {
            ids.free.insert(id, until_unix_ms);
        }
    }

    /// Adds the ids of deleted events. Returns the streams with purged events.
    pub async fn read(&mut self, client: &Client) -> Result<BTreeMap<String, Purged>> {
        let streams = Vec::from_iter(self.0.keys().cloned());
        let purged = client
            .deleted_ids(&streams, &mut |stream, id, until| self.add(stream, id, until))
            .await?;
        self.0.retain(|_, ids| !ids.free.is_empty());
        Ok(purged)
    }

    /// Returns the streams with deleted events that may have been imported, and that no line has taken.
    pub fn unmatched(&self) -> BTreeMap<&str, Unmatched> {
        let all = self.0.iter().filter_map(|(stream, ids)| {
            let times = ids.free.values().copied().filter(|time| *time > 0);
            let until_unix_ms = times.clone().max()?;
            Some((stream.as_str(), Unmatched { events: times.count() as u64, until_unix_ms }))
        });
        all.collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, stream: &str, id: EventId) -> bool {
        self.0.get(stream).is_some_and(|ids| ids.taken.contains(&id) || ids.free.contains_key(&id))
    }

    /// Returns true if the id is of an event that is gone, and no line had taken it.
    pub fn take(&mut self, stream: &str, id: EventId) -> bool {
        self.0
            .get_mut(stream)
            .is_some_and(|ids| ids.free.remove(&id).is_some() && ids.taken.insert(id))
    }

    /// Adds the lines that have moved to `lines`. Returns the number of lines that may have moved further than was searched.
    pub fn match_lines(
        &mut self,
        file: &Checked,
        lines: &mut HashMap<u64, EventId>,
    ) -> Result<u64> {
        if self.0.values().all(|ids| ids.free.is_empty()) {
            return Ok(0);
        }
        let least = EFFORT.div_ceil(file.entries.saturating_sub(lines.len() as u64).max(1));
        let mut shifts = BTreeMap::new();
        let mut shift = 0;
        let mut misses = 0_u64;
        for entry in file.open() {
            let entry = entry?;
            if !self.may_match(&entry, lines) {
                continue;
            }
            // Every second line searches twice as far, every fourth four times, and so on.
            misses += 1;
            let reach = (least << misses.trailing_zeros()).min(file.entries + REMOVED_MAX);
            if let Some((found, id)) = self.search(&entry, shift, reach) {
                lines.insert(entry.line, id);
                shifts.insert(entry.line, found);
                shift = found;
                misses = 0;
            }
        }
        // A line that did not search far enough may have moved with the next match.
        let mut unsure = 0;
        for entry in file.open() {
            let entry = entry?;
            if self.may_match(&entry, lines) {
                let next = shifts.range(entry.line..).next();
                match next
                    .and_then(|(_, shift)| self.search(&entry, *shift, least.min(REMOVED_MAX)))
                {
                    Some((_, id)) => lines.extend([(entry.line, id)]),
                    None => unsure += 1,
                }
            }
        }
        Ok(if self.0.values().all(|ids| ids.free.is_empty()) { 0 } else { unsure })
    }

    fn may_match(&self, entry: &Entry, lines: &HashMap<u64, EventId>) -> bool {
        entry.id.is_none()
            && entry.source.is_none()
            && !lines.contains_key(&entry.line)
            && self.0.get(&entry.stream).is_some_and(|ids| !ids.free.is_empty())
    }

    /// Takes the id that a line had at about the distance `around`. Also returns the exact distance.
    fn search(&mut self, entry: &Entry, around: i64, reach: u64) -> Option<(i64, EventId)> {
        let former = LineIds::former(entry);
        (0..=reach.cast_signed())
            .flat_map(|step| [around - step, around + step + 1])
            .filter_map(|shift| Some((shift, entry.line.checked_add_signed(shift)?)))
            .flat_map(|(shift, line)| former.iter().map(move |ids| (shift, ids.at(line))))
            .find(|(_, id)| self.take(&entry.stream, *id))
    }
}

//! Finds the records that the settings of a log topic no longer keep. Only the leader of the topic's home does this.

use std::collections::VecDeque;
use std::ops::Range;

use anabranch_core::Stamp;
use anabranch_core::event::category;
use anabranch_core::retention::{Compacted, Record, Scope};
use anabranch_core::topic::Settings;
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};

use super::by_key::ByKey;
use super::{GRACE_MAX_MS, GRACE_PART, before_revision};
use crate::read::{View, first_kept, is_deleted, revisions};

/// Number of events that one step reads, and their bytes.
const PAGE: usize = 4096;
const PAGE_BYTES: usize = 1024 * 1024;
/// A partition may exceed its size by one part in so many.
const SIZE_PARTS: u64 = 32;

/// Memory of a leader about one partition. If its records were not appended, it must be replaced by a new one.
pub struct Cleaner {
    stream: String,
    settings: Settings,
    /// Offset before which all records are known to be deleted.
    start: u64,
    /// Time at which the oldest record is due.
    due_ms: u64,
    /// Offset up to which `sizes` reaches.
    measured: u64,
    /// End and bytes of each span of records.
    sizes: VecDeque<(u64, u64)>,
    by_key: ByKey,
}

impl Cleaner {
    /// Returns a cleaner that has read nothing yet.
    pub fn new(stream: String, settings: Settings) -> Self {
        let (sizes, by_key) = Default::default();
        Self { stream, settings, start: 0, due_ms: 0, measured: 0, sizes, by_key }
    }

    /// Returns true if a step is due in a partition that ends at `end`.
    pub fn has_work(&self, end: u64, now_ms: u64) -> bool {
        self.is_overdue(now_ms)
            || self.must_compact(now_ms)
            || (self.settings.retention_bytes.is_some() && self.measured < end)
    }

    fn is_overdue(&self, now_ms: u64) -> bool {
        self.settings.retention_ms.is_some() && self.due_ms <= now_ms
    }

    fn must_compact(&self, now_ms: u64) -> bool {
        self.settings.compacts && self.by_key.has_work(now_ms)
    }

    /// Does a small part of the work. Returns the records to append together, before the next step.
    ///
    /// # Errors
    /// The partition cannot be read.
    pub fn step(&mut self, view: &impl View, now_ms: u64) -> Result<Vec<Record>, StoreError> {
        let end = view.region(|region| revisions(region, &self.stream));
        let not_before = Stamp::from_unix_ms(now_ms);
        if self.start == 0 {
            self.start = first_kept(view, &self.stream, end);
        }
        let before = if self.is_overdue(now_ms) {
            self.too_old(view, end, now_ms)?
        } else if self.must_compact(now_ms) {
            let step = self.by_key.step(view, &self.stream, &self.settings, now_ms)?;
            let Some(step) = step else { return Ok(Vec::new()) };
            self.measured = 0;
            self.sizes.clear();
            let scope = Scope::Stream(self.stream.clone());
            return Ok(vec![Record::Compacted { not_before, scope, step }]);
        } else {
            self.too_large(view, end)?
        };
        if before <= self.start {
            return Ok(Vec::new());
        }
        self.start = before;
        truncation(view, &self.stream, before, not_before)
    }

    /// Returns the offset before which records are too old.
    fn too_old(&mut self, view: &impl View, end: u64, now_ms: u64) -> Result<u64, StoreError> {
        let Some(age_ms) = self.settings.retention_ms else { return Ok(0) };
        let before =
            written_by(view, &self.stream, self.start..end, now_ms.saturating_sub(age_ms))?;
        let oldest = first_of(view, &self.stream, before..end)?;
        let written_ms = oldest.map_or(now_ms, |one| one.stamp().unix_ms());
        let grace_ms = (age_ms / GRACE_PART).clamp(1, GRACE_MAX_MS);
        self.due_ms = written_ms.saturating_add(age_ms).max(now_ms).saturating_add(grace_ms);
        Ok(before)
    }

    /// Measures more records. Returns the offset from which the partition still has its full size.
    fn too_large(&mut self, view: &impl View, end: u64) -> Result<u64, StoreError> {
        let Some(limit) = self.settings.retention_bytes else { return Ok(0) };
        let records;
        (records, self.measured) = page(view, &self.stream, self.measured.max(self.start)..end)?;
        let span_bytes = self.settings.segment_bytes.min(limit / SIZE_PARTS);
        for one in records {
            let open = self.sizes.back().is_some_and(|(_, bytes)| *bytes < span_bytes);
            let known = open.then(|| self.sizes.pop_back()).flatten().map_or(0, |span| span.1);
            self.sizes.push_back((one.revision + 1, known + one.event.encoded.len() as u64));
        }
        let mut total: u64 = self.sizes.iter().map(|(_, bytes)| bytes).sum();
        let mut before = 0;
        while let Some(&(end, bytes)) = self.sizes.front().filter(|span| total - span.1 >= limit) {
            self.sizes.pop_front();
            (before, total) = (end, total - bytes);
        }
        Ok(before)
    }
}

/// Returns the records that delete a partition's records before an offset, unless those are deleted already.
///
/// # Errors
/// The partition cannot be read.
pub fn truncation(
    view: &impl View,
    stream: &str,
    before: u64,
    not_before: Stamp,
) -> Result<Vec<Record>, StoreError> {
    let cut = before_revision(view, stream, before)?;
    let (is_new, start, compacts) = view.region(|region| {
        let deleted = region.retention().deleted();
        (
            !deleted.of_stream(stream).covers(&cut),
            deleted.compacted(stream).map(|compacted| compacted.start),
            region.retention().topic(category(stream)).settings.compacts,
        )
    });
    let scope = Scope::Stream(stream.to_owned());
    let mut records = Vec::new();
    if is_new {
        records.push(Record::Deleted { not_before, cuts: vec![(scope.clone(), cut)] });
    }
    if start.map_or(compacts && is_new, |start| start < before) {
        records.push(Record::Compacted { not_before, scope, step: Compacted::starting_at(before) });
    }
    Ok(records)
}

/// Returns the first records of `open` that are not deleted, and the offset at which the next page begins.
pub(super) fn page(
    view: &impl View,
    stream: &str,
    open: Range<u64>,
) -> Result<(Vec<PlacedEvent>, u64), StoreError> {
    if open.is_empty() {
        return Ok((Vec::new(), open.end));
    }
    let most = (open.end - open.start).min(PAGE as u64) as usize;
    let mut events =
        view.store().read_applied(stream, open.start, Direction::Forward, most, PAGE_BYTES)?;
    let next = events.last().map_or(open.end, |last| open.end.min(last.revision + 1));
    events.retain(|one| one.revision < next && !is_deleted(view, one));
    Ok((events, next))
}

/// Returns the offset after the last event of `open` that was written by a time. Stamps rise along a homed stream.
pub(super) fn written_by(
    view: &impl View,
    stream: &str,
    mut open: Range<u64>,
    unix_ms: u64,
) -> Result<u64, StoreError> {
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        match first_of(view, stream, middle..open.end)? {
            Some(one) if one.stamp().unix_ms() <= unix_ms => open.start = one.revision + 1,
            _ => open.end = middle,
        }
    }
    Ok(open.start)
}

/// Returns the first event of `open` that is not purged.
fn first_of(
    view: &impl View,
    stream: &str,
    open: Range<u64>,
) -> Result<Option<PlacedEvent>, StoreError> {
    if open.is_empty() {
        return Ok(None);
    }
    let mut events = view.store().read_applied(stream, open.start, Direction::Forward, 1, 1)?;
    Ok(events.pop().filter(|one| one.revision < open.end))
}

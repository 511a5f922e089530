//! Compaction by key. A pass notes the last offset of each key among the new records. It then reads the partition from its
//! start, and removes the records that those replace.
//!
//! A reader that has seen a value must get its tombstone. So the time of a tombstone counts from the end of a pass over it.

use std::collections::BTreeMap;

use anabranch_core::kafka::{BINARY_KEY, HOLE, KEY, NO_VALUE, RECORD};
use anabranch_core::planted::{self, Bug};
use anabranch_core::retention::Compacted;
use anabranch_core::topic::Settings;
use anabranch_core::{Context, Seq, Stamp};
use anabranch_log::store::{PlacedEvent, StoreError};

use super::cleaner::{page, written_by};
use crate::read::{View, first_kept, revisions};

/// Number of keys at which a pass leaves further records to the next one. They take about 20 MB.
const KEYS_MAX: usize = 1 << 19;
/// Number of runs at which a step is appended.
const RUNS_MAX: usize = 16 * 1024;
/// Length from which a hole is remembered, so that later passes need not read its stubs.
const LONG_HOLE: u64 = if cfg!(test) { 4 } else { 1024 };

type KeyHash = [u8; 16];

/// Progress in one partition.
#[derive(Default)]
pub(super) struct ByKey {
    due_ms: u64,
    /// Offset before which no two records have the same key, and the number of those records.
    clean: u64,
    kept: u64,
    /// Offset before which tombstones were removed.
    buried: u64,
    /// Beginnings of long holes, by their ends.
    holes: BTreeMap<u64, u64>,
    pass: Option<Pass>,
}

#[derive(Default)]
struct Pass {
    /// Offset at which the pass ends.
    end: u64,
    /// Offset up to which keys are in `last`.
    noted: u64,
    last: BTreeMap<KeyHash, u64>,
    /// Offset up to which records were judged.
    judged: u64,
    /// Offset before which tombstones have had their time. `None` while some wait for it.
    expired: Option<u64>,
    has_new_tombstones: bool,
    /// Last record of each origin that stays, and the offset after the last of all.
    stays: Context,
    hole_from: u64,
    /// First offset of the partition. Before its first compaction, that of its first record.
    start: Option<u64>,
    step: Compacted,
}

impl ByKey {
    pub(super) fn has_work(&self, now_ms: u64) -> bool {
        self.pass.is_some() || self.due_ms <= now_ms
    }

    pub(super) fn step(
        &mut self,
        view: &impl View,
        stream: &str,
        settings: &Settings,
        now_ms: u64,
    ) -> Result<Option<Compacted>, StoreError> {
        let Some(mut pass) = self.pass.take() else {
            self.pass = self.begin(view, stream, settings, now_ms)?;
            return Ok(None);
        };
        if pass.noted < pass.end {
            self.note(&mut pass, view, stream)?;
        } else {
            self.judge(&mut pass, view, stream)?;
        }
        let is_done = pass.judged >= pass.end;
        if is_done && pass.has_new_tombstones {
            pass.step.clean.1 = pass.end;
        }
        let is_due = (is_done && pass.step != Compacted::default()) || pass.step.runs() >= RUNS_MAX;
        let step = is_due.then(|| {
            pass.step.start = pass.start.unwrap_or_default();
            std::mem::take(&mut pass.step)
        });
        if is_done {
            self.clean = pass.end;
        } else {
            self.pass = Some(pass);
        }
        Ok(step)
    }

    fn begin(
        &mut self,
        view: &impl View,
        stream: &str,
        settings: &Settings,
        now_ms: u64,
    ) -> Result<Option<Pass>, StoreError> {
        self.due_ms = now_ms.saturating_add(settings.compact_every_ms);
        let (length, known) = view.region(|region| {
            let known = region.retention().deleted().compacted(stream);
            (revisions(region, stream), known.map(|known| (known.start, known.clean)))
        });
        let (since, marked) = known.map_or((Stamp::ZERO, 0), |(_, clean)| clean);
        let first = first_kept(view, stream, length);
        let clean = self.clean.max(marked).max(first).min(length);
        let older = |age_ms| written_by(view, stream, clean..length, now_ms.saturating_sub(age_ms));
        let end = older(settings.min_lag_ms)?;
        let is_over =
            marked == 0 || since.unix_ms().saturating_add(settings.tombstone_ms) <= now_ms;
        let expired = is_over.then_some(marked);
        // The last record stays, so that every client reaches the end.
        let buried = expired.unwrap_or_default().min(length.saturating_sub(1));
        let new = end - clean;
        let is_dirty = new > 0
            && (new * 1000 >= settings.dirty_per_mille * (new + self.kept)
                || older(settings.max_lag_ms)? > clean);
        if !is_dirty && buried <= self.buried {
            return Ok(None);
        }
        self.buried = buried;
        self.kept = 0;
        let start = known.map(|(start, _)| start);
        Ok(Some(Pass { end, noted: clean, judged: first, expired, start, ..Pass::default() }))
    }

    fn note(&mut self, pass: &mut Pass, view: &impl View, stream: &str) -> Result<(), StoreError> {
        let records;
        (records, pass.noted) = page(view, stream, pass.noted..pass.end)?;
        pass.last.extend(records.iter().filter_map(|one| Some((key_of(one)?.0, one.revision))));
        if pass.last.len() >= KEYS_MAX {
            pass.end = pass.noted;
            self.due_ms = 0;
        }
        Ok(())
    }

    fn judge(&mut self, pass: &mut Pass, view: &impl View, stream: &str) -> Result<(), StoreError> {
        let hole = self.holes.range(pass.judged + 1..).next().map(|(end, start)| *start..*end);
        let hole = hole.unwrap_or(pass.end..pass.end);
        let (records, next) = page(view, stream, pass.judged..hole.start.min(pass.end))?;
        pass.judged = if next >= hole.start { hole.end } else { next };
        for one in records {
            let offset = one.revision;
            pass.start.get_or_insert(offset);
            let key = key_of(&one);
            let is_tombstone = key.is_some_and(|(_, is_null)| is_null);
            let is_replaced = key.is_some_and(|(key, _)| pass.last.get(&key) > Some(&offset));
            let is_hole = *one.event.kind == *HOLE && offset + 1 < pass.end;
            if is_replaced || is_hole || (is_tombstone && offset < self.buried) {
                let distance = u64::from(!planted::is(Bug::KafkaCompactionTakesNeighbour));
                let first = Seq(pass.stays.seq(one.origin()).0 + distance);
                pass.step.remove(one.origin(), first, one.seq());
                continue;
            }
            if offset - pass.hole_from >= LONG_HOLE {
                let within = self.holes.range(pass.hole_from..offset).map(|(end, _)| *end);
                for end in Vec::from_iter(within) {
                    self.holes.remove(&end);
                }
                self.holes.insert(offset, pass.hole_from);
            }
            pass.has_new_tombstones |= is_tombstone && pass.expired.is_some_and(|at| at <= offset);
            pass.stays.advance(one.origin(), one.seq());
            pass.hole_from = offset + 1;
            self.kept += 1;
        }
        Ok(())
    }
}

/// Returns the hash of a record's key, and true if its value is null. Other events have no key, and stay.
fn key_of(one: &PlacedEvent) -> Option<(KeyHash, bool)> {
    if *one.event.kind != *RECORD {
        return None;
    }
    let metadata = one.event.metadata();
    let (name, key) =
        metadata.iter().find(|(name, _)| [KEY, BINARY_KEY].contains(&name.as_str()))?;
    let is_text = u8::from(name.as_str() == KEY);
    let hash = blake3::Hasher::new().update(&[is_text]).update(key.as_bytes()).finalize();
    let is_null = metadata.iter().any(|(name, _)| name.as_str() == NO_VALUE);
    Some((*hash.as_bytes().first_chunk()?, is_null))
}

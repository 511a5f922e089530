//! Compaction: sealed segments are written again, with stubs in place of deleted events.
//!
//! Every entry, position and revision stays. So Raft, the index and other regions need not know of it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use anabranch_core::Command;
use anabranch_core::codec::{Put, Reader};
use anabranch_core::purge::Garbage;
use anabranch_core::retention::{Deleted, Growth};
use bytes::Bytes;

use super::manifest::Part;
use super::new_file::{NewFile, PartRewrite};
use super::parts::Parts;
use super::records::Records;
use super::recovery::IndexedLog;
use super::{Store, StoreError};
use crate::compressed::Compressor;
use crate::record::{Record, RecordKind};

/// Version of the compactor's own state.
const VERSION: u8 = 2;
/// Bytes that one step reads.
const STEP_BYTES: usize = 128 * 1024;
/// A segment is written again once deleted events make up one part in so many of it.
const WORTHWHILE: u64 = 8;
/// Number of rounds after which a segment with fewer deleted events is written again, too.
const PATIENCE: u64 = 100;

/// Reason why a segment was not compacted or compressed. It is unchanged, and the next round tries again.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The segment or its index cannot be read.
    #[error(transparent)]
    Read(#[from] StoreError),
    /// The disk failed.
    #[error("failed to write a segment again")]
    Write(#[from] io::Error),
}

/// Compaction of one store, in rounds of small steps. A store must have only one.
pub struct Compactor {
    store: Store,
    /// Garbage of the last round.
    garbage: Garbage,
    /// See [`Garbage::timers_known_until`]. Unlike the rest of the garbage, this and the deletions outlive a restart.
    timers_known_until: u64,
    /// Segments that were looked at, by their first entry in the store.
    segments: BTreeMap<u64, Segment>,
    /// Sum of their waste.
    waste: u64,
    /// Segments that this round still has to read, the next one last.
    passes: Vec<Pass>,
}

#[derive(Default)]
struct Segment {
    /// Bytes of its deleted events, as last counted.
    waste: u64,
    /// True if more events may have been deleted since.
    is_stale: bool,
    /// Number of rounds for which it has had waste.
    waited: u64,
    /// Generation of a part, or 0. A purge may put another part at the same entry.
    generation: u64,
}

/// One reading of a segment. It counts the waste, and writes a new file if it has a `rewrite`.
struct Pass {
    /// Key in `segments`. After an install, the first live segment may begin before it.
    key: u64,
    generation: u64,
    entries: Range<u64>,
    /// Size without compression, as the waste is counted.
    bytes: u64,
    next: u64,
    waste: u64,
    rewrite: Option<NewFile>,
    /// True for a part in the archive. The pass only counts, see [`Compactor::wasteful`].
    is_archived: bool,
}

impl Store {
    /// Returns a compressor of the live part. A store must have only one.
    pub fn compressor(&self) -> Compressor {
        Compressor::of_store(self.shared.live.log.clone(), self.clone())
    }
}

impl Compactor {
    /// Returns a compactor that has seen no segment yet.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            garbage: Deleted::default().into(),
            timers_known_until: 0,
            segments: BTreeMap::new(),
            waste: 0,
            passes: Vec::new(),
        }
    }

    /// Returns the bytes of the deleted events that were found in sealed segments, and are still there.
    pub fn waste(&self) -> u64 {
        self.waste
    }

    /// Returns the garbage of the last round.
    pub fn garbage(&self) -> &Garbage {
        &self.garbage
    }

    /// Returns the first positions of the parts in the archive that are due to be written again. Only the leader does that.
    pub fn wasteful(&self) -> BTreeSet<u64> {
        let is_due = |part: &&Part| {
            let seen = self.segments.get(&part.entries().start);
            seen.is_some_and(|it| it.generation == part.generation && it.is_due(part.plain_bytes))
        };
        self.store.of_kept(|kept| {
            let due = kept.snapshot.archived_parts().iter().filter(is_due);
            due.map(|part| part.positions().start).collect()
        })
    }

    /// Begins a round. The garbage must be newer than that of the round before, and none of the events that it rests on may be
    /// lost any more.
    ///
    /// # Errors
    /// The index cannot be read or written. The round has no steps then.
    pub fn begin(&mut self, garbage: impl Into<Garbage>) -> Result<(), RewriteError> {
        let garbage = garbage.into();
        let earlier = self.garbage.deleted().clone();
        let news = garbage.since(&earlier, self.timers_known_until);
        self.passes.clear();
        let store = self.store.clone();
        let _no_switch = store.hold_switch();
        let parts = store.parts();
        parts.live().seal_applied()?;
        self.segments.retain(|first, seen| parts.generation_of(*first) == Some(seen.generation));
        self.waste = self.segments.values().map(|segment| segment.waste).sum();
        let planned =
            parts.all().rev().try_for_each(|part| self.plan(&parts, part, &garbage, &news));
        planned.inspect_err(|_| self.passes.clear())?;
        self.plan_newest(&parts, &garbage);
        self.timers_known_until = garbage.timers_known_until();
        self.garbage = garbage;
        Ok(())
    }

    /// Counts the rounds for which deletions have reached into the newest segment, and seals it once it is due. In a quiet
    /// store, it would never fill.
    fn plan_newest(&mut self, parts: &Parts<'_>, garbage: &Garbage) {
        let IndexedLog { log, index, .. } = parts.live();
        let newest = log.segments_from(index.sealed_end()).next().filter(|it| !it.sealed);
        let Some(first) = newest.map(|it| it.first_index) else { return };
        let key = first.max(index.first_entry());
        if !garbage.beyond(&index.held_before(key).unwrap_or_default()).is_empty() {
            let segment = self.segments.entry(key).or_default();
            segment.is_stale = true;
            segment.waited += 1;
            if segment.waited >= PATIENCE {
                log.seal(first);
            }
        }
    }

    /// Adds the passes over one part of the store.
    fn plan(
        &mut self,
        parts: &Parts<'_>,
        part: &IndexedLog<dyn Records>,
        garbage: &Garbage,
        news: &[Growth<'_>],
    ) -> Result<(), StoreError> {
        let start = part.index.first_entry();
        let sealed_end = part.index.sealed_end();
        let segments = part.log.segments_from(start);
        let segments = segments.take_while(|info| info.end_index <= sealed_end);
        // Objects of format 3 lose their deleted events when they become parts.
        let is_live = part.log.as_log().is_some();
        let segments: Vec<_> = segments.filter(|info| !(is_live && info.is_archived)).collect();
        let holding = |news: &[Growth<'_>]| part.look_up(|index| index.segments_holding(news));
        let with_new = holding(news)?;
        // Older deletions matter only to segments that were not looked at yet.
        let mut keys = segments.iter().map(|info| info.first_index.max(start));
        let unseen = keys.find(|key| !self.segments.contains_key(key));
        let held = unseen.map(|key| part.index.held_before(key).unwrap_or_default());
        let with_any = holding(&held.map(|held| garbage.beyond(&held)).unwrap_or_default())?;
        for info in segments.iter().rev() {
            let first = info.first_index;
            let key = first.max(start);
            let stale = if self.segments.contains_key(&key) { &with_new } else { &with_any };
            let generation = parts.generation_of(key).unwrap_or_default();
            let segment = self.segments.entry(key).or_default();
            segment.generation = generation;
            segment.is_stale |= stale.contains(&key);
            segment.waited += u64::from(segment.waste > 0);
            let is_due = segment.is_due(info.plain_bytes);
            if (segment.is_stale || is_due) && !(info.is_archived && is_due) {
                self.passes.push(Pass {
                    key,
                    generation,
                    entries: first..info.end_index,
                    bytes: info.plain_bytes,
                    next: first,
                    waste: 0,
                    rewrite: None,
                    is_archived: info.is_archived,
                });
            }
        }
        Ok(())
    }

    /// Returns true once the round has no more steps.
    pub fn is_done(&self) -> bool {
        self.passes.is_empty()
    }

    /// Does a small part of the round. Calls `give_way` often, and never under a lock that readers or appends need.
    ///
    /// # Errors
    /// [`RewriteError`]. The next step continues with the next segment.
    pub fn step(&mut self, give_way: &dyn Fn()) -> Result<(), RewriteError> {
        let Some(mut pass) = self.passes.pop() else { return Ok(()) };
        let store = self.store.clone();
        let no_switch = store.hold_switch();
        let parts = store.parts();
        let is_current = parts.generation_of(pass.key) == Some(pass.generation);
        let Some(IndexedLog { log, .. }) = parts.with_entry(pass.key).filter(|_| is_current) else {
            return Ok(());
        };
        if let Some(log) = log.as_log().filter(|_| pass.rewrite.is_some()) {
            // Backups and new nodes would still get the deleted payloads from there.
            log.uncache(pass.entries.end);
        }
        let mut records =
            log.read(pass.next..pass.entries.end, STEP_BYTES).map_err(StoreError::from)?;
        pass.next = records.last().ok_or(StoreError::NoCommand { entry: pass.next })?.index + 1;
        pass.waste += records
            .iter_mut()
            .map(|record| compact(record, &self.garbage, give_way) as u64)
            .sum::<u64>();
        let is_read = pass.next == pass.entries.end;
        let segment = self.segments.entry(pass.key).or_default();
        self.waste += pass.waste.saturating_sub(segment.waste);
        segment.waste = segment.waste.max(pass.waste);
        match pass.rewrite.take().map(|new| new.push(records, give_way)).transpose()? {
            Some(NewFile::Segment(rewrite)) if is_read => {
                rewrite.finish()?;
                self.waste -= std::mem::take(segment).waste;
            }
            Some(NewFile::Part(rewrite)) if is_read => {
                drop((parts, no_switch));
                let clean = Segment { generation: rewrite.finish()?, ..Segment::default() };
                self.waste -= std::mem::replace(segment, clean).waste;
            }
            rewrite @ Some(_) => self.passes.push(Pass { rewrite, ..pass }),
            None if pass.is_archived && segment.is_due(pass.bytes) => {}
            None if segment.is_due(pass.bytes) => {
                let first = pass.entries.start;
                let part = parts.manifest().and_then(|manifest| manifest.part_at(first));
                let rewrite = Some(match (log.as_log(), part) {
                    (Some(log), _) => NewFile::Segment(log.rewrite(first)?.into()),
                    (_, Some(part)) => {
                        NewFile::Part(PartRewrite::begin(&store, part.clone())?.into())
                    }
                    (None, None) => return Ok(()),
                });
                self.passes.push(Pass { next: first, waste: 0, rewrite, ..pass });
            }
            None if is_read => segment.is_stale = false,
            None => self.passes.push(pass),
        }
        Ok(())
    }

    /// Returns what was found so far, unless nothing was ever deleted. With it, a start need not read all segments again.
    pub fn encode(&self) -> Option<Bytes> {
        let mut out = vec![VERSION];
        self.garbage.deleted().encode(&mut out);
        out.put_varint(self.timers_known_until);
        for (first, segment) in &self.segments {
            let marks = segment.generation << 1 | u64::from(segment.is_stale);
            [*first, segment.waste, marks, segment.waited]
                .into_iter()
                .for_each(|number| out.put_varint(number));
        }
        (!self.garbage.deleted().frees_nothing()).then(|| out.into())
    }

    /// Continues from what [`encode`](Self::encode) returned for the same store.
    pub fn decode(store: Store, bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        reader.byte("version").ok().filter(|version| *version == VERSION)?;
        let garbage = Deleted::decode(&mut reader).ok()?.into();
        let timers_known_until = reader.varint("position").ok()?;
        let mut compactor = Self { garbage, timers_known_until, ..Self::new(store) };
        while !reader.is_empty() {
            let [first, waste, marks, waited] =
                std::array::from_fn(|_| reader.varint("segment").ok());
            compactor.waste = compactor.waste.checked_add(waste?)?;
            compactor.segments.insert(
                first?,
                Segment {
                    waste: waste?,
                    is_stale: marks? & 1 == 1,
                    waited: waited?,
                    generation: marks? >> 1,
                },
            );
        }
        Some(compactor)
    }

    /// Returns the findings about the parts that are in the archive now, for [`take_over`](Self::take_over).
    pub fn hand_over(mut self) -> Option<Bytes> {
        let archived = self.archived_generations();
        self.segments.retain(|first, seen| archived.get(first) == Some(&seen.generation));
        self.encode()
    }

    /// Continues from the findings of the node whose snapshot the store has just installed. So it need not download each
    /// part that has a stub.
    pub fn take_over(store: Store, findings: Bytes) -> Option<Self> {
        let mut compactor = Self::decode(store, findings)?;
        let archived = compactor.archived_generations();
        for (first, seen) in &mut compactor.segments {
            seen.generation = *archived.get(first)?;
        }
        Some(compactor)
    }

    fn archived_generations(&self) -> BTreeMap<u64, u64> {
        let parts = self.store.archived_parts();
        parts.iter().map(|part| (part.entries().start, part.generation)).collect()
    }
}

impl Segment {
    fn is_due(&self, bytes: u64) -> bool {
        self.waste * WORTHWHILE >= bytes || self.waited >= PATIENCE
    }
}

/// Replaces the deleted events of a record by stubs. Returns the bytes that they had.
fn compact(record: &mut Record, garbage: &Garbage, give_way: &dyn Fn()) -> usize {
    let command =
        (record.kind == RecordKind::Command).then(|| Command::decode(record.payload.clone()));
    let Some(Ok(mut command)) = command else { return 0 };
    let bytes = command.compact(garbage, give_way);
    if bytes > 0 {
        record.payload = command.encode();
    }
    bytes
}

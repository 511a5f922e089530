//! Look-ups over the kept part and the live part, as if they had one index.

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::{Origin, Seq};
use parking_lot::RwLockReadGuard;

use super::kept::Kept;
use super::manifest::Manifest;
use super::records::{PartFiles, Records};
use super::recovery::IndexedLog;
use super::snapshot::{KEPT, Snapshot};
use super::{Shared, Store, StoreError};
use crate::index::{
    BundlePlace, Candidates, Direction, EntryPlace, EventIndex, IndexError, StreamPlace, Wanted,
};
use crate::record::Record;

/// Both parts of a store. A switch waits until this is dropped or reads the archive, so a thread must never hold two.
pub(super) struct Parts<'a> {
    pub(super) shared: &'a Shared,
    kept: RwLockReadGuard<'a, Option<Kept>>,
}

impl Store {
    pub(super) fn parts(&self) -> Parts<'_> {
        Parts { shared: &self.shared, kept: self.shared.kept.read() }
    }

    /// Runs a read, and repeats it if a switch came while it waited for the archive.
    pub(super) fn reading<T>(
        &self,
        mut read: impl FnMut(&mut Parts<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            match read(&mut self.parts()) {
                Err(StoreError::Superseded) => {}
                done => return done,
            }
        }
    }

    /// Returns the parts, unless that would wait for a switch.
    pub(super) fn try_parts(&self) -> Option<Parts<'_>> {
        Some(Parts { shared: &self.shared, kept: self.shared.kept.try_read()? })
    }
}

impl Parts<'_> {
    pub(super) fn live(&self) -> &IndexedLog {
        &self.shared.live
    }

    pub(super) fn kept(&self) -> Option<&IndexedLog<dyn Records>> {
        self.kept.as_ref().map(|kept| &*kept.part)
    }

    pub(super) fn snapshot(&self) -> Option<&Snapshot> {
        self.kept.as_ref().map(|kept| &kept.snapshot)
    }

    pub(super) fn generation(&self) -> u64 {
        self.snapshot().map_or(0, |snapshot| snapshot.generation)
    }

    pub(super) fn manifest(&self) -> Option<&Manifest> {
        self.snapshot()?.manifest()
    }

    /// Returns the generation of the part that begins with `entry`, or 0 if the entry is in a log.
    pub(super) fn generation_of(&self, entry: u64) -> Option<u64> {
        if self.with_entry(entry)?.log.as_log().is_some() {
            return Some(0);
        }
        Some(self.manifest()?.part_at(entry)?.generation)
    }

    pub(super) fn kept_end(&self) -> u64 {
        self.snapshot().map_or(0, Snapshot::position)
    }

    fn first_live_seq(&self, origin: &Origin) -> Seq {
        self.snapshot().map_or(Seq(0), |snapshot| snapshot.frontier.head(origin).next)
    }

    /// Yields the parts, oldest first.
    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &IndexedLog<dyn Records>> {
        self.kept().into_iter().chain([self.kept_if(false)])
    }

    fn kept_if(&self, is_kept: bool) -> &IndexedLog<dyn Records> {
        match &*self.kept {
            Some(kept) if is_kept => &kept.part,
            _ => self.live(),
        }
    }

    pub(super) fn with_seq(&self, origin: &Origin, seq: Seq) -> &IndexedLog<dyn Records> {
        self.kept_if(self.is_kept(origin, seq))
    }

    fn is_kept(&self, origin: &Origin, seq: Seq) -> bool {
        seq.max(Seq(1)) < self.first_live_seq(origin)
    }

    /// Returns the part with this entry, unless the entry is purged or belongs to another generation.
    pub(super) fn with_entry(&self, entry: u64) -> Option<&IndexedLog<dyn Records>> {
        let is_held = self.snapshot().is_none_or(|snapshot| {
            snapshot.entries().contains(&entry) || (snapshot.first_live()..KEPT).contains(&entry)
        });
        is_held.then(|| self.kept_if(entry >= KEPT))
    }

    /// Returns the files of the kept part, if reading them from `entry` on may wait for the archive.
    fn archived_from(&self, entry: u64) -> Option<Arc<PartFiles>> {
        let files = self.kept.as_ref()?.files.as_ref()?;
        (entry >= KEPT && files.is_archived(entry)).then(|| Arc::clone(files))
    }

    /// Lets a switch pass during work that may wait for the archive, because all other readers would wait behind that
    /// switch. Fails with [`StoreError::Superseded`] if one has replaced `files`.
    fn unlocked<T>(
        &mut self,
        files: &Arc<PartFiles>,
        work: impl FnOnce() -> T,
    ) -> Result<T, StoreError> {
        let done = RwLockReadGuard::unlocked(&mut self.kept, work);
        match self.kept.as_ref().and_then(|kept| kept.files.as_ref()) {
            Some(now) if Arc::ptr_eq(now, files) => Ok(done),
            _ => Err(StoreError::Superseded),
        }
    }

    pub(super) fn records(
        &mut self,
        entries: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Record>, StoreError> {
        let entry = entries.start;
        let log = &self.with_entry(entry).ok_or(StoreError::NoCommand { entry })?.log;
        Ok(match self.archived_from(entry) {
            Some(files) => self.unlocked(&files, || files.read(entries, max_bytes))??,
            None => log.read(entries, max_bytes)?,
        })
    }

    /// Runs a look-up in the index of the kept or the live part. Repairs no index file.
    fn ask<T>(
        &mut self,
        is_kept: bool,
        look: impl FnOnce(&EventIndex) -> Result<T, IndexError>,
    ) -> Result<T, StoreError> {
        let index = &self.kept_if(is_kept).index;
        Ok(match is_kept.then(|| self.archived_from(KEPT)).flatten() {
            Some(files) => {
                let index = index.clone();
                self.unlocked(&files, || look(&index))??
            }
            None => look(index)?,
        })
    }

    /// Does the same, and rebuilds index files that turn out to be damaged.
    pub(super) fn look_up<T>(
        &mut self,
        is_kept: bool,
        look: impl Fn(&EventIndex) -> Result<T, IndexError>,
    ) -> Result<T, StoreError> {
        match self.ask(is_kept, &look) {
            Err(StoreError::Index(IndexError::Damaged { .. })) => {
                self.kept_if(is_kept).look_up(look)
            }
            done => done,
        }
    }

    /// Collects up to `limit` results from the parts. `look` takes true for the kept one, and the number that is still
    /// wanted.
    fn gather<T>(
        &mut self,
        direction: Direction,
        limit: usize,
        look: impl Fn(&mut Self, bool, usize) -> Result<Vec<T>, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        let mut found = Vec::new();
        for is_kept in
            direction.order(self.kept.is_some().then_some(true).into_iter().chain([false]))
        {
            if found.is_empty() {
                found = look(self, is_kept, limit)?;
            } else if found.len() < limit {
                found.extend(look(self, is_kept, limit - found.len())?);
            }
        }
        Ok(found)
    }

    pub(super) fn entries(
        &mut self,
        from: u64,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<EntryPlace>, StoreError> {
        self.gather(direction, limit, |parts, is_kept, left| {
            parts.look_up(is_kept, |index| index.entries(from, direction, left))
        })
    }

    pub(super) fn stream_places_after(
        &mut self,
        stream: &str,
        from: u64,
        after: Option<StreamPlace>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<StreamPlace>, StoreError> {
        self.gather(direction, limit, |parts, is_kept, left| {
            parts.look_up(is_kept, |index| {
                index.stream_places_after(stream, from, after, direction, left)
            })
        })
    }

    /// Returns bundles of the one part that has `from`.
    pub(super) fn bundles_of(
        &mut self,
        origin: &Origin,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<BundlePlace>, StoreError> {
        self.look_up(self.is_kept(origin, from), |index| index.bundles_of(origin, from, limit))
    }

    pub(super) fn position_at_time(&mut self, unix_ms: u64) -> Result<u64, StoreError> {
        if self.kept.is_some() {
            let position = self.look_up(true, |index| index.position_at_time(unix_ms))?;
            if position < self.kept_end() {
                return Ok(position);
            }
        }
        self.look_up(false, |index| index.position_at_time(unix_ms))
    }

    pub(super) fn next_candidate(
        &mut self,
        from: u64,
        wanted: &[Wanted<'_>],
    ) -> Result<u64, StoreError> {
        let end = self.kept_end();
        let next = self.look_up(from < end, |index| index.next_candidate(from, wanted))?;
        if from < end && next == end { self.next_candidate(end, wanted) } else { Ok(next) }
    }

    pub(super) fn candidates(
        &mut self,
        all_of: &[&[Wanted<'_>]],
        positions: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Candidates, StoreError> {
        let border = self.kept_end();
        let Some((first, second)) = split(&positions, border, direction) else {
            return self.look_up(positions.start < border, |index| {
                index.candidates(all_of, positions.clone(), direction, limit)
            });
        };
        let mut found = self.candidates(all_of, first, direction, limit)?;
        if found.runs.is_empty() && found.rest.is_empty() {
            return self.candidates(all_of, second, direction, limit);
        }
        match direction {
            Direction::Forward => found.rest.end = second.end.min(self.live().index.end_position()),
            Direction::Backward => found.rest.start = second.start,
        }
        Ok(found)
    }

    pub(super) fn origin_candidates(
        &mut self,
        all_of: &[&[Wanted<'_>]],
        origin: &Origin,
        seqs: Range<Seq>,
        direction: Direction,
    ) -> Result<Range<Seq>, StoreError> {
        let border = self.first_live_seq(origin);
        let Some((first, second)) = split(&seqs, border, direction) else {
            return self.look_up(seqs.start < border, |index| {
                index.origin_candidates(all_of, origin, seqs.clone(), direction)
            });
        };
        let left = self.origin_candidates(all_of, origin, first, direction)?;
        if left.is_empty() {
            return self.origin_candidates(all_of, origin, second, direction);
        }
        Ok(left.start.min(second.start)..left.end.max(second.end))
    }
}

/// Returns the two sides of `border` in `direction`, if the range has both.
fn split<T: Ord + Copy>(
    range: &Range<T>,
    border: T,
    direction: Direction,
) -> Option<(Range<T>, Range<T>)> {
    (range.start < border && border < range.end).then_some(match direction {
        Direction::Forward => (range.start..border, border..range.end),
        Direction::Backward => (border..range.end, range.start..border),
    })
}

/// The index of a whole store. It reads no events, and so repairs no index file. A look-up among archived events may wait
/// for the archive.
///
/// The methods are those of [`EventIndex`].
#[derive(Clone, Copy)]
pub struct StoreIndex<'a>(pub(super) &'a Store);

impl StoreIndex<'_> {
    /// Returns consecutive bundles of `origin`, at most `limit`. The first one contains `from`.
    pub fn bundles_of(
        self,
        origin: &Origin,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<BundlePlace>, StoreError> {
        self.0.reading(|parts| {
            parts.gather(Direction::Forward, limit, |parts, is_kept, left| {
                parts.ask(is_kept, |index| index.bundles_of(origin, from, left))
            })
        })
    }

    /// Returns the entry that holds `position`, if there is one.
    pub fn entry_of(self, position: u64) -> Result<Option<EntryPlace>, StoreError> {
        self.0.reading(|parts| {
            parts.ask(position < parts.kept_end(), |index| index.entry_of(position))
        })
    }

    /// Returns the places of `stream`, and of any other stream whose name has the same hash.
    pub fn stream_places(
        self,
        stream: &str,
        from_revision: u64,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<StreamPlace>, StoreError> {
        self.0.reading(|parts| {
            parts.gather(direction, limit, |parts, is_kept, left| {
                parts.ask(is_kept, |index| {
                    index.stream_places(stream, from_revision, direction, left)
                })
            })
        })
    }

    /// Returns one past the last Raft entry that the index covers.
    pub fn end_entry(self) -> u64 {
        self.0.shared.live.index.end_entry()
    }

    /// Returns the first Raft entry that is neither in an index file nor in the snapshot.
    pub fn sealed_end(self) -> u64 {
        self.0.shared.live.index.sealed_end()
    }

    /// Returns the number of summaries in use.
    pub fn summaries(self) -> usize {
        self.0.parts().all().map(|part| part.index.summaries()).sum()
    }
}

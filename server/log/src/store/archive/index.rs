//! Chooses the archived parts whose index files have a copy on the disk. All others are read in the archive.
//!
//! A part needs a copy if no summary covers it, because each condition of an append may ask it. It also needs one if it has
//! the last archived bundle of an origin, because a search among recent events begins by asking for that bundle.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::{Context, Origin, Seq, Stamp};
use bytes::Bytes;

use super::upload::append;
use crate::disk::OpenMode;
use crate::index::{Home, Remote};
use crate::store::manifest::Part;
use crate::store::snapshot::{failed, first_entry_in};
use crate::store::{Store, StoreError};

/// Most parts without a summary whose index files are downloaded before a switch. Others are summarized from the archive.
const AHEAD_MAX: usize = if cfg!(test) { 20 } else { 64 };

/// Returns the parts that have some of `entries`, as their places.
fn within(parts: &[Part], entries: &Range<u64>) -> Range<usize> {
    let first = parts.partition_point(|part| part.span().entries.end <= entries.start);
    let end = parts.partition_point(|part| part.entries().start < entries.end);
    if entries.is_empty() { first..first } else { first..end }
}

/// Returns the places of the parts that need a copy. Takes at `most` the newest ones of those without a summary.
fn needed(archived: &[Part], summarized: &[Range<u64>], most: usize) -> BTreeSet<usize> {
    let starts = std::iter::once(0).chain(summarized.iter().map(|entries| entries.end));
    let ends = summarized.iter().map(|entries| entries.start).chain([u64::MAX]);
    let gaps = Vec::from_iter(starts.zip(ends).map(|(start, end)| within(archived, &(start..end))));
    let held = archived.last().map(|last| last.end.held()).unwrap_or_default();
    let last_ones = held.iter().map(|(origin, seq)| place_of(archived, origin, seq));
    gaps.into_iter().flatten().rev().take(most).chain(last_ones).collect()
}

/// Returns the parts whose index files a node needs before it switches to them.
pub(super) fn needed_before_switch<'a>(
    archived: &'a [Part],
    summarized: &[Range<u64>],
) -> impl Iterator<Item = &'a Part> + use<'a> {
    needed(archived, summarized, AHEAD_MAX).into_iter().map(|nth| &archived[nth])
}

/// Returns the number of parts before the one with an event.
fn place_of(parts: &[Part], origin: &Origin, seq: Seq) -> usize {
    parts.partition_point(|part| part.end.head(origin).next <= seq)
}

impl Store {
    /// Returns the last event of an origin that is in the archive. A look-up of it, or of a later one, never waits for the
    /// archive.
    pub fn last_archived(&self, origin: &Origin) -> Seq {
        self.of_kept(|kept| {
            let next = kept.snapshot.archived_parts().last().map(|last| last.end.head(origin).next);
            next.map_or(Seq(0), |next| Seq(next.0.saturating_sub(1)))
        })
    }

    /// Returns the greatest stamp among the events `held`, which must include all those in the archive.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn newest_stamp(&self, held: &Context) -> Result<Stamp, StoreError> {
        held.iter().try_fold(Stamp::ZERO, |newest, (origin, seq)| {
            let places = self.reading(|parts| parts.bundles_of(origin, seq, 1))?;
            Ok(places.first().map_or(newest, |place| newest.max(place.stamp)))
        })
    }

    /// Returns one past the last position in the archive.
    pub fn archived_end(&self) -> u64 {
        self.of_kept(|kept| {
            kept.snapshot.archived_parts().last().map_or(0, |it| it.positions().end)
        })
    }

    /// Returns the part in the archive that has an event, if one has.
    pub fn archived_with(&self, origin: &Origin, seq: Seq) -> Option<Part> {
        self.of_kept(|kept| {
            let parts = kept.snapshot.archived_parts();
            parts.get(place_of(parts, origin, seq)).cloned()
        })
    }

    /// Returns the first part in the archive with an event that `cut` lacks.
    pub fn archived_beyond(&self, cut: &Context) -> Option<Part> {
        self.of_kept(|kept| {
            let parts = kept.snapshot.archived_parts();
            parts.get(parts.partition_point(|part| cut.covers(&part.end.held()))).cloned()
        })
    }

    /// Returns the place of a part's index file.
    pub(in crate::store) fn home_of(&self, part: &Part) -> Home {
        let (folder, live) = (&self.shared.folder, &self.shared.live);
        let mut home = live.index.home(&folder.of(part.generation), folder.id_of_part(part));
        home.remote = part.object.clone().zip(live.log.archive()).map(|(object, archive)| Remote {
            archive: Arc::clone(archive),
            object,
            offset: part.bytes,
        });
        home
    }

    /// Returns those of the next archived parts whose index files must be downloaded before the switch.
    pub(super) fn lacking_index(&self, archived: &[Part], summarized: &[Range<u64>]) -> Vec<Part> {
        let needed = needed_before_switch(archived, summarized);
        needed.filter(|part| !self.has_index_copy(part)).cloned().collect()
    }

    /// Downloads one missing copy for the parts with `entries`. Returns false if none was missing.
    pub(in crate::store) fn copy_index_within(
        &self,
        archived: &[Part],
        entries: &Range<u64>,
    ) -> Result<bool, StoreError> {
        self.copy_one(archived[within(archived, entries)].iter())
    }

    /// Removes the copies that are not needed any more, and downloads a missing one. Returns false if none was missing.
    pub(in crate::store) fn tend_index_copies(
        &self,
        archived: &[Part],
        summarized: &[Range<u64>],
    ) -> Result<bool, StoreError> {
        if archived.is_empty() {
            return Ok(false);
        }
        let needed = needed(archived, summarized, usize::MAX);
        let (folder, disk) = (&self.shared.folder, &*self.shared.disk);
        for generation in folder.generations(disk).map_err(failed)? {
            let is_spare = |first: u64| {
                let found = archived.binary_search_by_key(&first, |part| part.entries().start);
                found.is_ok_and(|nth| {
                    archived[nth].generation == generation && !needed.contains(&nth)
                })
            };
            // The folder of a writer has none, so it stays as it is.
            let names = disk.list(&folder.of(generation)).unwrap_or_default();
            if names.iter().filter_map(|name| first_entry_in(name)).any(is_spare) {
                folder.tidy(disk, generation, |name| !first_entry_in(name).is_some_and(is_spare));
                self.shared.live.index.close_files();
            }
        }
        self.copy_one(needed.iter().map(|nth| &archived[*nth]))
    }

    fn copy_one<'a>(&self, mut parts: impl Iterator<Item = &'a Part>) -> Result<bool, StoreError> {
        let Some(part) = parts.find(|part| !self.has_index_copy(part) && !self.is_lost(part))
        else {
            return Ok(false);
        };
        self.home_of(part).download(part.entries().start)?;
        Ok(true)
    }

    /// Returns the copy of a part's index file, if the object is lost and there is one.
    pub(super) fn index_of_lost(&self, part: &Part) -> Option<Bytes> {
        let is_missing = || self.look_for(part).is_err_and(|error| error.is_lost_object());
        if !self.is_lost(part) && !is_missing() {
            return None;
        }
        let mut content = Vec::new();
        let path = self.home_of(part).path(part.entries().start);
        append(&*self.shared.disk, &path, &mut content).ok().map(|()| content.into())
    }

    pub(super) fn has_index_copy(&self, part: &Part) -> bool {
        let path = self.home_of(part).path(part.entries().start);
        self.shared.disk.open(&path, OpenMode::Read).is_ok()
    }
}

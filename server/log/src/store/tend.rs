//! Background work on the index: summaries, copies of archived index files, the filter of retry keys, and new index files for those of earlier releases.

use std::ops::Range;

use super::{Snapshot, Store, StoreError};
use crate::index::{EventIndex, Scan};

/// Progress of writing old index files again. Those of archived segments need a download of the whole archive.
/// So they stay as they are until a search by tag meets one: each such search would download them too.
#[derive(Default)]
pub(super) struct Upgrade {
    /// First entry that was not looked at yet.
    next: u64,
    /// The segment that is being read, and its rows so far.
    running: Option<(Range<u64>, Scan)>,
    /// True if archived segments are included.
    with_archive: bool,
}

impl Store {
    /// Does a small step of work on the index. Returns false if there was none. Reads are right without it, but
    /// their cost then grows with the log.
    ///
    /// # Errors
    /// [`StoreError`] if a file cannot be read or written. The index is as usable as before: try again later.
    pub fn tend_index(&self) -> Result<bool, StoreError> {
        let _no_switch = self.hold_switch();
        if self.shared.live.seal_applied()? > 0 || self.extend_key_filter()? {
            return Ok(true);
        }
        Ok(self.shared.live.look_up(EventIndex::summarize)?
            || self.upgrade(&mut self.shared.upgrade.lock())?
            || self.shared.live.index.discard_outdated()
            || self.tend_kept()?)
    }

    /// Comes last, because it may fail with the archive.
    fn tend_kept(&self) -> Result<bool, StoreError> {
        let parts = self.parts();
        let Some(kept) = parts.kept() else { return Ok(false) };
        let archived = parts.snapshot().map(Snapshot::archived_parts).unwrap_or_default();
        if let Some(worn) = kept.index.worn_summary() {
            // It goes on answering until its parts can do that without the archive.
            if !self.copy_index_within(archived, &worn.entries())? {
                kept.index.discard(&worn);
            }
            return Ok(true);
        }
        Ok(kept.look_up(EventIndex::summarize)?
            || self.tend_index_copies(archived, &kept.index.summarized())?)
    }

    fn upgrade(&self, upgrade: &mut Upgrade) -> Result<bool, StoreError> {
        let index = &self.shared.live.index;
        if !upgrade.with_archive && index.has_missed_tags() {
            *upgrade = Upgrade { with_archive: true, ..Upgrade::default() };
        }
        let with_archive = upgrade.with_archive;
        let is_left_out = |entry| !with_archive && self.shared.live.log.is_archived(entry);
        let Some((entries, mut scan)) = upgrade.running.take() else {
            while let Some(entries) = index.next_outdated(upgrade.next) {
                let first = entries.start;
                upgrade.next = entries.end;
                if is_left_out(first) {
                    continue;
                }
                if !self.shared.live.look_up(|index| index.is_current(first))? {
                    upgrade.next = first;
                    upgrade.running = Some(entries).zip(index.scan(first));
                }
                return Ok(true);
            }
            return Ok(false);
        };
        let stepped = if is_left_out(entries.start) {
            Ok(entries.end)
        } else if upgrade.next < entries.end {
            let next = self.shared.live.scan_some(upgrade.next..entries.end, &mut scan);
            upgrade.running = next.is_ok().then(|| (entries.clone(), scan));
            next
        } else {
            // A reader that meets the new file with the old directory waits here, and then tries again.
            let _repairing = self.shared.live.repairing.lock();
            index.upgrade(scan, entries.end).map(|()| entries.end).map_err(StoreError::from)
        };
        upgrade.next = match &stepped {
            Ok(next) => *next,
            Err(error) if error.is_damage() => entries.end,
            Err(_) => entries.start,
        };
        stepped.map(|_| true)
    }
}

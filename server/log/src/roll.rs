//! Begins, seals and cuts segments for the writer.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::planted::{self, Bug};

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::failure::{Failed, failed, failed_open, failed_unless_opened, failed_write};
use crate::offsets::{self, Sealed};
use crate::record::Record;
use crate::segment::{self, HEADER_BYTES, SegmentId};
use crate::state::{Offsets, SegmentView, State};
use crate::writer::{Active, Writer};

const QUARANTINE: &str = "quarantine";

impl Writer {
    /// Makes sure that the active segment can take the record. Begins a new segment if necessary.
    pub(crate) fn make_room_in_segment(&mut self, record: &Record) -> Result<(), Failed> {
        let bound = self.shared.options.segment_bytes;
        #[allow(clippy::collapsible_match)] // If collapsed, the second arm would match too.
        match &self.active {
            // A segment without records accepts only the record that it was begun for.
            Some(active) if active.empty => {
                let begins_with = (active.id.first, active.id.first_term);
                if begins_with != (record.index, record.term) {
                    self.drop_empty_segment()?;
                }
            }
            Some(active) if active.spent => self.seal()?,
            Some(active) if bound < active.offset + record.stored_bytes() as u64 => self.seal()?,
            _ => {}
        }
        if self.active.is_none() {
            self.begin_segment(record)?;
        }
        Ok(())
    }

    /// Ends the active segment. It is whole and synced before the next one exists, so only the last segment
    /// of a log can have an unfinished end.
    fn seal(&mut self) -> Result<(), Failed> {
        let Some(active) = &mut self.active else { return Ok(()) };
        let len = active.file.len().map_err(failed("measure a segment"))?;
        if len != active.offset {
            // Zeroes for later batches, or part of a mark that a full disk cut short.
            active.cut_off().map_err(failed("cut a segment"))?;
        }
        self.shared.sync(&*active.file).map_err(failed("sync a segment"))?;
        let sealed = Sealed { id: active.id, end: self.end, bytes: active.offset };
        let mut state = self.shared.state.lock();
        let view = state.segments.last_mut().expect("the active segment is published");
        assert_eq!(view.id, sealed.id, "the last view is the active segment's");
        (view.sealed, view.bytes) = (true, sealed.bytes);
        let Offsets::Memory(offsets) = view.offsets.clone() else {
            unreachable!("an active segment keeps its offsets in memory")
        };
        drop(state);
        let written = offsets::write(&*self.shared.disk, &self.shared.dir, &sealed, &offsets);
        let mut state = self.shared.state.lock();
        let view = state.segments.last_mut().expect("the active segment is published");
        // Closed here, and opened again by readers, so that the number of open files does not grow with the
        // log.
        view.file = None;
        match written {
            Ok(()) => view.offsets = Offsets::Table,
            // The table is derived. Its content stays in memory until the next open writes the table again.
            Err(error) => {
                tracing::warn!(
                    %error,
                    first = sealed.id.first,
                    "failed to write the offset table of a segment; reads still work"
                )
            }
        }
        drop(state);
        self.active = None;
        Ok(())
    }

    /// Seals the active segment before it is full, if it begins with record `first`.
    pub(crate) fn seal_early(&mut self, first: u64) {
        if self.active.as_ref().is_some_and(|active| active.id.first == first && !active.empty)
            && let Err(failed) = self.seal()
        {
            self.poison(failed, Vec::new());
        }
    }

    /// Sets aside a segment that was begun but got no record.
    pub(crate) fn drop_empty_segment(&mut self) -> Result<(), Failed> {
        let Some(active) = self.active.as_ref().filter(|active| active.empty) else {
            return Ok(());
        };
        let disk = &*self.shared.disk;
        let dir = &*self.shared.dir;
        quarantine(disk, dir, active.id.first).map_err(failed_open("set a segment aside"))?;
        self.active = None;
        Ok(())
    }

    fn begin_segment(&mut self, record: &Record) -> Result<(), Failed> {
        let id = SegmentId {
            log: self.shared.options.log_id,
            first: record.index,
            first_term: record.term,
        };
        let disk = &*self.shared.disk;
        let dir = &*self.shared.dir;
        let file = create(disk, dir, id)?;
        self.active = Some(Active {
            id,
            file,
            offset: HEADER_BYTES,
            len: HEADER_BYTES,
            marked: true,
            empty: true,
            spent: false,
        });
        Ok(())
    }

    /// Removes the records from `end` on. The cut is durable only after the active segment is synced. If
    /// there is no room for it, it can be tried again and continues where it stopped.
    pub(crate) fn cut(&mut self, end: u64) -> Result<(), Failed> {
        if end <= self.start {
            // Otherwise a crash could leave purged segments as the end of the log.
            self.remove_purged(usize::MAX)?;
        }
        // Otherwise the records to remove never reached the disk.
        if end < self.end {
            self.drop_empty_segment()?;
            self.shared.open_segments.clear();
            let before = std::mem::replace(&mut self.end, end);
            // This comes first, and durably: from here on the log may end at `end` without being reported as
            // too short.
            self.write_hard_state().inspect_err(|_| self.end = before)?;
            self.sync_hard_state()?;
        }
        self.remove_segments_from(end)?;
        self.cut_segment_at(end)
    }

    /// Moves away the segments that hold nothing before `end`. It begins with the last one and makes each
    /// move durable, so that a crash leaves no gap.
    fn remove_segments_from(&mut self, end: u64) -> Result<(), Failed> {
        loop {
            let last = self.shared.state.lock().segments.last().map(|view| view.id.first);
            let Some(first) = last.filter(|first| end <= *first) else { return Ok(()) };
            self.active = None;
            let disk = &*self.shared.disk;
            let dir = &*self.shared.dir;
            quarantine(disk, dir, first).map_err(failed_open("set a segment aside"))?;
            self.shared.state.lock().pop_segment();
        }
    }

    /// Cuts the last segment at `end` if it holds later records. The next records are written there.
    fn cut_segment_at(&mut self, end: u64) -> Result<(), Failed> {
        let last = self.shared.state.lock().segments.last().cloned();
        let Some(view) = last.filter(|view| end < view.end) else {
            return Ok(());
        };
        let disk = &*self.shared.disk;
        let dir = &*self.shared.dir;
        let file = match &self.active {
            Some(active) => active.file.clone(),
            None => {
                reopen(disk, dir, view.id.first).map_err(failed_unless_opened("open a segment"))?
            }
        };
        let scan = segment::scan(&*file, view.id).map_err(failed("read a segment"))?;
        let kept = (end - view.id.first) as usize;
        let Some(offset) = scan.offsets.get(kept).copied() else {
            let source =
                io::Error::new(io::ErrorKind::InvalidData, "records before it are damaged");
            return Err(failed("find where to cut")(source));
        };
        let offset = u64::from(offset);
        file.set_len(offset).map_err(failed("cut a segment"))?;
        let spent = !self.shared.options.zeroes_ahead;
        let active =
            Active { id: view.id, file, offset, len: offset, marked: false, empty: false, spent };
        let mut state = self.shared.state.lock();
        let view = state.segments.last_mut().expect("it was there");
        view.offsets = Offsets::Memory(Arc::new(scan.offsets[..kept].to_vec()));
        (view.end, view.bytes, view.sealed) = (end, offset, false);
        view.file = Some(active.file.clone());
        drop(state);
        self.active = Some(active);
        Ok(())
    }
}

impl State {
    /// Lets readers find records that are now durable in the active segment.
    pub(crate) fn publish(&mut self, active: &Active, offsets: Vec<u32>, end: u64) {
        let known = self.segments.last().is_some_and(|view| view.id == active.id);
        if !known {
            self.push_segment(SegmentView {
                id: active.id,
                end: active.id.first,
                bytes: HEADER_BYTES,
                sealed: false,
                file: Some(active.file.clone()),
                offsets: Offsets::Memory(Arc::default()),
            });
        }
        let view = self.segments.last_mut().expect("pushed above");
        (view.end, view.bytes) = (end, active.offset);
        if let Offsets::Memory(known) = &mut view.offsets {
            Arc::make_mut(known).extend(offsets);
        }
    }
}

fn reopen(disk: &dyn Disk, dir: &Path, first: u64) -> io::Result<Arc<dyn DiskFile>> {
    // Removed, because an old table that survives the cut could later be taken for the table of new records.
    match disk.remove(&segment::offsets_path(dir, first)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => disk.sync_dir(dir)?,
    }
    disk.open(&segment::path(dir, first), OpenMode::ReadWrite)
}

/// Creates the file of a segment. The header is durable before any record is written. So a damaged header is
/// never mistaken for an unfinished one.
fn create(disk: &dyn Disk, dir: &Path, id: SegmentId) -> Result<Arc<dyn DiskFile>, Failed> {
    let path = segment::path(dir, id.first);
    let file = match disk.open(&path, OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            // The file is not a segment in use: the log knows all of those.
            quarantine(disk, dir, id.first).map_err(failed_open("set a stray segment aside"))?;
            disk.open(&path, OpenMode::CreateNew)
        }
        outcome => outcome,
    };
    let file = file.map_err(failed_open("create a segment"))?;
    if let Err(source) = file.write_all_at(0, &[&id.header()]) {
        let _ = disk.remove(&path);
        return Err(failed_write("write a segment's header")(source));
    }
    file.sync().map_err(failed("sync a segment's header"))?;
    if !planted::is(Bug::SegmentNameNotSynced) {
        // If this fails because the folder cannot be opened, the next try finds the file, sets it aside and
        // creates it again.
        disk.sync_dir(dir).map_err(failed_unless_opened("sync the log's directory"))?;
    }
    Ok(file)
}

/// Removes the files of the quarantine. They may hold events that were written again, and deleted later.
pub(crate) fn empty_quarantine(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let aside = dir.join(QUARANTINE);
    disk.list(&aside)?.iter().try_for_each(|name| disk.remove(&aside.join(name)))
}

/// Moves a segment to the quarantine, durably, under a name that is free there. If a full disk has no room
/// for the new name, the segment stays where it is.
pub(crate) fn quarantine(disk: &dyn Disk, dir: &Path, first: u64) -> io::Result<()> {
    let aside = dir.join(QUARANTINE);
    disk.create_dir(&aside)?;
    let taken = disk.list(&aside)?;
    match disk.remove(&segment::offsets_path(dir, first)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let free = (0u64..).map(|nth| format!("{first:020}.seg.{nth}")).find(|n| !taken.contains(n));
    match disk.rename(&segment::path(dir, first), &aside.join(free.expect("names do not run out")))
    {
        // An earlier try moved the file, but could not open a folder to make the move durable.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        moved => moved?,
    }
    // The new name is synced before the old one. A crash in between leaves the file in one of the two places,
    // or in both.
    disk.sync_dir(&aside)?;
    disk.sync_dir(dir)
}

//! Reads records: the newest from memory, older ones from the segments.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::archive::pointer::Pointer;
use crate::compressed::{Blocks, Trailer};
use crate::disk::{DiskFile, OpenMode, is_out_of_files};
use crate::error::ReadError;
use crate::offsets::Table;
use crate::record::{RECORD_OVERHEAD, Record};
use crate::segment::{self, Frames, SegmentId};
use crate::state::{Offsets, SegmentView, Shared, State};

/// Longest span that is read at once for a single record. After damage to the offsets, it can be a whole segment.
const SINGLE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A sealed segment that is open for reading.
pub(crate) enum OpenSegment {
    Plain(Arc<dyn DiskFile>, Option<Table>),
    Compressed(Blocks),
}

/// Part of one segment, found under the lock and read without it.
struct Part {
    view: SegmentView,
    /// Records to read: at least one, all in this segment.
    records: Range<u64>,
}

impl Part {
    fn find(state: &State, range: &Range<u64>) -> Option<Self> {
        let view = state.segment_of(range.start)?;
        let end = range.end.min(view.end);
        Some(Self { view: view.clone(), records: range.start..end })
    }

    fn corrupt(&self, offset: u64) -> ReadError {
        let segment = self.view.id.first;
        let index = self.records.start;
        ReadError::Corrupt { segment, offset, index }
    }

    fn io(&self, source: io::Error) -> ReadError {
        ReadError::Io { segment: self.view.id.first, source: Arc::new(source) }
    }

    /// Reads at least one record, and more while they fit into `max_bytes`.
    fn read(&self, shared: &Shared, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        if let Some(pointer) = self.view.pointer() {
            return self.read_archived(shared, pointer, max_bytes);
        }
        let open;
        let (file, table) = match &self.view.file {
            Some(file) => (file, None),
            None => {
                open = shared.open_segment(&self.view).map_err(|e| self.io(e))?;
                match &*open {
                    OpenSegment::Plain(file, table) => (file, table.as_ref()),
                    OpenSegment::Compressed(blocks) => {
                        return blocks.read(self.records.clone(), max_bytes);
                    }
                }
            }
        };
        if let Some(bytes) = self.span(table) {
            match self.read_span(&**file, bytes, max_bytes) {
                Err(ReadError::Corrupt { .. }) if self.view.sealed => {}
                outcome => return outcome,
            }
        }
        // The table itself may be damaged, so the segment is scanned to decide.
        self.read_by_scan(shared, &**file, max_bytes)
    }

    fn read_archived(
        &self,
        shared: &Shared,
        pointer: &Pointer,
        max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let Range { start, end } = self.records;
        if let Some(record) = pointer.kept(start).filter(|_| end == start + 1) {
            return Ok(vec![record.clone()]);
        }
        let object = pointer.object_of(start);
        let records =
            shared.archive.as_ref().expect("checked when the log was opened").read(object)?;
        let mut bytes = 0;
        let fitting =
            records[(start - object.entries.start) as usize..].iter().take_while(|record| {
                bytes += record.stored_bytes();
                record.index == start || (record.index < end && bytes <= max_bytes)
            });
        Ok(fitting.cloned().collect())
    }

    fn offset_of(&self, index: u64, table: Option<&Table>) -> Option<u64> {
        let first = self.view.id.first;
        match &self.view.offsets {
            Offsets::Memory(offsets) => {
                offsets.get((index - first) as usize).copied().map(u64::from)
            }
            Offsets::Archived(_) | Offsets::Compressed(_) => None,
            Offsets::Table => table?.offset(index - first).ok(),
        }
    }

    /// Returns the bytes that hold the records, according to the offsets. Marks may be among them.
    fn span(&self, table: Option<&Table>) -> Option<Range<u64>> {
        let start = self.offset_of(self.records.start, table)?;
        let end = match self.records.end {
            end if end == self.view.end => self.view.bytes,
            end => self.offset_of(end, table)?,
        };
        (segment::HEADER_BYTES <= start && start < end && end <= self.view.bytes)
            .then_some(start..end)
    }

    fn read_span(
        &self,
        file: &dyn DiskFile,
        bytes: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let span = (bytes.end - bytes.start) as usize;
        // A record that is longer than the chunk is read again from its start.
        let chunk = if self.records.end - self.records.start == 1 && span <= SINGLE_BYTES_MAX {
            span
        } else {
            span.min(max_bytes.saturating_add(RECORD_OVERHEAD)).min(1024 * 1024)
        };
        let mut frames = Frames::new(file, self.view.id.seed(), bytes).with_chunk(chunk);
        let mut records = Vec::new();
        let mut budget = max_bytes;
        for index in self.records.clone() {
            let record = match frames.next_record().map_err(|e| self.io(e))? {
                Some((_, record)) if record.index == index => record,
                // Whole records before the damage are returned. The next read then begins at the damage.
                _ if !records.is_empty() => break,
                _ => return Err(self.corrupt(frames.offset)),
            };
            let fits = record.stored_bytes() <= budget;
            if !fits && !records.is_empty() {
                break;
            }
            budget = budget.saturating_sub(record.stored_bytes());
            records.push(record);
        }
        Ok(records)
    }

    fn read_by_scan(
        &self,
        shared: &Shared,
        file: &dyn DiskFile,
        max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let scan = segment::scan(file, self.view.id).map_err(|e| self.io(e))?;
        let nth = (self.records.start - self.view.id.first) as usize;
        let Some(start) = scan.offsets.get(nth) else { return Err(self.corrupt(scan.end)) };
        let records = self.read_span(file, u64::from(*start)..scan.end, max_bytes)?;
        if self.view.id.first + scan.offsets.len() as u64 == self.view.end {
            tracing::warn!(
                segment = self.view.id.first,
                "the offset table of a segment was damaged and has been rebuilt"
            );
            shared.keep_offsets(self.view.id, scan.offsets);
        }
        Ok(records)
    }
}

impl Shared {
    /// Reads records; see [`Log::read`](crate::log::Log::read).
    pub(crate) fn read(
        &self,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let mut next = range.start;
        let mut budget = max_bytes;
        let mut records: Vec<Record> = Vec::new();
        let mut seen_cuts = None;
        loop {
            let part = {
                let state = self.state.lock();
                if seen_cuts.replace(state.cuts).is_some_and(|cuts| cuts != state.cuts) {
                    // The log was cut in between: the records read so far belong to the state before the cut.
                    (next, budget) = (range.start, max_bytes);
                    records.clear();
                }
                let range = next..range.end.min(state.range.end);
                if range.is_empty() || (!records.is_empty() && budget == 0) {
                    return Ok(records);
                }
                if range.start < state.range.start {
                    let index = range.start;
                    let first = state.range.start;
                    return Err(ReadError::BeforeFirst { index, first });
                }
                if state.tail_start <= range.start {
                    state.read_tail(range, budget, &mut records);
                    return Ok(records);
                }
                let range = range.start..range.end.min(state.tail_start);
                Part::find(&state, &range).expect("what left the tail is in a segment")
            };
            let _files = part.view.pointer().is_none().then(|| self.files.read());
            if Some(self.state.lock().cuts) != seen_cuts {
                // The segment may have been replaced since it was found.
                continue;
            }
            match part.read(self, budget) {
                Ok(more) => {
                    let bytes: usize = more.iter().map(Record::stored_bytes).sum();
                    if !records.is_empty() && budget < bytes {
                        budget = 0;
                        continue;
                    }
                    budget = budget.saturating_sub(bytes);
                    next = more.last().map_or(next, |record| record.index + 1);
                    if next < part.records.end {
                        budget = 0;
                    }
                    records.extend(more);
                }
                Err(_) if self.state.lock().cuts != seen_cuts.expect("set above") => {}
                Err(error) => {
                    self.note_damage(&error);
                    return if records.is_empty() { Err(error) } else { Ok(records) };
                }
            }
        }
    }

    /// See [`Log::read_unchecked`](crate::log::Log::read_unchecked).
    pub(crate) fn read_unchecked(&self, index: u64, wanted: Range<usize>) -> Option<Bytes> {
        let _files = self.files.read();
        let part = {
            let state = self.state.lock();
            if let Some(nth) = index.checked_sub(state.tail_start) {
                return state
                    .tail
                    .get(nth as usize)?
                    .payload
                    .get(wanted)
                    .map(Bytes::copy_from_slice);
            }
            Part::find(&state, &(index..index + 1)).filter(|part| part.view.pointer().is_none())?
        };
        let wanted = RECORD_OVERHEAD + wanted.start..RECORD_OVERHEAD + wanted.end;
        let read = |file: &dyn DiskFile, table: Option<&Table>| {
            let mut bytes = vec![0; wanted.len()];
            file.read_exact_at(part.offset_of(index, table)? + wanted.start as u64, &mut bytes)
                .ok()?;
            Some(Bytes::from(bytes))
        };
        if let Some(file) = &part.view.file {
            return read(&**file, None);
        }
        match &*self.open_segment(&part.view).ok()? {
            OpenSegment::Plain(file, table) => read(&**file, table.as_ref()),
            OpenSegment::Compressed(blocks) => blocks.read_pages(index, wanted),
        }
    }

    /// Reads records of one committed segment from its file, never from memory.
    pub(crate) fn read_file(
        &self,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let _files = self.files.read();
        let part = Part::find(&self.state.lock(), &range).expect("Raft cuts no committed segment");
        part.read(self, max_bytes).inspect_err(|error| self.note_damage(error))
    }

    /// Does as [`read_file`](Self::read_file), and checks the file's header or trailer if `is_first`. Damage that it
    /// finds has failed no reader, so it is not noted. Returns nothing if the records are not on this disk.
    pub(crate) fn check_file(
        &self,
        range: Range<u64>,
        max_bytes: usize,
        is_first: bool,
    ) -> Result<Vec<Record>, ReadError> {
        let _files = self.files.read();
        let Some(part) = Part::find(&self.state.lock(), &range) else { return Ok(Vec::new()) };
        if is_first && !self.opens(&part.view).map_err(|error| part.io(error))? {
            return Err(part.corrupt(0));
        }
        if part.view.pointer().is_some() { Ok(Vec::new()) } else { part.read(self, max_bytes) }
    }

    /// Returns true if the parts of a file that only a start reads are whole.
    fn opens(&self, view: &SegmentView) -> io::Result<bool> {
        let file = self.disk.open(&segment::path(&self.dir, view.id.first), OpenMode::Read)?;
        Ok(segment::read_header(&*file)? == Some(view.id)
            && match view.offsets {
                Offsets::Compressed(_) => Trailer::read(&*file, view.id, file.len()?)?.is_some(),
                Offsets::Archived(_) => Pointer::read(&*file, view.id)?.is_some(),
                Offsets::Memory(_) | Offsets::Table => true,
            })
    }

    fn open_segment(&self, view: &SegmentView) -> io::Result<Arc<OpenSegment>> {
        let id = view.id;
        self.open_segments.get(id, || {
            let file = self.disk.open(&segment::path(&self.dir, id.first), OpenMode::Read)?;
            if let Some(trailer) = view.trailer() {
                let blocks = Blocks::open(file, id, trailer, view.bytes)?;
                return Ok(Arc::new(OpenSegment::Compressed(blocks)));
            }
            let table = match Table::open(&*self.disk, &self.dir, id.first) {
                Err(error) if is_out_of_files(&error) => return Err(error),
                opened => opened.ok(),
            };
            Ok(Arc::new(OpenSegment::Plain(file, table)))
        })
    }

    fn note_damage(&self, error: &ReadError) {
        if let ReadError::Corrupt { .. } = error {
            self.state.lock().damage.get_or_insert_with(|| error.clone());
        }
    }

    fn keep_offsets(&self, id: SegmentId, offsets: Vec<u32>) {
        let mut state = self.state.lock();
        let place = state.place_of(id.first);
        if let Some(view) =
            state.segments.get_mut(place).filter(|view| view.sealed && view.id == id)
        {
            view.offsets = Offsets::Memory(Arc::new(offsets));
        }
        drop(state);
        // The table is derived; the next open writes it again.
        let _ = self.disk.remove(&segment::offsets_path(&self.dir, id.first));
    }
}

impl State {
    fn read_tail(&self, range: Range<u64>, mut budget: usize, records: &mut Vec<Record>) {
        let skip = (range.start - self.tail_start) as usize;
        let len = (range.end - range.start) as usize;
        for record in self.tail.range(skip..skip + len) {
            if budget < record.stored_bytes() && !records.is_empty() {
                return;
            }
            budget = budget.saturating_sub(record.stored_bytes());
            records.push(record.clone());
        }
    }
}

//! Writes summaries in small steps.
//!
//! A new summary takes [`GROUP`] index files, and each summary before them that has no more segments than it
//! has by then. So summaries behave like the bits of a counter: 30,000 segments have at most 11.
//! Keys are hashes and are spread evenly, so each step merges an equal range of keys in memory.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::planted::{self, Bug};

use super::block::Output;
use super::file::BlockFile;
use super::part::Part;
use super::summary::{Segment, Summary, UNFINISHED, entries_of, name_of, tag_of, write_end};
use super::terms::{ByField, Field, KEY_BITS, NAMES_MAX, Terms, WITHOUT_TERMS};
use super::tree::{Row, TreeWriter};
use super::{EventIndex, IndexError, State};
use crate::disk::{DiskFile, OpenMode};

/// Number of index files that are summarized at a time.
pub(super) const GROUP: usize = 8;
/// Most bytes of summaries that are merged into one. A merge needs as much free disk.
const MERGED_BYTES_MAX: u64 = 512 << 20;
/// Bytes of input for one step.
const STEP_BYTES: u64 = 256 << 10;
/// Bytes after which the new file is synced, so that a sync of the log never waits for many.
const SYNC_BYTES: u64 = 4 << 20;
pub(super) const KEYS_END: u64 = 1 << KEY_BITS;

/// A summary that is being written.
pub(crate) struct Merge {
    /// Summaries of all `segments` but the last [`GROUP`].
    older: Vec<Arc<Summary>>,
    segments: Vec<Segment>,
    names: ByField<BTreeSet<String>>,
    /// Keys of the next step.
    keys: Range<u64>,
    /// Rows of the next step, so far.
    rows: Vec<Row>,
    tree: TreeWriter,
    out: Output,
    file: Arc<dyn DiskFile>,
}

/// Inputs of a merge, oldest first.
struct Plan {
    older: Vec<Arc<Summary>>,
    parts: Vec<Arc<Part>>,
}

/// Reason why a merge is given up.
enum Failure {
    Summary(Arc<Summary>, IndexError),
    Other(IndexError),
}

impl From<IndexError> for Failure {
    fn from(error: IndexError) -> Self {
        Self::Other(error)
    }
}

impl EventIndex {
    /// Does one step of writing summaries. Returns false if none is due, or another thread is at it.
    ///
    /// # Errors
    /// [`IndexError`] if an index file cannot be read, or the summary cannot be written. It then begins again.
    pub(crate) fn summarize(&self) -> Result<bool, IndexError> {
        let Some(mut running) = self.shared.merge.try_lock() else { return Ok(false) };
        let merge = match running.take() {
            Some(merge) => Ok(merge),
            None => {
                let plan = self.shared.state.read().plan(self.shared.spared);
                let Some(plan) = plan else { return Ok(false) };
                Merge::begin(self, plan)
            }
        };
        let stepped = merge.and_then(|merge| merge.step(self));
        match stepped.inspect_err(|_| self.shared.remove(UNFINISHED)) {
            Ok(merge) => *running = merge,
            Err(Failure::Summary(summary, error)) => self.discard_damaged(&summary, &error),
            Err(Failure::Other(error)) => return Err(error),
        }
        Ok(true)
    }

    /// Discards one summary that lacks terms or keys which its index files have by now. Returns false if there is none.
    pub(crate) fn discard_outdated(&self) -> bool {
        let summaries = self.shared.state.read().summaries.clone();
        let is_upgraded = |segment: &Segment| {
            !segment.is_current
                && self.part(segment.span.entries.start).is_some_and(|part| part.is_current())
        };
        let outdated = summaries.iter().find(|summary| summary.segments.iter().any(is_upgraded));
        outdated.inspect(|summary| self.discard(summary)).is_some()
    }
}

impl State {
    /// Plans the merge of the oldest group that has no summary, without the `spared` newest files.
    fn plan(&self, spared: usize) -> Option<Plan> {
        let due = self.sealed.len().saturating_sub(spared);
        let (before, parts) = (0..=self.summaries.len()).find_map(|nth| {
            let (before, after) = self.summaries.split_at(nth);
            let start = before.last().map_or(0, |summary| summary.entries().end);
            let end = after.first().map_or(u64::MAX, |summary| summary.entries().start);
            Some((
                before,
                self.sealed.get(self.nth_of(start)..self.nth_of(end).min(due))?.get(..GROUP)?,
            ))
        })?;
        let mut start = parts[0].span.entries.start;
        let mut segments = GROUP;
        let mut bytes = 0;
        let joining = before.iter().rev().take_while(|summary| {
            let joins = summary.entries().end == start && summary.segments.len() <= segments;
            start = summary.entries().start;
            segments += summary.segments.len();
            bytes += summary.bytes;
            joins && bytes <= MERGED_BYTES_MAX
        });
        Some(Plan {
            older: before[before.len() - joining.count()..].to_vec(),
            parts: parts.to_vec(),
        })
    }
}

impl Merge {
    fn begin(index: &EventIndex, Plan { older, parts }: Plan) -> Result<Self, Failure> {
        let shared = &index.shared;
        let start =
            older.first().map_or(parts[0].span.entries.start, |first| first.entries().start);
        let entries = start..parts[GROUP - 1].span.entries.end;
        shared.remove(UNFINISHED);
        let file = shared.files.disk.open(&shared.home.dir.join(UNFINISHED), OpenMode::CreateNew);
        let mut merge = Self {
            older: older.clone(),
            segments: Vec::new(),
            names: Default::default(),
            keys: 0..KEYS_END,
            rows: Vec::new(),
            tree: TreeWriter::default(),
            out: Output { tag: tag_of(shared.home.log_id, &entries), offset: 0, bytes: Vec::new() },
            file: file.map_err(|source| unwritten(start, source))?,
        };
        let mut bytes = 0;
        for summary in older {
            bytes += summary.bytes;
            let added = merge.add(&summary.segments, &summary.file, Some(summary.terms));
            added.map_err(|error| Failure::Summary(summary, error))?;
        }
        for part in parts {
            bytes += part.file.len()?;
            let directory = part.open()?.directory;
            let segment = Segment { span: part.span.clone(), is_current: directory.has_keys };
            merge.add(&[segment], &part.file, directory.terms)?;
        }
        merge.keys.end = KEYS_END.div_ceil(bytes / STEP_BYTES + 1);
        Ok(merge)
    }

    /// Adds the segments and the names of an input.
    fn add(
        &mut self,
        segments: &[Segment],
        file: &BlockFile,
        terms: Option<Terms>,
    ) -> Result<(), IndexError> {
        let mut lacks = BTreeSet::new();
        if let Some(terms) = terms {
            for (field, names) in Field::ALL.into_iter().zip(&mut self.names) {
                terms.names(file, field, &mut |name| {
                    if names.len() < NAMES_MAX {
                        names.insert(name.to_owned());
                    } else if !names.contains(name) {
                        lacks.insert(field.unnamed());
                    }
                })?;
            }
        } else {
            lacks.insert(WITHOUT_TERMS);
        }
        for segment in segments {
            let at = self.segments.len() as u64;
            // A look-up could not go on from a segment without events.
            if !segment.span.positions().is_empty() {
                self.rows.extend(lacks.iter().map(|key| Row { key: *key, at, low: 0, high: 0 }));
            }
            self.segments.push(segment.clone());
        }
        Ok(())
    }

    /// Merges the next range of keys. Returns the merge unless it is complete.
    fn step(mut self, index: &EventIndex) -> Result<Option<Self>, Failure> {
        let mut first = 0;
        for summary in &self.older {
            let add = &mut |row: Row| self.rows.push(Row { at: first + row.at, ..row });
            let read = summary.terms.rows(&summary.file, &self.keys, add);
            read.map_err(|error| Failure::Summary(summary.clone(), error))?;
            first += summary.segments.len() as u64;
        }
        let end = self.segments.len() - usize::from(planted::is(Bug::SummaryDropsSegment));
        for (at, segment) in (first..).zip(&self.segments[first as usize..end]) {
            // The file may have been rebuilt since the last step.
            let part = index.part(segment.span.entries.start).expect("a segment stays indexed");
            part.open()?.keys(&self.keys, &mut |key, revision| match self.rows.last_mut() {
                Some(row) if (row.key, row.at) == (key, at) => {
                    (row.low, row.high) = (row.low.min(revision), row.high.max(revision));
                }
                _ => self.rows.push(Row { key, at, low: revision, high: revision }),
            })?;
        }
        self.rows.sort_by_key(|row| (row.key, row.at));
        self.rows.chunk_by_mut(|a, b| a.key == b.key).for_each(widen);
        self.rows.dedup();
        self.rows.drain(..).for_each(|row| self.tree.push(row, &mut self.out));
        self.keys = self.keys.end..2 * self.keys.end - self.keys.start;
        if self.keys.start >= KEYS_END {
            self.finish(index)?;
            return Ok(None);
        }
        self.flush().map_err(|source| unwritten(self.out.tag.first_entry, source))?;
        Ok(Some(self))
    }

    fn flush(&mut self) -> io::Result<()> {
        let Output { offset, bytes, .. } = &mut self.out;
        self.file.write_all_at(*offset, &[bytes])?;
        let synced = *offset / SYNC_BYTES;
        *offset += bytes.len() as u64;
        bytes.clear();
        if *offset / SYNC_BYTES > synced { self.file.sync() } else { Ok(()) }
    }

    fn finish(mut self, index: &EventIndex) -> Result<(), IndexError> {
        let shared = &index.shared;
        let disk = &shared.files.disk;
        let entries = entries_of(&self.segments);
        let failed = |source| unwritten(entries.start, source);
        let tree = std::mem::take(&mut self.tree).finish(&mut self.out);
        write_end(&self.segments, Terms::write(tree, &self.names, &mut self.out), &mut self.out);
        self.flush().and_then(|()| self.file.sync()).map_err(failed)?;
        drop(self.file);
        disk.rename(&shared.home.dir.join(UNFINISHED), &shared.home.dir.join(name_of(&entries)))
            .map_err(failed)?;
        disk.sync_dir(&shared.home.dir).map_err(failed)?;
        // Damage here is no reason to rebuild an index file.
        let read =
            Summary::open(shared, &entries).map_err(|error| failed(io::Error::other(error)))?;
        // These spans share their frontiers with the parts.
        let summary = Arc::new(Summary { segments: self.segments, ..read });
        let mut state = shared.state.write();
        state.summaries.retain(|older| !entries.contains(&older.entries().start));
        let nth = state.summaries.partition_point(|other| other.entries().start < entries.start);
        state.summaries.insert(nth, summary);
        drop(state);
        self.older.iter().for_each(|older| shared.remove(&name_of(&older.entries())));
        Ok(())
    }
}

/// Widens the revisions in the rows of one key until they never fall. Only names with the same key need that.
fn widen(rows: &mut [Row]) {
    for nth in 1..rows.len() {
        rows[nth].high = rows[nth].high.max(rows[nth - 1].high);
    }
    for nth in (1..rows.len()).rev() {
        rows[nth - 1].low = rows[nth - 1].low.min(rows[nth].low);
    }
}

fn unwritten(segment: u64, source: io::Error) -> IndexError {
    IndexError::Io { action: "write the summary from", segment, source }
}

//! A summary of consecutive index files: it tells which of their segments hold a stream or a term.
//!
//! The file consists of [`Terms`], the spans of the segments, and a footer. In a row, `at` is the number of a
//! segment, from 0. `low` and `high` enclose the revisions of the key's streams in that segment. Both never fall
//! from one row of a key to the next, so a revision is found by binary search.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, Reader};
use bytes::Bytes;

use super::block::{BlockAt, FileTag, Output};
use super::file::{BlockFile, Caching, Source};
use super::frontier::Frontier;
use super::part::Span;
use super::place::Direction;
use super::rows::NameHash;
use super::runs::common;
use super::terms::{Probe, Terms, WITHOUT_TERMS};
use super::tree::{Row, Walk};
use super::{EventIndex, IndexError, Shared, file_name};
use crate::disk::OpenMode;

/// Name of the summary that is being written.
pub(crate) const UNFINISHED: &str = "next.sum-new";

/// Mark of a segment with terms and retry keys. Earlier releases wrote 1 for terms alone.
const CURRENT: u8 = 3;

/// An open summary.
pub(crate) struct Summary {
    pub(crate) file: BlockFile,
    pub(crate) bytes: u64,
    pub(crate) terms: Terms,
    /// Never empty.
    pub(crate) segments: Vec<Segment>,
    /// True if it has the retry keys of all its segments.
    pub(crate) has_keys: bool,
}

/// A segment as its summary has seen it.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) span: Span,
    /// True if its file had terms and retry keys.
    pub(crate) is_current: bool,
}

/// A search in a summary: takes the number of a segment, and returns the first one from there that may match.
type Ask<'a> = &'a dyn Fn(&Summary, u64) -> Result<Option<u64>, IndexError>;

pub(crate) fn name_of(entries: &Range<u64>) -> String {
    format!("{:020}-{:020}.sum", entries.start, entries.end)
}

pub(super) fn entries_in(name: &str) -> Option<Range<u64>> {
    let (start, end) = name.strip_suffix(".sum")?.split_once('-')?;
    Some(start.parse().ok()?..end.parse().ok()?)
}

pub(crate) fn entries_of(segments: &[Segment]) -> Range<u64> {
    segments[0].span.entries.start..segments[segments.len() - 1].span.entries.end
}

/// Returns a tag that no index file has, and no summary of other entries.
pub(crate) fn tag_of(log_id: [u8; 16], entries: &Range<u64>) -> FileTag {
    let log_id = (u128::from_le_bytes(log_id) ^ u128::from(entries.end)).to_le_bytes();
    FileTag { log_id, first_entry: entries.start }
}

/// Writes the end of a summary. `footer` is the encoding of its terms.
pub(crate) fn write_end(segments: &[Segment], mut footer: Vec<u8>, out: &mut Output) {
    let mut content = Vec::new();
    segments[0].span.start.encode(&mut content);
    for Segment { span, is_current } in segments {
        content.put_varint(span.entries.end);
        span.end.encode(&mut content);
        content.put_byte(if *is_current { CURRENT } else { 0 });
    }
    out.block(&content).encode(&mut footer);
    out.block(&footer);
}

fn read_segments(mut entry: u64, reader: &mut Reader) -> Result<Vec<Segment>, DecodeError> {
    let mut start = Arc::new(Frontier::decode(reader)?);
    let mut segments = Vec::new();
    while segments.is_empty() || !reader.is_empty() {
        let entries = entry..reader.varint("entry")?;
        let span = Span { entries, start, end: Arc::new(Frontier::decode(reader)?) };
        (entry, start) = (span.entries.end, span.end.clone());
        segments.push(Segment { span, is_current: reader.byte("terms")? == CURRENT });
    }
    Ok(segments)
}

impl Summary {
    pub(super) fn open(shared: &Shared, entries: &Range<u64>) -> Result<Self, IndexError> {
        let segment = entries.start;
        let file = shared.files.disk.open(&shared.home.dir.join(name_of(entries)), OpenMode::Read);
        let file = file.map_err(|source| IndexError::Io {
            action: "open the summary from",
            segment,
            source,
        })?;
        let file =
            BlockFile::new(&shared.files, tag_of(shared.home.log_id, entries), Source::Open(file));
        let bytes = file.len()?;
        let (terms, at) = file.footer(bytes, Terms::BYTES + 8, |reader| {
            Ok((Terms::decode(reader)?, BlockAt::decode(reader)?))
        })?;
        let segments =
            file.decode(at, "segments", Caching::Skip, |reader| read_segments(segment, reader))?;
        let has_keys = segments.iter().all(|segment| segment.is_current);
        Ok(Self { file, bytes, terms, segments, has_keys })
    }

    pub(crate) fn entries(&self) -> Range<u64> {
        entries_of(&self.segments)
    }

    /// Returns some bytes of the file as they are.
    pub(crate) fn read(&self, range: Range<u64>) -> Result<Bytes, IndexError> {
        self.file.read(range, "summary")
    }

    fn positions(&self) -> Range<u64> {
        let last = &self.segments[self.segments.len() - 1];
        self.segments[0].span.start.next_position..last.span.end.next_position
    }

    /// Returns the first segment from `from` on that may hold the key, with `revision` or one beyond it.
    pub(crate) fn next_with(
        &self,
        key: u64,
        revision: Option<u64>,
        from: u64,
        direction: Direction,
    ) -> Result<Option<u64>, IndexError> {
        let is_before = &|row: &Row| match direction {
            _ if row.key != key => row.key < key,
            Direction::Forward => row.at < from || revision.is_some_and(|least| row.high < least),
            Direction::Backward => row.at <= from && revision.is_none_or(|most| row.low <= most),
        };
        let walk = Walk { file: &self.file, caching: Caching::Keep, direction, is_before };
        let mut found = None;
        self.terms.tree.walk(&walk, &mut |row| {
            found = (row.key == key).then_some(row.at);
            false
        })?;
        Ok(found)
    }

    /// Returns the first segment from `from` on that may match one of `probes`.
    pub(crate) fn next_with_any(
        &self,
        probes: &[Probe<'_>],
        from: u64,
        direction: Direction,
        hash: NameHash,
    ) -> Result<Option<u64>, IndexError> {
        if !self.has_keys && probes.iter().any(|probe| matches!(probe, Probe::Key(_))) {
            return Ok(Some(from));
        }
        let needs_terms = probes.iter().any(|probe| !matches!(probe, Probe::Stream(_)));
        let mut keys = Vec::from_iter(needs_terms.then_some(WITHOUT_TERMS));
        for probe in probes {
            let Some(more) = self.terms.keys(&self.file, *probe, hash)? else {
                return Ok(Some(from));
            };
            keys.extend(more);
        }
        let mut nearest = None;
        for key in keys.into_iter().rev() {
            let next = self.next_with(key, None, from, direction)?;
            nearest = next.into_iter().chain(nearest).min_by_key(|at| at.abs_diff(from));
            if nearest == Some(from) {
                break;
            }
        }
        Ok(nearest)
    }
}

impl EventIndex {
    /// Returns the number of summaries in use.
    pub fn summaries(&self) -> usize {
        self.shared.state.read().summaries.len()
    }

    /// Returns the first position of `window` in a part that no summary rules out.
    pub(super) fn skip(
        &self,
        window: &Range<u64>,
        direction: Direction,
        ask: Ask<'_>,
    ) -> Option<u64> {
        let mut window = window.clone();
        loop {
            let at = direction.first(&window)?;
            let Some(summary) = self.summary_at(at) else { return Some(at) };
            let segments = &summary.segments;
            let from = segments.partition_point(|segment| segment.span.end.next_position <= at);
            match (ask(&summary, from as u64), direction) {
                (Ok(Some(nth)), _) => {
                    return direction
                        .first(&common(&window, &segments[nth as usize].span.positions()));
                }
                (Ok(None), Direction::Forward) => window.start = summary.positions().end,
                (Ok(None), Direction::Backward) => window.end = summary.positions().start,
                (Err(error), _) => self.discard_damaged(&summary, &error),
            }
        }
    }

    pub(super) fn summary_at(&self, position: u64) -> Option<Arc<Summary>> {
        let summaries = &self.shared.state.read().summaries;
        let nth = summaries.partition_point(|summary| summary.positions().end <= position);
        summaries.get(nth).filter(|summary| summary.positions().contains(&position)).cloned()
    }

    pub(super) fn discard_damaged(&self, summary: &Arc<Summary>, error: &IndexError) {
        tracing::warn!(%error, "a summary is damaged; it will be rebuilt from the index files");
        self.discard(summary);
    }

    /// Stops using a summary. Look-ups ask each of its segments until they are summarized again.
    pub(crate) fn discard(&self, summary: &Arc<Summary>) {
        let is_it = |held: &mut Arc<Summary>| Arc::ptr_eq(held, summary);
        let held = self.shared.state.write().summaries.extract_if(.., is_it).count();
        if held > 0 {
            self.shared.remove(&name_of(&summary.entries()));
        }
    }

    /// Returns the names in the folder of the index, or none if it cannot be listed.
    pub(crate) fn file_names(&self) -> BTreeSet<String> {
        self.shared.files.disk.list(&self.shared.home.dir).into_iter().flatten().collect()
    }

    /// Loads the first of the next `sealed` segments from the longest summary that fits, and reads only the
    /// index file of the last. Returns their number. Only allowed before any command was fed.
    pub(crate) fn load_summary(
        &self,
        names: &BTreeSet<String>,
        sealed: &[Range<u64>],
    ) -> Option<usize> {
        let shared = &self.shared;
        let first = sealed.first()?.start;
        let named = names.range(name_of(&(first..0))..=name_of(&(first..u64::MAX)));
        let mut summaries =
            named.rev().filter_map(|name| Summary::open(shared, &entries_in(name)?).ok());
        let summary = summaries.find(|summary| {
            let spans = summary.segments.iter().map(|segment| &segment.span);
            let last = &summary.segments[spans.len() - 1].span;
            spans.clone().map(|span| &span.entries).eq(sealed.iter().take(spans.len()))
                && spans.clone().all(|span| names.contains(&file_name(span.entries.start)))
                && *summary.segments[0].span.start == shared.state.read().tail.rows.start
                // The chain hashes at the end stand for all events before.
                && shared.home.read(last.entries.start).is_ok_and(|part| part.span == *last)
        })?;
        let mut state = shared.state.write();
        for Segment { span, is_current } in summary.segments.iter().cloned() {
            state.adopt(shared.home.unread(span, is_current), shared.hash);
        }
        let loaded = summary.segments.len();
        state.summaries.push(Arc::new(summary));
        Some(loaded)
    }

    /// Removes the summaries among `names` that are not in use, and the files of entries before the first.
    pub(crate) fn remove_unused(&self, names: &BTreeSet<String>) {
        let used: Vec<_> =
            self.shared.state.read().summaries.iter().map(|of| of.entries()).collect();
        let first = file_name(self.first_entry());
        for name in names {
            if name == UNFINISHED
                || (name.contains(".idx") && *name < first)
                || entries_in(name).is_some_and(|entries| !used.contains(&entries))
            {
                self.shared.remove(name);
            }
        }
    }
}

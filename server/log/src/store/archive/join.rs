//! Gives a new node the parts in the archive by their names, and the summaries of their index files.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::Context;
use anabranch_core::codec::{DecodeError, Put, Reader};
use bytes::Bytes;

use super::Sharing;
use super::index::needed_before_switch;
use crate::disk::OpenMode;
use crate::index::{Frontier, Summary, file_name, summary_name};
use crate::store::manifest::{Archived, Part, decode_parts, encode_parts};
use crate::store::snapshot::failed;
use crate::store::{Commands, SnapshotWriter, Store, StoreError};

/// Most bytes of a summary in one piece.
const PIECE_BYTES: u64 = if cfg!(test) { 300 } else { 1 << 20 };

/// Yields the summaries of a snapshot in pieces, for [`SnapshotWriter::take_summary`]. Later merges do not disturb it. The
/// index files that the other node could not download follow them, each with an empty range of entries.
#[derive(Default)]
pub struct Summaries {
    left: VecDeque<Arc<Summary>>,
    /// Next byte of the first one.
    offset: u64,
    /// Parts whose index files the other node needs, and that are not looked for yet.
    needed: Vec<(Store, Part)>,
    /// The first entry of a lost part, and the rest of its index file.
    index: Option<(u64, Bytes)>,
}

impl Summaries {
    fn next_of_index(&mut self) -> Option<Bytes> {
        while self.index.as_ref().is_none_or(|(_, rest)| rest.is_empty()) {
            let (store, part) = self.needed.pop()?;
            self.index = store.index_of_lost(&part).map(|file| (part.entries().start, file));
            self.offset = 0;
        }
        let (first, rest) = self.index.as_mut()?;
        let bytes = rest.split_to(rest.len().min(PIECE_BYTES as usize));
        let piece = piece(&(*first..*first), self.offset, &bytes);
        self.offset += bytes.len() as u64;
        Some(piece)
    }
}

impl Iterator for Summaries {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        loop {
            let Some(summary) = self.left.front() else { return self.next_of_index() };
            let range = self.offset..summary.bytes.min(self.offset + PIECE_BYTES);
            // The other node makes a summary again if it cannot open it.
            if let Some(bytes) = summary.read(range.clone()).ok().filter(|it| !it.is_empty()) {
                self.offset = range.end;
                return Some(piece(&summary.entries(), range.start, &bytes));
            }
            self.left.pop_front();
            self.offset = 0;
        }
    }
}

fn piece(entries: &Range<u64>, offset: u64, bytes: &[u8]) -> Bytes {
    let mut piece = Vec::new();
    put_range(entries, &mut piece);
    piece.put_varint(offset);
    piece.put(bytes);
    piece.into()
}

fn put_range(entries: &Range<u64>, out: &mut Vec<u8>) {
    out.put_varint(entries.start);
    out.put_varint(entries.end);
}

fn read_range(reader: &mut Reader) -> Result<Range<u64>, DecodeError> {
    Ok(reader.varint("start of a summary")?..reader.varint("end of a summary")?)
}

/// Returns a description of parts that have no summaries.
pub(super) fn describe(head: &Archived, purged: &Context, parts: &[Part]) -> Vec<u8> {
    let mut out = Vec::new();
    head.encode(&mut out);
    purged.encode(&mut out);
    encode_parts(parts, &mut out);
    out
}

impl Store {
    /// Returns the description of the parts in the archive, for [`SnapshotWriter::leave_in_archive`] on another node of
    /// the region, and their summaries.
    pub fn describe_archived(&self) -> Option<(Bytes, Summaries)> {
        let parts = self.parts();
        let manifest = parts.manifest()?;
        let (head, purged) = (manifest.archived.as_ref()?, &parts.snapshot()?.purged);
        let mut out = describe(head, purged, manifest.archived_parts());
        let summaries = parts.kept()?.index.all_summaries();
        let summarized = Vec::from_iter(summaries.iter().map(|summary| summary.entries()));
        summarized.iter().for_each(|entries| put_range(entries, &mut out));
        let needed = needed_before_switch(manifest.archived_parts(), &summarized);
        let needed = needed.map(|part| (self.clone(), part.clone())).collect();
        Some((out.into(), Summaries { left: summaries.into(), needed, ..Summaries::default() }))
    }

    /// Does the same as [`commands`](Self::commands), without those of the parts in the archive.
    pub fn commands_after_archived(&self, end_entry: u64) -> Commands {
        self.commands_within(&(self.archived_end()..u64::MAX), end_entry)
    }

    /// Returns true if the log's options name an archive.
    pub fn can_read_archive(&self) -> bool {
        self.shared.live.log.archive().is_some()
    }
}

impl SnapshotWriter {
    /// Takes the description from [`Store::describe_archived`]. The first command must follow these parts. Before the end,
    /// call [`download_index`](Self::download_index) until it returns false, or else [`defer_index`](Self::defer_index).
    ///
    /// # Errors
    /// The description cannot be decoded, or comes too late.
    pub fn leave_in_archive(&mut self, description: Bytes) -> Result<(), DecodeError> {
        let mut reader = Reader::new(description);
        let head = Archived::decode(&mut reader)?;
        let purged = Context::decode(&mut reader)?;
        let mut parts = decode_parts(&mut reader)?;
        let mut summarized = Vec::new();
        while !reader.is_empty() {
            summarized.push(read_range(&mut reader)?);
        }
        let position = self.frontier.next_position;
        let last = parts.last().filter(|_| position == 0 && parts.iter().all(Part::is_archived));
        let what = "start of archived parts";
        self.frontier =
            Frontier::clone(&last.ok_or(DecodeError::Invalid { what, value: position })?.end);
        self.purged = purged;
        parts.iter_mut().for_each(|part| part.generation = self.draft.generation);
        let left = self.draft.store.lacking_index(&parts, &summarized).into();
        self.written = parts;
        self.sharing = Sharing::Follow { head, left, is_same_series: false, has_purged: true };
        Ok(())
    }

    /// Leaves the downloads of index files to [`Store::tend_index`]. Until then, more look-ups need the archive.
    pub fn defer_index(&mut self) {
        if let Sharing::Follow { left, .. } = &mut self.sharing {
            left.clear();
        }
    }

    /// Stores the next piece of the [`Summaries`].
    ///
    /// # Errors
    /// [`StoreError::SnapshotIo`].
    pub fn take_summary(&mut self, piece: Bytes) -> Result<(), StoreError> {
        let mut reader = Reader::new(piece);
        let mut write = || {
            let entries = read_range(&mut reader).map_err(std::io::Error::other)?;
            let offset = reader.varint("place in a summary").map_err(std::io::Error::other)?;
            let name =
                if entries.is_empty() { file_name(entries.start) } else { summary_name(&entries) };
            let path = self.draft.dir().join(name);
            let file = self.draft.store.shared.disk.open(&path, OpenMode::ReadWrite)?;
            file.write_all_at(offset, &[&reader.rest()])?;
            file.sync()
        };
        write().map_err(failed)
    }
}

//! The index of one sealed segment: an immutable file that stays mostly on disk.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anabranch_core::codec::{DecodeError, Reader};
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Origin, Seq, Stamp};

use super::IndexError;
use super::block::BlockAt;
use super::directory::Directory;
use super::file::{BlockFile, Cached, Caching};
use super::filter;
use super::place::{BundlePlace, Direction, EntryPlace, StreamPlace, StreamSeek};
use super::rows::{NameHash, bundles_from};
use super::runs::Union;
use super::tables::{BundleBlock, StreamRow, read_bundles, read_entries, read_streams};
use super::terms::{KEY_BITS, Probe, Terms, key_of};
use super::tree::{Row, Walk};

/// An index file with its directory.
pub(crate) struct SealedPart<'a> {
    pub(crate) file: &'a BlockFile,
    pub(crate) directory: Arc<Directory>,
}

impl SealedPart<'_> {
    /// Returns the positions of the events in the segment.
    pub(crate) fn positions(&self) -> Range<u64> {
        self.directory.start.next_position..self.directory.end.next_position
    }

    /// Returns the entries with events, starting with the one that holds `from`, at most `limit`.
    pub(crate) fn entries(
        &self,
        from: u64,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<EntryPlace>, IndexError> {
        let blocks = &self.directory.entries;
        let mut found = Vec::new();
        let holder = blocks.partition_point(|block| block.position <= from);
        match direction {
            Direction::Forward => {
                for nth in holder.saturating_sub(1)..blocks.len() {
                    let rows = self.entry_rows(nth)?;
                    let start = rows.partition_point(|row| row.end_position() <= from);
                    found.extend(rows[start..].iter().take(limit - found.len()));
                    if found.len() == limit {
                        break;
                    }
                }
            }
            Direction::Backward => {
                for nth in (0..holder).rev() {
                    let rows = self.entry_rows(nth)?;
                    let end = rows.partition_point(|row| row.position <= from);
                    found.extend(rows[..end].iter().rev().take(limit - found.len()));
                    if found.len() == limit {
                        break;
                    }
                }
            }
        }
        Ok(found)
    }

    /// Returns the first position of the first entry with a stamp at or after `time`, if there is one.
    pub(crate) fn position_at(&self, time: Stamp) -> Result<Option<u64>, IndexError> {
        let blocks = &self.directory.entries;
        let nth = blocks.partition_point(|block| block.time_max < time);
        if nth == blocks.len() {
            return Ok(None);
        }
        let rows = self.entry_rows(nth)?;
        Ok(rows.iter().find(|row| row.time >= time).map(|row| row.position))
    }

    /// Returns the places of a stream hash in the requested direction, at most `limit`.
    pub(crate) fn stream(
        &self,
        seek: &StreamSeek,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<StreamPlace>, IndexError> {
        if self.directory.streams.is_empty() || !self.may_contain(seek.hash)? {
            return Ok(Vec::new());
        }
        let rows = match direction {
            Direction::Forward => self.stream_forward(seek, limit)?,
            Direction::Backward => self.stream_backward(seek, limit)?,
        };
        self.with_entries(&rows)
    }

    fn stream_forward(
        &self,
        seek: &StreamSeek,
        limit: usize,
    ) -> Result<Vec<StreamRow>, IndexError> {
        let (revision, position) = seek.bound(&self.positions()).unwrap_or((seek.revision, 0));
        let exclusive = seek.bound(&self.positions()).is_some();
        let least = StreamRow { hash: seek.hash, revision, position };
        let blocks = &self.directory.streams;
        let holder = blocks.partition_point(|block| block.first <= least).saturating_sub(1);
        let mut found = Vec::new();
        for (nth, block) in blocks.iter().enumerate().skip(holder) {
            if block.first.hash > seek.hash || found.len() >= limit {
                break;
            }
            let rows = self.stream_rows(nth, seek.hash)?;
            let start = rows.partition_point(|row| *row < least || exclusive && *row == least);
            found.extend_from_slice(&rows[start..]);
        }
        found.truncate(limit);
        Ok(found)
    }

    fn stream_backward(
        &self,
        seek: &StreamSeek,
        limit: usize,
    ) -> Result<Vec<StreamRow>, IndexError> {
        let bound = seek.bound(&self.positions());
        let (revision, position) = bound.unwrap_or((seek.revision, u64::MAX));
        // No event has the position `u64::MAX`, so the end is exclusive in both cases.
        let end = StreamRow { hash: seek.hash, revision, position };
        let blocks = &self.directory.streams;
        let mut found = Vec::new();
        for nth in (0..blocks.partition_point(|block| block.first < end)).rev() {
            let rows = self.stream_rows(nth, seek.hash)?;
            let count = rows.partition_point(|row| *row < end);
            found.extend(rows[..count].iter().rev());
            if blocks[nth].first.hash < seek.hash || found.len() >= limit {
                break;
            }
        }
        found.truncate(limit);
        Ok(found)
    }

    /// Finds the entries of rows. Positions of one stream rise or fall, so neighbours are mostly in the same
    /// block.
    fn with_entries(&self, rows: &[StreamRow]) -> Result<Vec<StreamPlace>, IndexError> {
        let mut block = (usize::MAX, Arc::<[EntryPlace]>::default());
        rows.iter()
            .map(|row| {
                let entries = &self.directory.entries;
                let nth = entries.partition_point(|block| block.position <= row.position) - 1;
                if block.0 != nth {
                    block = (nth, self.entry_rows(nth)?);
                }
                let after = block.1.partition_point(|entry| entry.position <= row.position);
                let entry = block.1[after - 1].entry;
                Ok(StreamPlace { revision: row.revision, position: row.position, entry })
            })
            .collect()
    }

    /// Returns the bundles of `origin`, starting with the one that contains `from`, at most `limit`.
    pub(crate) fn bundles(
        &self,
        origin: &Origin,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<BundlePlace>, IndexError> {
        let mut found = Vec::new();
        for block in self.bundle_blocks(origin, from) {
            if found.len() >= limit {
                break;
            }
            found.extend(bundles_from(&self.bundle_rows(block)?, from, limit - found.len()));
        }
        Ok(found)
    }

    /// Returns the bundle that contains an event, if its block is in the cache.
    pub(crate) fn bundle_at_hand(&self, origin: &Origin, seq: Seq) -> Option<BundlePlace> {
        let block = self.bundle_blocks(origin, seq).first()?;
        let mut reader = Reader::new(self.file.cached(block.at)?);
        bundles_from(&read_bundles(block, &mut reader).ok()?, seq, 1).into_iter().next()
    }

    /// Returns the blocks with bundles of an origin, from the one that contains `from`.
    fn bundle_blocks(&self, origin: &Origin, from: Seq) -> &[BundleBlock] {
        let bundles = &self.directory.bundles;
        let Ok(nth) = bundles.binary_search_by(|(held, _)| held.cmp(origin)) else { return &[] };
        let blocks = &bundles[nth].1;
        &blocks[blocks.partition_point(|block| block.first <= from).saturating_sub(1)..]
    }

    /// Returns the place of an entry, if it has events.
    pub(crate) fn entry(&self, entry: u64) -> Result<Option<EntryPlace>, IndexError> {
        let after = self.directory.entries.partition_point(|block| block.entry <= entry);
        let Some(nth) = after.checked_sub(1) else { return Ok(None) };
        Ok(EntryPlace::find(&self.entry_rows(nth)?, entry))
    }

    /// Returns the next sequence number of `origin` before `entry` was applied.
    pub(crate) fn seq_at(&self, origin: &Origin, entry: u64) -> Result<Seq, IndexError> {
        let mut seq = self.directory.end.head(origin).next;
        let mut blocks = self.bundle_blocks(origin, Seq(0));
        while !blocks.is_empty() {
            let (before, rest) = blocks.split_at(blocks.len() / 2);
            match self.bundle_rows(&rest[0])?.iter().find(|place| place.entry >= entry) {
                Some(place) => (seq, blocks) = (place.first, before),
                None => blocks = &rest[1..],
            }
        }
        Ok(seq)
    }

    /// Adds the positions that may match a probe.
    pub(crate) fn find(
        &self,
        probe: Probe<'_>,
        hash: NameHash,
        union: &mut Union,
    ) -> Result<(), IndexError> {
        match (probe, &self.directory.terms) {
            (Probe::Stream(hash) | Probe::Name(_, hash), _) if !self.may_contain(hash)? => {}
            // A file without terms has no tags in its filter, though its events may have some.
            (Probe::Tag(hash), Some(_)) if !self.may_contain(hash)? => {}
            (Probe::Stream(hash), _) => self.find_stream(hash, union)?,
            (Probe::Key(_), _) if !self.directory.has_keys => union.add_all(),
            (_, None) => union.add_all(),
            (_, Some(terms)) => match terms.keys(self.file, probe, hash)? {
                Some(keys) => keys.iter().try_for_each(|key| self.find_term(terms, *key, union))?,
                None => union.add_all(),
            },
        }
        Ok(())
    }

    fn find_term(&self, terms: &Terms, key: u64, union: &mut Union) -> Result<(), IndexError> {
        let base = self.positions().start;
        let run = |row: &Row| base + row.at..base + row.at + row.high + 1;
        let window = union.window();
        let direction = union.direction;
        let is_before = &|row: &Row| match direction {
            _ if row.key != key => row.key < key,
            Direction::Forward => run(row).end <= window.start,
            Direction::Backward => run(row).start < window.end,
        };
        let walk = Walk { file: self.file, caching: Caching::Keep, direction, is_before };
        let mut take = union.list();
        terms.tree.walk(&walk, &mut |row| row.key == key && take(run(&row))).map(drop)
    }

    fn find_stream(&self, hash: u64, union: &mut Union) -> Result<(), IndexError> {
        if !self.directory.is_by_position {
            let all =
                self.stream_forward(&StreamSeek { hash, revision: 0, after: None }, usize::MAX)?;
            union.add_unsorted(all.iter().map(|row| row.position).collect());
            return Ok(());
        }
        let blocks = &self.directory.streams;
        let before =
            |end| blocks.partition_point(|of| (of.first.hash, of.first.position) < (hash, end));
        let window = union.window();
        let direction = union.direction;
        let mut take = union.list();
        for nth in direction.order(before(window.start).saturating_sub(1)..before(window.end)) {
            let rows = self.stream_rows(nth, hash)?;
            if !direction.order(rows.iter()).all(|row| take(row.position..row.position + 1)) {
                break;
            }
        }
        Ok(())
    }

    /// Visits the streams and terms in a range of keys, with their revisions. Terms have the revision 0.
    pub(crate) fn keys(
        &self,
        keys: &Range<u64>,
        visit: &mut impl FnMut(u64, u64),
    ) -> Result<(), IndexError> {
        let blocks = &self.directory.streams;
        let before = |key| blocks.partition_point(|block| key_of(block.first.hash) < key);
        let first_hash = |key: u64| key.checked_mul(1 << (64 - KEY_BITS));
        let Some(least) = first_hash(keys.start) else { return Ok(()) };
        let most = first_hash(keys.end).map_or(u64::MAX, |end| end - 1);
        for block in &blocks[before(keys.start).saturating_sub(1)..before(keys.end)] {
            self.file.decode(block.at, "streams", Caching::Skip, |reader| {
                read_streams(least..=most, 0, reader, |row| visit(key_of(row.hash), row.revision))
            })?;
        }
        let Some(terms) = &self.directory.terms else { return Ok(()) };
        terms.rows(self.file, keys, &mut |row| visit(row.key, 0))
    }

    /// Returns true if the segment may hold the name with this filter key.
    pub(crate) fn may_contain(&self, key: u64) -> Result<bool, IndexError> {
        if planted::is(Bug::FilterDenies) && key.is_multiple_of(4) {
            return Ok(false);
        }
        let pages = &self.directory.filter;
        let Some(at) = pages.get(filter::page_of(key, pages.len())) else { return Ok(true) };
        Ok(filter::may_contain(&self.file.block(*at, "filter", Caching::Keep)?, key))
    }

    fn entry_rows(&self, nth: usize) -> Result<Arc<[EntryPlace]>, IndexError> {
        let block = &self.directory.entries[nth];
        let files = &self.file.files;
        let key = (self.file.id, block.at.offset);
        if let Some(Cached::Entries(rows)) = files.blocks.find(&key) {
            files.asked.fetch_add(1, Ordering::Relaxed);
            return Ok(rows);
        }
        let read = |reader: &mut Reader| read_entries(block, reader);
        let rows: Arc<[_]> = self.file.decode(block.at, "entries", Caching::Skip, read)?.into();
        files.blocks.keep(key, Cached::Entries(Arc::clone(&rows)), size_of_val(&*rows) + 128);
        Ok(rows)
    }

    fn stream_rows(&self, nth: usize, hash: u64) -> Result<Vec<StreamRow>, IndexError> {
        let base = self.directory.start.next_position;
        self.table(self.directory.streams[nth].at, "streams", |reader| {
            let mut rows = Vec::new();
            read_streams(hash..=hash, base, reader, |row| rows.push(row))?;
            Ok(rows)
        })
    }

    fn bundle_rows(&self, block: &BundleBlock) -> Result<Vec<BundlePlace>, IndexError> {
        self.table(block.at, "bundles", |reader| read_bundles(block, reader))
    }

    fn table<T>(
        &self,
        at: BlockAt,
        what: &'static str,
        read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<T, IndexError> {
        self.file.decode(at, what, Caching::Keep, read)
    }
}

//! The table of deleted events. It may have a row for each of millions of streams, so rows are small and copies share
//! them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::rows::{End, Row, Rows, covers, raise};
use super::{Compacted, Copies, Scope};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::category;
use crate::fingerprint::{BUCKETS, bucket_of};
use crate::id::{Origin, Seq};
use crate::planted::{self, Bug};
use crate::twins::Twins;

/// Page of the categories. Each bucket of streams has a page before it.
const CATEGORIES: usize = BUCKETS;
/// Number of the encoded page with the copies. Its length is `u64::MAX`, so release 0.2.0 refuses the table.
const COPIES: u16 = u16::MAX;
/// Number of the encoded pages that have one compacted stream each. They have that length too.
const COMPACTED: u16 = u16::MAX - 1;

/// Events that are deleted. Clones are cheap, and do not change with the original.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Columns of the rows. New ones are added at the end.
    origins: Vec<Origin>,
    /// No stream has a row that adds nothing to the row of its category.
    pages: BTreeMap<usize, Rows>,
    compacted: Arc<BTreeMap<String, Arc<Compacted>>>,
    pub(super) copies: Copies,
    /// True if a row is [`End::Closed`].
    has_closed: bool,
}

/// Part by which the cut of a scope has grown.
#[derive(Debug)]
pub struct Growth<'a> {
    /// Streams that the cut is about.
    pub scope: Scope,
    origins: Cow<'a, [Origin]>,
    from: Cow<'a, [Seq]>,
    to: Cow<'a, [Seq]>,
}

impl Growth<'_> {
    /// Returns the same part of the log, for other streams.
    pub(crate) fn of(&self, scope: Scope) -> Self {
        Self { scope, origins: self.origins.clone(), from: self.from.clone(), to: self.to.clone() }
    }

    pub(crate) fn between((scope, from, to): (Scope, Context, Context)) -> Self {
        Self {
            scope,
            origins: to.iter().map(|(origin, _)| origin.clone()).collect(),
            from: to.iter().map(|(origin, _)| from.seq(origin)).collect(),
            to: to.iter().map(|(_, seq)| seq).collect(),
        }
    }

    /// Returns true if the part overlaps a part of the log. `seqs` returns the numbers of an origin there.
    pub fn overlaps(&self, seqs: impl Fn(&Origin) -> std::ops::Range<Seq>) -> bool {
        self.origins.iter().zip(&*self.to).enumerate().any(|(nth, (origin, to))| {
            let from = self.from.get(nth).copied().unwrap_or_default();
            let there = seqs(origin);
            there.start.max(from.next()) < there.end.min(to.next())
        })
    }
}

impl Deleted {
    /// Returns true if nothing was ever deleted.
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty() && self.compacted.is_empty()
    }

    /// Returns true if compaction has nothing to look for: no deleted event, and no spent copy.
    pub fn frees_nothing(&self) -> bool {
        self.is_empty() && !self.copies.may_be_spent()
    }

    /// Returns the copies that transactions have left. They lose only their payload, so they do not count as deleted.
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// Returns true if this event of `stream` is deleted.
    pub fn has(&self, stream: &str, origin: &Origin, seq: Seq) -> bool {
        let column = self.origins.iter().position(|known| known == origin);
        column.is_some_and(|nth| self.rows(stream).any(|row| Some(&seq) <= row.seqs.get(nth)))
            || self.compacted(stream).is_some_and(|compacted| compacted.has(origin, seq))
    }

    /// Returns true if the event or one of its twins is deleted. A deletion is meant for all copies.
    #[inline]
    pub(crate) fn has_with(&self, twins: &Twins, stream: &str, origin: &Origin, seq: Seq) -> bool {
        !self.is_empty()
            && (self.has(stream, origin, seq)
                || twins
                    .of(origin, seq)
                    .any(|twin| self.has(stream, &twin.dot.origin, twin.dot.seq)))
    }

    /// Returns the progress of compaction by key, if it has begun in a stream. Its holes are not part of any cut.
    pub fn compacted(&self, stream: &str) -> Option<&Compacted> {
        self.compacted.get(stream).map(|compacted| &**compacted)
    }

    /// Returns the streams of a category in which compaction by key has begun.
    pub(crate) fn compacted_in(&self, category: &str) -> Vec<String> {
        let streams = self.compacted.range(format!("{category}-")..format!("{category}."));
        streams.map(|(stream, _)| stream.clone()).collect()
    }

    /// Adds the part of a step that its writer `held`.
    pub(super) fn compact(&mut self, stream: &str, step: &Compacted, held: &Context) {
        let cut = self.of_stream(stream);
        let all = Arc::make_mut(&mut self.compacted);
        let compacted = Arc::make_mut(all.entry(stream.to_owned()).or_default());
        compacted.merge(step, held);
        compacted.trim(&cut);
    }

    /// Returns the parts of compacted streams that are beyond `cut`, and that `earlier` lacks.
    fn compacted_news<'a>(&self, earlier: &Self, cut: &Context) -> Vec<Growth<'a>> {
        let news = self.compacted.iter().filter_map(|(stream, now)| {
            if earlier.compacted.get(stream).is_some_and(|known| Arc::ptr_eq(known, now)) {
                return None;
            }
            let (from, to) = now.news(earlier.compacted(stream), cut)?;
            Some(Growth::between((Scope::Stream(stream.clone()), from, to)))
        });
        news.collect()
    }

    /// Returns the cut in which all events of a stream are deleted.
    pub fn of_stream(&self, stream: &str) -> Context {
        self.cut(self.rows(stream))
    }

    /// Returns the cut in which all events of a category are deleted.
    pub fn of_category(&self, category: &str) -> Context {
        self.cut(self.row(CATEGORIES, category))
    }

    /// Returns true if more of the stream is deleted than the cut of its category says.
    pub(crate) fn has_own_cut(&self, stream: &str) -> bool {
        self.row(bucket_of(stream), stream).is_some()
    }

    /// Returns true if the stream is closed for good.
    pub fn is_tombstoned(&self, stream: &str) -> bool {
        !self.is_empty() && self.row(bucket_of(stream), stream).is_some_and(Row::is_tombstoned)
    }

    /// Returns true if a tombstone deletes the later arrivals of the stream too.
    #[inline]
    pub(super) fn is_closed(&self, stream: &str) -> bool {
        self.has_closed
            && self.row(bucket_of(stream), stream).is_some_and(|row| row.end == End::Closed)
    }

    /// Returns what compaction can free since `earlier`, which is an older copy of this table. Skips what both share.
    pub fn since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Growth<'a>> {
        let cuts = self.pages.iter().flat_map(move |(page, rows)| {
            let known = earlier.pages.get(page);
            let changed = rows.select(&|part| !known.is_some_and(|known| known.shares(part)));
            changed.into_iter().filter_map(move |(name, row)| {
                let from = earlier.row(*page, name).map_or(&[][..], |row| &row.seqs);
                self.growth(*page, name, from.into(), row)
            })
        });
        cuts.chain(self.copies.since(&earlier.copies).into_iter().map(Growth::between))
            .chain(self.compacted_news(earlier, &Context::new()))
    }

    /// Returns what compaction can free beyond `cut`. Skips the rows of older deletions.
    pub fn beyond<'a>(&'a self, cut: &Context) -> impl Iterator<Item = Growth<'a>> + use<'a> {
        let from = self.columns(cut);
        let mut found = Vec::from_iter(self.copies.beyond(cut).into_iter().map(Growth::between));
        for (page, rows) in &self.pages {
            for (name, row) in rows.select(&|part| !part.are_within(&from)) {
                found.extend(self.growth(*page, name, from.clone().into(), row));
            }
        }
        found.extend(self.compacted_news(&Self::default(), cut));
        found.into_iter()
    }

    fn growth<'a>(
        &'a self,
        page: usize,
        name: &str,
        from: Cow<'a, [Seq]>,
        row: &'a Row,
    ) -> Option<Growth<'a>> {
        let kind = if page == CATEGORIES { Scope::Category } else { Scope::Stream };
        (!covers(&from, &row.seqs)).then(|| Growth {
            scope: kind(name.to_owned()),
            origins: Cow::from(&self.origins),
            from,
            to: Cow::from(&row.seqs),
        })
    }

    fn columns(&self, cut: &Context) -> Vec<Seq> {
        self.origins.iter().map(|origin| cut.seq(origin)).collect()
    }

    fn row(&self, page: usize, name: &str) -> Option<&Row> {
        self.pages.get(&page)?.find(name)
    }

    fn rows(&self, stream: &str) -> impl Iterator<Item = &Row> {
        self.row(CATEGORIES, category(stream))
            .into_iter()
            .chain(self.row(bucket_of(stream), stream))
    }

    fn cut<'a>(&self, rows: impl IntoIterator<Item = &'a Row>) -> Context {
        rows.into_iter()
            .flat_map(|row| self.origins.iter().cloned().zip(row.seqs.iter().copied()))
            .collect()
    }

    /// Returns a table in which only the events of one stream are deleted.
    #[cfg(test)]
    pub(crate) fn of_one_stream(stream: &str, cut: &Context) -> Self {
        let mut deleted = Self::default();
        deleted.widen(&Scope::Stream(stream.to_owned()), cut, End::Open);
        deleted
    }

    /// Adds `cut` to the cut of a scope.
    pub(super) fn widen(&mut self, scope: &Scope, cut: &Context, end: End) {
        for (origin, _) in cut.iter() {
            if !self.origins.contains(origin) {
                self.origins.push(origin.clone());
            }
        }
        let (page, name) = match scope {
            Scope::Category(name) => (CATEGORIES, name),
            Scope::Stream(name) => (bucket_of(name), name),
        };
        let mut row = Row { seqs: self.columns(cut), end };
        if let Some(known) = self.row(page, name) {
            row.end = row.end.max(known.end);
            if !planted::is(Bug::LastDeletionCounts) {
                raise(&mut row.seqs, &known.seqs);
            }
        }
        self.set(page, name, row);
        if !self.compacted.is_empty() {
            let streams = self.compacted_in(scope.category());
            for stream in streams.iter().filter(|stream| page == CATEGORIES || *stream == name) {
                self.compact(stream, &Compacted::default(), cut);
            }
        }
    }

    fn set(&mut self, page: usize, name: &str, row: Row) {
        self.has_closed |= row.end == End::Closed;
        if page == CATEGORIES {
            // The streams of a category are its bare name, and the names that go on with '-'.
            let [after, first, end] = ['\0', '-', '.'].map(|next| format!("{name}{next}"));
            for (page, rows) in self.pages.range_mut(..CATEGORIES) {
                rows.remove_within(&first..&end, &row.seqs);
                if *page == bucket_of(name) {
                    rows.remove_within(name..&after, &row.seqs);
                }
            }
            self.pages.retain(|_, rows| !rows.is_empty());
        } else if self.row(CATEGORIES, category(name)).is_some_and(|all| row.is_within(&all.seqs)) {
            return;
        }
        self.pages.entry(page).or_default().set(name, row);
    }

    /// Appends the whole table.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.origins.len() as u64);
        self.origins.iter().for_each(|origin| origin.encode(out));
        let pages = self.pages.len() + self.compacted.len();
        out.put_varint(pages as u64 + u64::from(!self.copies.is_empty()));
        for (page, rows) in &self.pages {
            let rows = rows.select(&|_| true);
            out.put_u16(*page as u16);
            out.put_varint(rows.len() as u64);
            for (name, row) in rows {
                out.put_slice_with_len(name.as_bytes());
                out.put_byte(row.end as u8);
                out.put_varint(row.seqs.len() as u64);
                row.seqs.iter().for_each(|seq| out.put_varint(seq.0));
            }
        }
        for (stream, compacted) in &*self.compacted {
            out.put_u16(COMPACTED);
            out.put_varint(u64::MAX);
            out.put_slice_with_len(stream.as_bytes());
            compacted.encode(out);
        }
        if !self.copies.is_empty() {
            out.put_u16(COPIES);
            out.put_varint(u64::MAX);
            self.copies.encode(out);
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origins = (0..reader.count("origins of deletions", Origin::ENCODED_MIN)?)
            .map(|_| Origin::decode(reader));
        let mut deleted = Self { origins: origins.collect::<Result<_, _>>()?, ..Self::default() };
        for _ in 0..reader.count("pages of deletions", 3)? {
            let page = reader.u16("page")?;
            if page == COMPACTED {
                reader.varint("length of a page")?;
                let stream = reader.text("compacted stream")?.to_string();
                Arc::make_mut(&mut deleted.compacted)
                    .insert(stream, Compacted::decode(reader)?.into());
                continue;
            }
            if page == COPIES {
                reader.varint("length of a page")?;
                deleted.copies = Copies::decode(reader)?;
                continue;
            }
            for _ in 0..reader.count("deletions", 3)? {
                let name = reader.text("name")?;
                let end = match reader.byte("tombstone")? {
                    0 => End::Open,
                    1 => End::Tombstoned,
                    _ => End::Closed,
                };
                let seqs = (0..reader.count("cut", 1)?).map(|_| reader.varint("seq").map(Seq));
                deleted.set(page.into(), &name, Row { seqs: seqs.collect::<Result<_, _>>()?, end });
            }
        }
        Ok(deleted)
    }
}

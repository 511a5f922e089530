//! The table of deleted events. It may have a row for each of millions of streams, so rows are small and copies share
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Scope;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::event::category;
use crate::fingerprint::{BUCKETS, bucket_of};
use crate::id::{Origin, Seq};
use crate::planted::{self, Bug};

/// Page of the categories. Each bucket of streams has a page before it.
const CATEGORIES: usize = BUCKETS;

/// Events that are deleted. Clones are cheap, and do not change with the original.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Columns of the rows. New ones are added at the end.
    origins: Vec<Origin>,
    pages: BTreeMap<usize, Arc<BTreeMap<Box<str>, Row>>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Row {
    /// The cut. Columns that are missing are 0.
    seqs: Vec<Seq>,
    pub(super) is_tombstoned: bool,
}

/// Part by which the cut of a scope has grown.
#[derive(Debug)]
pub struct Growth<'a> {
    /// Streams that the cut is about.
    pub scope: Scope,
    origins: &'a [Origin],
    from: &'a [Seq],
    to: &'a [Seq],
}

impl Growth<'_> {
    /// Returns true if the part overlaps a part of the log. `seqs` returns the numbers of an origin there.
    pub fn overlaps(&self, seqs: impl Fn(&Origin) -> std::ops::Range<Seq>) -> bool {
        self.origins.iter().zip(self.to).enumerate().any(|(nth, (origin, to))| {
            let from = self.from.get(nth).copied().unwrap_or_default();
            let there = seqs(origin);
            there.start.max(from.next()) < there.end.min(to.next())
        })
    }
}

impl Deleted {
    /// Returns true if nothing was ever deleted.
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns true if this event of `stream` is deleted.
    pub fn has(&self, stream: &str, origin: &Origin, seq: Seq) -> bool {
        let column = self.origins.iter().position(|known| known == origin);
        column.is_some_and(|nth| self.rows(stream).any(|row| Some(&seq) <= row.seqs.get(nth)))
    }

    /// Returns the cut in which all events of a stream are deleted.
    pub fn of_stream(&self, stream: &str) -> Context {
        self.cut(self.rows(stream))
    }

    /// Returns the cut in which all events of a category are deleted.
    pub fn of_category(&self, category: &str) -> Context {
        self.cut(self.row(CATEGORIES, category))
    }

    /// Returns true if the stream is closed for good.
    pub fn is_tombstoned(&self, stream: &str) -> bool {
        !self.is_empty() && self.row(bucket_of(stream), stream).is_some_and(|row| row.is_tombstoned)
    }

    /// Returns the cuts that have grown since `earlier`, which is an older copy of this table.
    pub fn since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Growth<'a>> {
        self.pages.iter().flat_map(move |(page, rows)| {
            rows.iter().filter_map(move |(name, row)| {
                let from = earlier.row(*page, name).map_or(&[][..], |row| &row.seqs);
                let kind = if *page == CATEGORIES { Scope::Category } else { Scope::Stream };
                (from != row.seqs).then(|| Growth {
                    scope: kind(name.to_string()),
                    origins: &self.origins,
                    from,
                    to: &row.seqs,
                })
            })
        })
    }

    fn row(&self, page: usize, name: &str) -> Option<&Row> {
        self.pages.get(&page)?.get(name)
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
        deleted.widen(&Scope::Stream(stream.to_owned()), cut);
        deleted
    }

    /// Adds `cut` to the cut of a scope, and returns its row.
    pub(super) fn widen(&mut self, scope: &Scope, cut: &Context) -> &mut Row {
        for (origin, _) in cut.iter() {
            if !self.origins.contains(origin) {
                self.origins.push(origin.clone());
            }
        }
        let (page, name) = match scope {
            Scope::Category(name) => (CATEGORIES, name),
            Scope::Stream(name) => (bucket_of(name), name),
        };
        let row = Arc::make_mut(self.pages.entry(page).or_default())
            .entry(name.as_str().into())
            .or_default();
        if planted::is(Bug::LastDeletionCounts) {
            row.seqs.clear();
        }
        row.seqs.resize(self.origins.len(), Seq(0));
        for (seq, origin) in row.seqs.iter_mut().zip(&self.origins) {
            *seq = cut.seq(origin).max(*seq);
        }
        row
    }

    /// Appends the whole table.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.origins.len() as u64);
        self.origins.iter().for_each(|origin| origin.encode(out));
        out.put_varint(self.pages.len() as u64);
        for (page, rows) in &self.pages {
            out.put_u16(*page as u16);
            out.put_varint(rows.len() as u64);
            for (name, row) in &**rows {
                out.put_slice_with_len(name.as_bytes());
                out.put_byte(row.is_tombstoned.into());
                out.put_varint(row.seqs.len() as u64);
                row.seqs.iter().for_each(|seq| out.put_varint(seq.0));
            }
        }
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origins = (0..reader.count("origins of deletions", Origin::ENCODED_MIN)?)
            .map(|_| Origin::decode(reader));
        let mut deleted =
            Self { origins: origins.collect::<Result<_, _>>()?, pages: BTreeMap::new() };
        for _ in 0..reader.count("pages of deletions", 3)? {
            let rows = Arc::make_mut(deleted.pages.entry(reader.u16("page")?.into()).or_default());
            for _ in 0..reader.count("deletions", 3)? {
                let name = reader.text("name")?;
                let is_tombstoned = reader.byte("tombstone")? != 0;
                let seqs = (0..reader.count("cut", 1)?).map(|_| reader.varint("seq").map(Seq));
                rows.insert(
                    name.as_str().into(),
                    Row { seqs: seqs.collect::<Result<_, _>>()?, is_tombstoned },
                );
            }
        }
        Ok(deleted)
    }
}

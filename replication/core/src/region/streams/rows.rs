//! Table that can be copied at almost no cost, so that a state can be written to disk while it
//! changes.
//!
//! Rows are kept in chunks. A copy of the table shares the chunks. A shared chunk is copied only
//! when one side changes it.
//!
//! A row fills exactly one cache line, and contains its name if that is short. With very many
//! streams, the cost of an append is mostly the number of times that it waits for memory.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use super::{Fingerprint, Head, Select, SortedHeads, StoredHead};

const CHUNK_ROWS: usize = 512;
/// Memory of a row, with its [`Extras`] and its entry in a hash table.
const ROW_BYTES: usize = 84;
/// Length of the longest name that fits into its row.
const SHORT: usize = 26;
/// Bytes of longer names that are stored together. A name longer than this is stored alone.
const LONG_NAMES_BYTES: usize = 64 * 1024;

/// Rows by number, in the order in which they were added. There are at most `u32::MAX`.
#[derive(Debug, Clone, Default)]
pub(in crate::region) struct Rows {
    chunks: Vec<Chunk>,
    long_names: Vec<Arc<Vec<u8>>>,
    long_bytes: usize,
    len: usize,
}

#[derive(Debug, Clone)]
struct Chunk {
    rows: Arc<[Row]>,
    extras: Arc<Extras>,
    /// Greatest last position. With it, a search for changes passes over the chunk.
    grown: u64,
    /// Greatest first position.
    begun: u64,
}

/// Part of a chunk that stays the same when its streams grow.
#[derive(Debug, Clone, Default)]
struct Extras {
    first_positions: Vec<u64>,
    /// Rows of a full chunk in name order, once they were listed.
    order: OnceLock<Vec<u16>>,
}

/// The name comes first: a comparison loads 32 bytes even of a short one, and would else wait for the next row.
#[derive(Debug, Clone, Copy)]
#[repr(C, align(64))]
struct Row {
    name: Name,
    /// Hash by which the caller finds rows.
    hash: u32,
    head: Head,
}

const _: () = assert!(size_of::<Row>() == 64);

/// Bytes of a name, or their place among the long names.
#[derive(Debug, Clone, Copy)]
enum Name {
    Short { bytes: u8, text: [u8; SHORT] },
    Long { nth: u32, start: u32, bytes: u32 },
}

impl Row {
    const EMPTY: Self = Self {
        head: Head { next_revision: 0, last_position: 0, fingerprint: Fingerprint(0) },
        hash: 0,
        name: Name::Short { bytes: 0, text: [0; SHORT] },
    };
}

impl Rows {
    pub(in crate::region) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.len * ROW_BYTES + self.long_bytes
    }

    /// Returns true if row `nth` has this name.
    pub(super) fn is_of(&self, nth: u32, name: &str, hash: u32) -> bool {
        let row = self.row(nth);
        row.hash == hash && self.name_of(row) == name.as_bytes()
    }

    pub(super) fn hash(&self, nth: u32) -> u32 {
        self.row(nth).hash
    }

    /// Reads the memory that a change of row `nth` needs: the row, and the count of its chunk's owners. The result means nothing.
    pub(super) fn touch(&self, nth: u32) -> usize {
        self.hash(nth) as usize ^ Arc::strong_count(&self.chunks[nth as usize / CHUNK_ROWS].rows)
    }

    pub(super) fn head(&self, nth: u32) -> &Head {
        &self.row(nth).head
    }

    pub(super) fn head_mut(&mut self, nth: u32) -> &mut Head {
        &mut self.row_mut(nth as usize).head
    }

    pub(super) fn stored(&self, nth: u32) -> StoredHead {
        let firsts = &self.chunks[nth as usize / CHUNK_ROWS].extras.first_positions;
        StoredHead { head: *self.head(nth), first_position: firsts[nth as usize % CHUNK_ROWS] }
    }

    /// Notes that the newest event of the log belongs to row `nth`, and returns the row's head.
    pub(super) fn grow(&mut self, nth: u32, position: u64, revision: u64) -> &mut Head {
        let chunk = &mut self.chunks[nth as usize / CHUNK_ROWS];
        chunk.grown = position;
        if revision == 0 {
            chunk.begun = position;
            Arc::make_mut(&mut chunk.extras).first_positions[nth as usize % CHUNK_ROWS] = position;
        }
        self.head_mut(nth)
    }

    /// Returns all names and heads, ordered by row number.
    pub(in crate::region) fn iter(&self) -> impl Iterator<Item = (&str, StoredHead)> {
        (0..self.len as u32).map(|nth| (self.text(nth), self.stored(nth)))
    }

    /// Returns the selected rows of each chunk that may have some.
    pub(super) fn sorted(&self, select: &Select) -> impl Iterator<Item = SortedHeads<'_>> {
        let shared = Arc::new(select.clone());
        let chunks = self.chunks.iter().zip((0..).step_by(CHUNK_ROWS));
        chunks
            .filter(|(chunk, _)| {
                chunk.grown >= select.grown_since && chunk.begun >= select.begun_since
            })
            .map(move |(chunk, first)| self.sorted_chunk(chunk, first, Arc::clone(&shared)))
    }

    fn sorted_chunk<'a>(
        &'a self,
        chunk: &'a Chunk,
        first: u32,
        select: Arc<Select>,
    ) -> SortedHeads<'a> {
        let name = |at: &u16| self.name_of(&chunk.rows[usize::from(*at)]);
        let sort = |mut order: Vec<u16>| {
            order.sort_unstable_by_key(name);
            order
        };
        let all = 0..chunk.extras.first_positions.len() as u16;
        let order = if all.len() == CHUNK_ROWS {
            Cow::Borrowed(&chunk.extras.order.get_or_init(|| sort(all.collect()))[..])
        } else {
            let recent = all.filter(|at| select.has_head(&self.stored(first + u32::from(*at))));
            Cow::Owned(sort(recent.collect()))
        };
        let before = |bound: &[u8]| order.partition_point(|at| name(at) < bound);
        Box::new((before(&select.from)..before(&select.end)).filter_map(move |at| {
            let nth = first + u32::from(order[at]);
            let stored = self.stored(nth);
            select.has_head(&stored).then(|| (self.text(nth).to_owned(), stored))
        }))
    }

    /// Adds a row and returns its number.
    pub(super) fn push(&mut self, name: &str, hash: u32, stored: StoredHead) -> u32 {
        let StoredHead { head, first_position } = stored;
        let nth = u32::try_from(self.len).expect("memory runs out before 2^32 streams");
        let name = self.keep(name.as_bytes());
        if self.len == self.chunks.len() * CHUNK_ROWS {
            let rows = std::iter::repeat_n(Row::EMPTY, CHUNK_ROWS).collect();
            self.chunks.push(Chunk { rows, extras: Arc::default(), grown: 0, begun: 0 });
        }
        let chunk = &mut self.chunks[self.len / CHUNK_ROWS];
        chunk.grown = chunk.grown.max(head.last_position);
        chunk.begun = chunk.begun.max(first_position);
        Arc::make_mut(&mut chunk.extras).first_positions.push(first_position);
        *self.row_mut(self.len) = Row { head, hash, name };
        self.len += 1;
        nth
    }

    /// Removes the last row.
    pub(super) fn pop(&mut self) {
        let Some(last) = self.len.checked_sub(1) else { return };
        if let Name::Long { nth, start, bytes } = self.row(last as u32).name {
            Arc::make_mut(&mut self.long_names[nth as usize]).truncate(start as usize);
            self.long_bytes -= bytes as usize;
        }
        let extras = Arc::make_mut(&mut self.chunks[last / CHUNK_ROWS].extras);
        extras.first_positions.pop();
        extras.order.take();
        self.len = last;
    }

    fn row(&self, nth: u32) -> &Row {
        let nth = nth as usize;
        &self.chunks[nth / CHUNK_ROWS].rows[nth % CHUNK_ROWS]
    }

    fn row_mut(&mut self, nth: usize) -> &mut Row {
        &mut Arc::make_mut(&mut self.chunks[nth / CHUNK_ROWS].rows)[nth % CHUNK_ROWS]
    }

    fn text(&self, nth: u32) -> &str {
        str::from_utf8(self.name_of(self.row(nth)))
            .expect("names were valid UTF-8 when they were added")
    }

    fn name_of<'a>(&'a self, row: &'a Row) -> &'a [u8] {
        match &row.name {
            Name::Short { bytes, text } => &text[..usize::from(*bytes)],
            Name::Long { nth, start, bytes } => {
                &self.long_names[*nth as usize][*start as usize..][..*bytes as usize]
            }
        }
    }

    fn keep(&mut self, name: &[u8]) -> Name {
        if name.len() <= SHORT {
            let mut text = [0; SHORT];
            text[..name.len()].copy_from_slice(name);
            return Name::Short { bytes: name.len() as u8, text };
        }
        let fits = |names: &Arc<Vec<u8>>| names.len() + name.len() <= LONG_NAMES_BYTES;
        if !self.long_names.last().is_some_and(fits) {
            self.long_names.push(Arc::default());
        }
        let nth = self.long_names.len() - 1;
        let names = Arc::make_mut(&mut self.long_names[nth]);
        let start = names.len();
        names.reserve_exact(LONG_NAMES_BYTES.saturating_sub(start));
        names.extend_from_slice(name);
        self.long_bytes += name.len();
        Name::Long { nth: nth as u32, start: start as u32, bytes: name.len() as u32 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(next_revision: u64) -> StoredHead {
        StoredHead { head: Head { next_revision, ..Head::default() }, first_position: 0 }
    }

    fn held(rows: &Rows) -> Vec<(String, u64)> {
        rows.iter().map(|(name, row)| (name.to_owned(), row.head.next_revision)).collect()
    }

    #[test]
    fn a_copy_does_not_change_with_the_table() {
        let mut rows = Rows::default();
        let count = 2 * CHUNK_ROWS as u64 + 3;
        for nth in 0..count {
            assert_eq!(u64::from(rows.push(&format!("stream-{nth}"), nth as u32, head(nth))), nth);
        }
        let copy = rows.clone();
        let before = held(&rows);
        rows.head_mut(5).next_revision = 1_000_000;
        rows.head_mut(count as u32 - 1).next_revision = 1_000_001;
        rows.pop();
        rows.push("another", 0, head(7));
        rows.push("one more", 0, head(8));
        assert_eq!(held(&copy), before);
        let after = held(&rows);
        assert_eq!(after.len() as u64, count + 1);
        assert_eq!(after[5], ("stream-5".to_owned(), 1_000_000));
        assert_eq!(
            after[count as usize - 1..],
            [("another".to_owned(), 7), ("one more".to_owned(), 8)]
        );
        assert_eq!(rows.hash(17), 17);
    }

    #[test]
    fn names_of_any_length_are_kept_apart() {
        let long = |letter: &str, bytes| letter.repeat(bytes);
        let names = [
            String::new(),
            "ü".to_owned(),
            long("a", SHORT),
            long("b", SHORT + 1),
            long("c", LONG_NAMES_BYTES - SHORT - 1),
            long("d", 3 * LONG_NAMES_BYTES),
            long("e", SHORT + 1),
        ];
        let mut rows = Rows::default();
        for name in &names {
            rows.push(name, 0, head(1));
        }
        assert_eq!(rows.long_names.len(), 3);
        for (nth, name) in names.iter().enumerate() {
            let is_of: Vec<_> = names.iter().map(|name| rows.is_of(nth as u32, name, 0)).collect();
            assert_eq!(is_of.iter().filter(|is| **is).count(), 1, "{name}");
            assert!(is_of[nth] && !rows.is_of(nth as u32, name, 1));
        }
        assert_eq!(rows.iter().map(|(name, _)| name).collect::<Vec<_>>(), names);
        (0..names.len()).for_each(|_| rows.pop());
        assert_eq!(rows.len(), 0);
        rows.pop();
        rows.push("e", 0, head(1));
        assert_eq!(held(&rows), [("e".to_owned(), 1)]);
    }
}

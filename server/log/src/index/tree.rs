//! A sorted table of any size: a B-tree that is written once, from left to right.
//!
//! A leaf holds rows as differences. An inner block holds the first row and the place of each child, at a
//! fixed size, so it is searched without decoding it.

use anabranch_core::codec::{DecodeError, Put, SliceReader};

use super::IndexError;
use super::block::{BlockAt, Output};
use super::file::{BlockFile, Caching};
use super::place::Direction;

/// Rows in a leaf, and children of an inner block.
const FAN_OUT: usize = 128;
const CHILD_BYTES: usize = 40;
const NEW_KEY: u64 = 1;
const HAS_LOW: u64 = 2;
const HAS_HIGH: u64 = 4;

/// A key, a place where it occurs, and a closed range of numbers. Rows are sorted in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) key: u64,
    pub(crate) at: u64,
    pub(crate) low: u64,
    pub(crate) high: u64,
}

/// A tree in a file, or a branch of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tree {
    pub(crate) root: BlockAt,
    /// Levels above the leaves.
    pub(crate) height: u8,
}

/// A walk over rows. It begins where `is_before` turns from true to false, which happens only once.
pub(crate) struct Walk<'a> {
    pub(crate) file: &'a BlockFile,
    pub(crate) caching: Caching,
    pub(crate) direction: Direction,
    pub(crate) is_before: &'a dyn Fn(&Row) -> bool,
}

impl Tree {
    /// Visits rows until `visit` returns false. Returns true if it never did.
    pub(crate) fn walk(
        self,
        walk: &Walk<'_>,
        visit: &mut dyn FnMut(Row) -> bool,
    ) -> Result<bool, IndexError> {
        let block = walk.file.block(self.root, "terms", walk.caching)?;
        let Some(height) = self.height.checked_sub(1) else {
            return walk_leaf(&block, walk, visit).map_err(|_| walk.file.damaged("terms"));
        };
        let (children, _) = block.as_chunks::<CHILD_BYTES>();
        let before = children.partition_point(|child| (walk.is_before)(&read_child(child).0));
        let children = match walk.direction {
            Direction::Forward => &children[before.saturating_sub(1)..],
            Direction::Backward => &children[..before],
        };
        for child in walk.direction.order(children.iter()) {
            if !(Self { root: read_child(child).1, height }).walk(walk, visit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn read_child(bytes: &[u8; CHILD_BYTES]) -> (Row, BlockAt) {
    let (numbers, _) = bytes.as_chunks::<8>();
    let [key, at, low, high, place] = std::array::from_fn(|nth| u64::from_le_bytes(numbers[nth]));
    (Row { key, at, low, high }, BlockAt { offset: place as u32, len: (place >> 32) as u32 })
}

/// Does the same as [`Tree::walk`]. It decodes no row after the last one that is needed.
fn walk_leaf(
    block: &[u8],
    walk: &Walk<'_>,
    visit: &mut dyn FnMut(Row) -> bool,
) -> Result<bool, DecodeError> {
    let mut reader = SliceReader::new(block);
    let mut before = Vec::new();
    let mut row = Row::default();
    while !reader.rest().is_empty() {
        let head = reader.varint("row")?;
        let mut number = |flag| if head & flag == 0 { Ok(0) } else { reader.varint("row") };
        row.key = row.key.wrapping_add(number(NEW_KEY)?);
        row.at = (head >> 3).wrapping_add(if head & NEW_KEY == 0 { row.at } else { 0 });
        row.low = number(HAS_LOW)?;
        row.high = row.low.wrapping_add(number(HAS_HIGH)?);
        match (walk.direction, (walk.is_before)(&row)) {
            (Direction::Forward, false) if !visit(row) => return Ok(false),
            (Direction::Forward, _) => {}
            (Direction::Backward, true) => before.push(row),
            (Direction::Backward, false) => break,
        }
    }
    Ok(before.into_iter().rev().all(visit))
}

/// The blocks of a tree that are not full yet.
#[derive(Default)]
pub(crate) struct TreeWriter {
    leaf: Vec<Row>,
    /// Lowest level first.
    inner: Vec<Vec<(Row, BlockAt)>>,
}

impl TreeWriter {
    /// Adds the next row in their order.
    pub(crate) fn push(&mut self, row: Row, out: &mut Output) {
        if self.leaf.len() == FAN_OUT {
            self.close_leaf(out);
        }
        self.leaf.push(row);
    }

    pub(crate) fn finish(mut self, out: &mut Output) -> Tree {
        self.close_leaf(out);
        let mut level = 0;
        while level + 1 < self.inner.len() || self.inner[level].len() > 1 {
            self.close_inner(level, out);
            level += 1;
        }
        Tree { root: self.inner[level][0].1, height: level as u8 }
    }

    fn close_leaf(&mut self, out: &mut Output) {
        let first = self.leaf.first().copied().unwrap_or_default();
        let mut content = Vec::with_capacity(FAN_OUT * 8);
        let mut last = Row::default();
        for row in self.leaf.drain(..) {
            let numbers =
                [(NEW_KEY, row.key - last.key), (HAS_LOW, row.low), (HAS_HIGH, row.high - row.low)];
            let present = numbers.iter().filter(|(_, number)| *number > 0);
            let at = if row.key == last.key { row.at - last.at } else { row.at };
            content.put_varint(present.clone().fold(at << 3, |head, (flag, _)| head | flag));
            present.for_each(|(_, number)| content.put_varint(*number));
            last = row;
        }
        self.add_child(0, (first, out.block(&content)), out);
    }

    fn close_inner(&mut self, level: usize, out: &mut Output) {
        let children = std::mem::take(&mut self.inner[level]);
        let mut content = Vec::with_capacity(children.len() * CHILD_BYTES);
        for (row, at) in &children {
            [row.key, row.at, row.low, row.high].iter().for_each(|number| content.put_u64(*number));
            at.encode(&mut content);
        }
        self.add_child(level + 1, (children[0].0, out.block(&content)), out);
    }

    fn add_child(&mut self, level: usize, child: (Row, BlockAt), out: &mut Output) {
        if level == self.inner.len() {
            self.inner.push(Vec::new());
        } else if self.inner[level].len() == FAN_OUT {
            self.close_inner(level, out);
        }
        self.inner[level].push(child);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::block::FileTag;
    use super::super::file::{Files, Source};
    use super::*;
    use crate::disk::MemoryDisk;

    #[test]
    fn a_tree_of_any_height_is_walked_from_any_row() {
        let files = Arc::new(Files::new(Arc::new(MemoryDisk::new(1)), 0));
        for count in [0, 1, 128, 129, 128 * 128, 128 * 128 + 1, 40_000] {
            let row = |n: u64| Row { key: n / 7, at: n % 7 * 99, low: n % 2, high: n % 2 + n % 3 };
            let tag = FileTag { log_id: [1; 16], first_entry: 1 };
            let mut out = Output { tag, offset: 0, bytes: Vec::new() };
            let mut writer = TreeWriter::default();
            (0..count).for_each(|n| writer.push(row(n), &mut out));
            let tree = writer.finish(&mut out);
            let file = &BlockFile::new(&files, tag, Source::memory(out.bytes));
            for from in [0, count / 2, count] {
                for (direction, rest) in
                    [(Direction::Forward, from..count), (Direction::Backward, 0..from)]
                {
                    let is_before = &|other: &Row| *other < row(from);
                    let walk = Walk { file, caching: Caching::Skip, direction, is_before };
                    let mut expected = direction.order(rest).map(row);
                    assert!(tree.walk(&walk, &mut |row| expected.next() == Some(row)).unwrap());
                    assert_eq!(expected.next(), None);
                }
            }
        }
    }
}

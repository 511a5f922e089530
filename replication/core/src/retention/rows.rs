//! Cuts by name, in a B-tree whose copies share their nodes. A change copies one path.
//!
//! Each node knows bounds of the cuts below it. So a search for old or new cuts leaves most nodes alone.

use std::ops::Range;
use std::sync::Arc;

use crate::id::Seq;

/// Largest number of rows or children of a node.
const WIDTH: usize = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Row {
    /// The cut. Columns that are missing are 0.
    pub(super) seqs: Vec<Seq>,
    pub(super) end: End,
}

/// Tombstone of a stream. The numbers are a stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    #[default]
    Open = 0,
    /// Concurrent events outlive it.
    Tombstoned = 1,
    /// It deletes concurrent events too.
    Closed = 2,
}

impl Row {
    pub(super) fn is_tombstoned(&self) -> bool {
        self.end > End::Open
    }

    /// Returns true if the row adds nothing to the cut of its category.
    pub(super) fn is_within(&self, cut: &[Seq]) -> bool {
        !self.is_tombstoned() && covers(cut, &self.seqs)
    }
}

pub(super) fn covers(cut: &[Seq], other: &[Seq]) -> bool {
    other.iter().enumerate().all(|(nth, seq)| *seq <= cut.get(nth).copied().unwrap_or_default())
}

fn size(cut: &[Seq]) -> u64 {
    cut.iter().fold(0, |sum, seq| sum.saturating_add(seq.0))
}

#[derive(Debug, Clone, Default)]
pub(super) struct Rows(Arc<Node>);

/// Node with either rows or children. Only the root may have neither.
#[derive(Debug, Clone, Default)]
struct Node {
    rows: Vec<(Arc<str>, Row)>,
    /// Children, each with its first name.
    children: Vec<(Arc<str>, Rows)>,
    /// Lower bound of the sizes of the cuts without a tombstone.
    least: u64,
    /// Cut that covers all cuts.
    most: Vec<Seq>,
}

impl PartialEq for Rows {
    fn eq(&self, other: &Self) -> bool {
        self.select(&|_| true) == other.select(&|_| true)
    }
}

impl Eq for Rows {}

impl Rows {
    pub(super) fn is_empty(&self) -> bool {
        self.0.first().is_none()
    }

    pub(super) fn find(&self, name: &str) -> Option<&Row> {
        let leaf = self.path(name).last()?;
        leaf.place(name).ok().map(|nth| &leaf.rows[nth].1)
    }

    /// Returns true if `cut` surely covers all cuts.
    pub(super) fn are_within(&self, cut: &[Seq]) -> bool {
        covers(cut, &self.0.most)
    }

    /// Returns true if `part` is a node of this tree too.
    pub(super) fn shares(&self, part: &Self) -> bool {
        let is_part = |node: &Node| std::ptr::eq(node, &*part.0);
        part.0.first().is_some_and(|name| self.path(name).any(is_part))
    }

    /// Returns the rows by name, without the parts of the tree for which `enters` is false.
    pub(super) fn select(&self, enters: &dyn Fn(&Self) -> bool) -> Vec<&(Arc<str>, Row)> {
        if !enters(self) {
            return Vec::new();
        }
        let below = self.0.children.iter().flat_map(|(_, child)| child.select(enters));
        self.0.rows.iter().chain(below).collect()
    }

    /// Adds or replaces a row.
    pub(super) fn set(&mut self, name: &str, row: Row) {
        if let Some(upper) = self.insert(name, row) {
            let children = vec![std::mem::take(self).named(), upper.named()];
            *self = Self::of(Node { children, ..Node::default() });
        }
    }

    /// Removes the rows with these names that add nothing to `cut`.
    pub(super) fn remove_within(&mut self, names: Range<&str>, cut: &[Seq]) {
        if self.0.least > size(cut) {
            return;
        }
        let node = Arc::make_mut(&mut self.0);
        node.rows.retain(|(name, row)| !(names.contains(&&**name) && row.is_within(cut)));
        node.rows.shrink_to_fit();
        let start = node.child(names.start);
        let children = node.children.iter_mut().skip(start);
        for (first, child) in children.take_while(|(first, _)| &**first < names.end) {
            child.remove_within(names.clone(), cut);
            if let Some(name) = child.0.first() {
                first.clone_from(name);
            }
        }
        node.children.retain(|(_, child)| !child.is_empty());
        node.measure();
    }

    /// Returns the upper half of the node if it has become too wide.
    fn insert(&mut self, name: &str, row: Row) -> Option<Self> {
        let node = Arc::make_mut(&mut self.0);
        node.least = node.least.min(size(&row.seqs));
        raise(&mut node.most, &row.seqs);
        let nth = node.child(name);
        if let Some((first, child)) = node.children.get_mut(nth) {
            if name < &**first {
                *first = name.into();
            }
            let upper = child.insert(name, row)?;
            node.children.insert(nth + 1, upper.named());
        } else {
            match node.place(name) {
                Ok(nth) => node.rows[nth].1 = row,
                Err(nth) => node.rows.insert(nth, (name.into(), row)),
            }
        }
        (node.rows.len() + node.children.len() >= WIDTH).then(|| {
            let rows = node.rows.split_off(node.rows.len() / 2);
            let children = node.children.split_off(node.children.len() / 2);
            node.measure();
            Self::of(Node { rows, children, ..Node::default() })
        })
    }

    fn of(mut node: Node) -> Self {
        node.measure();
        Self(Arc::new(node))
    }

    fn named(self) -> (Arc<str>, Self) {
        (Arc::clone(self.0.first().expect("half of a full node is not empty")), self)
    }

    /// Returns the nodes from the root to the place of a name.
    fn path(&self, name: &str) -> impl Iterator<Item = &Node> {
        std::iter::successors(Some(&*self.0), move |node| {
            node.children.get(node.child(name)).map(|(_, child)| &*child.0)
        })
    }
}

impl Node {
    fn first(&self) -> Option<&Arc<str>> {
        self.rows.first().map(|(name, _)| name).or(self.children.first().map(|(name, _)| name))
    }

    fn place(&self, name: &str) -> Result<usize, usize> {
        self.rows.binary_search_by(|(known, _)| (**known).cmp(name))
    }

    fn child(&self, name: &str) -> usize {
        self.children.partition_point(|(first, _)| &**first <= name).saturating_sub(1)
    }

    /// Makes the bounds as tight as those of the children allow.
    fn measure(&mut self) {
        let rows = self.rows.iter().map(|(_, row)| row);
        let children = self.children.iter().map(|(_, child)| &child.0);
        let sizes = rows.clone().filter(|row| !row.is_tombstoned()).map(|row| size(&row.seqs));
        self.least = sizes.chain(children.clone().map(|node| node.least)).min().unwrap_or(u64::MAX);
        self.most.clear();
        for cut in rows.map(|row| &row.seqs).chain(children.map(|node| &node.most)) {
            raise(&mut self.most, cut);
        }
    }
}

/// Adds `other` to a cut.
pub(super) fn raise(cut: &mut Vec<Seq>, other: &[Seq]) {
    cut.iter_mut().zip(other).for_each(|(seq, other)| *seq = (*seq).max(*other));
    cut.extend(other.get(cut.len()..).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn has_the_rows_of_a_plain_map_and_finds_all_that_are_new() {
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut rows = Rows::default();
        let mut plain = BTreeMap::new();
        for round in 0..30 {
            let earlier = rows.clone();
            for _ in 0..300 {
                let name = rng.random_range(0..5_000).to_string();
                let seqs = [0; 2].map(|_| Seq(round + rng.random_range(0..9))).to_vec();
                let row = Row {
                    seqs,
                    end: if rng.random_ratio(1, 200) { End::Tombstoned } else { End::Open },
                };
                rows.set(&name, row.clone());
                plain.insert(name, row);
            }
            let cut = [Seq(round + round % 9); 2];
            let names = if round % 13 == 0 { "".."a" } else { "2".."35" };
            rows.remove_within(names.clone(), &cut);
            plain.retain(|name, row| !(names.contains(&name.as_str()) && row.is_within(&cut)));
            let listed = |enters: &dyn Fn(&Rows) -> bool| -> BTreeMap<_, _> {
                let found = rows.select(enters).into_iter();
                found.map(|(name, row)| (name.to_string(), row.clone())).collect()
            };
            assert_eq!(listed(&|_| true), plain);
            let changed = listed(&|part| !earlier.shares(part));
            let beyond = listed(&|part| !part.are_within(&cut));
            for (name, row) in &plain {
                assert_eq!(rows.find(name), Some(row));
                assert!(changed.contains_key(name) || earlier.find(name) == Some(row));
                assert!(beyond.contains_key(name) || covers(&cut, &row.seqs));
            }
        }
    }

    #[test]
    fn a_change_copies_few_rows_and_a_search_visits_few() {
        let row = |seq| Row { seqs: vec![Seq(seq)], end: End::Open };
        let mut rows = Rows::default();
        (1..20_000).for_each(|nth| rows.set(&nth.to_string(), row(nth)));
        let earlier = rows.clone();
        rows.set("777", row(30_000));
        rows.remove_within("".."a", &[Seq(1)]);
        assert!(rows.select(&|part| !earlier.shares(part)).len() <= 2 * WIDTH);
        assert!(rows.select(&|part| !part.are_within(&[Seq(20_000)])).len() <= WIDTH);
    }
}

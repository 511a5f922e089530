//! The positions of terms in memory, until they are written to an index file.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::planted::{self, Bug};
use hashbrown::HashTable;

use super::block::Output;
use super::keys::Keys;
use super::rows::NameHash;
use super::runs::Union;
use super::tags::Tags;
use super::terms::{ACCEPTED_MAX, ByField, Field, NAMES_MAX, Terms, key_of};
use super::tree::{Row, TreeWriter};

/// Most other events between two events of one run. So a frequent term needs hardly any room.
const GAP: u64 = 16;

/// The positions of the names of one field. No run crosses the end of an entry, where a segment may end.
#[derive(Debug, Clone)]
pub(crate) struct Postings {
    field: Field,
    named: Vec<Named>,
    /// Indexes into `named`, by hash.
    table: HashTable<usize>,
    /// Index of the last event's name. Most events have the same as the one before.
    last: usize,
    /// Hashes and positions of the names for which `named` had no room, by position.
    unnamed: Vec<(u64, Range<u64>)>,
}

#[derive(Debug, Clone)]
struct Named {
    name: Arc<str>,
    hash: u64,
    runs: Vec<Range<u64>>,
}

impl Postings {
    pub(crate) fn new(field: Field) -> Self {
        Self { field, named: Vec::new(), table: HashTable::new(), last: 0, unnamed: Vec::new() }
    }

    /// Adds the next events. Their entry begins at the position `entry_start`.
    pub(crate) fn push(&mut self, name: &str, run: Range<u64>, entry_start: u64, hash: NameHash) {
        if self.named.get(self.last).is_none_or(|last| *last.name != *name) {
            let hash = self.field.hash(name, hash);
            match self.table.find(hash, |nth| *self.named[*nth].name == *name) {
                Some(nth) => self.last = *nth,
                None if self.named.len() == NAMES_MAX => return self.unnamed.push((hash, run)),
                None => self.add(Named { name: name.into(), hash, runs: Vec::new() }),
            }
        }
        let runs = &mut self.named[self.last].runs;
        match runs.last_mut() {
            Some(last) if last.start >= entry_start && run.start <= last.end + GAP => {
                last.end = run.end;
            }
            _ => runs.push(run),
        }
    }

    fn add(&mut self, named: Named) {
        self.last = self.named.len();
        self.table.insert_unique(named.hash, self.last, |nth| self.named[*nth].hash);
        self.named.push(named);
    }

    /// Drops the positions before `end`, and the names that have no others.
    pub(crate) fn drop_before(&mut self, end: u64) {
        self.unnamed.drain(..self.unnamed.partition_point(|(_, run)| run.start < end));
        self.table.clear();
        for mut named in std::mem::take(&mut self.named) {
            named.runs = named.runs.split_off(named.runs.partition_point(|run| run.start < end));
            if !named.runs.is_empty() {
                self.add(named);
            }
        }
    }

    /// Adds the runs of the names with this hash.
    pub(crate) fn find(&self, hash: u64, union: &mut Union) {
        self.find_named(hash, union);
        let unnamed = union.within(&self.unnamed, |(_, run)| run.clone()).iter();
        union.add(unnamed.filter(|(other, _)| *other == hash).map(|(_, run)| run.clone()));
    }

    /// Returns the names that occur in the window, with their hashes.
    pub(crate) fn names(&self, union: &Union) -> Vec<(Arc<str>, u64)> {
        let occurs = |named: &&Named| !union.within(&named.runs, Range::clone).is_empty();
        self.named.iter().filter(occurs).map(|named| (named.name.clone(), named.hash)).collect()
    }

    /// Adds the runs of the `accepted` hashes among [`names`](Self::names), and those without a name.
    pub(crate) fn find_accepted(&self, accepted: &[u64], union: &mut Union) {
        if accepted.len() >= ACCEPTED_MAX {
            return union.add_all();
        }
        let unnamed = union.within(&self.unnamed, |(_, run)| run.clone());
        union.add(unnamed.iter().map(|(_, run)| run.clone()));
        accepted.iter().for_each(|hash| self.find_named(*hash, union));
    }

    fn find_named(&self, hash: u64, union: &mut Union) {
        let likely = self.table.iter_hash(hash).map(|nth| &self.named[*nth]);
        for named in likely.filter(|named| named.hash == hash) {
            union.add(union.within(&named.runs, Range::clone).iter().cloned());
        }
    }
}

/// The terms of one segment. In a row, `at` is the first event of a run, counted from the segment's first,
/// and `high` is the number of events that follow.
#[derive(Default)]
pub(crate) struct SegmentTerms {
    /// Hashes of all names, some more than once.
    pub(crate) hashes: Vec<u64>,
    names: ByField<BTreeSet<String>>,
    rows: Vec<Row>,
}

impl SegmentTerms {
    /// Copies the first positions of `fields`, `tags` and `keys`.
    pub(crate) fn new(
        fields: &ByField<Postings>,
        tags: &Tags,
        keys: &Keys,
        positions: Range<u64>,
    ) -> Self {
        let mut terms = Self::default();
        let is_in = |run: &Range<u64>| run.start < positions.end;
        let mut add = |key, run: &Range<u64>| {
            let at = run.start - positions.start;
            let mut row = Row { key, at, low: 0, high: run.end.min(positions.end) - run.start - 1 };
            if !terms.rows.last_mut().is_some_and(|last| join(&mut row, last)) {
                terms.rows.push(row);
            }
        };
        for (postings, names) in fields.iter().zip(&mut terms.names) {
            for Named { name, hash, runs } in postings.named.iter().filter(|of| is_in(&of.runs[0]))
            {
                names.insert(name.to_string());
                terms.hashes.push(*hash);
                runs.iter().take_while(|run| is_in(run)).for_each(|run| add(key_of(*hash), run));
            }
            let unnamed = postings.unnamed.iter().take_while(|(_, run)| is_in(run));
            unnamed.clone().for_each(|(_, run)| add(postings.field.unnamed(), run));
            for (hash, run) in unnamed {
                terms.hashes.push(*hash);
                add(key_of(*hash), run);
            }
        }
        for (hash, runs) in tags.all().filter(|(_, runs)| is_in(&runs[0])) {
            terms.hashes.push(hash);
            runs.iter().take_while(|run| is_in(run)).for_each(|run| add(key_of(hash), run));
        }
        // The filter of the file leaves them out, because the store has one of all keys.
        for (key, at) in keys.all().filter(|(_, at)| positions.contains(at)) {
            add(key_of(key), &(at..at + 1));
        }
        terms
    }

    /// Does the same as [`Terms::write`], after writing the tree.
    pub(crate) fn write(mut self, out: &mut Output) -> Vec<u8> {
        self.rows.sort_unstable_by_key(|row| (row.key, row.at));
        self.rows.dedup_by(join);
        let lost = u64::from(planted::is(Bug::TermRunEndsEarly));
        let mut tree = TreeWriter::default();
        for row in self.rows {
            tree.push(Row { high: row.high.saturating_sub(lost), ..row }, out);
        }
        Terms::write(tree.finish(out), &self.names, out)
    }
}

/// Extends `run` by `next`, if that begins in it or soon after it. Returns true if it does.
fn join(next: &mut Row, run: &mut Row) -> bool {
    let joins = next.key == run.key && (run.at..=run.at + run.high + 1 + GAP).contains(&next.at);
    if joins {
        run.high = run.high.max(next.at + next.high - run.at);
    }
    joins
}

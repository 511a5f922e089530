//! A set of numbers that may outgrow the memory. The newest ones are in a tree, and the others in sorted runs.
//!
//! The files of the runs have no name, so they end with the process. They need no recovery, and have no format to keep.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use anabranch_core::planted::{self, Bug};
use anabranch_log::disk::{Disk, DiskFile, OpenMode};
use parking_lot::RwLock;

use super::run::Run;

/// Circumstances of a merge.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// Nothing is looked up yet, so many runs may gather.
    Filling,
    /// Look-ups alternate with merges.
    Alternating,
    /// The node serves. Merges sync often, so that the syncs of the log do not wait for much.
    Background,
}

pub(super) struct Index {
    disk: Arc<dyn Disk>,
    /// Name that each file has for a moment.
    path: PathBuf,
    recent_max: usize,
    numbers: RwLock<Numbers>,
}

#[derive(Default)]
struct Numbers {
    recent: BTreeSet<u128>,
    runs: Arc<[Arc<Run>]>,
}

impl Index {
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, recent_max: usize) -> Self {
        Self { disk, path, recent_max, numbers: RwLock::default() }
    }

    /// Adds numbers, without I/O. Returns true if that has made a run, which a merge should write.
    pub(super) fn insert(&self, new: impl IntoIterator<Item = u128>) -> bool {
        let mut numbers = self.numbers.write();
        numbers.recent.extend(new);
        let is_full = numbers.recent.len() >= self.recent_max;
        if is_full {
            let run = Run::Memory(std::mem::take(&mut numbers.recent).into_iter().collect());
            numbers.runs = numbers.runs.iter().cloned().chain([Arc::new(run)]).collect();
        }
        is_full
    }

    /// Returns up to `limit` numbers of a range, in no order.
    pub(super) fn find(&self, range: &RangeInclusive<u128>, limit: usize) -> io::Result<Vec<u128>> {
        let (mut found, runs) = {
            let numbers = self.numbers.read();
            let recent = numbers.recent.range(range.clone()).copied().take(limit);
            (Vec::from_iter(recent), Arc::clone(&numbers.runs))
        };
        for run in runs.iter() {
            run.find(range, limit, &mut found)?;
        }
        Ok(found)
    }

    /// Merges runs until none is due. Only one thread may do this at a time.
    ///
    /// # Errors
    /// The disk failed or is full; `Interrupted` if `goes_on` has returned false. No number is lost.
    pub(super) fn merge(&self, pace: Pace, goes_on: &dyn Fn() -> bool) -> io::Result<()> {
        while let Some(old) = self.due(pace) {
            let lost = usize::from(old.len() > 1 && planted::is(Bug::KeyIndexLosesRun));
            let sources = &old[..old.len() - lost];
            let new = Run::merge(sources, self.new_file()?, pace == Pace::Background, goes_on)?;
            let mut numbers = self.numbers.write();
            let others = numbers.runs.iter().filter(|it| !old.iter().any(|o| Arc::ptr_eq(o, it)));
            numbers.runs = others.cloned().chain([Arc::new(new)]).collect();
        }
        Ok(())
    }

    /// Does as [`merge`](Self::merge). After an error, the numbers stay in memory until the next merge.
    pub(super) fn try_to_merge(&self, pace: Pace) {
        if let Err(error) = self.merge(pace, &|| true) {
            tracing::debug!(%error, "cannot write the index of subject keys");
        }
    }

    /// Returns the runs in memory, or else the largest run that the smaller ones outweigh, with these. So the number of
    /// runs follows the logarithm of their size.
    fn due(&self, pace: Pace) -> Option<Vec<Arc<Run>>> {
        let mut runs = self.numbers.read().runs.to_vec();
        runs.sort_by_key(|run| Reverse(run.count()));
        let is_in_memory = |run: &Arc<Run>| matches!(**run, Run::Memory(_));
        if runs.iter().any(is_in_memory) {
            runs.retain(is_in_memory);
            return Some(runs);
        }
        let times = if pace == Pace::Filling { 15 } else { 1 };
        let smaller = |nth: usize| runs[nth + 1..].iter().map(|run| run.count()).sum::<usize>();
        let first = (0..runs.len()).find(|nth| runs[*nth].count() * times <= smaller(*nth))?;
        Some(runs.split_off(first))
    }

    fn new_file(&self) -> io::Result<Arc<dyn DiskFile>> {
        let create = || self.disk.open(&self.path, OpenMode::CreateNew);
        let file = match create() {
            // A crash has left it.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                self.disk.remove(&self.path).and_then(|()| create())?
            }
            created => created?,
        };
        self.disk.remove(&self.path)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use anabranch_log::disk::MemoryDisk;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn it_answers_as_a_set_does_also_while_the_disk_is_full() {
        let mut rng = SmallRng::seed_from_u64(1);
        let disk = MemoryDisk::new(1);
        disk.open(Path::new("index"), OpenMode::CreateNew).unwrap();
        let index = Index::new(Arc::new(disk.clone()), "index".into(), 100);
        let mut model = BTreeSet::new();
        for nth in 0..6_000u128 {
            // One range spans several pages.
            let number = (if nth % 4 == 0 { 7 } else { rng.random_range(0..500u128) }) << 64 | nth;
            model.insert(number);
            if !index.insert([number]) {
                continue;
            }
            disk.set_capacity((nth / 500 % 3 == 1).then_some(0));
            index.try_to_merge(if nth < 2_000 { Pace::Filling } else { Pace::Background });
            for hash in [0, 7, 499, 500, rng.random_range(0..500)] {
                let range = hash << 64..=hash << 64 | u128::from(u64::MAX);
                let mut found = index.find(&range, usize::MAX).unwrap();
                found.sort_unstable();
                assert_eq!(found, Vec::from_iter(model.range(range.clone()).copied()));
                assert_eq!(index.find(&range, 2).unwrap().len(), found.len().min(2));
            }
        }
        assert!(model.iter().all(|it| index.find(&(*it..=*it), 9).unwrap() == [*it]));
        assert!(disk.open_files() <= 6 && disk.list(Path::new("")).unwrap().is_empty());
        assert!(index.numbers.read().runs.iter().all(|run| matches!(**run, Run::File(_))));
    }
}

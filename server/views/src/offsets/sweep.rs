//! Takes the positions of purged events out of the runs on disk, and joins what is left. No answer depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_log::derived::states::{Change, StateError, States};

use super::run::{RUN, Run, partition_key, row_key};
use super::{Follower, RUNS, SWEPT, encode, key, numbers};
use crate::follow::{Handler, Pass, PassError};
use crate::read::View;

/// Largest number of rows in one step.
const STEP_ROWS: usize = 128;

/// Returns the row which says that the purges up to a generation need no sweep.
pub(crate) fn swept_in(generation: u64) -> Change {
    (key(SWEPT, ""), encode([generation]))
}

/// Sweep that is under way.
pub(super) struct Sweep {
    /// Last purge of the store when the sweep began, and when the one before it did.
    generation: u64,
    earlier: u64,
    /// Key of the last row that is done.
    after: Option<Vec<u8>>,
}

impl<V: View> Follower<V> {
    /// Makes one step, if the store was purged since the last sweep.
    pub(super) fn sweep(&mut self) -> Result<Pass, PassError> {
        let offsets = Arc::clone(&self.offsets);
        let Some(mut sweep) = self.sweep.take() else {
            let generation = self.view.store().purged_in();
            let swept = if generation > 0 { offsets.states.get(&key(SWEPT, ""))? } else { None };
            if generation == 0 || swept == encode([generation]) {
                return Ok(Pass::Done);
            }
            self.flush()?;
            let earlier = swept.and_then(|swept| numbers(swept).ok()?.pop());
            self.sweep = Some(Sweep { generation, earlier: earlier.unwrap_or(0), after: None });
            return Ok(Pass::More);
        };
        let rows = offsets.states.scan(&key(RUNS, ""), sweep.after.as_deref(), STEP_ROWS)?;
        if rows.is_empty() {
            self.share.write(&[swept_in(sweep.generation)])?;
            return Ok(Pass::More);
        }
        let kept_end = self.view.store().kept_end();
        let mut joined = BTreeMap::<Vec<u8>, Run>::new();
        let mut changes = BTreeMap::new();
        let mut reads = 0;
        for (key, value) in rows {
            if reads >= RUN || Some(&key) <= sweep.after.as_ref() {
                continue;
            }
            let damaged = || StateError::Damaged { key: key.clone() };
            let run = Run::decode(value).map_err(|_| damaged())?;
            let partition = partition_key(&key);
            if run.events.first().is_some_and(|(_, position)| *position >= kept_end) {
                // The rest of the partition is beyond the horizon.
                sweep.after = Some(row_key(partition, u64::MAX));
                continue;
            }
            let all = joined.entry(partition.to_vec()).or_insert(Run::empty_at(run.first));
            if all.end != run.first {
                return Err(damaged().into());
            }
            reads += self.add_retained(all, run, sweep.earlier)?;
            changes.insert(key.clone(), None);
            sweep.after = Some(key);
        }
        changes.extend(joined.iter().flat_map(|(partition, run)| run.rows(partition)));
        // The lock keeps readers away while the keys change.
        let _no_reader = offsets.recent.write();
        self.store(&Vec::from_iter(changes))?;
        self.sweep = Some(sweep);
        Ok(Pass::More)
    }

    /// Continues `all` with `run`, but without its purged events. Returns the number of bundles that it has read. It reads
    /// no part that is as old as the generation `swept`, because that may be in the archive.
    fn add_retained(&self, all: &mut Run, mut run: Run, swept: u64) -> Result<usize, PassError> {
        run.events.sort_unstable_by_key(|(_, position)| *position);
        let mut retained = Vec::new();
        let mut rest = &run.events[..];
        let mut reads = 0;
        while let Some(&(_, first)) = rest.first() {
            let (end, is_gap) = match self.view.store().unchanged_until(first, swept) {
                Some(end) => (end, false),
                None => {
                    let slice = self.slice_at(first, 1)?.ok_or(StateError::InDoubt)?;
                    (slice.source.end_position(), slice.bundle().is_gap())
                }
            };
            let (within, later) =
                rest.split_at(rest.partition_point(|(_, position)| *position < end));
            if !is_gap {
                retained.extend_from_slice(within);
            }
            rest = later;
            reads += 1;
        }
        retained.sort_unstable();
        all.events.append(&mut retained);
        all.end = run.end;
        Ok(reads)
    }
}

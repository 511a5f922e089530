//! Law of workers: a group without options hands out every event, in the order of its stream, however long its handler
//! fails and however the group is changed.
//!
//! Source: docs/develop/consumer-groups.md; ADR 0063.
//!
//! It uses only what the writers and the handlers saw, and the number of parked events.
//!
//! It cannot see: the order between events of different regions. The random model in `anabranch_core::groups` has that.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;

/// Category of the streams.
pub const TASKS: &str = "task";

/// Event, as its writer and its handler know it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    /// Its stream.
    pub stream: String,
    /// Its number, which rises within a region.
    pub number: u64,
    /// True if it has the type that the group gets only by an update.
    pub is_new: bool,
}

/// Experiences around the group of one region.
#[derive(Debug, Default)]
pub struct Worker {
    /// Events whose append was acknowledged.
    pub written: BTreeSet<Task>,
    /// Events that a handler has handled, in that order.
    pub handled: Vec<Task>,
    /// Highest number of an attempt.
    pub attempts: u32,
    /// Number of the last event before the group had the new type.
    pub widened_after: Option<u64>,
    /// Number of parked events in the end.
    pub parked: u64,
    /// True if the region has kept its log, and its group has existed after the faults.
    pub is_judged: bool,
}

/// Experiences of all groups.
#[derive(Debug, Default)]
pub struct Workers {
    /// Regions whose writer still works.
    pub busy: BTreeSet<String>,
    /// Experiences by region.
    pub of: BTreeMap<String, Worker>,
}

impl Worker {
    /// Returns the events for the group that no handler has handled.
    pub fn missing(&self) -> Vec<&Task> {
        let handled = BTreeSet::from_iter(&self.handled);
        let wanted =
            self.written.iter().filter(|task| !task.is_new || self.widened_after.is_some());
        wanted.filter(|task| !handled.contains(task)).collect()
    }
}

/// Checks each group whose region has kept its log.
pub fn check(workers: &Workers) -> Verdict {
    let mut verdict = Verdict::new("workers", "a default group skips nothing and reorders nothing");
    for (region, worker) in workers.of.iter().filter(|(_, worker)| worker.is_judged) {
        let missing = worker.missing();
        verdict.check(missing.is_empty(), || format!("no handler of {region} has got {missing:?}"));
        verdict.check(worker.parked == 0, || format!("the group of {region} has parked events"));
        verdict.reach("an event with more than ten attempts", (worker.attempts > 10).into());
        let mut seen = BTreeSet::new();
        let mut last = BTreeMap::new();
        for task in
            worker.handled.iter().filter(|it| worker.written.contains(it) && seen.insert(*it))
        {
            // The operator has asked for the passed events of the new type, so those may follow later ones of the old type.
            let is_passed = task.is_new && worker.widened_after.is_none_or(|it| task.number <= it);
            let [old, new]: &mut [u64; 2] = last.entry(&task.stream).or_default();
            verdict.reach(
                "a passed event that a wider filter delivers",
                (is_passed && task.number < *old).into(),
            );
            let before = if is_passed { *new } else { (*old).max(*new) };
            verdict.check(before < task.number, || {
                format!("{task:?} was handled after event {before}")
            });
            *if task.is_new { new } else { old } = task.number;
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_and_an_overtaken_event_are_found() {
        let task = |number| Task { stream: "task-1".into(), number, is_new: number % 2 == 0 };
        for (handled, holds) in [
            (&[1, 3, 2, 4, 3, 5][..], true),
            (&[1, 3, 4, 5], false),
            (&[3, 1, 2, 4, 5], false),
            (&[1, 2, 3, 5, 4], false),
        ] {
            let worker = Worker {
                written: (1..=5).map(task).collect(),
                handled: handled.iter().copied().map(task).collect(),
                widened_after: Some(3),
                is_judged: true,
                ..Worker::default()
            };
            let workers = Workers { of: [("eu".into(), worker)].into(), ..Workers::default() };
            assert_eq!(check(&workers).holds(), holds, "{handled:?}");
        }
    }
}

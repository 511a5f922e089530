//! Reports of webhooks and projections (docs/adr/0059-workers.md). The leader of the first shard keeps them in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_proto::v1::{ReportRequest, Worker};
use tokio::time::Instant;

use crate::Groups;

/// Time without a report after which a process counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(10);
/// Time without a report after which a process is forgotten.
const KEPT_FOR: Duration = Duration::from_secs(86_400);
/// Largest number of processes.
const PROCESSES_MAX: usize = 4_096;

/// Kind, name and category of a worker. A caller cannot speak for a worker whose events it may not read.
type Key = (i32, String, String);

#[derive(Default)]
pub(crate) struct Reports {
    /// Raft term in which they were made. Another leader may have got later ones.
    term: u64,
    processes: BTreeMap<(Key, u64), (ReportRequest, Instant)>,
}

impl Reports {
    fn take(&mut self, now: Instant, report: ReportRequest) -> Result<(), Refusal> {
        let key = (report.kind, report.name.clone(), report.category.clone());
        let id = (key.clone(), report.process);
        // A silent copy is of interest only until another one works.
        let copies = self.processes.range((key.clone(), 0)..=(key, u64::MAX));
        let replaced = copies.filter(|(_, (_, heard))| now > *heard + SILENT_AFTER);
        for silent in Vec::from_iter(replaced.map(|(id, _)| id.clone())) {
            self.processes.remove(&silent);
        }
        self.processes.remove(&id);
        if report.leaving {
            return Ok(());
        }
        if self.processes.len() >= PROCESSES_MAX {
            let oldest = self.processes.iter().min_by_key(|(_, (_, heard))| *heard);
            let silent = oldest.filter(|(_, (_, heard))| now > *heard + SILENT_AFTER);
            let silent = silent.map(|(id, _)| id.clone());
            self.processes.remove(&silent.ok_or(Refusal::too_many("workers", SILENT_AFTER))?);
        }
        self.processes.insert(id, (report, now));
        Ok(())
    }

    /// Returns one entry for all copies of a worker. It has the worst lag, and the problem that was reported last.
    fn workers(&mut self, now: Instant) -> Vec<Worker> {
        self.processes.retain(|_, (_, heard)| now < *heard + KEPT_FOR);
        let mut reports = Vec::from_iter(&self.processes);
        reports.sort_by_key(|(_, (_, heard))| *heard);
        let mut workers = BTreeMap::<&Key, Worker>::new();
        for ((key, _), (report, heard)) in reports {
            let silence = Some(now - *heard).filter(|silence| *silence > SILENT_AFTER);
            // The event at which a process has stopped keeps ageing.
            let aged_ms = if report.lag_ms > 0 { (now - *heard).as_millis() as u64 } else { 0 };
            let earlier = workers.remove(key).unwrap_or_default();
            let worker = Worker {
                kind: report.kind,
                name: report.name.clone(),
                category: report.category.clone(),
                lag_ms: report.lag_ms.saturating_add(aged_ms).max(earlier.lag_ms),
                lag_events: None,
                missed_types: Vec::new(),
                problem: report.problem.clone().or(earlier.problem),
                parked: report.parked,
                silent_ms: silence.map_or(0, |silence| silence.as_millis() as u64),
            };
            workers.insert(key, worker);
        }
        workers.into_values().collect()
    }
}

impl Groups {
    /// Notes the report of a worker.
    ///
    /// # Errors
    /// This node does not lead the first shard, or too many workers run.
    pub fn take_report(&self, report: ReportRequest) -> Result<(), Refusal> {
        self.with_reports(|reports| reports.take(Instant::now(), report))?
    }

    /// Returns the workers that have reported.
    ///
    /// # Errors
    /// This node does not lead the first shard.
    pub fn reported_workers(&self) -> Result<Vec<Worker>, Refusal> {
        self.with_reports(|reports| reports.workers(Instant::now()))
    }

    fn with_reports<T>(&self, work: impl FnOnce(&mut Reports) -> T) -> Result<T, Refusal> {
        let leadership = self.gateway.first_shard().raft().leadership().borrow().clone();
        if !leadership.mine {
            return Err(Refusal::no_leader("only the leader knows the workers"));
        }
        let mut reports = self.gateway.inner.reports.lock();
        if reports.term != leadership.term {
            *reports = Reports { term: leadership.term, ..Reports::default() };
        }
        Ok(work(&mut reports))
    }
}

#[cfg(test)]
mod tests {
    use anabranch_proto::v1::WorkerProblem;

    use super::*;

    fn report(process: u64, reason: Option<&str>) -> ReportRequest {
        let problem =
            reason.map(|reason| WorkerProblem { reason: reason.into(), ..Default::default() });
        ReportRequest { name: "rooms".into(), process, problem, ..Default::default() }
    }

    fn shown(reports: &mut Reports, now: Instant) -> Vec<(Option<String>, u64)> {
        let shown = |one: Worker| (one.problem.map(|problem| problem.reason), one.silent_ms);
        reports.workers(now).into_iter().map(shown).collect()
    }

    #[test]
    fn a_crashed_worker_keeps_its_problem_until_another_copy_works() {
        let reports = &mut Reports::default();
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        reports
            .take(at(0), ReportRequest { lag_ms: 5, ..report(1, Some("apply failed")) })
            .unwrap();
        reports.take(at(1), report(2, None)).unwrap();
        assert_eq!(shown(reports, at(2)), [(Some("apply failed".into()), 0)]);
        assert_eq!(shown(reports, at(61)), [(Some("apply failed".into()), 60_000)]);
        assert_eq!(reports.workers(at(61))[0].lag_ms, 61_005);
        reports.take(at(62), report(3, None)).unwrap();
        assert_eq!(shown(reports, at(62)), [(None, 0)]);
        reports.take(at(63), ReportRequest { leaving: true, ..report(3, None) }).unwrap();
        assert_eq!(shown(reports, at(63)), []);
    }

    #[test]
    fn only_silent_workers_make_room_for_new_ones() {
        let reports = &mut Reports::default();
        let now = Instant::now();
        let named = |nth: usize| ReportRequest { name: nth.to_string(), ..report(1, None) };
        (0..PROCESSES_MAX).for_each(|nth| reports.take(now, named(nth)).unwrap());
        assert!(reports.take(now, named(PROCESSES_MAX)).is_err());
        reports.take(now, named(0)).unwrap();
        reports.take(now + 2 * SILENT_AFTER, named(PROCESSES_MAX)).unwrap();
        assert_eq!(reports.workers(now + 2 * SILENT_AFTER).len(), PROCESSES_MAX);
        assert_eq!(reports.workers(now + 2 * KEPT_FOR), []);
    }
}

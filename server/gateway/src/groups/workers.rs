//! Groups, webhooks and projections in one list.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::{Rule, Streams, Verb};
use anabranch_core::groups::Group;
use anabranch_core::{Dot, Region};
use anabranch_log::store::StoreError;
use anabranch_proto::convert::{invalid, refusal_status};
use anabranch_proto::v1::{self, Worker, WorkerKind, WorkerProblem};
use anabranch_shard::Shard;
use anabranch_views::read::groups::Lag;
use anabranch_views::schemas::Lineage;
use tokio::time::Instant;
use tonic::Status;

use super::losers::overlaps;
use super::reasons::{self, Failure};
use super::{check_member, named, sees};
use crate::appends::validate::{at_most, check_group};
use crate::forward::passed_on;
use crate::refusal::of_read;
use crate::route::{Ask, decoded, other_leader};
use crate::{Call, Failed, Groups, Pass};

const LIST: &str = "/anabranch.v1.Workers/List";
const REPORT: &str = "/anabranch.v1.Workers/Report";
/// Longest wait for the leader.
const LEADER_WITHIN: Duration = Duration::from_secs(2);
/// Bytes of a reason that are kept.
const REASON_BYTES: usize = 512;
/// Steps through the log in which the lag of one group is counted: about 10,000 events.
const LAG_STEPS: usize = 5;

impl Groups {
    /// Takes the report of a webhook or a projection.
    #[anabranch_base::boxed]
    pub async fn report(
        &self,
        call: Call,
        mut report: v1::ReportRequest,
    ) -> Result<v1::ReportResponse, Status> {
        let pass = Arc::clone(&call.pass);
        let leader = self.leader_to_ask(&call);
        self.check_report(&mut report)?;
        if report.kind() == WorkerKind::Projection {
            pass.check_some(&Verb::Read.on(streams_of(&report.category)))
                .map_err(refusal_status)?;
        } else {
            let shard = self.gateway.first_shard();
            shard.region(|region| check_member(&pass, named(region, &report.name)?.settings()))?;
        }
        match leader {
            Some(address) => drop(self.ask_keeper(&address, REPORT, report).await?),
            None => self.take_report(report).map_err(refusal_status)?,
        }
        Ok(v1::ReportResponse {})
    }

    /// Lists groups, webhooks and projections, with their problems.
    #[anabranch_base::boxed]
    pub async fn workers(
        &self,
        call: Call,
        request: v1::ListWorkersRequest,
    ) -> Result<v1::ListWorkersResponse, Status> {
        let pass = Arc::clone(&call.pass);
        let mut workers = match self.leader_to_ask(&call) {
            Some(address) => {
                let asked = v1::ListWorkersRequest { only_reported: true };
                decoded::<v1::ListWorkersResponse>(self.ask_keeper(&address, LIST, asked).await?)?
                    .workers
            }
            None => self.reported_workers().map_err(refusal_status)?,
        };
        let first = self.gateway.first_shard();
        first.region(|region| workers.retain(|worker| may_see(&pass, region, worker)));
        if !request.only_reported {
            let shards = Vec::from_iter(self.gateway.shards().iter().cloned());
            let unix_ms = self.gateway.clock().unix_ms();
            let caller = pass.clone();
            let groups = pass.account.long_work(move |_| groups(&shards, &caller, unix_ms));
            workers = joined(groups.await?, workers);
        }
        Ok(v1::ListWorkersResponse { workers })
    }

    /// Returns the address of the node that keeps the reports, unless this node has to answer.
    fn leader_to_ask(&self, call: &Call) -> Option<String> {
        other_leader(self.gateway.first_shard()).filter(|_| !call.is_forwarded)
    }

    async fn ask_keeper(
        &self,
        address: &str,
        method: &'static str,
        message: impl anabranch_proto::Message + 'static,
    ) -> Result<bytes::Bytes, Status> {
        let ask = Ask::once(method, passed_on(message, LEADER_WITHIN));
        let deadline = Instant::now() + LEADER_WITHIN;
        self.gateway.ask_leader(self.gateway.first_shard(), address, ask, deadline).await
    }

    /// Refuses a malformed report, and shortens its reason.
    fn check_report(&self, report: &mut v1::ReportRequest) -> Result<(), Status> {
        if ![WorkerKind::Webhook, WorkerKind::Projection].contains(&report.kind()) {
            return Err(invalid("kind", "must be that of a webhook or a projection"));
        }
        check_group("name", &report.name).map_err(Failed::from)?;
        let name_bytes = self.gateway.settings().limits.name_bytes;
        let check = |field, text: &str| at_most(field, "bytes", name_bytes, text.len());
        check("category", &report.category).map_err(Failed::from)?;
        if let Some(WorkerProblem { reason, dot, stream, r#type }) = &mut report.problem {
            check("problem.stream", stream)
                .and(check("problem.type", r#type))
                .map_err(Failed::from)?;
            // A copy does not keep the rest of the request in memory.
            *dot = dot.take().map(Dot::try_from).transpose()?.as_ref().map(Into::into);
            *reason = reason[..reason.floor_char_boundary(REASON_BYTES)].to_owned();
        }
        Ok(())
    }
}

fn streams_of(category: &str) -> Streams {
    if category.is_empty() { Streams::ALL } else { Streams::Category(category.to_owned()) }
}

fn may_see(pass: &Pass, region: &Region, worker: &Worker) -> bool {
    if worker.kind() == WorkerKind::Webhook {
        return region.groups().named(&worker.name).is_ok_and(|group| sees(pass, group));
    }
    pass.may(&Rule::OPERATE) || pass.may(&Verb::Read.on(streams_of(&worker.category)))
}

/// Returns all workers by name. The report of a webhook adds to its group.
fn joined(mut groups: Vec<Worker>, reported: Vec<Worker>) -> Vec<Worker> {
    let (webhooks, projections): (Vec<_>, Vec<_>) =
        reported.into_iter().partition(|worker| worker.kind() == WorkerKind::Webhook);
    for Worker { kind, name, category, problem, silent_ms, .. } in webhooks {
        let at = groups.binary_search_by(|group| group.name.cmp(&name)).ok();
        if let Some(group) = at.map(|at| &mut groups[at]).filter(|one| one.category == category) {
            (group.kind, group.silent_ms) = (kind, silent_ms);
            group.problem = problem.or(group.problem.take());
        }
    }
    groups.extend(projections);
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    groups
}

/// Returns the groups that the caller may see, by name. Waits for the disk.
fn groups(shards: &[Shard], pass: &Pass, unix_ms: u64) -> Result<Vec<Worker>, Status> {
    let mut workers = shards[0].region(|region| {
        let seen = region.groups().iter().filter(|(_, group)| sees(pass, group));
        Vec::from_iter(seen.map(|(name, group)| Worker {
            kind: WorkerKind::Group.into(),
            name: name.clone(),
            category: group.settings().category.clone(),
            ..Worker::default()
        }))
    });
    for worker in &mut workers {
        for shard in shards {
            let copy = |region: &Region| region.groups().named(&worker.name).ok().cloned();
            if let Some(group) = shard.region(copy) {
                add(worker, shard, &group, unix_ms).map_err(of_read)?;
            }
        }
        add_missed_types(worker, &shards[0]).map_err(of_read)?;
    }
    Ok(workers)
}

/// Adds the part of a group that is in one shard.
fn add(worker: &mut Worker, shard: &Shard, group: &Group, unix_ms: u64) -> Result<(), StoreError> {
    let lag = Lag::of(&**shard.state(), group, LAG_STEPS)?;
    let age_ms = lag.oldest.map_or(0, |oldest| unix_ms.saturating_sub(oldest.unix_ms()));
    worker.lag_ms = worker.lag_ms.max(age_ms);
    *worker.lag_events.get_or_insert(0) += lag.events;
    worker.parked += group.parked().count() as u64;
    if worker.problem.is_none() {
        worker.problem = problem_of(shard, &worker.name, group)?;
    }
    Ok(())
}

/// Returns the gravest reason why a group in one shard does not handle all of its events.
fn problem_of(
    shard: &Shard,
    name: &str,
    group: &Group,
) -> Result<Option<WorkerProblem>, StoreError> {
    let reason = if group.is_full() {
        "too many events are parked; replay or drop them".to_owned()
    } else if let Some(stream) = group.gap() {
        format!(
            "retention has deleted events of {stream} before they were handled; `anabranch groups accept-gap {name}` ends this report"
        )
    } else if group.settings().is_paused {
        format!("it is paused; `anabranch groups resume {name}` lets it continue")
    } else if let Some((dot, failed)) = group.failing().next() {
        let mut found =
            reasons::read(shard, &[(dot, failed)].into(), |stream| group.settings().has(stream))?;
        let Failure { stream, kind: r#type, reason } = found.remove(dot).unwrap_or_default();
        let reason = format!("{reason}; `anabranch groups park` lets its stream continue");
        return Ok(Some(WorkerProblem { reason, dot: Some(dot.into()), stream, r#type }));
    } else {
        return Ok(None);
    };
    Ok(Some(WorkerProblem { reason, ..WorkerProblem::default() }))
}

/// Adds the types that upcasters make of a group's types, and that its filter lacks.
fn add_missed_types(worker: &mut Worker, first: &Shard) -> Result<(), StoreError> {
    let settings =
        first.region(|region| Some(region.groups().named(&worker.name).ok()?.settings().clone()));
    let Some(settings) = settings.filter(|it| it.keeps_order() && !it.types.is_empty()) else {
        return Ok(());
    };
    let lineage = Lineage::of(&**first.state(), &settings.category)?;
    worker.missed_types =
        Vec::from_iter(lineage.missed(&settings.types, |name| overlaps(&settings, name)));
    if let Some(kind) = worker.missed_types.last() {
        let reason = format!(
            "it gets no events of the newer type {kind}; `anabranch groups update {} --add-type {kind}` adds them",
            worker.name
        );
        worker.problem.get_or_insert(WorkerProblem { reason, ..WorkerProblem::default() });
    }
    Ok(())
}

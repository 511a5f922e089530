//! Gathers the reports that the oracle and the checkers need beyond the evidence, and checks the laws.

use anabranch_client::{Cursor, Dot, Order};
use anabranch_history::checks::deletion::Stored;
use anabranch_history::checks::{self, Verdict};
use anabranch_history::{Evidence, Reports};
use anabranch_workload::probes;
use anyhow::Context;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::{Settings, clients};
use crate::cluster::{Cluster, REGIONS};

/// Laws beyond [`checks::ALL`] that a run must test. The clients of the others run only in the simulation.
const REPORTED: [&str; 4] = ["deletion", "baskets", "purging", "access"];

/// Reads every node, and then the log of one node of the region `reference`. That node stays down.
pub(super) async fn reports(
    cluster: &mut Cluster,
    reference: usize,
    evidence: &Evidence,
    settings: &Settings,
) -> anyhow::Result<Reports> {
    let name = REGIONS[reference];
    // Each frontier of this region is a cursor that a reader could have had at that time.
    let seen = evidence.history.observations.iter().filter(|seen| seen.region == name);
    let cursors = seen.map(|seen| Cursor::start(Order::Regional).moved_to(seen.frontier.clone()));
    let cursors: Vec<Cursor> = cursors.collect();
    let mut random = SmallRng::seed_from_u64(settings.cluster.seed);
    let readings =
        probes::read_nodes(&cluster.sites(), &cluster.remaining(), &cursors, &mut random).await;

    let region = &mut cluster.split().0[reference];
    let node = region.name(0).to_owned();
    let log = region.read_log(0, evidence.prints[&node].events, settings.patience).await;
    let log = log.with_context(|| format!("read the log of {node}"))?;
    Ok(Reports {
        lost_deletions: lost_deletions(&log, evidence),
        logs: [(node, log)].into(),
        reference: Some(name.to_owned()),
        unrecorded: clients::UNRECORDED.into(),
        readings,
        ..Reports::default()
    })
}

/// Returns the events that a lost region may have deleted. Its killed nodes cannot say which ones it has.
fn lost_deletions(log: &[Stored], evidence: &Evidence) -> Vec<Dot> {
    let has_loss = !evidence.expectations.forgetful().is_empty();
    let may_be_deleted = |one: &&Stored| {
        has_loss && clients::DELETED.iter().any(|start| one.event.stream.starts_with(start))
    };
    log.iter().filter(may_be_deleted).map(|one| one.dot.clone()).collect()
}

/// Runs all checkers. A law whose clients did not run is left out, unless it is broken.
pub(super) fn judge(evidence: &Evidence, reports: &Reports) -> Vec<Verdict> {
    let mut verdicts = checks::with_reports(evidence, reports);
    let reported = verdicts.split_off(checks::ALL.len()).into_iter();
    verdicts
        .extend(reported.filter(|verdict| verdict.broken > 0 || REPORTED.contains(&verdict.name)));
    verdicts
}

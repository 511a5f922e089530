//! The clients of a run: their user, their kinds, and the load that comes late.
//!
//! A node purges only if that frees more bytes than it copies. So the clients that write much and delete nothing come
//! late in the run. Until then, the garbage of the churners outweighs the other events.

use std::sync::Arc;
use std::time::Duration;

use anabranch_history::ledger::Ledger;
use anabranch_workload::{Control, Mix, Plan, Sites, Workload, user};
use anyhow::Context;
use tokio::time::{sleep, timeout};

use super::Settings;
use crate::cluster::{ASK_AGAIN, Cast, Network, REGIONS, all_places};

/// Beginnings of the names of the streams that are written without a ledger.
pub(super) const UNRECORDED: [&str; 9] =
    ["$access", "$audit", "$retention", "few", "brief", "cut", "stays", "basket", "claim"];
/// Beginnings of the names of the streams in which clients or retention policies delete events.
pub(super) const DELETED: [&str; 6] = ["few-", "brief-", "cut-", "set-", "basket-", "claim-"];
/// Number of churners in each region.
const CHURNERS: u32 = 7;
/// Longest pause of a writer in the first half of the run.
const EARLY_THINK: Duration = Duration::from_secs(1);

/// Creates the user of the clients, and waits until it can log in at every node. A guest learns of it when it joins.
pub(super) async fn admit(
    network: &Network,
    sites: &dyn Sites,
    cast: Cast,
    within: Duration,
) -> anyhow::Result<()> {
    let founders: Vec<_> = all_places().filter(|at| Some(at.0) != cast.guest).collect();
    let operator = network.operator_client(founders[0]).build()?;
    let admitting = async {
        while operator.change_access(user::creation()).await.is_err() {
            sleep(ASK_AGAIN).await;
        }
        for (region, node) in founders {
            while sites.node_client(region, node).status().await.is_err() {
                sleep(ASK_AGAIN).await;
            }
        }
    };
    timeout(within, admitting).await.context("create a user, and log in at every node")
}

/// Starts the clients of all regions, except for the probers.
pub(super) fn start(
    sites: &Arc<dyn Sites>,
    ledger: &Arc<Ledger>,
    settings: &Settings,
) -> Vec<Workload> {
    let mut plan = Plan { think: settings.think.max(EARLY_THINK), ..busy(settings) };
    plan.mix = Mix { probers: 0, erasers: 1, shoppers: 1, churners: CHURNERS, ..plan.mix };
    everywhere(sites, &plan, ledger)
}

/// Brings the writers to their full pace for the second half of the run. Later, starts the probers, whose appends have
/// megabytes, and returns them. Also adds ten times as many clients, for a tenth of the time.
pub(super) async fn load_late(
    sites: &Arc<dyn Sites>,
    ledger: &Arc<Ledger>,
    settings: &Settings,
    controls: &[Control],
) -> Vec<Workload> {
    let tenth = settings.lasts / 10;
    sleep(tenth * 5).await;
    controls.iter().for_each(|control| control.pace(settings.think));
    sleep(tenth * 2).await;
    let mut plan = Plan { subscribers: 0, ..busy(settings) };
    plan.mix = Mix { probers: plan.mix.probers, ..Mix::default() };
    let probers = everywhere(sites, &plan, ledger);
    sleep(tenth).await;
    controls.iter().for_each(|control| control.surge(true));
    sleep(tenth).await;
    controls.iter().for_each(|control| control.surge(false));
    probers
}

fn busy(settings: &Settings) -> Plan {
    Plan::busy(settings.cluster.seed, settings.writers, settings.think)
}

fn everywhere(sites: &Arc<dyn Sites>, plan: &Plan, ledger: &Arc<Ledger>) -> Vec<Workload> {
    (0..REGIONS.len()).map(|home| Workload::start(sites, plan, ledger, home)).collect()
}

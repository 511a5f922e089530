//! Programs on the hosts that are not nodes: the clients of each region, and the judge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::Cursor;
use anabranch_history::Ledger;
use anabranch_history::checks::access::Met;
use anabranch_history::checks::conditions::Decisions;
use anabranch_history::checks::kafka::Told;
use anabranch_history::checks::purging::Readings;
use anabranch_history::checks::residency::Custody;
use anabranch_history::checks::shards::Lived;
use anabranch_history::evidence::{
    Blame, Listed, Print, RegionRead, Selection, Served, Subscribed,
};
use anabranch_workload::harvest::{self, Agreed, Nodes};
use anabranch_workload::{Plan, Sites, Workload};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::READING;
use super::purging::probes;

/// Stage of the run. The clients and the judge wait for their stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Clients work, and faults happen.
    Work,
    /// The faults are over. Clients finish their current operation.
    Rest,
    /// The judge waits until the regions agree.
    Agree,
    /// Subscribers receive the events that they still miss, and everything is read.
    Read,
}

/// Results from all hosts.
#[derive(Default)]
pub struct Gathered {
    /// Number of client hosts that have finished writing.
    pub rested: usize,
    /// Information that the judge needs.
    pub judging: Option<Judging>,
    /// Numbers of the regions that were not given up.
    pub left: Vec<usize>,
    /// Numbers that the regions agree on, or the differences that remain.
    pub agreed: Option<Result<Agreed, Vec<String>>>,
    /// Events that the subscribers received.
    pub subscribed: Vec<Subscribed>,
    /// Contents of the regions.
    pub regions: BTreeMap<String, RegionRead>,
    /// Parts of the regions that were read separately.
    pub selections: Vec<Selection>,
    /// Aggregates that the nodes serve.
    pub served: Vec<Served>,
    /// Conflicts that the nodes list.
    pub listed: Vec<Listed>,
    /// Hashes of the nodes' contents.
    pub prints: BTreeMap<String, Print>,
    /// Regions that the nodes wait for.
    pub blames: BTreeMap<String, Blame>,
    /// Experiences of the users, in runs with access control.
    pub met: Met,
    /// Experiences of Kafka's clients.
    pub told: Told,
    /// Experiences of the clients, in runs with shards.
    pub lived: Lived,
    /// Experiences of the clients, in runs with conditions.
    pub decisions: Decisions,
    /// Experiences of the clients, in runs with residency rules.
    pub custody: Custody,
    /// Results of the reads, in runs that purge or have residency rules.
    pub readings: Readings,
    /// Cursors that readers had during such a run.
    pub cursors: Vec<Cursor>,
    /// Reads that failed.
    pub unread: Vec<String>,
}

/// Information that the judge needs.
#[derive(Clone)]
pub struct Judging {
    /// Remaining part of the cluster.
    pub sites: Arc<dyn Sites>,
    /// Regions that hold the global order back. If there are none, all events must become final.
    pub hold_back: BTreeSet<String>,
    /// True if each node is read, and not only each region.
    pub reads_nodes: bool,
}

/// Results so far, shared by all hosts.
pub type Shared = Arc<Mutex<Gathered>>;

/// Clients of a region.
pub struct Clients {
    /// Addresses of the cluster.
    pub sites: Arc<dyn Sites>,
    /// Plan of their work.
    pub work: Plan,
    /// Ledger that they write to.
    pub ledger: Arc<Ledger>,
    /// Number of their region.
    pub home: usize,
    /// Place for their results.
    pub shared: Shared,
}

impl Clients {
    /// Runs the clients through all stages.
    pub async fn run(
        self,
        mut stages: watch::Receiver<Stage>,
        mut pressed: watch::Receiver<bool>,
    ) -> turmoil::Result {
        let mut workload = Workload::start(&self.sites, &self.work, &self.ledger, self.home);
        let control = workload.control();
        tokio::spawn(async move {
            while pressed.changed().await.is_ok() {
                control.surge(*pressed.borrow_and_update());
            }
        });
        stages.wait_for(|stage| *stage != Stage::Work).await?;
        workload.stop_writing().await;
        self.shared.lock().rested += 1;
        stages.wait_for(|stage| *stage == Stage::Read).await?;
        let agreed = self.shared.lock().agreed.clone();
        let (regional, global) = match agreed {
            Some(Ok(agreed)) => (agreed.events, agreed.global),
            // Without agreement, subscribers keep the events that they have so far.
            Some(Err(_)) | None => (0, 0),
        };
        let left = self.shared.lock().left.clone();
        let subscribed = workload.finish_reading(regional, global, left, READING).await;
        let mut shared = self.shared.lock();
        shared.subscribed.extend(subscribed);
        // The hosts end in any order, so the results are sorted.
        shared.subscribed.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(())
    }
}

/// Waits until the regions agree, and then reads them.
pub async fn judge(
    seed: u64,
    patience: Duration,
    mut stages: watch::Receiver<Stage>,
    shared: Shared,
) -> turmoil::Result {
    stages.wait_for(|stage| *stage == Stage::Agree).await?;
    let Judging { sites, hold_back, reads_nodes } =
        shared.lock().judging.clone().expect("set before the stage `Agree`");
    let nodes = Nodes::all(&*sites);
    let agreed = nodes.converge(hold_back.is_empty(), patience).await;
    shared.lock().agreed = Some(agreed);
    stages.wait_for(|stage| *stage == Stage::Read).await?;
    for (home, name) in sites.regions().iter().enumerate() {
        let reading = async {
            let read = harvest::read(&*sites, &[home], seed).await?;
            let parts = harvest::select(&*sites, &read, seed).await?;
            anyhow::Ok((read, parts))
        };
        match timeout(READING, reading).await {
            Ok(Ok((read, parts))) => {
                let mut shared = shared.lock();
                shared.regions.extend(read);
                shared.selections.extend(parts);
            }
            Ok(Err(error)) => shared.lock().unread.push(format!("{error:#}")),
            Err(_) => shared.lock().unread.push(format!("reading region {name} took too long")),
        }
    }
    if reads_nodes {
        probes::read_nodes(&*sites, seed, &shared).await;
    }
    match nodes.prints().await {
        Ok(prints) => shared.lock().prints = prints,
        Err(error) => shared.lock().unread.push(format!("{error:#}")),
    }
    match timeout(READING, nodes.served()).await {
        Ok(Ok(served)) => shared.lock().served = served,
        Ok(Err(error)) => shared.lock().unread.push(format!("{error:#}")),
        Err(_) => shared.lock().unread.push("reading the aggregates took too long".into()),
    }
    match timeout(READING, nodes.listed()).await {
        Ok(Ok(listed)) => shared.lock().listed = listed,
        Ok(Err(error)) => shared.lock().unread.push(format!("{error:#}")),
        Err(_) => shared.lock().unread.push("reading the conflicts took too long".into()),
    }
    let blames = nodes.blames(&hold_back, patience).await;
    shared.lock().blames = blames;
    Ok(())
}

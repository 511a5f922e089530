//! Evidence beyond the ledger: the logs of the nodes, and the experiences of the workloads that keep no ledger.

use std::collections::BTreeMap;

use anabranch_core::atlas::access::Access;
use anabranch_core::{Context, Dot};

use crate::checks::access::Met;
use crate::checks::backups::Inspection;
use crate::checks::conditions::Decisions;
use crate::checks::defaults::Payments;
use crate::checks::deletion::Stored;
use crate::checks::feeds::Followed;
use crate::checks::kafka::Told;
use crate::checks::kurrentdb::Sessions;
use crate::checks::purging::Readings;
use crate::checks::residency::Custody;
use crate::checks::residency::marks::Sightings;
use crate::checks::shards::Lived;
use crate::checks::stubs::Tills;
use crate::checks::timers::Alarms;
use crate::checks::webhooks::Hooks;
use crate::checks::workers::Workers;

/// Reports of a run. Those of a workload that did not run are empty.
#[derive(Debug, Default)]
pub struct Reports {
    /// Logs of the nodes that never purge, with the deleted events.
    pub logs: BTreeMap<String, Vec<Stored>>,
    /// Events of these logs that a lost region had deleted.
    pub lost_deletions: Vec<Dot>,
    /// Events that are final in their own shards, by node. Only there if a lost region holds the global order back.
    pub final_in_shards: BTreeMap<String, Context>,
    /// The one region that never purges, if the others do.
    pub reference: Option<String>,
    /// Beginnings of the names of the streams that are written without a ledger.
    pub unrecorded: Vec<&'static str>,
    /// Users and roles of each node.
    pub access: BTreeMap<String, Access>,
    /// Experiences of the hostile users.
    pub met: Met,
    /// Experiences of Kafka's clients.
    pub told: Told,
    /// Experiences of KurrentDB's clients.
    pub sessions: Sessions,
    /// Backups, by region.
    pub backups: BTreeMap<String, Inspection>,
    /// Experiences of the clients of several shards.
    pub lived: Lived,
    /// Experiences of the clients with conditions.
    pub decisions: Decisions,
    /// Experiences of the clients under residency rules.
    pub custody: Custody,
    /// Places where their payloads were found.
    pub sightings: Sightings,
    /// Experiences of the clients with timers.
    pub alarms: Alarms,
    /// Experiences of the clients of budgets and feeds.
    pub followed: Followed,
    /// Experiences around the webhooks.
    pub hooks: Hooks,
    /// Experiences around the groups that have no options, and are changed.
    pub workers: Workers,
    /// Experiences of the bare stubs.
    pub tills: Tills,
    /// Experiences of the clients that set no option.
    pub payments: Payments,
    /// True if events leave the disks of the nodes, by a purge or to an archive.
    pub moves_events: bool,
    /// Reads of single nodes, and from old cursors.
    pub readings: Readings,
}

impl Reports {
    /// Returns one of the logs. They all hold the same events.
    pub fn log(&self) -> &[Stored] {
        self.logs.values().next().map_or(&[], Vec::as_slice)
    }
}

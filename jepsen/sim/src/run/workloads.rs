//! The list of workloads. A feature that needs clients has one entry here.

use std::time::Duration;

use anabranch_core::timer;
use anabranch_history::Reports;
use anabranch_history::checks::defaults::{BILLED, CLAIMS, PAID, SEATS};
use anabranch_history::checks::{self, residency::PREPARES};
use anabranch_workload::{Mix, Plan as Work, Reach};
use futures_util::future::LocalBoxFuture;
use tokio::sync::watch;

use super::hosts::{Shared, Stage};
use super::{
    backups, conditions, defaults, feeds, guarded, kafka, kurrentdb, purging, residency, sharded,
    stubs, timers, webhooks, workers,
};
use crate::cluster::Cluster;
use crate::feature::{Feature, Features};
use crate::nemesis::Plan;

/// Operations a second in a run that purges or has shards. With more, too little of the log would be garbage, and shards
/// would be slow to simulate.
const LOW_RATE: f64 = 6.0;

/// Everything that the clients of one region are made from.
pub(super) struct Setup<'a> {
    pub cluster: &'a Cluster,
    pub features: &'a Features,
    pub plan: &'a Plan,
    pub seed: u64,
    /// Time at which the faults end.
    pub lasts: Duration,
    /// Number of the region.
    pub home: usize,
    pub shared: Shared,
    pub stages: watch::Receiver<Stage>,
    /// True during an overload.
    pub pressed: watch::Receiver<bool>,
}

/// Clients of one region. The future ends when they have made their last reads, or have left these to tasks.
pub(super) type Program = LocalBoxFuture<'static, turmoil::Result>;

/// Clients of one feature.
pub(super) struct Workload {
    feature: Feature,
    /// Adds its kinds to the ordinary clients.
    mix: fn(&mut Mix),
    /// Makes its own clients.
    pub clients: Option<fn(&Setup<'_>) -> Program>,
    /// Beginnings of the names of the streams that it writes without a ledger.
    pub streams: &'static [&'static str],
    /// Returns true once its clients in these regions have succeeded after the faults, and write no more.
    pub has_rested: fn(&Reports, &[String]) -> bool,
    /// Returns true once the tasks that read again and again have read everything.
    pub has_read: fn(&Reports) -> bool,
}

impl Workload {
    const fn of(feature: Feature, streams: &'static [&'static str]) -> Self {
        Self {
            feature,
            mix: |_| {},
            clients: None,
            streams,
            has_rested: |_, _| true,
            has_read: |_| true,
        }
    }
}

static ALL: [Workload; 19] = [
    Workload {
        clients: Some(guarded::clients),
        has_rested: |reports, _| reports.met.busy.is_empty(),
        ..Workload::of(Feature::Access, &["$access", "$audit", "lobby", "room", "secret"])
    },
    Workload {
        mix: |mix| mix.erasers = 1,
        ..Workload::of(Feature::Deletion, &["$retention", "few", "brief", "cut"])
    },
    Workload {
        mix: |mix| mix.forgets = true,
        ..Workload::of(Feature::Forgetting, &["$forgotten"])
    },
    Workload {
        mix: |mix| mix.churners = 1,
        clients: Some(purging::readers::clients),
        ..Workload::of(Feature::Purging, &["$retention", "cut", "stays"])
    },
    Workload {
        clients: Some(residency::clients),
        has_rested: |reports, _| reports.custody.busy.is_empty(),
        ..Workload::of(
            Feature::Residency,
            &[PREPARES, "solo", "pair", "homed", "zo", "moving", "open", "hub"],
        )
    },
    Workload {
        clients: Some(conditions::clients),
        has_rested: |reports, _| reports.decisions.busy.is_empty(),
        ..Workload::of(Feature::Conditions, &["$retention", "sofa", "cut", "*"])
    },
    Workload { mix: |mix| mix.consumers = 1, ..Workload::of(Feature::Groups, &[]) },
    Workload { mix: |mix| mix.sinks = 1, ..Workload::of(Feature::Transactions, &[]) },
    Workload {
        mix: |mix| mix.shoppers = 1,
        ..Workload::of(Feature::Definitions, &["basket", "claim"])
    },
    Workload {
        clients: Some(kafka::clients),
        has_rested: |reports, left| reports.told.stuck.iter().all(|(at, _)| !left.contains(at)),
        has_read: |reports| checks::kafka::check(&reports.told).iter().all(|one| one.broken == 0),
        ..Workload::of(
            Feature::Kafka,
            &["$kafka", "$retention", "orders", "payments", "refunds", "balances", "ready"],
        )
    },
    Workload {
        clients: Some(kurrentdb::clients),
        has_rested: |reports, _| reports.sessions.busy.is_empty(),
        ..Workload::of(Feature::KurrentDb, &["$retention", "$$", "wallet", "memo", "cut"])
    },
    Workload {
        clients: Some(timers::clients),
        has_rested: |reports, _| reports.alarms.busy.is_empty(),
        ..Workload::of(Feature::Timers, &[timer::PREFIX, checks::timers::ALARMS])
    },
    Workload {
        clients: Some(feeds::clients),
        has_rested: |reports, _| reports.followed.busy.is_empty(),
        ..Workload::of(
            Feature::Feeds,
            &["$definition", checks::feeds::BUDGET, checks::deletion::IDLE],
        )
    },
    Workload {
        clients: Some(webhooks::clients),
        has_rested: |reports, _| reports.hooks.busy.is_empty(),
        ..Workload::of(Feature::Webhooks, &[checks::webhooks::HOOKED])
    },
    Workload {
        clients: Some(stubs::clients),
        has_rested: |reports, _| reports.tills.busy.is_empty(),
        ..Workload::of(Feature::Stubs, &[checks::stubs::TILLS])
    },
    Workload {
        clients: Some(defaults::clients),
        has_rested: |reports, _| reports.payments.busy.is_empty(),
        ..Workload::of(Feature::Defaults, &[PAID, BILLED, SEATS, CLAIMS])
    },
    Workload {
        clients: Some(workers::clients),
        has_rested: |reports, _| reports.workers.busy.is_empty(),
        ..Workload::of(Feature::Workers, &[checks::workers::TASKS, "$group-tasks-of-"])
    },
    Workload { clients: Some(backups::clients), ..Workload::of(Feature::Backups, &[]) },
    Workload {
        clients: Some(sharded::clients),
        has_read: |reports| checks::shards::check(&reports.lived).broken == 0,
        ..Workload::of(
            Feature::Shards,
            &["$retention", "$schema", "cart", "invoice", "account", "ready", "counted", "ruled"],
        )
    },
];

/// Returns the workloads of these features.
pub(super) fn of(features: &Features) -> impl Iterator<Item = &'static Workload> {
    ALL.iter().filter(|workload| features.has(workload.feature))
}

/// Draws the plan of the ordinary clients.
pub(super) fn draw_work(seed: u64, features: &Features, regions: usize) -> Work {
    let mut work = Work::draw(seed, regions);
    if features.has(Feature::Purging) {
        work = Work { reach: Reach::Small, ..work.at_rate(LOW_RATE, regions) };
    }
    if features.has(Feature::Shards) {
        // The largest appends have more streams than one shard.
        work = Work { reach: work.reach.min(Reach::Large), ..work.at_rate(LOW_RATE, regions) };
    }
    of(features).for_each(|workload| (workload.mix)(&mut work.mix));
    work
}

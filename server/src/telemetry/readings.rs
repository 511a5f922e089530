//! Readings of a running node: its health and its metrics. They are taken when someone asks, and nothing
//! happens in between.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Formatter};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::kafka::group::SHOWN_PREFIX;
use anabranch_core::{ShardId, Stamp};
use anabranch_gossip::{Gossip, LinkStatus, LiveTls};
use anabranch_proto::v1::StatusResponse;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text};
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::metrics::Page;
use super::process::Process;
use crate::env::{Clock, RealStorage, Storage, blocking};
use crate::gateway::Gateway;
use crate::raft::Identity;
use crate::shard::{BackupCheck, Shard};
use crate::views::read::groups::Lag;

/// Type of the text that [`Readings::metrics`] returns.
pub const METRICS_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Steps through the log in which the lag of one group is counted.
const LAG_STEPS: usize = 5;
/// Largest number of groups in a scrape.
const GROUPS_SHOWN: usize = 200;
/// States of a link, as metrics show them.
const LINK_STATES: [&str; 3] = ["direct", "relayed", "down"];

/// Parts of a node that are read.
#[derive(Clone)]
pub struct ReadingParts {
    /// Name of the installation.
    pub installation: String,
    /// This node.
    pub identity: Arc<Identity>,
    /// Its sessions with other regions.
    pub gossip: Gossip,
    /// Its interface for clients.
    pub gateway: Gateway,
    /// Its shards, in the order of their numbers.
    pub shards: Vec<Shard>,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
    /// Folder with all its data.
    pub data_dir: PathBuf,
    /// Memory that it may use.
    pub memory_bytes: u64,
    /// Its certificates.
    pub tls: LiveTls,
    /// Signal that the node has begun to stop.
    pub stopping: CancellationToken,
}

/// Readings of a running node. Clones share the node.
#[derive(Clone)]
pub struct Readings(Arc<ReadingParts>);

impl Readings {
    /// Returns the readings of a node.
    pub fn new(parts: ReadingParts) -> Self {
        Self(Arc::new(parts))
    }

    /// Returns why clients should not use this node; `None` if they should.
    pub fn why_not_ready(&self) -> Option<String> {
        if self.0.stopping.is_cancelled() {
            return Some("the node is stopping".to_owned());
        }
        self.0.gateway.why_not_ready()
    }

    /// Waits until the node begins to stop. Answers of the console that have no end of their own end then:
    /// while a connection is open, the node's data folder stays in use.
    pub async fn stopping(&self) {
        self.0.stopping.cancelled().await;
    }

    /// Returns all metrics, as text of the type [`METRICS_TYPE`].
    pub async fn metrics(&self) -> String {
        let readings = self.clone();
        // Looks up the age of events on the disk.
        blocking(move || readings.page()).await
    }

    fn page(self) -> String {
        let identity = &self.0.identity;
        let region = identity.region().to_string();
        let node = identity.node().to_string();
        // Not `cluster`, which most set-ups of Prometheus use for the Kubernetes cluster.
        let labels =
            [("installation", self.0.installation.clone()), ("region", region), ("node", node)];
        let labels = labels.into_iter().map(|(name, value)| (name.into(), value.into()));
        let mut registry = Registry::with_labels(labels);
        registry.register_collector(Box::new(OfProcess));
        let ours = registry.sub_registry_with_prefix("anabranch");
        ours.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("a string takes all text");
        text
    }

    /// Returns the age of the oldest event that has no place in the global order yet.
    fn global_order_lag(&self, shard: &Shard) -> Duration {
        let state = shard.state();
        let held = state.frontier();
        let ordered = state.order().cut;
        let waiting = held.iter().filter_map(|(origin, seq)| {
            let next = ordered.seq(origin).next();
            let index = state.store().index();
            // An index that cannot be read is noticed, and repaired, by those who read events.
            let found =
                (next <= seq).then(|| index.bundles_of(origin, next, 1).unwrap_or_default());
            found.unwrap_or_default().first().map(|place| place.stamp)
        });
        waiting.min().map_or(Duration::ZERO, |oldest| self.age(oldest))
    }

    fn age(&self, stamp: Stamp) -> Duration {
        Duration::from_millis(self.0.clock.unix_ms().saturating_sub(stamp.unix_ms()))
    }
}

impl Debug for Readings {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Readings").field(&self.0.identity.node()).finish()
    }
}

impl Collector for Readings {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let admission = self.0.gateway.admission();
        let gateway = &self.0.gateway;
        let shards = &self.0.shards;
        let mut page = Page::default();
        page.build(env!("CARGO_PKG_VERSION"));
        page.healthy(self.why_not_ready().is_none());
        page.certificate_end(self.0.tls.now().expires_unix_s());
        page.certificate_files_unusable(self.0.tls.now().is_outdated());
        page.rpc_durations(admission.calls());
        page.events_read(shards.iter().map(|shard| shard.state().tally().events_read()).sum());
        page.memory_limit(self.0.memory_bytes);
        page.admission_bytes(admission.held());
        page.admission_refused(admission.refused());
        page.access_enabled(gateway.settings().access.is_some());
        page.access_refused(gateway.access().access_refused());
        page.access_time_left(gateway.access().time_left_for_users());
        page.quotas(&gateway.access().quotas());
        if let Some(backup) = shards.first().map(|first| first.state().backup().clone()) {
            let since_ms = backup.until_ms.or(backup.started_ms);
            let age_ms = since_ms.map_or(0, |since| self.0.clock.unix_ms().saturating_sub(since));
            page.backup(Duration::from_millis(age_ms), backup.every);
        }
        let is_ahead = |shard: &Shard| matches!(shard.backup_check(), BackupCheck::Ahead(_));
        page.clock_doubted(shards.iter().any(|shard| shard.node_time().is_doubted()));
        page.backup_ahead(shards.iter().any(is_ahead));
        page.link_sent(
            self.0.gossip.bytes_sent().into_iter().map(|(to, bytes)| (to.to_string(), bytes)),
        );
        page.disk_free(RealStorage.free_bytes(&self.0.data_dir));
        for shard in shards {
            page.shard = (shards.len() > 1).then(|| shard.id());
            self.shard(&mut page, shard);
        }
        page.encode(encoder)
    }
}

impl Readings {
    fn shard(&self, page: &mut Page, shard: &Shard) {
        let status = self.0.gateway.admin().status_of(shard);
        let leads = shard.raft().leadership().borrow().mine;
        let tally = shard.state().tally();
        page.commit_durations(tally);
        page.sync_durations(shard.sync_durations());
        page.events_appended(tally);
        page.bytes_appended(tally);
        page.appends_throttled(shard.throttle().delayed());
        page.forgeries(tally);
        self.regions(page, shard, &status, leads);
        page.global_order_lag(self.global_order_lag(shard));
        let waits_for = |region: &str| status.blocked_by.iter().any(|waited| waited == region);
        let regions = status.regions.iter().map(|region| &region.region);
        page.global_order_waits_for(regions.map(|name| (name.clone(), waits_for(name))));
        let awaited = shard.awaited_holders().into_iter().map(|name| (name.to_string(), true));
        let all = status.regions.iter().filter(|_| leads).map(|one| (one.region.clone(), false));
        page.payloads_awaited(BTreeMap::from_iter(all.chain(awaited)));
        let purged = shard.conflicts().purged();
        page.conflicts(status.conflicts + purged.conflicts);
        page.concurrent_pairs(status.concurrent_pairs + purged.pairs);
        self.groups(page, shard, leads);
        let timers = *shard.timers().summary().borrow();
        let overdue_ms = timers.first_due_ms.map(|due| self.0.clock.unix_ms().saturating_sub(due));
        let (_, holds) = shard.known_timer_holds();
        let held_ms =
            holds.iter().map(|(_, since)| self.0.clock.unix_ms().saturating_sub(since.unix_ms()));
        let [overdue, held] =
            [overdue_ms, held_ms.max()].map(|ms| Duration::from_millis(ms.unwrap_or(0)));
        page.timers(timers.waiting, overdue, held);
        page.leader(leads);
        page.elections(status.term);
        let followers = status.nodes.iter().filter(|_| leads);
        page.follower_behind(
            followers.filter_map(|node| Some((node.node.to_string(), node.lag_entries?))),
        );
        let problem = shard.state().archive_problem().or(shard.state().store().lost_object());
        page.archive(status.archived_bytes, problem.is_some());
        page.log_bytes(status.log_bytes);
        page.deleted_bytes(status.deleted_bytes);
        page.purges(tally);
        page.snapshot_bytes(shard.state().store().kept_bytes());
        let heads = shard.state().head_counts();
        page.heads_bytes(heads.bytes);
        page.heads_blocks_read(heads.blocks_read);
        page.heads_repairs(heads.repairs);
        let integrity = shard.state().integrity().clone();
        let age = |since_ms: u64| self.0.clock.unix_ms().saturating_sub(since_ms) / 1_000;
        page.archive_scrub_age(integrity.archive_scrubbed_ms.map_or(0, age));
        page.integrity(integrity.scrubbed.elapsed(), integrity.damage.is_some(), tally.repairs());
    }

    /// Writes the consumer groups and the workers. Counting reads the log, so only the leader in a group's home does it.
    fn groups(&self, page: &mut Page, shard: &Shard, leads: bool) {
        let state = &**shard.state();
        let groups: Vec<_> = state.region(|region| {
            let own = region
                .groups()
                .iter()
                .filter(|(_, group)| leads && group.home().region == *self.0.identity.region());
            own.take(GROUPS_SHOWN).map(|(name, group)| (name.clone(), group.clone())).collect()
        });
        let lags: Vec<_> = groups
            .iter()
            .filter_map(|(name, group)| Some((name, Lag::of(state, group, LAG_STEPS).ok()?)))
            .collect();
        let lags = || lags.iter().map(|(name, lag)| ((*name).clone(), lag));
        let kafka = self.0.gateway.topics().filter(|_| leads);
        let kafka = kafka.map(|kafka| kafka.at_home(GROUPS_SHOWN)).unwrap_or_default();
        let kafka = || kafka.iter().map(|one| (format!("{SHOWN_PREFIX}{}", one.group), one));
        let events = lags().map(|(name, lag)| (name, lag.events));
        page.group_lag_events(events.chain(kafka().map(|(name, one)| (name, one.lag_events))));
        page.group_lag_bytes(lags().map(|(name, lag)| (name, lag.bytes)));
        let ages = lags()
            .map(|(name, lag)| (name, lag.oldest.map_or(Duration::ZERO, |first| self.age(first))));
        page.group_lag(
            ages.chain(kafka().map(|(name, one)| (name, Duration::from_millis(one.lag_ms)))),
        );
        page.group_gap(
            groups.iter().map(|(name, group)| (name.clone(), group.gap().is_some().into())),
        );
        page.group_failing(
            groups.iter().map(|(name, group)| (name.clone(), group.failing().count() as u64)),
        );
        let mut workers = self.0.gateway.groups().reported_workers().unwrap_or_default();
        workers.dedup_by(|one, other| (one.kind, &one.name) == (other.kind, &other.name));
        workers.truncate(if shard.id() == ShardId(0) { GROUPS_SHOWN } else { 0 });
        page.workers(&workers);
        page.group_parked(
            groups.iter().map(|(name, group)| (name.clone(), group.parked().count() as u64)),
        )
    }

    /// Writes what only a leader knows of the other regions. Other nodes write no values.
    fn regions(&self, page: &mut Page, shard: &Shard, status: &StatusResponse, leads: bool) {
        let others = || status.regions.iter().filter(|region| leads && region.link != "own");
        let links = if leads { self.0.gossip.links(shard.id()) } else { Vec::new() };
        let all = status.regions.iter().chain(&status.outside).filter(|_| leads);
        page.forked(all.map(|of| (of.region.clone(), of.forked)));
        page.replication_lag(
            others().map(|to| (to.region.clone(), Duration::from_millis(to.lag_ms))),
        );
        page.replication_behind(others().map(|from| {
            let behind = from.known_seq.saturating_sub(from.seq);
            (from.region.clone(), behind)
        }));
        page.link(
            others().flat_map(|to| {
                LINK_STATES.map(|state| (to.region.clone(), state, to.link == state))
            }),
        );
        let connected = || links.iter().filter(|link| link.connected);
        let name = |link: &LinkStatus| link.region.to_string();
        page.link_rtt(connected().filter_map(|link| Some((name(link), link.rtt?))));
        let offset_s = |link: &LinkStatus| Some(link.clock_offset_ms? as f64 / 1000.0);
        page.clock_offset(connected().filter_map(|link| Some((name(link), offset_s(link)?))))
    }
}

/// Metrics of the process. Nodes that share a process all show them.
#[derive(Debug)]
struct OfProcess;

impl Collector for OfProcess {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let Some(process) = Process::read() else { return Ok(()) };
        let mut page = Page::default();
        page.process_cpu(process.cpu_s);
        page.process_memory(process.memory_bytes);
        page.process_files(process.files);
        page.process_files_max(process.files_max);
        page.process_start(process.started_unix_s);
        page.encode(encoder)
    }
}

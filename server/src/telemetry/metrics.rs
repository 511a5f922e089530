//! All metrics of a node, one function each: its name, its type and its meaning. docs/reference/metrics-and-probes.md lists them.
//!
//! A metric that only the leader knows has no values on the other nodes. No label has more values than there
//! are regions, nodes, shards, methods, groups, workers or quotas: never a stream or a producer.

use std::fmt;
use std::time::Duration;

use anabranch_core::{Dot, Durations, ShardId};
use anabranch_proto::v1::{Worker, WorkerKind};
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;

use crate::admission::Calls;
use crate::gateway::Usage;
use crate::shard::Tally;

/// Labels of a value.
type Labels<const N: usize> = [(&'static str, String); N];

/// The page that a scrape gets. Metrics of Anabranch have the prefix `anabranch_`, which the registry adds.
#[derive(Default)]
pub(super) struct Page {
    /// Label of the next values, if they are about one of several shards.
    pub(super) shard: Option<ShardId>,
    /// The metrics so far. The text must have all values of a metric in one place.
    metrics: Vec<Metric>,
}

struct Metric {
    name: &'static str,
    meaning: &'static str,
    kind: MetricType,
    values: Vec<(Vec<(&'static str, String)>, Value)>,
}

/// Function that writes a value.
type Value = Box<dyn Fn(&mut MetricEncoder<'_>) -> fmt::Result>;

#[rustfmt::skip]
impl Page {
    pub(super) fn build(&mut self, version: &str) {
        self.gauge("build_info", "Version of the node. The value is always 1", [([("version", version.to_owned())], 1u64)])
    }
    pub(super) fn healthy(&mut self, healthy: bool) {
        self.gauge("healthy", "1 if the node serves clients, as /readyz says; otherwise 0", [([], u64::from(healthy))])
    }
    pub(super) fn certificate_end(&mut self, unix_s: Option<u64>) {
        self.gauge("certificate_end_timestamp_seconds", "Earliest expiry in the certificate chains of this node, in Unix seconds", unix_s.map(|at| ([], at)))
    }
    pub(super) fn certificate_files_unusable(&mut self, unusable: bool) {
        self.gauge("certificate_files_unusable", "1 if the certificate files have changed and cannot be used; otherwise 0", [([], u64::from(unusable))])
    }

    pub(super) fn rpc_durations(&mut self, calls: &Calls) {
        let all = calls.all().map(|(method, outcome, durations)| {
            let named = |name: &'static str, value: &str| (name, value.to_owned());
            ([named("service", method.service()), named("method", method.name()), named("outcome", outcome.name())], durations)
        });
        self.histogram("rpc_duration_seconds", "Time from a client's call until the answer begins. Each call counts on the node that the client called", all)
    }
    pub(super) fn commit_durations(&mut self, tally: &Tally) {
        self.histogram("commit_duration_seconds", "Time from proposing a command until a quorum has it on disk, and this leader has applied it", [([], &tally.commits)])
    }
    pub(super) fn sync_durations(&mut self, durations: &Durations) {
        self.histogram("sync_duration_seconds", "Time that the disk of this node takes to sync the log", [([], durations)])
    }

    pub(super) fn events_appended(&mut self, tally: &Tally) {
        self.counter("events_appended", "Events that this node wrote to the region's log as the leader, from clients or by import from other regions", by_source(tally.appended.events(), tally.imported.events()))
    }
    pub(super) fn bytes_appended(&mut self, tally: &Tally) {
        self.counter("bytes_appended", "Bytes that these events take in the log", by_source(tally.appended.bytes(), tally.imported.bytes()))
    }
    pub(super) fn events_read(&mut self, events: u64) {
        self.counter("events_read", "Events that this node sent to readers", [([], events)])
    }

    pub(super) fn forgeries(&mut self, tally: &Tally) {
        self.counter("forgeries", "Events, digests and claims with a wrong signature that other regions sent to this node", [([], tally.forgeries())])
    }
    pub(super) fn forked(&mut self, of: impl IntoIterator<Item = (String, bool)>) {
        self.gauge("forked", "1 if another region holds other events of region `of` than this one does. Known to the leader", of.into_iter().map(|(of, is)| ([("of", of)], u64::from(is))))
    }
    pub(super) fn replication_lag(&mut self, to: impl IntoIterator<Item = (String, Duration)>) {
        self.gauge("replication_lag_seconds", "Age of the oldest event of this region that region `to` is not known to hold; 0 if it holds all. Known to the leader", to.into_iter().map(|(to, lag)| ([("to", to)], lag.as_secs_f64())))
    }
    pub(super) fn replication_behind(&mut self, from: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("replication_behind_events", "Events of region `from` that are known to exist, and that this region does not hold yet. Known to the leader", from.into_iter().map(|(from, events)| ([("from", from)], events)))
    }
    pub(super) fn link(&mut self, to: impl IntoIterator<Item = (String, &'static str, bool)>) {
        self.gauge("link", "1 for the state of the link to region `to`: direct, relayed through a third region, or down. Known to the leader", to.into_iter().map(|(to, state, is)| ([("to", to), ("state", state.to_owned())], u64::from(is))))
    }
    pub(super) fn link_sent(&mut self, to: impl IntoIterator<Item = (String, u64)>) {
        self.counter("link_sent_bytes", "Bytes that this node sent to region `to`, with the headers of IP and UDP", to.into_iter().map(|(to, bytes)| ([("to", to)], bytes)))
    }
    pub(super) fn link_rtt(&mut self, to: impl IntoIterator<Item = (String, Duration)>) {
        self.gauge("link_rtt_seconds", "Round trip to region `to`. Known to the leader while it is connected to that region", to.into_iter().map(|(to, rtt)| ([("to", to)], rtt.as_secs_f64())))
    }
    pub(super) fn clock_doubted(&mut self, is: bool) {
        self.gauge("clock_doubted", "1 if other nodes of the region contradict this node's clock, or if it has leapt or gone back without a witness", [([], u64::from(is))])
    }
    pub(super) fn clock_offset(&mut self, to: impl IntoIterator<Item = (String, f64)>) {
        self.gauge("clock_offset_seconds", "Time by which the clock of region `to` is ahead of this node's clock, as estimated. Known to the leader while it is connected to that region", to.into_iter().map(|(to, offset)| ([("to", to)], offset)))
    }

    pub(super) fn global_order_lag(&mut self, lag: Duration) {
        self.gauge("global_order_lag_seconds", "Age of the oldest event that has no place in the global order yet; 0 if there is none", [([], lag.as_secs_f64())])
    }
    pub(super) fn global_order_waits_for(&mut self, to: impl IntoIterator<Item = (String, bool)>) {
        self.gauge("global_order_waits_for", "1 if the global order waits for region `to`; otherwise 0", to.into_iter().map(|(to, waits)| ([("to", to)], u64::from(waits))))
    }
    pub(super) fn payloads_awaited(&mut self, from: impl IntoIterator<Item = (String, bool)>) {
        self.gauge("payloads_awaited", "1 if imports wait for resident payloads that region `from` may have; otherwise 0. Known to the leader", from.into_iter().map(|(from, waits)| ([("from", from)], u64::from(waits))))
    }
    pub(super) fn conflicts(&mut self, found: u64) {
        self.counter("conflicts", "Conflicts in the region's log. Purged ones no longer count after a restart", [([], found)])
    }
    pub(super) fn concurrent_pairs(&mut self, found: u64) {
        self.counter("concurrent_pairs", "Pairs of concurrent events in these conflicts", [([], found)])
    }

    pub(super) fn group_lag_events(&mut self, groups: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("group_lag_events", "Events that a consumer group has neither acknowledged nor parked. The \
            count stops after about 10,000 events of the log", groups.into_iter().map(|(group, events)| ([("group", group)], events)))
    }
    pub(super) fn group_lag_bytes(&mut self, groups: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("group_lag_bytes", "Size of these events", groups.into_iter().map(|(group, bytes)| ([("group", group)], bytes)))
    }
    pub(super) fn group_lag(&mut self, groups: impl IntoIterator<Item = (String, Duration)>) {
        self.gauge("group_lag_seconds", "Age of the oldest of these events", groups.into_iter().map(|(group, age)| ([("group", group)], age.as_secs_f64())))
    }
    pub(super) fn group_parked(&mut self, groups: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("group_parked_events", "Events that a consumer group has parked", groups.into_iter().map(|(group, events)| ([("group", group)], events)))
    }
    pub(super) fn group_gap(&mut self, groups: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("group_gap", "1 if retention has deleted events that a consumer group had not handled", groups.into_iter().map(|(group, has_gap)| ([("group", group)], has_gap)))
    }
    pub(super) fn group_failing(&mut self, groups: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("group_failing_events", "Events that have failed in a consumer group, and whose streams wait", groups.into_iter().map(|(group, events)| ([("group", group)], events)))
    }
    pub(super) fn workers(&mut self, workers: &[Worker]) {
        let kind = |one: &Worker| if one.kind() == WorkerKind::Webhook { "webhook" } else { "projection" };
        let labels = |one: &Worker| [("kind", kind(one).to_owned()), ("worker", one.name.clone())];
        let seconds = |ms: u64| Duration::from_millis(ms).as_secs_f64();
        let projections = || workers.iter().filter(|one| one.kind() == WorkerKind::Projection);
        self.gauge("projection_lag_seconds", "Age of the oldest event that a projection has received, and not applied", projections().map(|one| ([("worker", one.name.clone())], seconds(one.lag_ms))));
        self.gauge("projection_parked_events", "Dead letters of a projection", projections().map(|one| ([("worker", one.name.clone())], one.parked)));
        self.gauge("worker_silent_seconds", "Time since the last report of a webhook or a projection; 0 while it reports", workers.iter().map(|one| (labels(one), seconds(one.silent_ms))));
        let blocked = |one: &Worker| {
            let [kind, name] = labels(one);
            let event = one.problem.as_ref().and_then(|problem| Dot::try_from(problem.dot.clone()?).ok());
            ([kind, name, ("event", event.map(|dot| dot.to_string()).unwrap_or_default())], u64::from(one.problem.is_some()))
        };
        self.gauge("worker_blocked", "1 if a webhook or a projection reports a problem. The label `event` has the dot of the blocking event, if there is one", workers.iter().map(blocked))
    }
    pub(super) fn timers(&mut self, waiting: u64, overdue: Duration, held: Duration) {
        self.gauge("timers_held_seconds", "Age of the oldest hold on timers; 0 if they are not held", [([], held.as_secs_f64())]);
        self.gauge("timers_waiting", "Timers of all regions that have not fired yet", [([], waiting)]);
        self.gauge("timers_overdue_seconds", "Time since the earliest of these timers was due; 0 if none is due", [([], overdue.as_secs_f64())])
    }

    pub(super) fn leader(&mut self, leads: bool) {
        self.gauge("leader", "1 if this node is the leader of its region; otherwise 0", [([], u64::from(leads))])
    }
    pub(super) fn elections(&mut self, term: u64) {
        self.counter("elections", "Elections in the region since it was created, by the number of its newest term that this node knows", [([], term)])
    }
    pub(super) fn follower_behind(&mut self, to: impl IntoIterator<Item = (String, u64)>) {
        self.gauge("follower_behind_entries", "Log entries that node `to` of the region lacks. Known to the leader", to.into_iter().map(|(to, entries)| ([("to", to)], entries)))
    }

    pub(super) fn appends_throttled(&mut self, appends: u64) {
        self.counter("appends_throttled", "Appends that waited for another region because of `throttle-after`", [([], appends)])
    }
    pub(super) fn heads_bytes(&mut self, bytes: u64) {
        self.gauge("heads_bytes", "Size of the files with the heads of streams", [([], bytes)])
    }
    pub(super) fn heads_blocks_read(&mut self, blocks: u64) {
        self.counter("heads_blocks_read", "Blocks that were read from the files of heads. More `memory` makes them fewer", [([], blocks)])
    }
    pub(super) fn heads_repairs(&mut self, repairs: u64) {
        self.counter("heads_repairs", "Repairs of damaged files of heads", [([], repairs)])
    }
    pub(super) fn archive_scrub_age(&mut self, seconds: u64) {
        self.gauge("archive_scrub_age_seconds", "Time since this node last began a whole reading of the archive, also across restarts; 0 without an archive. Only leaders read it, so take the least value of a region", [([], seconds)])
    }
    pub(super) fn integrity(&mut self, age: std::time::Duration, is_damaged: bool, repairs: u64) {
        self.gauge("scrub_age_seconds", "Time since the last scrub has read all data of this node, or else since the node's start", [([], age.as_secs())]);
        self.gauge("damaged", "1 if this node has found a damaged file, and has not repaired it yet; otherwise 0", [([], u64::from(is_damaged))]);
        self.counter("segment_repairs", "Damaged segments of the log that this node has repaired while it ran", [([], repairs)])
    }
    pub(super) fn memory_limit(&mut self, bytes: u64) {
        self.gauge("memory_limit_bytes", "Memory that this node divides among its caches and queues: `memory`, or its default", [([], bytes)])
    }
    pub(super) fn admission_bytes(&mut self, held: usize) {
        self.gauge("admission_bytes", "Memory that this node holds for callers. The limit is `admission.bytes`", [([], held)])
    }
    pub(super) fn admission_refused(&mut self, refused: u64) {
        self.counter("admission_refused", "Requests and connections that were refused because callers held or queued too much", [([], refused)])
    }
    pub(super) fn access_enabled(&mut self, enabled: bool) {
        self.gauge("access_enabled", "1 if callers must log in; 0 if every caller may do everything", [([], u64::from(enabled))])
    }
    pub(super) fn access_refused(&mut self, refused: [(&str, u64); 2]) {
        self.counter("access_refused", "Calls that were refused because the caller was not logged in, or lacked a permission", refused.map(|(why, calls)| ([("why", why.to_owned())], calls)))
    }
    pub(super) fn access_time_left(&mut self, left: Option<Duration>) {
        self.gauge("access_time_left_seconds", "Time for which this node still serves users if it hears from no majority of the regions", left.map(|left| ([], left.as_secs_f64())))
    }
    pub(super) fn quotas(&mut self, all: &[Usage]) {
        self.gauge("quota_limit", "Quota of a user or a role", by_quota(all, |one| Some(one.most)));
        self.gauge("quota_used", "Part of a quota that is in use on this node. Not for rates", by_quota(all, |one| (!one.limit.is_rate()).then_some(one.used)));
        self.counter("quota_passed", "Events or bytes that this node has counted for the quota of a rate", by_quota(all, |one| one.limit.is_rate().then_some(one.used)));
        self.counter("quota_refused", "Requests that this node has refused because a quota was used up", by_quota(all, |one| Some(one.refused)))
    }
    pub(super) fn log_bytes(&mut self, bytes: u64) {
        self.gauge("log_bytes", "Size of the log on the disk of this node", [([], bytes)])
    }

    pub(super) fn deleted_bytes(&mut self, bytes: u64) {
        self.gauge("log_deleted_bytes", "Deleted events that compaction has found in the log, and has yet to free", [([], bytes)])
    }
    pub(super) fn snapshot_bytes(&mut self, bytes: u64) {
        self.gauge("log_snapshot_bytes", "Part of the log that has outlived a purge", [([], bytes)])
    }
    pub(super) fn purges(&mut self, tally: &Tally) {
        self.counter("log_purges", "Times that this node has purged its log", [([], tally.purges())]);
        self.counter("snapshots_installed", "Snapshots that have replaced the state of this node while it ran", [([], tally.snapshots_installed())])
    }
    pub(super) fn backup(&mut self, age: Duration, every: Duration) {
        self.gauge("backup_age_seconds", "Age of the newest scheduled backup, or uptime if none is known; 0 without a schedule", [([], age.as_secs_f64())]);
        self.gauge("backup_interval_seconds", "`backup.every`; 0 without a schedule", [([], every.as_secs_f64())])
    }
    pub(super) fn backup_ahead(&mut self, is_ahead: bool) {
        self.gauge("backup_ahead", "1 if the scheduled backup has entries that the log has lost. The region then accepts no appends", [([], u64::from(is_ahead))])
    }
    pub(super) fn archive(&mut self, bytes: u64, fails: bool) {
        self.gauge("archive_bytes", "Size of the archived part of the log", [([], bytes)]);
        self.gauge("archive_failing", "1 if the archive or one of its objects is unusable; otherwise 0", [([], u64::from(fails))])
    }
    pub(super) fn disk_free(&mut self, bytes: Option<u64>) {
        self.gauge("disk_free_bytes", "Free space on the disk with the data directory of this node", bytes.map(|bytes| ([], bytes)))
    }
}

/// The metrics that every process has, under the names that Prometheus gives them.
#[rustfmt::skip]
impl Page {
    pub(super) fn process_cpu(&mut self, seconds: f64) {
        self.counter("process_cpu_seconds", "CPU time that the process has used", [([], seconds)])
    }
    pub(super) fn process_memory(&mut self, bytes: u64) {
        self.gauge("process_resident_memory_bytes", "Memory that the process has in use", [([], bytes)])
    }
    pub(super) fn process_files(&mut self, open: u64) {
        self.gauge("process_open_fds", "Files and connections that the process has open", [([], open)])
    }
    pub(super) fn process_files_max(&mut self, most: u64) {
        self.gauge("process_max_fds", "Largest number of files and connections that the process may have open", [([], most)])
    }
    pub(super) fn process_start(&mut self, unix_s: f64) {
        self.gauge("process_start_time_seconds", "Time at which the process started, in Unix seconds", [([], unix_s)])
    }
}

fn by_quota(
    all: &[Usage],
    value: fn(&Usage) -> Option<u64>,
) -> impl Iterator<Item = (Labels<2>, u64)> {
    all.iter().filter_map(move |one| {
        Some(([("holder", one.holder.to_string()), ("limit", one.limit.to_string())], value(one)?))
    })
}

fn by_source(client: u64, import: u64) -> [(Labels<1>, u64); 2] {
    [([("from", "client".to_owned())], client), ([("from", "import".to_owned())], import)]
}

impl Page {
    /// Writes all metrics.
    pub(super) fn encode(self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Metric { name, meaning, kind, values } in self.metrics {
            let mut metric = encoder.encode_descriptor(name, meaning, None, kind)?;
            for (labels, value) in values {
                value(&mut metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn add<const N: usize>(
        &mut self,
        name: &'static str,
        meaning: &'static str,
        kind: MetricType,
        values: impl Iterator<Item = (Labels<N>, Value)>,
    ) {
        let shard = self.shard.map(|shard| ("shard", shard.to_string()));
        let values =
            values.map(|(labels, value)| (shard.iter().cloned().chain(labels).collect(), value));
        match self.metrics.iter_mut().find(|metric| metric.name == name) {
            Some(metric) => metric.values.extend(values),
            None => self.metrics.push(Metric { name, meaning, kind, values: values.collect() }),
        }
    }

    fn gauge<const N: usize, V: EncodeGaugeValue + 'static>(
        &mut self,
        name: &'static str,
        meaning: &'static str,
        values: impl IntoIterator<Item = (Labels<N>, V)>,
    ) {
        let write = |value: V| -> Value { Box::new(move |to| to.encode_gauge(&value)) };
        self.add(
            name,
            meaning,
            MetricType::Gauge,
            values.into_iter().map(|(labels, value)| (labels, write(value))),
        );
    }

    /// Adds a counter. Its name gets the suffix `_total`.
    fn counter<const N: usize, V: EncodeCounterValue + 'static>(
        &mut self,
        name: &'static str,
        meaning: &'static str,
        values: impl IntoIterator<Item = (Labels<N>, V)>,
    ) {
        let write = |value: V| -> Value {
            Box::new(move |to| to.encode_counter::<NoLabelSet, _, f64>(&value, None))
        };
        self.add(
            name,
            meaning,
            MetricType::Counter,
            values.into_iter().map(|(labels, value)| (labels, write(value))),
        );
    }

    fn histogram<'d, const N: usize>(
        &mut self,
        name: &'static str,
        meaning: &'static str,
        values: impl IntoIterator<Item = (Labels<N>, &'d Durations)>,
    ) {
        let write = |durations: &Durations| -> Value {
            let seconds =
                |bound: Option<Duration>| bound.map_or(f64::INFINITY, |at| at.as_secs_f64());
            let buckets = durations.buckets().map(|(bound, count)| (seconds(bound), count));
            let buckets: Vec<_> = buckets.collect();
            // Not read again: more durations may have been counted since.
            let count = buckets.iter().map(|(_, count)| count).sum();
            let sum = durations.sum().as_secs_f64();
            Box::new(move |to| to.encode_histogram::<NoLabelSet>(sum, count, &buckets, None))
        };
        self.add(
            name,
            meaning,
            MetricType::Histogram,
            values.into_iter().map(|(labels, value)| (labels, write(value))),
        );
    }
}

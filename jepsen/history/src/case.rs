//! Evidence with the indexes that the checks need, built once.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anabranch_client::{Dot, EventId, Origin};
use anabranch_core::ShardId;
use anabranch_core::shard::shard_of;

use crate::defined::{self, Declared};
use crate::evidence::{Evidence, RegionRead, Seen};
use crate::op::{Ack, Op};
use crate::oracle::Oracle;
use crate::reports::Reports;

/// Events that must precede an event. For each origin, by its index in [`Case::origins`]: the number of the
/// last such event.
pub type Causes = Rc<[u64]>;

/// Regional order of one shard of a region, with its indexes.
#[derive(Debug)]
pub struct Log<'a> {
    /// Name for messages. It says so if the log was read before the region was lost.
    pub name: String,
    /// Name of the region.
    pub region: &'a str,
    /// Shard of the events.
    pub shard: ShardId,
    /// Events that were read in all shards.
    pub read: &'a RegionRead,
    /// Origin that the region writes under.
    pub own: Option<&'a Origin>,
    /// True if the region was lost later.
    pub lost: bool,
    events: &'a [Seen],
    streams: BTreeMap<&'a str, Vec<usize>>,
    places: BTreeMap<&'a Dot, usize>,
}

impl<'a> Log<'a> {
    fn new(
        evidence: &Evidence,
        region: &'a str,
        read: &'a RegionRead,
        shard: ShardId,
        lost: bool,
    ) -> Self {
        let events = read.shard(shard);
        // If the origin is not known, it is the last one that has the region's name, unless the region has had two.
        let has_had_two = read.own.is_some() && evidence.expectations.forgetful().contains(region);
        let mut backwards = events.iter().rev().map(|seen| &seen.dot.origin);
        let found = || backwards.find(|origin| origin.region.as_str() == region && !has_had_two);
        let name = if lost { format!("{region}, before it was lost,") } else { region.to_owned() };
        let mut log = Self {
            name,
            region,
            shard,
            read,
            own: read.own.as_ref().filter(|own| own.shard == shard).or_else(found),
            lost,
            events,
            streams: BTreeMap::new(),
            places: BTreeMap::new(),
        };
        for (at, seen) in events.iter().enumerate() {
            log.streams.entry(&seen.stream).or_default().push(at);
            log.places.entry(&seen.dot).or_insert(at);
        }
        log
    }
    /// Returns the events in regional order.
    pub fn events(&self) -> &'a [Seen] {
        self.events
    }
    /// Returns the index of an event in the regional order.
    pub fn place(&self, dot: &Dot) -> Option<usize> {
        self.places.get(dot).copied()
    }
    /// Returns the event with this identity.
    pub fn seen(&self, dot: &Dot) -> Option<&'a Seen> {
        self.place(dot).map(|at| &self.events[at])
    }
    /// Returns the indexes of a stream's events, in order.
    pub fn stream(&self, stream: &str) -> &[usize] {
        self.streams.get(stream).map_or(&[], Vec::as_slice)
    }
    /// Counts the events of a stream among the first `before` events of the regional order.
    pub fn revision_before(&self, stream: &str, before: usize) -> u64 {
        self.stream(stream).partition_point(|at| *at < before) as u64
    }
}

/// Evidence with its indexes.
#[derive(Debug)]
pub struct Case<'a> {
    /// Evidence that the indexes are built from.
    pub evidence: &'a Evidence,
    /// Facts about the events that readers may miss.
    pub oracle: Oracle<'a>,
    /// Regional orders of all shards: those of all regions at the end, and those of lost regions before the loss.
    pub logs: Vec<Log<'a>>,
    /// All origins that appear in any region, sorted.
    pub origins: Vec<&'a Origin>,
    shards: u16,
    asked: BTreeMap<EventId, (usize, u32)>,
    seen: BTreeMap<&'a Dot, &'a Seen>,
    causes: BTreeMap<&'a Dot, Causes>,
}

impl<'a> Case<'a> {
    /// Builds the indexes of a run without reports.
    pub fn new(evidence: &'a Evidence) -> Self {
        Self::with_oracle(evidence, Oracle::default())
    }

    /// Builds the indexes of a run with reports.
    pub fn with_reports(evidence: &'a Evidence, reports: &'a Reports) -> Self {
        Self::with_oracle(evidence, Oracle::new(reports))
    }

    fn with_oracle(evidence: &'a Evidence, oracle: Oracle<'a>) -> Self {
        let mut asked = BTreeMap::new();
        for (op, of) in evidence.history.ops.iter().enumerate() {
            for (nth, event) in (0..).zip(&of.events) {
                asked.entry(event.id).or_insert((op, nth));
            }
        }
        let shards = count_shards(evidence);
        let mut logs = Vec::new();
        for (reads, lost) in [(&evidence.regions, false), (&evidence.before_loss, true)] {
            for (region, read) in reads {
                logs.extend(
                    (0..shards).map(|shard| Log::new(evidence, region, read, ShardId(shard), lost)),
                );
            }
        }
        let mut seen = BTreeMap::new();
        for event in logs.iter().flat_map(|log| log.events()) {
            seen.entry(&event.dot).or_insert(event);
        }
        let origins: BTreeSet<&Origin> =
            seen.keys().map(|dot| &dot.origin).chain(oracle.origins()).collect();
        let origins: Vec<&Origin> = origins.into_iter().collect();
        let mut causes = BTreeMap::new();
        for log in &logs {
            find_causes(log, &origins, &mut causes);
        }
        Self { evidence, oracle, logs, origins, shards, asked, seen, causes }
    }

    /// Returns the index of the operation that asked for an event, and the event's number in that operation.
    pub fn asked(&self, id: EventId) -> Option<(usize, u32)> {
        self.asked.get(&id).copied()
    }
    /// Returns the operation with this index.
    pub fn op(&self, op: usize) -> &'a Op {
        &self.evidence.history.ops[op]
    }
    /// Returns all operations with their indexes.
    pub fn ops(&self) -> impl Iterator<Item = (usize, &'a Op)> {
        self.evidence.history.ops.iter().enumerate()
    }
    /// Returns the acknowledged operations.
    pub fn acknowledged(&self) -> impl Iterator<Item = (usize, &'a Op, &'a Ack)> {
        self.ops().filter_map(|(at, op)| op.ack().map(|ack| (at, op, ack)))
    }
    /// Returns an event as one of the regions shows it.
    pub fn seen(&self, dot: &Dot) -> Option<&'a Seen> {
        self.seen.get(dot).copied()
    }
    /// Returns true if a region that forgot its log may have given this number to a second event.
    ///
    /// That is the case if the event that now has the number fails `what_it_was`. It is also possible if no
    /// region shows the number: the forgetful region may have gone down for good before anyone read it.
    pub fn is_given_again(&self, dot: &Dot, what_it_was: impl FnOnce(&Seen) -> bool) -> bool {
        self.evidence.expectations.forgetful().contains(dot.origin.region.as_str())
            && self.seen(dot).is_none_or(|seen| !what_it_was(seen))
    }
    /// Returns the operation that asked for an event, if any region shows the event.
    pub fn op_of(&self, dot: &Dot) -> Option<usize> {
        self.asked(self.seen(dot)?.id).map(|(op, _)| op)
    }
    /// Returns the shard of a stream.
    pub fn shard_of(&self, stream: &str) -> ShardId {
        shard_of(stream, self.shards)
    }
    /// Returns the definitions of a category that are in force in a region. The first shard decides. Returns `None` if
    /// the others differ, and their repair waits for a lost region.
    pub fn declared(&self, read: &RegionRead, category: &str) -> Option<Vec<Declared>> {
        let of = |shard| Declared::in_force(category, read.shard(ShardId(shard)).iter());
        let first = of(0);
        let is_settled = self.evidence.expectations.hold_back().is_empty()
            || (1..self.shards).all(|shard| of(shard) == first);
        let stream = format!("$definition-{category}");
        if !read.regional.iter().any(|seen| seen.stream == stream && self.is_adopted(read, seen)) {
            return is_settled.then_some(first);
        }
        // The other shards add versions and fields, but replace only those statements of the first one that it has not changed.
        let mut all = Declared::in_force(category, read.regional.iter());
        let history = Declared::all(category, read.regional.iter());
        all.sort_by_key(|one| {
            (one.changes_home(&history), first.iter().rposition(|own| own == one))
        });
        all.dedup();
        is_settled.then_some(all)
    }
    /// Returns true for a definition that the first shard took from another one, after its original was lost with a region.
    pub fn is_adopted(&self, read: &RegionRead, seen: &Seen) -> bool {
        let first = read.shard(ShardId(0));
        let is_orphan =
            |copy: &Seen| copy.stream == seen.stream && first.iter().all(|own| own.id != copy.id);
        seen.dot.origin.shard == ShardId(0)
            && seen.kind == defined::KIND
            && seen.id == EventId::of_dot(&seen.dot)
            && !self.evidence.expectations.forgetful().is_empty()
            && read.regional[first.len()..].iter().any(is_orphan)
    }
    /// Returns the regional order of a region's shard as it is at the end.
    pub fn log(&self, region: &str, shard: ShardId) -> Option<&Log<'a>> {
        self.last_logs_of(shard).find(|log| log.region == region)
    }
    /// Returns the regional orders of one shard that were read at the end.
    pub fn last_logs_of(&self, shard: ShardId) -> impl Iterator<Item = &Log<'a>> {
        self.last_logs().filter(move |log| log.shard == shard)
    }
    /// Returns the regional orders that were read at the end.
    pub fn last_logs(&self) -> impl Iterator<Item = &Log<'a>> {
        self.logs.iter().filter(|log| !log.lost)
    }
    /// Returns the index of an origin in [`origins`](Self::origins).
    pub fn origin(&self, origin: &Origin) -> Option<usize> {
        self.origins.binary_search(&origin).ok()
    }
    /// Returns the events that must precede an event. Returns `None` if the log that the event was written to
    /// could not be read.
    pub fn causes(&self, dot: &Dot) -> Option<&Causes> {
        self.causes.get(dot)
    }
    /// Returns true if the region that wrote `later` held `earlier` at that time.
    pub fn knew(&self, later: &Dot, earlier: &Dot) -> bool {
        let at = self.origin(&earlier.origin);
        let known = self.causes(later).zip(at).map(|(causes, at)| causes[at]);
        known.is_some_and(|known| known >= earlier.seq.0)
    }
}

/// Returns the number of shards, by the last one that has shown or acknowledged an event.
fn count_shards(evidence: &Evidence) -> u16 {
    let shown = evidence.regions.values().filter_map(|read| Some(&read.regional.last()?.dot));
    let acknowledged = evidence.history.ops.iter().filter_map(|op| Some(&op.ack()?.first));
    shown.chain(acknowledged).map(|dot| dot.origin.shard.0 + 1).max().unwrap_or(1)
}

/// Finds the context of each event. It is everything that precedes the event in the log of the region that
/// wrote it. Only in that log is the order of events the order in which they were sequenced.
fn find_causes<'a>(log: &Log<'a>, origins: &[&Origin], causes: &mut BTreeMap<&'a Dot, Causes>) {
    let mut held = vec![0; origins.len()];
    let mut shared: Option<Causes> = None;
    for seen in log.events() {
        let at = origins.binary_search(&&seen.dot.origin).expect("every origin is listed");
        if Some(&seen.dot.origin) == log.own {
            let before = shared.get_or_insert_with(|| {
                // The context includes the earlier events of the same origin by their numbers. They are left
                // out here, so that consecutive events of one origin can share one context.
                let mut others: Vec<u64> = held.clone();
                others[at] = 0;
                others.into()
            });
            causes.entry(&seen.dot).or_insert_with(|| before.clone());
        } else {
            held[at] = seen.dot.seq.0.max(held[at]);
            shared = None;
        }
    }
}

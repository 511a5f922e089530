//! Observes every node during the run, from outside of simulated time.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::atlas::access::Access;
use anabranch_core::purge::Garbage;
use anabranch_core::region::Region;
use anabranch_core::{Context, EventView, Stamp, subject};
use anabranch_history::Ledger;
use anabranch_history::checks::deletion::Stored;
use anabranch_history::observation::Observation;
use anabranch_server::keys::{Plain, plain};
use anabranch_server::node::Node;
use anabranch_server::shard::ShardState;
use anabranch_workload::stored;
use bytes::Bytes;

use crate::cluster::{Cluster, NodeAt, region_name};

/// Records the current status of every running node.
pub fn all(cluster: &Cluster, ledger: &Ledger) {
    for seat in cluster.seats() {
        let life = seat.lives();
        if let Some(Some(seen)) = seat.with(|node| look(node, seat.at, life)) {
            ledger.observe(Observation { at: cluster.elapsed(), ..seen });
        }
    }
}

fn look(node: &Node, NodeAt(region, number): NodeAt, life: u32) -> Option<Observation> {
    let shard = node.shards().values().next()?;
    let state = shard.state();
    let order = state.order();
    let finality = state.finality();
    let (frontier, position, watermark) =
        state.region(|region| (region.frontier().clone(), region.position(), region.watermark()));
    Some(Observation {
        at: std::time::Duration::ZERO,
        region: region_name(region),
        node: number as u32,
        life,
        frontier,
        position,
        watermark: Some(watermark),
        global_position: order.position,
        global_chain: Some(Bytes::copy_from_slice(&order.chain.0)),
        blocked_by: finality.blocked_by.iter().map(ToString::to_string).collect(),
    })
}

/// Returns the number of events on all running nodes together.
pub fn events(cluster: &Cluster) -> u64 {
    of_each(cluster, Region::position).values().sum()
}

/// Returns the greatest stamp on all running nodes.
pub fn last_stamp(cluster: &Cluster) -> Stamp {
    of_each(cluster, Region::last_stamp).into_values().max().unwrap_or_default()
}

/// Returns true if a node runs, and its log knows no region but its own.
pub fn knows_only_itself(cluster: &Cluster, at: NodeAt) -> bool {
    let is_alone = |region: &Region| region.membership().statuses().count() == 1;
    of_each(cluster, is_alone).get(&at.to_string()) == Some(&true)
}

/// Returns true if a leader enforces no retention yet, because a region has not answered since its start.
pub fn awaits_a_region(cluster: &Cluster) -> bool {
    let awaits = |node: &Node| {
        let mut led = node.shards().values().filter(|it| it.raft().leadership().borrow().ready);
        led.any(|shard| !shard.awaited_since_start().is_empty())
    };
    cluster.seats().any(|seat| seat.with(awaits) == Some(true))
}

/// Returns the events that each running region holds, in all its shards.
pub fn frontiers(cluster: &Cluster) -> BTreeMap<usize, Context> {
    let mut frontiers: BTreeMap<usize, Context> = BTreeMap::new();
    for seat in cluster.seats() {
        seat.with(|node| {
            let held = frontiers.entry(seat.at.0).or_default();
            node.shards().values().for_each(|shard| held.merge(&shard.state().frontier()));
        });
    }
    frontiers
}

/// Returns the events that are final in their own shards, for each running node with several shards.
pub fn final_in_shards(cluster: &Cluster) -> BTreeMap<String, Context> {
    let cut = |node: &Node| {
        let mut cut = Context::new();
        node.shards().values().for_each(|shard| cut.merge(&shard.state().order().cut));
        (node.shards().len() > 1).then_some(cut)
    };
    cluster.seats().filter_map(|seat| Some((seat.at.to_string(), seat.with(cut)??))).collect()
}

/// Returns the default homes that the running nodes of a region know, in any shard.
pub fn default_homes(cluster: &Cluster, region: &str) -> BTreeSet<String> {
    let home = |state: &Region| Some(state.homes().of_category("*")?.home.region.to_string());
    let homes = |node: &Node| {
        Vec::from_iter(node.shards().values().filter_map(|shard| shard.state().region(home)))
    };
    let seats = cluster.seats().filter(|seat| region_name(seat.at.0) == region);
    seats.filter_map(|seat| seat.with(homes)).flatten().collect()
}

/// Returns the users and roles of each running node.
pub fn access(cluster: &Cluster) -> BTreeMap<String, Access> {
    of_each(cluster, |region| region.access().clone())
}

fn of_each<T>(cluster: &Cluster, look: impl Fn(&Region) -> T) -> BTreeMap<String, T> {
    let of_node = |node: &Node| Some(node.shards().values().next()?.state().region(&look));
    cluster.seats().filter_map(|seat| Some((seat.at.to_string(), seat.with(of_node)??))).collect()
}

/// Returns the logs of the `wanted` nodes, with deleted events. Leaves out a log with a flipped bit.
pub fn logs(cluster: &Cluster, wanted: impl Fn(&str) -> bool) -> BTreeMap<String, Vec<Stored>> {
    let seats = cluster.seats().filter(|seat| wanted(&seat.at.to_string()));
    seats.filter_map(|seat| Some((seat.at.to_string(), seat.with(log)??))).collect()
}

/// Panics unless the node can decrypt the event, its payload is withheld, or its subject is rightly forgotten.
fn check_key(state: &ShardState, event: &EventView) {
    let Some((_, name)) =
        event.metadata().into_iter().find(|(key, _)| key.as_str() == subject::SUBJECT)
    else {
        return;
    };
    let is_forgotten =
        state.region(|region| region.stream(&[subject::STREAM_PREFIX, &name].concat()).is_some());
    match plain(state.keys(), event) {
        Ok(Plain::Decrypted(_)) if !is_forgotten => {}
        Ok(Plain::Withheld(_)) => {}
        // The stub of a prepare keeps its metadata.
        Ok(Plain::AsStored) if event.is_stub() => {}
        // A grave can outlive the region whose event made it.
        Ok(Plain::Forgotten) if name.as_str() != "kept" => {}
        found => panic!("subject {name:?}, forgotten: {is_forgotten}, gives {found:?}"),
    }
}

/// Returns the logs of all shards, one after the other.
fn log(node: &Node) -> Option<Vec<Stored>> {
    let mut log = Vec::new();
    for state in node.shards().values().map(|shard| shard.state()) {
        let (garbage, end) = state.region(|region| (Garbage::of(region), region.position()));
        let events = stored::read(state.store(), &garbage, end).ok()?;
        events.iter().for_each(|one| check_key(state, &one.event));
        log.extend(events);
    }
    Some(log)
}

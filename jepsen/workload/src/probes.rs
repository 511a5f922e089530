//! Last reads of every node: everything, and then from old cursors and from any position, revision and time.

use anabranch_client::{Client, Cursor, Event, Filter, From, Order, Read};
use anabranch_core::event::category;
use anabranch_history::checks::purging::{Probe, Readings, Shown};
use anabranch_history::evidence::Part;
use anyhow::Context;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::sites::Sites;

/// Number of probes of each node.
const PROBES: usize = 40;

/// Reads the nodes of these regions, one after the other. Some probes begin at one of the `cursors`.
pub async fn read_nodes(
    sites: &dyn Sites,
    regions: &[usize],
    cursors: &[Cursor],
    random: &mut SmallRng,
) -> Readings {
    let mut readings = Readings::default();
    for (region, number) in sites.all_nodes().into_iter().filter(|at| regions.contains(&at.0)) {
        let node = sites.node_name(region, number);
        let read = read_node(&sites.node_client(region, number), cursors, random).await;
        let region = sites.regions()[region].clone();
        match read {
            Ok(shown) => readings.nodes.push(Shown { node, region, ..shown }),
            Err(error) => readings.errors.push(format!("{node}: {error:#}")),
        }
    }
    readings
}

/// Returns a read of one part of the log.
pub fn read_part(client: &Client, part: &Part) -> Read {
    let read = match part {
        Part::All => client.read_all(),
        Part::Stream(name) => client.read_stream(name),
        Part::Category(name) => client.read_category(name),
        Part::Prefix(start) => client.read_all().filter(Filter::new().stream_prefixes([start])),
    };
    read.with_copies()
}

async fn read_node(
    client: &Client,
    cursors: &[Cursor],
    random: &mut SmallRng,
) -> anyhow::Result<Shown> {
    let regional =
        client.read_all().with_copies().collect().await.context("read the regional order")?;
    let global = client.read_all().with_copies().order(Order::Global).with_conflicts();
    let global = global.collect().await.context("read the global order")?;
    let mut shown = Shown { regional, global, ..Shown::default() };
    for _ in 0..PROBES {
        let Some(probe) = draw(&shown.global, cursors, random) else { continue };
        let read = read_part(client, &probe.part).order(probe.order);
        let read = if probe.is_backwards { read.backwards() } else { read };
        let read = read.from(probe.from.clone()).limit(probe.limit as u64);
        let answer = read.collect().await.with_context(|| format!("read {probe:?}"))?;
        shown.probes.push((probe, answer));
    }
    Ok(shown)
}

fn draw(global: &[Event], cursors: &[Cursor], random: &mut SmallRng) -> Option<Probe> {
    let event = global.choose(random)?;
    let stream = Part::Stream(event.stream.clone());
    let mut part = match random.random_range(0..4) {
        0 => stream.clone(),
        1 => Part::Category(category(&event.stream).to_owned()),
        2 => Part::Prefix(event.stream.chars().take(2).collect()),
        _ => Part::All,
    };
    let mut order = if random.random() { Order::Global } else { Order::Regional };
    let from = match random.random_range(0..8) {
        0..3 => {
            // Each shard counts its own regional positions.
            if global.iter().any(|other| other.dot.origin.shard != event.dot.origin.shard) {
                order = Order::Global;
            }
            From::Position(random.random_range(0..=event.global_position()?))
        }
        3..5 => {
            (part, order) = (stream, Order::Regional);
            From::Revision(random.random_range(0..=event.revision))
        }
        5 => From::Time(event.unix_ms() - random.random_range(0..3) * 150),
        _ => {
            let cursor = cursors.choose(random)?;
            order = cursor.order;
            From::Cursor(cursor.clone().unscoped())
        }
    };
    let is_backwards = matches!(from, From::Position(_) | From::Revision(_)) && random.random();
    Some(Probe { part, order, from, is_backwards, limit: random.random_range(1..40) })
}

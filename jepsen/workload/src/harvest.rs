//! Status that nodes report during the run. After the faults: waits until the regions agree, then reads
//! everything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::wire::StatusResponse;
use anabranch_client::{
    Client, Context as Frontier, Filter, FoundConflict, From, Order, Origin, Read, ReadError, Run,
    Stamp,
};
use anabranch_core::event::category;
use anabranch_core::{Incarnation, RegionName, ShardId};
use anabranch_history::checks::baskets::SHOPPED;
use anabranch_history::defined::CATEGORIES;
use anabranch_history::evidence::{
    Blame, Listed, ListedConflict, ListedRun, Part, Print, RegionRead, Seen, Selection, Served,
    ServedAggregate,
};
use anabranch_history::ledger::Ledger;
use anabranch_history::observation::Observation;
use anyhow::Context;
use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, timeout};

use crate::dice;
use crate::sites::{Sites, Wanted};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Longest wait for the status of a node.
const STATUS_WAIT: Duration = Duration::from_millis(700);
/// Number of streams of a region that are read separately at the end. In addition, half as many categories
/// and prefixes are read.
const STREAMS_SELECTED: usize = 8;
/// Longest wait for the fingerprint of a node.
const PRINT_WAIT: Duration = Duration::from_secs(20);

/// Node, with a client that asks only this node.
struct Node {
    name: String,
    region: String,
    number: usize,
    client: Client,
}

/// Nodes of some regions. They are asked one after the other.
pub struct Nodes {
    nodes: Vec<Node>,
}

/// Progress of a node. All nodes must come to have the same.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Progress {
    frontier: Frontier,
    position: u64,
    global_position: u64,
}

/// Numbers that all nodes agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Agreed {
    /// Number of events that all nodes hold.
    pub events: u64,
    /// Number of events that are final on all nodes.
    pub global: u64,
}

impl Nodes {
    /// Returns the nodes of these regions, by their numbers.
    pub fn of(sites: &dyn Sites, regions: &[usize]) -> Self {
        let all = sites.all_nodes().into_iter().filter(|(region, _)| regions.contains(region));
        let node = |(region, number): (usize, usize)| Node {
            name: sites.node_name(region, number),
            region: sites.regions()[region].clone(),
            number,
            client: sites.node_client(region, number),
        };
        Self { nodes: all.map(node).collect() }
    }
    /// Returns all nodes.
    pub fn all(sites: &dyn Sites) -> Self {
        Self::of(sites, &every(sites))
    }

    /// Asks every node for its status and records the answers.
    ///
    /// `life` returns how often a node was restarted, given its region and number. With `chains`, also asks
    /// for the hash of the global order, which takes the node some time. Nodes that do not answer are
    /// skipped.
    pub async fn observe(&self, ledger: &Ledger, life: impl Fn(&str, usize) -> u32, chains: bool) {
        for node in &self.nodes {
            // If the node was restarted meanwhile, it is unknown which life the answer belongs to.
            let before = life(&node.region, node.number);
            if let Some(observation) = node.observe(ledger, before, chains).await
                && life(&node.region, node.number) == before
            {
                ledger.observe(observation);
            }
        }
    }

    /// Waits until all nodes hold the same events, in two rounds of questions. With `all_final`, also waits
    /// until all of these events are final on all nodes.
    ///
    /// # Errors
    /// The status of every node, if they still differ after `within`.
    pub async fn converge(&self, all_final: bool, within: Duration) -> Result<Agreed, Vec<String>> {
        let deadline = Instant::now() + within;
        let mut before = None;
        loop {
            let progress = self.progress().await;
            match agreed(&progress, all_final) {
                Some(now) if before == Some(now) => return Ok(now),
                _ if Instant::now() >= deadline => {
                    return Err(progress.iter().map(in_words).collect());
                }
                now => before = now,
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Asks every node how far its global order has come and which regions it waits for.
    ///
    /// Repeats this until all answers are right while the regions `hold_back` hold the order back, or until
    /// `within` has passed. Nodes that do not answer are skipped.
    pub async fn blames(
        &self,
        hold_back: &BTreeSet<String>,
        within: Duration,
    ) -> BTreeMap<String, Blame> {
        let deadline = Instant::now() + within;
        loop {
            let mut blames = BTreeMap::new();
            for node in &self.nodes {
                if let Some(status) = node.status().await {
                    let blame = Blame {
                        events: status.position,
                        ordered: status.global_position,
                        blocked_by: status.blocked_by.into_iter().collect(),
                    };
                    blames.insert(node.name.clone(), blame);
                }
            }
            if blames.values().all(|blame| blame.is_just(hold_back)) || Instant::now() >= deadline {
                return blames;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Asks every node for its fingerprint.
    ///
    /// # Errors
    /// If a node does not answer.
    pub async fn prints(&self) -> anyhow::Result<BTreeMap<String, Print>> {
        let mut prints = BTreeMap::new();
        for Node { name, client, .. } in &self.nodes {
            let asking = || format!("ask {name} for its fingerprint");
            let wire = timeout(PRINT_WAIT, client.fingerprint(&[])).await.with_context(asking)?;
            prints.insert(name.clone(), wire.with_context(asking)?.try_into()?);
        }
        Ok(prints)
    }

    /// Asks every node for all aggregates that definers and shoppers have defined.
    ///
    /// # Errors
    /// If a node does not answer.
    pub async fn served(&self) -> anyhow::Result<Vec<Served>> {
        let mut served = Vec::new();
        for Node { name, region, client, .. } in &self.nodes {
            for category in CATEGORIES.into_iter().chain(SHOPPED) {
                let asking = || format!("ask {name} for its aggregates of {category}");
                let asked = timeout(PRINT_WAIT, aggregates(client, category));
                let aggregates = asked.await.with_context(asking)?.with_context(asking)?;
                let node = name.clone();
                let region = region.clone();
                served.push(Served { node, region, category: category.to_owned(), aggregates });
            }
        }
        Ok(served)
    }

    /// Asks every node for all conflicts, in both orders.
    ///
    /// # Errors
    /// If a node does not answer.
    pub async fn listed(&self) -> anyhow::Result<Vec<Listed>> {
        let mut listed = Vec::new();
        for Node { name, region, client, .. } in &self.nodes {
            for order in [Order::Regional, Order::Global] {
                let asking = || format!("ask {name} for its conflicts");
                let asked = timeout(PRINT_WAIT, conflicts(client, order));
                let all = asked.await.with_context(asking)?.with_context(asking)?;
                let conflicts = all.iter().filter(|one| !one.is_breach()).map(as_listed).collect();
                let breaches = all.iter().filter(|one| one.is_breach()).map(as_listed).collect();
                let node = name.clone();
                let region = region.clone();
                listed.push(Listed { node, region, order, conflicts, breaches });
            }
        }
        Ok(listed)
    }

    async fn progress(&self) -> Vec<(String, Option<Progress>)> {
        let mut all = Vec::new();
        for node in &self.nodes {
            let progress = node.status().await.and_then(|status| {
                Some(Progress {
                    frontier: status.frontier?.try_into().ok()?,
                    position: status.position,
                    global_position: status.global_position,
                })
            });
            all.push((node.name.clone(), progress));
        }
        all
    }
}

impl Node {
    async fn status(&self) -> Option<StatusResponse> {
        timeout(STATUS_WAIT, self.client.status()).await.ok()?.ok()
    }

    async fn observe(&self, ledger: &Ledger, life: u32, chains: bool) -> Option<Observation> {
        let status = self.status().await?;
        let watermark = status.regions.iter().map(|region| Stamp(region.watermark)).min();
        let mut observation = Observation {
            at: ledger.now(),
            region: self.region.clone(),
            node: self.number as u32,
            life,
            frontier: status.frontier?.try_into().ok()?,
            position: status.position,
            watermark,
            global_position: status.global_position,
            global_chain: None,
            blocked_by: status.blocked_by,
        };
        if chains {
            let print = timeout(STATUS_WAIT, self.client.fingerprint(&[])).await.ok()?.ok()?;
            // All of these values belong to one moment, which is later than that of the status.
            observation.at = ledger.now();
            observation.frontier = print.frontier?.try_into().ok()?;
            observation.position = print.events;
            observation.global_position = print.global_position;
            observation.global_chain = Some(print.global_chain);
        }
        Some(observation)
    }
}

/// Returns all conflicts in one order.
async fn conflicts(client: &Client, order: Order) -> anyhow::Result<Vec<FoundConflict>> {
    let mut asking = client.conflicts().order(order).limit(1000);
    let mut all = Vec::new();
    loop {
        let page = asking.page().await?;
        all.extend(page.conflicts);
        if !page.more {
            return Ok(all);
        }
        asking = asking.after(page.cursor);
    }
}

fn as_listed(found: &FoundConflict) -> ListedConflict {
    let run = |run: &Run| ListedRun { first: run.oldest(), last: run.last.0, events: run.events };
    ListedConflict {
        id: found.id.to_string(),
        position: found.position,
        events: run(&found.events),
        against: found.against.iter().map(run).collect(),
        stream: found.stream.clone(),
    }
}

/// Returns all aggregates of a category, or `None` if the category has no definition.
async fn aggregates(
    client: &Client,
    category: &str,
) -> Result<Option<Vec<ServedAggregate>>, ReadError> {
    let mut all = client.query(category).all();
    let mut aggregates = Vec::new();
    while let Some(aggregate) = all.next().await {
        let aggregate = match aggregate {
            Err(ReadError::NoDefinition { .. }) => return Ok(None),
            aggregate => aggregate?,
        };
        let value = serde_json::Value::Object(aggregate.value).to_string();
        let stream = aggregate.stream;
        let version = aggregate.version;
        aggregates.push(ServedAggregate { stream, version, value });
    }
    Ok(Some(aggregates))
}

fn in_words((name, progress): &(String, Option<Progress>)) -> String {
    match progress {
        None => format!("{name} does not answer"),
        Some(Progress { frontier, position, global_position }) => {
            format!(
                "{name} holds {position} events, {global_position} of them final, up to {frontier}"
            )
        }
    }
}

fn agreed(nodes: &[(String, Option<Progress>)], all_final: bool) -> Option<Agreed> {
    let first = nodes.first()?.1.as_ref()?;
    let same = nodes.iter().all(|(_, progress)| progress.as_ref() == Some(first));
    let finished = !all_final || first.position == first.global_position;
    let agreed = Agreed { events: first.position, global: first.global_position };
    (same && finished && agreed.events > 0).then_some(agreed)
}

/// Returns the numbers of all regions.
fn every(sites: &dyn Sites) -> Vec<usize> {
    (0..sites.regions().len()).collect()
}

/// Waits until each of these regions has acknowledged an append that was sent at `since` or later, by the
/// ledger's clock. Writers must be running.
///
/// Returns for each region the time from `since` to the acknowledgement, or `None` if there was none before
/// `within` had passed.
pub async fn served(
    sites: &dyn Sites,
    regions: &[usize],
    ledger: &Ledger,
    since: Duration,
    within: Duration,
) -> BTreeMap<String, Option<Duration>> {
    loop {
        let names = regions.iter().map(|region| &sites.regions()[*region]);
        let served = names.map(|name| {
            let at = ledger.served(name, since);
            (name.clone(), at.map(|at| at.saturating_sub(since)))
        });
        let served: BTreeMap<String, Option<Duration>> = served.collect();
        if served.values().all(Option::is_some) || ledger.now() >= since + within {
            return served;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Reads these regions in both orders. `seed` determines the readers' random choices.
///
/// # Errors
/// If a region cannot be read.
pub async fn read(
    sites: &dyn Sites,
    regions: &[usize],
    seed: u64,
) -> anyhow::Result<BTreeMap<String, RegionRead>> {
    let mut reads = BTreeMap::new();
    for home in regions.iter().copied() {
        let name = &sites.regions()[home];
        let seed = seed.wrapping_add(home as u64);
        let client = sites.client(Wanted { home, roams: false, seed });
        let reading = || format!("read all events of {name}");
        let mut read = RegionRead {
            own: own(&client).await.with_context(reading)?,
            regional: events(whole(&client, Order::Regional)).await.with_context(reading)?,
            global: events(whole(&client, Order::Global)).await.with_context(reading)?,
        };
        read.regional.sort_by_key(|seen| seen.dot.origin.shard);
        reads.insert(name.clone(), read);
    }
    Ok(reads)
}

/// Returns the origin that the region writes under.
async fn own(client: &Client) -> anyhow::Result<Option<Origin>> {
    let status = client.status().await?;
    let Ok(incarnation) = <[u8; 16]>::try_from(&status.incarnation[..]) else { return Ok(None) };
    Ok(Some(Origin {
        region: RegionName::new(&status.region)?,
        incarnation: Incarnation(u128::from_be_bytes(incarnation)),
        shard: ShardId(status.shard as u16),
    }))
}

fn whole(client: &Client, order: Order) -> Read {
    client.read_all().with_copies().order(order)
}

async fn events(read: Read) -> anyhow::Result<Vec<Seen>> {
    let mut events = read.events();
    let mut all = Vec::new();
    while let Some(event) = events.next().await {
        all.push(event?.into());
    }
    Ok(all)
}

/// Reads some parts of each region separately, to compare them with `reads`. `seed` determines the parts,
/// their order and their direction.
///
/// # Errors
/// If a part cannot be read.
pub async fn select(
    sites: &dyn Sites,
    reads: &BTreeMap<String, RegionRead>,
    seed: u64,
) -> anyhow::Result<Vec<Selection>> {
    let mut selections = Vec::new();
    for (home, region) in sites.regions().iter().enumerate() {
        if let Some(read) = reads.get(region) {
            selections.extend(select_in(sites, home, read, seed).await?);
        }
    }
    Ok(selections)
}

async fn select_in(
    sites: &dyn Sites,
    home: usize,
    read: &RegionRead,
    seed: u64,
) -> anyhow::Result<Vec<Selection>> {
    let region = &sites.regions()[home];
    let mut random = dice::rng(seed, "selections", home, 0);
    let client = sites.client(Wanted { home, roams: false, seed: random.random() });
    let streams: BTreeSet<&str> = read.regional.iter().map(|seen| &*seen.stream).collect();
    let streams: Vec<&str> = streams.into_iter().collect();
    let mut selections = Vec::new();
    let whole = parts(&mut random, &streams).into_iter().map(|part| (part, Vec::new(), None));
    for (part, types, page) in whole.chain(narrow_parts(&mut random, read)) {
        let order = if random.random_bool(0.6) { Order::Regional } else { Order::Global };
        let backwards = random.random_bool(0.4);
        let all = if order == Order::Global { &read.global } else { &read.regional };
        let page = page.and_then(|limit| Some((all.choose(&mut random)?.place, limit)));
        // Each shard counts its own regional positions.
        let has_shards = read.shard(ShardId(0)).len() < read.regional.len();
        let page = page.filter(|_| order == Order::Global || !has_shards);
        let filter = Filter::new().types(&types);
        let read = match &part {
            Part::All => client.read_all().filter(filter),
            Part::Stream(name) => client.read_stream(name).filter(filter),
            Part::Category(name) => client.read_category(name).filter(filter),
            Part::Prefix(start) => client.read_all().filter(filter.stream_prefixes([start])),
        };
        let mut read = if backwards { read.backwards() } else { read }.with_copies().order(order);
        if let Some((from, limit)) = page {
            read = read.from(From::Position(from)).limit(limit as u64);
        }
        let reading = || format!("read {part:?} {types:?} {page:?} of {region} in {order:?} order");
        let shown = events(read).await.with_context(reading)?;
        let (shown, places) = shown.into_iter().map(|seen| (seen.dot, seen.place)).unzip();
        let region = region.clone();
        selections.push(Selection { region, part, order, backwards, types, page, shown, places });
    }
    Ok(selections)
}

/// Chooses parts with up to two types, and mostly with the limit of a page. Rare types and categories are as likely as
/// common ones.
fn narrow_parts(
    random: &mut impl Rng,
    read: &RegionRead,
) -> Vec<(Part, Vec<String>, Option<usize>)> {
    let sorts = read.regional.iter().map(|seen| ((category(&seen.stream), &seen.kind), seen));
    let examples: Vec<&Seen> = sorts.collect::<BTreeMap<_, _>>().into_values().collect();
    let draw = |nth| {
        let two = [examples.choose(random)?, examples.choose(random)?];
        let stream = &two[0].stream;
        let part = match nth % 4 {
            0 => Part::All,
            1 => Part::Stream(stream.clone()),
            2 => Part::Category(category(stream).to_owned()),
            _ => Part::Prefix(stream.chars().take(random.random_range(1..=8)).collect()),
        };
        let types = two.iter().take(nth % 3).map(|seen| seen.kind.clone()).collect();
        Some((part, types, random.random_bool(0.7).then(|| random.random_range(1..30))))
    };
    // These are all pairs of a kind of part and a number of types, except for everything.
    (1..12_usize).filter_map(draw).collect()
}

/// Chooses parts of these streams to read.
fn parts(random: &mut impl Rng, streams: &[&str]) -> Vec<Part> {
    let some = |random: &mut _, count| -> Vec<&str> {
        streams.choose_multiple(random, count).copied().collect()
    };
    let whole = some(random, STREAMS_SELECTED).into_iter().map(|name| Part::Stream(name.into()));
    let mut parts: Vec<Part> = whole.collect();
    for (nth, name) in some(random, STREAMS_SELECTED / 2).into_iter().enumerate() {
        let start: String = name.chars().take(random.random_range(1..=6)).collect();
        parts.push(match nth % 2 {
            0 => Part::Category(category(name).to_owned()),
            _ => Part::Prefix(start),
        });
    }
    parts
}

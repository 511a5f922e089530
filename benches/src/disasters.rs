//! Kills nodes and regions, and measures what their clients notice. The table is that of benches/disasters.md.
//!
//! A writer in `eu` appends all the time, and has `us` to fall back on. A subscriber in `us` reads these events in
//! global order. The operator has no time to think: a command is typed at once, and again until it succeeds.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_client::wire::StatusResponse;
use anabranch_client::{AppendError, Client, Dot, From, Order, Refusal, Subscription, event};
use anabranch_core::RegionName;
use anabranch_harness::proxy::Links;
use anyhow::{Context as _, ensure};
use clap::Args;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::processes::{Place, Processes};
use crate::target::{Target, scratch};
use crate::writers::{self, Load};

pub(crate) const EU: usize = 0;
pub(crate) const US: usize = 1;
pub(crate) const ASIA: usize = 2;
const NODES: usize = 3;
const STREAM: &str = "probe-1";
const KIND: &str = "Probed";
const PACE: Duration = Duration::from_millis(10);
/// Time in which the clients work before the disaster.
const CALM: Duration = Duration::from_millis(300);
/// Time until the operator undoes a mistake.
const MISTAKE_LASTS: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const ASK_EVERY: Duration = Duration::from_millis(250);
pub(crate) const GIVE_UP_AFTER: Duration = Duration::from_secs(900);

/// Size of the store.
#[derive(Debug, Clone, Args)]
pub struct DisastersArgs {
    /// Number of events that the store holds before the first disaster
    #[arg(long, default_value_t = 10_000)]
    pub events: u64,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
}

/// Runs one disaster after the other on three regions of three nodes, and prints a row for each.
///
/// # Errors
/// The store does not recover, or it loses an acknowledged event although its region is still there.
pub async fn run(args: &DisastersArgs) -> anyhow::Result<()> {
    let folder = scratch(args.data.as_deref())?;
    let mut target = Target::start(3, NODES as u16, &folder.path().join("nodes"))?;
    target.ready().await?;
    let load = Load {
        batch: 1_000,
        clients: 1,
        payload: 64,
        within: Duration::MAX,
        at_most: args.events / 1_000,
    };
    writers::write(&target, load).await?;
    target.settled(0, GIVE_UP_AFTER).await?;
    println!(
        "| what happens | over after | appends paused | global order paused | acknowledged events lost |"
    );
    println!("|---|---|---|---|---|");
    lose_nodes(&mut target).await?;
    let links = target.processes()?.insert_proxies(EU, US).await?;
    cut_link(&mut target, &links).await?;
    corrupt_record(&mut target).await?;
    lose_regions(target.processes()?).await
}

async fn lose_nodes(target: &mut Target) -> anyhow::Result<()> {
    let cases = [
        ("a follower dies", EU..=EU, 1),
        ("the leader dies", EU..=EU, 0),
        ("the leaders of all regions die", EU..=ASIA, 0),
    ];
    for (what, regions, after_leader) in cases {
        let mut places = Vec::new();
        for region in regions {
            let leader = target.client(region)?.status().await?.leader as usize;
            places.push(Place { region, node: (leader + NODES - 1 + after_leader) % NODES });
        }
        let nodes = target.processes()?;
        watch(what, nodes, async |nodes| kill(nodes, &places).await).await?.none()?;
        start(nodes, &places)?;
        target.settled(0, GIVE_UP_AFTER).await?;
    }
    Ok(())
}

/// Drops all packets between the regions of the writer and the subscriber. Events then have to go through `asia`.
async fn cut_link(target: &mut Target, links: &Links) -> anyhow::Result<()> {
    target.ready().await?;
    let nodes = target.processes()?;
    await_link(nodes, "direct").await?;
    let cut = async |nodes: &mut Processes| {
        links.set_cut((EU, US), true);
        links.set_cut((US, EU), true);
        await_link(nodes, "relayed").await
    };
    watch("the link between `eu` and `us` is cut", nodes, cut).await?.none()?;
    links.heal();
    await_link(nodes, "direct").await
}

/// Waits until `eu` and `us` both report this state of their link.
async fn await_link(nodes: &Processes, link: &str) -> anyhow::Result<()> {
    for (region, other) in [(EU, "us"), (US, "eu")] {
        let is_so = |status: &StatusResponse| {
            status.regions.iter().any(|it| it.region == other && it.link == link)
        };
        until(nodes, &nodes.places(region), &format!("a {link} link"), is_so).await?;
    }
    Ok(())
}

/// Damages the log of a follower. The node starts only once it has repaired that from the others.
async fn corrupt_record(target: &mut Target) -> anyhow::Result<()> {
    let leader = target.client(EU)?.status().await?.leader as usize;
    let place = Place { region: EU, node: leader % NODES };
    let corrupt = async |nodes: &mut Processes| {
        let before = nodes.endpoints()[EU].client()?.status().await?.position;
        nodes.kill(place).await?;
        let folder = nodes.data(place)?.join("shard-0/log");
        spawn_blocking(move || flip_bit(&folder)).await??;
        nodes.start_again(place)?;
        until(nodes, &[place], "all events", |status| status.global_position >= before).await?;
        let log = fs::read_to_string(nodes.data(place)?.with_extension("log"))?;
        ensure!(log.contains("is damaged"), "the node does not name the damage: {log}");
        Ok(())
    };
    watch("a record is corrupt: its node repairs it", target.processes()?, corrupt).await?.none()
}

/// Flips a bit in the writer's first event in the newest segment. A node checks that segment when it starts.
fn flip_bit(log: &Path) -> anyhow::Result<()> {
    let files = fs::read_dir(log)?.flatten().map(|file| file.path());
    let newest = files.filter(|file| file.extension().is_some_and(|it| it == "seg")).max();
    let newest = newest.context("the log has no segment")?;
    let mut bytes = fs::read(&newest)?;
    let at = bytes.windows(KIND.len()).position(|it| it == KIND.as_bytes());
    bytes[at.context("the newest segment has no event of the writer")?] ^= 1;
    Ok(fs::write(newest, bytes)?)
}

async fn lose_regions(nodes: &mut Processes) -> anyhow::Result<()> {
    let [eu, asia] = [EU, ASIA].map(|region| nodes.places(region));
    let mistake = async |nodes: &mut Processes| {
        operate(nodes, &["suspend", "eu"]).await?;
        sleep(MISTAKE_LASTS).await;
        operate(nodes, &["resume", "eu"]).await
    };
    watch("`suspend` of the writer's region by mistake, and `resume`", nodes, mistake)
        .await?
        .none()?;
    let restart = async |nodes: &mut Processes| {
        kill(nodes, &eu).await?;
        start(nodes, &eu)
    };
    watch("all nodes of the region die, and start again", nodes, restart).await?.none()?;
    let park = async |nodes: &mut Processes| {
        kill(nodes, &asia).await?;
        operate(nodes, &["suspend", "asia"]).await
    };
    watch("another region is away: `suspend`", nodes, park).await?.none()?;
    let let_return = async |nodes: &mut Processes| {
        start(nodes, &asia)?;
        operate(nodes, &["resume", "asia"]).await
    };
    watch("it is back: `resume`", nodes, let_return).await?.none()?;
    let switch_over = async |nodes: &mut Processes| operate(nodes, &["switch-over", "eu"]).await;
    watch("clients are moved: `switch-over`", nodes, switch_over).await?.none()?;
    operate(nodes, &["promote", "eu", "--strict-checks"]).await?;
    let join = async |nodes: &mut Processes| {
        let gossip = nodes.start_guest(RegionName::new("africa")?)?.join(",");
        operate(nodes, &["join", "africa", "--gossip", &gossip]).await
    };
    watch("a region is added: `join`", nodes, join).await?.none()?;
    let seal = async |nodes: &mut Processes| {
        kill(nodes, &eu).await?;
        operate(nodes, &["remove", "eu"]).await
    };
    watch("the region is lost with all its disks: `remove`", nodes, seal).await.map(drop)
}

pub(crate) async fn kill(nodes: &mut Processes, places: &[Place]) -> anyhow::Result<()> {
    for place in places {
        nodes.kill(*place).await?;
    }
    Ok(())
}

pub(crate) fn start(nodes: &mut Processes, places: &[Place]) -> anyhow::Result<()> {
    places.iter().try_for_each(|place| nodes.start_again(*place))
}

/// Runs `anabranch regions` in `us` until it succeeds.
pub(crate) async fn operate(nodes: &Processes, words: &[&str]) -> anyhow::Result<()> {
    repeat(nodes, Place { region: US, node: 0 }, &[&["regions"], words].concat()).await
}

/// Runs `anabranch` with the configuration of a node until it succeeds.
pub(crate) async fn repeat(nodes: &Processes, place: Place, words: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(nodes.binary());
    command.args(words).kill_on_drop(true);
    command.env("ANABRANCH_CONFIG", nodes.data(place)?.with_extension("toml"));
    let began = Instant::now();
    loop {
        let output = command.output().await?;
        if output.status.success() {
            return Ok(());
        }
        ensure!(began.elapsed() < GIVE_UP_AFTER / 2, "{}", String::from_utf8_lossy(&output.stderr));
        sleep(ASK_EVERY).await;
    }
}

/// Waits until the status of one of these nodes shows `what`.
pub(crate) async fn until(
    nodes: &Processes,
    places: &[Place],
    what: &str,
    shows: impl Fn(&StatusResponse) -> bool,
) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        for place in places {
            let site = &nodes.endpoints()[place.region];
            if site.client()?.status_at(&site.nodes[place.node]).await.is_ok_and(|it| shows(&it)) {
                return Ok(());
            }
        }
        ensure!(began.elapsed() < GIVE_UP_AFTER / 2, "no node of {places:?} has {what}");
        sleep(LOOK_EVERY).await;
    }
}

/// Number of acknowledged events that the subscriber never got.
struct Lost(usize);

impl Lost {
    fn none(self) -> anyhow::Result<()> {
        ensure!(self.0 == 0, "{} acknowledged events are lost", self.0);
        Ok(())
    }
}

/// Keeps the clients at work during a disaster, and prints what they noticed.
async fn watch(
    what: &str,
    nodes: &mut Processes,
    disaster: impl AsyncFnOnce(&mut Processes) -> anyhow::Result<()>,
) -> anyhow::Result<Lost> {
    let [eu, us] = [EU, US].map(|region| nodes.endpoints()[region].clone());
    let mut subscription =
        us.client()?.subscribe_stream(STREAM).order(Order::Global).from(From::End).start();
    subscription.next().await.context("subscribe")??;
    let writer =
        Client::builder().region("eu", eu.nodes).fallback_region("us", us.nodes).build()?;
    let is_over = Cell::new(false);
    let began = Instant::now() + CALM;
    let strike = async {
        sleep(CALM).await;
        disaster(nodes).await.map(|()| is_over.set(true))
    };
    let mut delivered = Progress::new();
    let all = async {
        let ((), written) = tokio::select! {
            biased;
            both = async { tokio::try_join!(strike, write(&writer, &is_over)) } => both?,
            Err(error) = read(&mut subscription, &mut delivered, None) => return Err(error),
        };
        read(&mut subscription, &mut delivered, written.newest.as_ref()).await.map(|()| written)
    };
    let written = timeout(GIVE_UP_AFTER, all)
        .await
        .with_context(|| format!("recover from this: {what}"))??;
    let lost = written.events.difference(&delivered.events).count();
    let [over, appends, order] =
        [began.elapsed(), written.pause, delivered.pause].map(|time| time.as_secs_f64());
    println!("| {what} | {over:.1} s | {appends:.2} s | {order:.2} s | {lost} |");
    Ok(Lost(lost))
}

/// Events that a client has got, and its longest wait for one.
struct Progress {
    events: BTreeSet<Dot>,
    newest: Option<Dot>,
    pause: Duration,
    last: Instant,
}

impl Progress {
    fn new() -> Self {
        Self { events: BTreeSet::new(), newest: None, pause: Duration::ZERO, last: Instant::now() }
    }

    fn add(&mut self, event: Dot) -> anyhow::Result<()> {
        self.pause = self.pause.max(self.last.elapsed());
        self.last = Instant::now();
        ensure!(self.events.insert(event.clone()), "{event} came twice");
        self.newest = Some(event);
        Ok(())
    }
}

async fn write(client: &Client, is_over: &Cell<bool>) -> anyhow::Result<Progress> {
    let mut progress = Progress::new();
    loop {
        let is_last = is_over.get();
        match client.append(STREAM, event(KIND)).retry_elsewhere(true).await {
            Ok(appended) if is_last => return progress.add(appended.first).map(|()| progress),
            Ok(appended) => progress.add(appended.first)?,
            Err(AppendError::Refused(Refusal::WriteLost(lost))) => client.session().give_up(&lost),
            Err(_) => {}
        }
        sleep(PACE).await;
    }
}

/// Reads until it is cancelled, or until it has the event `last`.
async fn read(
    subscription: &mut Subscription,
    progress: &mut Progress,
    last: Option<&Dot>,
) -> anyhow::Result<()> {
    while !last.is_some_and(|last| progress.events.contains(last)) {
        progress.add(subscription.next_event().await.context("the subscription ended")??.dot)?;
    }
    Ok(())
}

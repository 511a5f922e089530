//! Kills nodes and regions, and measures what their clients notice. The table is that of docs/disaster-recovery.md.
//!
//! A writer in `eu` appends all the time, and has `us` to fall back on. A subscriber in `us` reads these events in
//! global order. The operator has no time to think: a command is typed at once, and again until it succeeds.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{AppendError, Client, Dot, From, Order, Refusal, Subscription, event};
use anabranch_core::RegionName;
use anyhow::{Context as _, ensure};
use clap::Args;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::processes::{Place, Processes};
use crate::target::{Target, scratch};
use crate::writers::{self, Load};

const EU: usize = 0;
const US: usize = 1;
const ASIA: usize = 2;
const NODES: usize = 3;
const STREAM: &str = "probe-1";
const PACE: Duration = Duration::from_millis(10);
/// Time in which the clients work before the disaster.
const CALM: Duration = Duration::from_millis(300);
const ASK_EVERY: Duration = Duration::from_millis(250);
const GIVE_UP_AFTER: Duration = Duration::from_secs(900);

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

async fn lose_regions(nodes: &mut Processes) -> anyhow::Result<()> {
    let [eu, asia] =
        [EU, ASIA].map(|region| std::array::from_fn::<_, NODES, _>(|node| Place { region, node }));
    let restart = async |nodes: &mut Processes| {
        kill(nodes, &eu).await?;
        start(nodes, &eu)
    };
    watch("all nodes of the region die, and start again", nodes, restart).await?.none()?;
    let park = async |nodes: &mut Processes| {
        kill(nodes, &asia).await?;
        operate(nodes, &["park", "asia"]).await
    };
    watch("another region is away: `park`", nodes, park).await?.none()?;
    let let_return = async |nodes: &mut Processes| {
        start(nodes, &asia)?;
        operate(nodes, &["return", "asia"]).await
    };
    watch("it is back: `return`", nodes, let_return).await?.none()?;
    let switch_over = async |nodes: &mut Processes| operate(nodes, &["switch-over", "eu"]).await;
    watch("clients are moved: `switch-over`", nodes, switch_over).await?.none()?;
    operate(nodes, &["promote", "eu"]).await?;
    let join = async |nodes: &mut Processes| {
        let gossip = nodes.start_guest(RegionName::new("africa")?)?.join(",");
        operate(nodes, &["join", "africa", "--gossip", &gossip]).await
    };
    watch("a region is added: `join`", nodes, join).await?.none()?;
    let seal = async |nodes: &mut Processes| {
        kill(nodes, &eu).await?;
        operate(nodes, &["seal", "eu"]).await
    };
    watch("the region is lost with all its disks: `seal`", nodes, seal).await.map(drop)
}

async fn kill(nodes: &mut Processes, places: &[Place]) -> anyhow::Result<()> {
    for place in places {
        nodes.kill(*place).await?;
    }
    Ok(())
}

fn start(nodes: &mut Processes, places: &[Place]) -> anyhow::Result<()> {
    places.iter().try_for_each(|place| nodes.start_again(*place))
}

/// Runs `anabranch regions` in `us` until it succeeds.
async fn operate(nodes: &Processes, words: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(nodes.binary());
    command.arg("regions").args(words).kill_on_drop(true);
    command
        .env("ANABRANCH_CONFIG", nodes.data(Place { region: US, node: 0 })?.with_extension("toml"));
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
        match client.append(STREAM, event("Probed")).retry_elsewhere(true).await {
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

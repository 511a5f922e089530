//! A clumsy operator. Under load, it runs the real commands with plausible mistakes, and bits flip on single nodes.
//!
//! Each command either succeeds or fails with a message. After each one, every region must acknowledge appends. In
//! the end, every node must show every acknowledged event once. Nodes that exit are started again, as systemd does.

mod load;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::cluster::{
    ASK_AGAIN, Blueprint, Cast, Cluster, NODES, Network, Outcome, REGIONS, Region, SCRUB_EVERY,
};
use crate::run::{Settings, wait_for_start};
use load::Load;

/// Longest time for a command that nobody interrupts.
const COMMAND_WITHIN: Duration = Duration::from_secs(40);
/// Longest time in which a region may acknowledge no append.
const SERVES_WITHIN: Duration = Duration::from_secs(20);

/// Mistake within one region.
#[derive(Debug, Clone, Copy)]
enum Slip {
    /// The list of voters has an id that does not exist.
    UnknownVoter,
    /// A node is down, and the list of voters leaves out a healthy one instead.
    WrongSurvivor,
    /// A node is down, and the operator asks if another one may stop.
    SecondStop,
    /// A node is removed twice, and then added again.
    Twice,
    /// A change of the voters is interrupted, and then taken back.
    Interrupted,
    /// Commands for a stopped node are given while it runs.
    StillRunning,
    /// The data folder of a running node is moved away.
    MovedFolder,
    /// Bits flip on one node, which may also be restarted.
    RottenBits,
}

const SLIPS: [Slip; 9] = [
    Slip::UnknownVoter,
    Slip::WrongSurvivor,
    Slip::SecondStop,
    Slip::Twice,
    Slip::Interrupted,
    Slip::StillRunning,
    Slip::MovedFolder,
    Slip::RottenBits,
    Slip::RottenBits,
];

/// Runs rounds of mistakes until the time is up, and until each kind was made. Returns the first violation.
///
/// # Errors
/// The cluster cannot be started.
pub async fn run(settings: &Settings) -> Result<Result<()>> {
    let blueprint = Blueprint { disk_mib: 0, ..settings.cluster.clone() };
    let mut cluster = Cluster::start(&blueprint, Cast { guest: None, reference: Some(0) }).await?;
    wait_for_start(&mut cluster, settings.patience).await?;
    let (regions, network) = cluster.split();
    let mut load = Load::start(network)?;
    let verdict = async {
        rounds(regions, network, &load, settings).await?;
        load.stop().await;
        for region in regions.iter_mut() {
            let random = SmallRng::seed_from_u64(0);
            Hands { region, network, load: &load, settings, random }.check_every_node().await?;
        }
        if let Some((node, panic)) = regions.iter().find_map(Region::first_panic) {
            bail!("{node}: {panic}");
        }
        let events: usize = (0..REGIONS.len()).map(|region| load.count(region)).sum();
        println!("all nodes show all {events} acknowledged events");
        Ok(())
    };
    Ok(verdict.await)
}

async fn rounds(
    regions: &mut [Region],
    network: &Network,
    load: &Load,
    settings: &Settings,
) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(settings.cluster.seed);
    let mut hands = Vec::from_iter(regions.iter_mut().map(|region| Hands {
        region,
        network,
        load,
        settings,
        random: SmallRng::from_rng(&mut random),
    }));
    let until = Instant::now() + settings.lasts;
    loop {
        let mut slips = SLIPS;
        slips.shuffle(&mut random);
        for round in slips.chunks(hands.len()) {
            try_join_all(hands.iter_mut().zip(round).map(|(hands, slip)| hands.make(*slip)))
                .await?;
            // Alone, because a region that is just electing a leader may rightly be removed.
            hands[random.random_range(0..REGIONS.len())].mistake_regions().await?;
            try_join_all(hands.iter_mut().map(Hands::check_serves)).await?;
        }
        if Instant::now() >= until {
            return Ok(());
        }
    }
}

/// The operator of one region.
struct Hands<'a> {
    region: &'a mut Region,
    network: &'a Network,
    load: &'a Load,
    settings: &'a Settings,
    random: SmallRng,
}

impl Hands<'_> {
    fn name(&self) -> &'static str {
        REGIONS[self.region.number()]
    }

    fn id(&self, node: usize) -> u64 {
        self.network.sight.id((self.region.number(), node))
    }

    fn voters(&self, nodes: &[usize]) -> String {
        let ids = Vec::from_iter(nodes.iter().map(|node| self.id(*node).to_string()));
        format!("members --voters {} --within 8", ids.join(","))
    }

    async fn make(&mut self, slip: Slip) -> Result<()> {
        let mut nodes: [usize; NODES] = std::array::from_fn(|node| node);
        nodes.shuffle(&mut self.random);
        let made = async {
            self.make_at(slip, nodes).await?;
            self.check_serves().await?;
            self.make_whole().await
        };
        let made = made.await;
        made.with_context(|| format!("{slip:?} in {}", self.name()))
    }

    async fn make_at(&mut self, slip: Slip, [victim, at, third]: [usize; NODES]) -> Result<()> {
        match slip {
            Slip::UnknownVoter => {
                let voters = format!("{},{},9", self.id(at), self.id(third));
                self.refused(at, &format!("members --voters {voters} --within 8")).await
            }
            Slip::WrongSurvivor => {
                self.region.kill(victim).await?;
                self.refused(at, &self.voters(&[at, victim])).await?;
                self.await_append(Some(victim)).await
            }
            Slip::SecondStop => {
                self.region.kill(victim).await?;
                let ask = format!("members --ok-to-stop {} --within 2", self.id(third));
                self.refused(at, &ask).await?;
                self.await_append(Some(victim)).await
            }
            Slip::Twice => {
                self.command(at, &self.voters(&[at, third])).await?;
                self.command(victim, &self.voters(&[at, third])).await.map(drop)
            }
            Slip::Interrupted => {
                let line = self.voters(&[at, third]);
                let after = Duration::from_millis(self.random.random_range(5..200));
                self.region.try_command(at, &Vec::from_iter(line.split(' ')), after).await.map(drop)
            }
            Slip::StillRunning => {
                self.refused(victim, "serve").await?;
                self.refused(victim, "recover --as region").await
            }
            Slip::MovedFolder => {
                self.region.move_folder(victim)?;
                let deadline = Instant::now() + SERVES_WITHIN;
                while !self.region.has_given_up(victim).await? {
                    ensure!(Instant::now() < deadline, "the node runs on without its folder");
                    sleep(ASK_AGAIN).await;
                }
                Ok(())
            }
            Slip::RottenBits => self.rot(victim).await,
        }
    }

    async fn rot(&mut self, victim: usize) -> Result<()> {
        for _ in 0..3 {
            if let Some(file) = self.region.flip_bit(victim, self.random.random()) {
                println!("{}: a bit flips in {}", self.name(), file.display());
            }
        }
        if self.random.random() {
            self.region.kill(victim).await?;
        }
        // The next mistake may stop another node, so the scrub must have had its turn.
        let scrubbed = Instant::now() + SCRUB_EVERY.0 + Duration::from_secs(3);
        while Instant::now() < scrubbed {
            self.check_serves().await?;
        }
        Ok(())
    }

    /// Gives commands of `anabranch regions` that name a healthy region, or none.
    async fn mistake_regions(&mut self) -> Result<()> {
        let at = self.random.random_range(0..NODES);
        self.refused(at, &format!("regions remove {} --within 6", self.name())).await?;
        let other = self.region.number() + self.random.random_range(1..REGIONS.len());
        let region = REGIONS[other % REGIONS.len()];
        let verb = ["remove", "rebuild"].choose(&mut self.random).expect("there are verbs");
        self.command(at, &format!("regions {verb} {region} --within 6")).await?;
        self.refused(at, &format!("regions suspend {region}e --within 6")).await?;
        for verb in ["resume", "suspend", "suspend"] {
            self.command(at, &format!("regions {verb} {region} --within 6")).await?;
        }
        let resume = format!("regions resume {region} --within 6");
        self.until(async |hands| hands.succeeds(at, &resume).await).await
    }

    /// Returns true if the command has succeeded.
    async fn command(&self, node: usize, line: &str) -> Result<bool> {
        let words = Vec::from_iter(line.split(' '));
        match self.region.try_command(node, &words, COMMAND_WITHIN).await? {
            Outcome::Done => {
                println!("{}: {line}: done", self.name());
                Ok(true)
            }
            Outcome::Failed(Some(1..=3), said) if !said.is_empty() => {
                println!("{}: {line}: {}", self.name(), said.lines().last().unwrap_or_default());
                Ok(false)
            }
            other => bail!("`{line}` has neither succeeded nor named a cause: {other:?}"),
        }
    }

    async fn refused(&self, node: usize, line: &str) -> Result<()> {
        ensure!(!self.command(node, line).await?, "`{line}` was not refused");
        Ok(())
    }

    async fn succeeds(&self, node: usize, line: &str) -> Result<()> {
        ensure!(self.command(node, line).await?, "`{line}` does not succeed");
        Ok(())
    }

    /// Starts the nodes that do not run, except for one.
    fn supervise(&mut self, except: Option<usize>) -> Result<()> {
        (0..NODES).filter(|node| Some(*node) != except).try_for_each(|it| self.region.restart(it))
    }

    async fn check_serves(&mut self) -> Result<()> {
        self.await_append(None).await
    }

    /// Waits for an append that was sent after this call.
    async fn await_append(&mut self, down: Option<usize>) -> Result<()> {
        let before = self.load.count(self.region.number());
        let deadline = Instant::now() + SERVES_WITHIN;
        while self.load.count(self.region.number()) < before + 2 {
            ensure!(Instant::now() < deadline, "{} acknowledges no appends", self.name());
            self.supervise(down)?;
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// Waits until all nodes vote, and the region can spare each of them.
    async fn make_whole(&mut self) -> Result<()> {
        let all = self.voters(&Vec::from_iter(0..NODES));
        self.until(async |hands| {
            hands.succeeds(0, &all).await?;
            for node in 0..NODES {
                let status = hands.network.sight.status((hands.region.number(), node)).await;
                let status = status.with_context(|| format!("node {} is down", hands.id(node)))?;
                ensure!(status.not_ready.is_empty(), "node {}: {}", status.node, status.not_ready);
            }
            Ok(())
        })
        .await
    }

    /// Restarts each node, so that no cache hides damage, and reads the events there.
    async fn check_every_node(&mut self) -> Result<()> {
        for node in 0..NODES {
            self.region.kill(node).await?;
            let at = (self.region.number(), node);
            let check = async |hands: &mut Self| {
                hands.load.check(&hands.network.operator_client(at).build()?).await
            };
            let checked = self.until(check).await;
            checked.with_context(|| format!("read at {}", self.region.name(node)))?;
        }
        Ok(())
    }

    /// Repeats a step until it succeeds, or until the patience of the run is over.
    async fn until(&mut self, step: impl AsyncFn(&mut Self) -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + self.settings.patience;
        loop {
            self.supervise(None)?;
            match step(self).await {
                Err(_) if Instant::now() < deadline => sleep(ASK_AGAIN).await,
                done => return done,
            }
        }
    }
}

//! Runs one seed: work and faults, healing, agreement, and the checks.

mod conditions;
mod fork;
mod guarded;
mod hosts;
mod kafka;
mod observe;
mod purging;
mod residency;
mod sharded;
mod verdicts;
mod wear;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_history::Ledger;
use anabranch_history::checks::Verdict;
use anabranch_history::evidence::{Evidence, Recovery};
use anabranch_workload::{Mix, Plan as Work, Sites};
use anyhow::bail;
use tokio::sync::watch;

use crate::cluster::{Cluster, LEAN_FROM, NodeAt, Shape, region_name};
use crate::journal::Journal;
use crate::nemesis::{Choice, Kind, Nemesis, Plan};
use crate::panics;
pub use fork::ForkWatch;
use hosts::{Judging, Shared, Stage};
use purging::crashes::Crashes;
use wear::Wear;

/// Interval at which the nodes are observed.
const OBSERVE_EVERY: Duration = Duration::from_millis(1_000);
/// Interval at which the run checks whether regions serve again.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Time without new events after which no rule has more to delete: the highest age, and a sweep.
const QUIET: Duration = Duration::from_secs(10);
/// Longest time for subscribers to receive everything, and for the judge to read it.
const READING: Duration = Duration::from_secs(60);

/// Settings of a run.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Seed of everything random.
    pub seed: u64,
    /// Simulated time in which clients work and faults happen.
    pub lasts: Duration,
    /// Simulated time that the cluster may take after the faults until it serves and agrees.
    pub patience: Duration,
    /// Choice of faults.
    pub choice: Choice,
    /// Numbers of the planned faults that are left out.
    pub without: BTreeSet<usize>,
    /// True if the journal is printed while it is written.
    pub echo: bool,
}

/// Results of a run.
#[derive(Debug)]
pub struct Findings {
    /// Shape of the cluster.
    pub shape: Shape,
    /// Planned faults.
    pub plan: Plan,

    /// Number of times that each kind of fault really occurred.
    pub struck: BTreeMap<Kind, u32>,
    /// Number of times that the nodes reached each situation of a large store.
    pub reached: BTreeMap<&'static str, u64>,
    /// Evidence for the checks.
    pub evidence: Evidence,
    /// Time when the faults were over.
    pub healed: Duration,
    /// Results of the checks.
    pub verdicts: Vec<Verdict>,
    /// Journal of the run.
    pub journal: Journal,
    /// Total simulated time.
    pub simulated: Duration,
}

impl Findings {
    /// Returns true if no law is broken. In a single run, laws may remain untested.
    pub fn is_clean(&self) -> bool {
        self.verdicts.iter().all(|verdict| verdict.broken == 0)
    }

    /// Returns one hash over everything that happened and was found. Two runs of a seed have the same hash.
    pub fn fingerprint(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.journal.text().as_bytes());
        hasher.update(self.evidence.hash().as_bytes());
        hasher.finalize().to_hex()[..32].to_owned()
    }
}

/// Panic in a task of a node or a client. It ends the simulation.
#[derive(Debug)]
pub struct Panicked {
    /// Message of the first panic.
    pub words: String,
}

impl std::fmt::Display for Panicked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.words)
    }
}
impl std::error::Error for Panicked {}

/// Runs a seed.
///
/// # Errors
/// [`Panicked`] if a node or a client panicked. Any other error means that the simulation itself failed, so
/// nothing is known about the laws.
pub fn run(settings: &Settings) -> anyhow::Result<Findings> {
    panics::watch();
    let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run_to_the_end(settings)));
    ran.unwrap_or_else(|_| {
        let words = panics::take().into_iter().next().unwrap_or_default();
        Err(Panicked { words }.into())
    })
}

fn run_to_the_end(settings: &Settings) -> anyhow::Result<Findings> {
    let mut shape = Shape::draw(settings.seed);
    let mut plan = Plan::draw(settings.seed, &shape, settings.lasts, &settings.choice);
    plan.left_out = settings.without.clone();
    shape.guests = plan.changed_by(Kind::JoinedRegion);
    // The reference must hold all history, from the beginning to the end.
    let unfit = &plan.lost() | &shape.guests;
    shape.reference = shape.reference.and_then(|last| (0..=last).rfind(|at| !unfit.contains(at)));
    let journal = Journal::new(settings.echo);
    journal.note(format!("seed {}: {shape}", settings.seed));
    let cluster = Cluster::new(settings.seed, shape, plan.needs_spare(), journal.clone())?;
    let mut run = Run::new(settings, cluster, plan);
    run.work()?;
    let healed = run.heal();
    if run.cluster.shape().is_guarded {
        return run.judge_access();
    }
    if run.cluster.shape().speaks_kafka {
        return run.judge_kafka();
    }
    if run.cluster.shape().shards.is_some() {
        return run.judge_shards();
    }
    let served = if run.cluster.shape().has_residency {
        run.await_writers()?;
        BTreeMap::new()
    } else if run.cluster.shape().has_conditions {
        run.await_deciders()?;
        BTreeMap::new()
    } else {
        run.serve(healed)?
    };
    let recovery = run.agree(served)?;
    if let Some(origin) = &run.fork.split {
        return Ok(run.judge_fork(origin, &recovery));
    }
    run.read()?;
    Ok(run.judge(recovery))
}

/// Draws the plan of the ordinary clients.
fn draw_work(seed: u64, shape: &Shape) -> Work {
    let mut work = Work::draw(seed, shape.regions());
    // Older seeds stay as they are, because the corpus names them.
    work.mix.consumers = (seed >= LEAN_FROM && seed.is_multiple_of(5)).into();
    if shape.deletes {
        work = work.deleting(shape.regions());
        work.mix.forgets = shape.forgets;
        if shape.reference.is_some() {
            work = work.purging(shape.regions());
        }
    }
    if shape.has_conditions || shape.has_residency {
        work.mix = Mix { churners: work.mix.churners, ..Mix::default() };
    }
    work
}

struct Run {
    settings: Settings,
    cluster: Cluster,
    nemesis: Nemesis,
    wear: Wear,
    fork: ForkWatch,
    crashes: Option<Crashes>,
    ledger: Arc<Ledger>,
    stage: watch::Sender<Stage>,
    shared: Shared,
    observed: Duration,
    healed: Duration,
}

impl Run {
    fn new(settings: &Settings, mut cluster: Cluster, plan: Plan) -> Self {
        let journal = cluster.journal().clone();
        let ledger = Arc::new(Ledger::new(Arc::new(move || {
            turmoil::sim_elapsed().unwrap_or_else(|| journal.now())
        })));
        let (stage, stages) = watch::channel(Stage::Work);
        let (overload, pressed) = watch::channel(false);
        let shared = Shared::default();
        let sites: Arc<dyn Sites> = Arc::new(cluster.sites(&BTreeSet::new()));
        let work = draw_work(settings.seed, cluster.shape());
        let purges = cluster.shape().reference.is_some();
        for home in 0..cluster.shape().regions() {
            let sites = sites.clone();
            let ledger = ledger.clone();
            let shared = shared.clone();
            let stages = stages.clone();
            let pressed = pressed.clone();
            if cluster.shape().is_guarded {
                let people = guarded::People::new(&cluster, home, settings.seed, shared);
                cluster.client_host(home, people.run(stages));
                continue;
            }
            if cluster.shape().speaks_kafka {
                let clients =
                    kafka::clients(&cluster, home, settings.seed, shared, stages, pressed);
                cluster.client_host(home, clients);
                continue;
            }
            if cluster.shape().shards.is_some() {
                let clients =
                    sharded::clients(&cluster, home, settings.seed, shared, stages, pressed);
                cluster.client_host(home, clients);
                continue;
            }
            let clients = hosts::Clients { sites, work: work.clone(), ledger, home, shared };
            if cluster.shape().has_residency {
                let start = residency::clients(&cluster, &plan, &clients, stages.clone());
                cluster.client_host(home, async move {
                    start();
                    clients.run(stages, pressed).await
                });
                continue;
            }
            if cluster.shape().has_conditions {
                let shared = clients.shared.clone();
                let deciders = conditions::clients(
                    &cluster,
                    &plan,
                    home,
                    settings.seed,
                    shared,
                    stages.clone(),
                );
                cluster.client_host(home, async move {
                    let deciders = tokio::task::spawn_local(deciders);
                    clients.run(stages, pressed).await?;
                    deciders.await?
                });
                continue;
            }
            if purges {
                let shared = clients.shared.clone();
                let readers = purging::readers::of_region(
                    &cluster,
                    &plan,
                    home,
                    settings.seed,
                    shared,
                    stages.clone(),
                );
                cluster.client_host(home, async move {
                    let readers = tokio::task::spawn_local(readers);
                    clients.run(stages, pressed).await?;
                    Ok(readers.await?)
                });
                continue;
            }
            cluster.client_host(home, clients.run(stages, pressed));
        }
        let judge = hosts::judge(settings.seed, settings.patience, stages, shared.clone());
        cluster.judge_host(judge);
        Self {
            settings: settings.clone(),
            cluster,
            nemesis: Nemesis::new(plan, overload),
            wear: Wear::new(settings.seed),
            fork: ForkWatch::default(),
            crashes: purges.then(|| Crashes::new(settings.seed)),
            ledger,
            stage,
            shared,
            observed: Duration::ZERO,
            healed: Duration::ZERO,
        }
    }

    fn step(&mut self) -> anyhow::Result<bool> {
        let ended = self.cluster.step()?;
        if let Some(crashes) = &mut self.crashes {
            crashes.strike(&mut self.cluster);
        }
        self.nemesis.turn(&mut self.cluster);
        if let Some(region) = self.nemesis.rolled_back() {
            self.fork.watch_start(&self.cluster, region);
        }
        if self.cluster.elapsed() >= self.observed + OBSERVE_EVERY {
            self.observed = self.cluster.elapsed();
            observe::all(&self.cluster, &self.ledger);
            self.wear.observe(&self.cluster);
            self.search_if_due();
            if let Some(region) = self.nemesis.rolled_back() {
                self.fork.compare(&self.cluster, region);
            }
            let Settings { choice, lasts, .. } = &self.settings;
            let is_wanted = choice.only.is_empty() && !choice.plain && self.observed < *lasts;
            if let Some(crashes) = &mut self.crashes {
                crashes.arm(&self.cluster, is_wanted);
            }
            if is_wanted && self.cluster.shape().is_cramped {
                self.wear.damage(&mut self.cluster, self.nemesis.plan());
            }
        }
        Ok(ended)
    }

    fn until(
        &mut self,
        limit: Duration,
        what: &str,
        happened: impl Fn(&Self) -> bool,
    ) -> anyhow::Result<()> {
        while !happened(self) {
            if self.cluster.elapsed() > limit {
                bail!("waited until {limit:?} of simulated time, but this did not happen: {what}");
            }
            if self.step()? {
                bail!("all clients and the judge ended before this happened: {what}");
            }
        }
        Ok(())
    }

    /// Lets time pass until `is_done`, but no longer than `most`.
    fn wait_for(&mut self, most: Duration, is_done: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        let limit = self.cluster.elapsed() + most;
        while self.cluster.elapsed() < limit && !is_done(self) {
            let look = self.cluster.elapsed() + LOOK_EVERY;
            self.until(look + LOOK_EVERY, "time passes", |run| run.cluster.elapsed() >= look)?;
        }
        Ok(())
    }

    /// Lets the clients work while faults happen.
    fn work(&mut self) -> anyhow::Result<()> {
        let archive = Arc::clone(&self.cluster.seat(NodeAt(0, 0)).storage.archive);
        while self.cluster.elapsed() < self.settings.lasts {
            // It fails for three seconds in every ten.
            archive.set_down(self.cluster.elapsed().as_secs() % 10 >= 7);
            self.step()?;
        }
        archive.set_down(false);
        Ok(())
    }

    /// Ends the faults, and returns the time.
    fn heal(&mut self) -> Duration {
        self.nemesis.heal(&mut self.cluster);
        self.cluster.journal().note("healed");
        self.healed = self.cluster.elapsed();
        self.healed
    }

    /// Lets the clients continue until every region has acknowledged an append, or the time is up. Returns
    /// the time that each region took.
    fn serve(&mut self, healed: Duration) -> anyhow::Result<BTreeMap<String, Option<Duration>>> {
        let lost: Vec<_> = self.nemesis.given_up().into_iter().map(region_name).collect();
        let regions = (0..self.cluster.shape().regions()).map(region_name);
        let mut served: BTreeMap<String, Option<Duration>> =
            regions.filter(|region| !lost.contains(region)).map(|region| (region, None)).collect();
        let limit = healed + self.settings.patience;
        let mut looked = healed;
        while served.values().any(Option::is_none) && self.cluster.elapsed() < limit {
            self.step()?;
            if self.cluster.elapsed() < looked + LOOK_EVERY {
                continue;
            }
            looked = self.cluster.elapsed();
            for op in self.ledger.history().ops.iter().filter(|op| op.called >= healed) {
                let Some(ack) = op.ack() else { continue };
                let region = ack.first.origin.region.to_string();
                if let Some(when) = served.get_mut(&region) {
                    when.get_or_insert(op.returned.saturating_sub(healed));
                }
            }
        }
        Ok(served)
    }

    /// Lets the clients finish. Then waits until all remaining nodes agree.
    fn agree(&mut self, served: BTreeMap<String, Option<Duration>>) -> anyhow::Result<Recovery> {
        let clients = self.cluster.shape().regions();
        let rest = self.cluster.elapsed() + READING;
        self.stage.send_replace(Stage::Rest);
        self.until(rest, "all clients finish writing", |run| run.shared.lock().rested == clients)?;
        let mut rested = self.cluster.elapsed();
        let settle = rested + self.settings.patience;
        while !self.nemesis.is_settled(&self.cluster) && self.cluster.elapsed() < settle {
            self.step()?;
        }
        let is_done = self.nemesis.operators_are_done(&self.cluster);
        let unfinished = (!is_done).then(|| "a change of the regions did not finish".to_owned());
        self.nemesis.leave_behind(&mut self.cluster);
        if self.cluster.shape().deletes {
            rested += self.await_retention()?;
        }
        self.rebuild();
        let given_up = self.nemesis.given_up();
        let gone = self.nemesis.gone().clone();
        let sites: Arc<dyn Sites> = Arc::new(self.cluster.sites(&gone));
        let regions = 0..self.cluster.shape().regions();
        self.shared.lock().left = regions.filter(|region| !given_up.contains(region)).collect();
        let hold_back = self.expectations().hold_back();
        let reads_nodes =
            self.cluster.shape().reference.is_some() || self.cluster.shape().has_residency;
        self.shared.lock().judging = Some(Judging { sites, hold_back, reads_nodes });
        self.stage.send_replace(Stage::Agree);
        let limit = self.cluster.elapsed() + self.settings.patience * 2;
        self.until(limit, "the judge compares the regions", |run| {
            run.shared.lock().agreed.is_some()
        })?;
        let agreed =
            self.shared.lock().agreed.clone().expect("set, because the line before waited for it");
        // The time that clients needed to finish after the healing does not count for the cluster.
        let took = self.cluster.elapsed() - rested;
        self.cluster.journal().note(match &agreed {
            Ok(agreed) => format!(
                "all nodes agree on {} events, {} of them final",
                agreed.events, agreed.global
            ),
            Err(_) => "the nodes do not agree".to_owned(),
        });
        Ok(Recovery {
            within: self.settings.patience,
            served,
            agreed: agreed.is_ok().then_some(took),
            not_converged: agreed.err().into_iter().flatten().chain(unfinished).collect(),
        })
    }

    /// Makes nodes build their views again from purged logs, before the last reads.
    fn rebuild(&mut self) {
        if let Some(crashes) = &mut self.crashes {
            crashes.rebuild(&mut self.cluster);
        }
    }

    /// Waits until the rules of retention have nothing more to delete. Returns the time that this took.
    fn await_retention(&mut self) -> anyhow::Result<Duration> {
        let began = self.cluster.elapsed();
        let mut last = (began, 0);
        while self.cluster.elapsed() < (last.0 + QUIET).min(began + READING) {
            self.step()?;
            let events = observe::events(&self.cluster);
            if events != last.1 {
                last = (self.cluster.elapsed(), events);
            }
        }
        Ok(self.cluster.elapsed() - began)
    }

    /// Lets subscribers receive the events that they still miss, and reads everything.
    fn read(&mut self) -> anyhow::Result<()> {
        self.stage.send_replace(Stage::Read);
        let limit = self.cluster.elapsed() + READING * 3;
        while !self.step()? {
            if self.cluster.elapsed() > limit {
                bail!("reading everything took more than {limit:?} of simulated time");
            }
        }
        Ok(())
    }
}

//! Runs one seed: work and faults, healing, agreement, and the checks.

mod backups;
mod conditions;
mod defaults;
mod drill;
mod feeds;
mod fork;
mod guarded;
mod hosts;
mod kafka;
mod kurrentdb;
mod observe;
mod purging;
mod residency;
mod sharded;
mod stubs;
mod timers;
mod verdicts;
mod waiting;
mod wear;
mod webhooks;
mod workers;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_history::Ledger;
use anabranch_history::checks::Verdict;
use anabranch_history::evidence::{Evidence, Recovery};
use anabranch_server::shard::DOUBTS_ITS_LOG_FOR;
use anabranch_workload::Sites;
use anyhow::bail;
use tokio::sync::watch;

use crate::cluster::{Cluster, NodeAt, Shape, region_name};
use crate::feature::{Feature, Features};
use crate::journal::Journal;
use crate::nemesis::{Choice, Kind, Nemesis, Plan};
use crate::panics;
use crate::world::SimStorage;
pub use fork::ForkWatch;
use hosts::{Judging, Shared, Stage};
use purging::crashes::Crashes;
use wear::Wear;
use workloads::Setup;

/// Interval at which the nodes are observed.
const OBSERVE_EVERY: Duration = Duration::from_millis(1_000);
/// Interval at which the run checks whether regions serve again.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Time without new events after which the store writes no more by itself. It covers the highest age of a retention
/// policy with a sweep, and the timeouts of Kafka's clients.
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
    /// Choice of features and faults.
    pub choice: Choice,
    /// Numbers of the planned faults that are left out.
    pub without: BTreeSet<usize>,
    /// True if the journal is printed while it is written.
    pub echo: bool,
}

/// Everything that a seed decides before its run begins.
#[derive(Debug)]
pub struct Draw {
    /// Features of the run.
    pub features: Features,
    /// Shape of the cluster.
    pub shape: Shape,
    /// Planned faults.
    pub plan: Plan,
}

impl Draw {
    /// Draws a run whose faults end by `lasts`.
    ///
    /// # Errors
    /// The chosen features cannot meet, or a chosen kind of fault needs a scene.
    pub fn of(seed: u64, lasts: Duration, choice: &Choice) -> Result<Self, String> {
        if let Some(kind) = choice.only.iter().find(|kind| kind.needs_scene()) {
            return Err(format!("{} happens only in scenes; run without --only", kind.slug()));
        }
        let features = choice.features_of(seed)?;
        let shape = Shape::draw(seed, &features);
        let plan = Plan::draw(seed, &shape, lasts, choice);
        Ok(Self { features, shape, plan })
    }
}

/// Results of a run.
#[derive(Debug)]
pub struct Findings {
    /// Features of the run.
    pub features: Features,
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

    /// Returns the features of the run. Purging counts only if a node has purged.
    pub fn at_work(&self) -> impl Iterator<Item = Feature> {
        let has_purged = self.reached.get(wear::PURGED).is_some_and(|times| *times > 0);
        self.features.iter().filter(move |feature| has_purged || *feature != Feature::Purging)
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
    let run = if settings.choice.drill { drill::run } else { run_to_the_end };
    let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(settings)));
    ran.unwrap_or_else(|_| {
        let words = panics::take().into_iter().next().unwrap_or_default();
        Err(Panicked { words }.into())
    })
}

fn run_to_the_end(settings: &Settings) -> anyhow::Result<Findings> {
    let Draw { features, mut shape, mut plan } =
        Draw::of(settings.seed, settings.lasts, &settings.choice).map_err(anyhow::Error::msg)?;
    plan.left_out = settings.without.clone();
    shape.guests = plan.changed_by(Kind::JoinedRegion);
    // The reference must hold all history, from the beginning to the end.
    let unfit = &plan.lost() | &shape.guests;
    shape.reference = shape.reference.and_then(|last| (0..=last).rfind(|at| !unfit.contains(at)));
    let journal = Journal::new(settings.echo);
    journal.note(format!("seed {}: {shape}; {features}", settings.seed));
    let cluster = Cluster::new(settings.seed, shape, plan.replaced().is_some(), journal.clone())?;
    let mut run = Run::new(settings, features, cluster, plan);
    run.work()?;
    let healed = run.heal();
    let served = run.serve(healed)?;
    let recovery = run.agree(served)?;
    if let Some(origin) = &run.fork.split {
        return Ok(run.judge_fork(origin, &recovery));
    }
    run.read()?;
    Ok(run.judge(recovery))
}

struct Run {
    settings: Settings,
    features: Features,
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
    /// True once all wall clocks have skipped a wait for stamps in the future.
    has_waited: bool,
    /// True if a clock was far ahead in a region that knew no other one.
    had_lone_clock: bool,
}

impl Run {
    fn new(settings: &Settings, features: Features, mut cluster: Cluster, plan: Plan) -> Self {
        let journal = cluster.journal().clone();
        let ledger = Arc::new(Ledger::new(Arc::new(move || {
            turmoil::sim_elapsed().unwrap_or_else(|| journal.now())
        })));
        let (stage, stages) = watch::channel(Stage::Work);
        let (overload, pressed) = watch::channel(false);
        let shared = Shared::default();
        let sites: Arc<dyn Sites> = Arc::new(cluster.sites(&BTreeSet::new()));
        let work = workloads::draw_work(settings.seed, &features, cluster.shape().regions());
        let purges = cluster.shape().reference.is_some();
        for home in 0..cluster.shape().regions() {
            let setup = Setup {
                cluster: &cluster,
                features: &features,
                plan: &plan,
                seed: settings.seed,
                lasts: settings.lasts,
                home,
                shared: shared.clone(),
                stages: stages.clone(),
                pressed: pressed.clone(),
            };
            let clients = hosts::clients(&setup, sites.clone(), work.clone(), ledger.clone());
            cluster.client_host(home, clients);
        }
        let judge = hosts::judge(settings.seed, settings.patience, stages, shared.clone());
        cluster.near_host("judge", judge);
        Self {
            settings: settings.clone(),
            features,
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
            has_waited: false,
            had_lone_clock: false,
        }
    }

    fn step(&mut self) -> anyhow::Result<()> {
        self.cluster.step()?;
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
            self.watch_lone_clocks();
            if !self.healed.is_zero() {
                self.await_future_stamps();
            }
            if let Some(region) = self.nemesis.rolled_back() {
                self.fork.compare(&self.cluster, region);
            }
            let Settings { choice, lasts, .. } = &self.settings;
            let is_wanted = choice.only.is_empty() && !choice.plain && self.observed < *lasts;
            if let Some(crashes) = &mut self.crashes {
                crashes.arm(&self.cluster, is_wanted);
            }
            if is_wanted && self.cluster.shape().is_cramped {
                self.wear.damage(&mut self.cluster, &self.nemesis);
            }
        }
        Ok(())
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
            self.step()?;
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
        let SimStorage { archive, backups, .. } = self.cluster.seat(NodeAt(0, 0)).storage.clone();
        let set_down = |is_down| {
            archive.set_down(is_down);
            backups.set_down(is_down);
        };
        while self.cluster.elapsed() < self.settings.lasts {
            // The object stores fail for three seconds in every ten.
            set_down(self.cluster.elapsed().as_secs() % 10 >= 7);
            self.step()?;
        }
        set_down(false);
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
        // If a lost region has the default home, the others must refuse appends.
        let away = self.nemesis.plan().lost_with_homes().into_iter().map(region_name).collect();
        served.retain(|region, when| {
            when.is_some() || observe::default_homes(&self.cluster, region).is_disjoint(&away)
        });
        Ok(served)
    }

    /// Lets the clients finish. Then waits until all remaining nodes agree.
    fn agree(&mut self, served: BTreeMap<String, Option<Duration>>) -> anyhow::Result<Recovery> {
        let clients = self.cluster.shape().regions();
        self.stage.send_replace(Stage::Rest);
        let left = self.regions_left();
        self.wait_for(self.settings.patience, |run| {
            let reports = &run.shared.lock().reports;
            workloads::of(&run.features).all(|workload| (workload.has_rested)(reports, &left))
        })?;
        // The pause of a retry may outlast that. An acknowledgement after it must not come behind the last reads.
        self.wait_for(workers::DRAINS_WITHIN, |run| {
            run.shared.lock().reports.workers.busy.is_empty()
        })?;
        // A consumer waits longer than that before it reports a stalled group.
        let rest = self.cluster.elapsed() + 2 * READING;
        self.until(rest, "all clients finish writing", |run| run.shared.lock().rested == clients)?;
        let mut rested = self.cluster.elapsed();
        let settle = rested + self.settings.patience;
        while !self.nemesis.is_settled(&self.cluster) && self.cluster.elapsed() < settle {
            self.step()?;
        }
        let is_done = self.nemesis.operators_are_done(&self.cluster);
        let unfinished = (!is_done).then(|| "a change of the regions did not finish".to_owned());
        let unrepaired =
            self.nemesis.unrepaired().map(|at| format!("{at} has not repaired its disk"));
        self.nemesis.leave_behind(&mut self.cluster);
        if self.features.has_any(&[
            Feature::Deletion,
            Feature::Kafka,
            Feature::Access,
            Feature::Shards,
            Feature::Timers,
        ]) {
            rested += self.await_quiet()?;
        }
        // A node that leads again writes a record for each commit of Kafka's that was open when it last led.
        if self.rebuild() && self.features.has(Feature::Kafka) {
            self.await_quiet()?;
        }
        let given_up = self.nemesis.given_up();
        let gone = self.nemesis.gone().clone();
        let sites: Arc<dyn Sites> = Arc::new(self.cluster.sites(&gone));
        let regions = 0..self.cluster.shape().regions();
        self.shared.lock().left = regions.filter(|region| !given_up.contains(region)).collect();
        let hold_back = self.expectations().hold_back();
        let reads_nodes = self.features.has_any(&[Feature::Purging, Feature::Residency]);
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
            not_converged: agreed
                .err()
                .into_iter()
                .flatten()
                .chain(unfinished)
                .chain(unrepaired)
                .collect(),
        })
    }

    /// Returns the names of the regions that were not given up.
    fn regions_left(&self) -> Vec<String> {
        let given_up = self.nemesis.given_up();
        let regions = 0..self.cluster.shape().regions();
        regions.filter(|at| !given_up.contains(at)).map(region_name).collect()
    }

    /// Makes nodes build their views again from purged logs, before the last reads. Returns true if one was restarted.
    fn rebuild(&mut self) -> bool {
        self.crashes.as_mut().is_some_and(|crashes| crashes.rebuild(&mut self.cluster))
    }

    /// Waits until the store writes no more by itself. Returns the time that this took.
    fn await_quiet(&mut self) -> anyhow::Result<Duration> {
        let began = self.cluster.elapsed();
        // Compaction by key waits for the other regions, as retention does.
        if self.cluster.shape().deletes || self.features.has(Feature::Kafka) {
            self.wait_for(DOUBTS_ITS_LOG_FOR, |run| !observe::awaits_a_region(&run.cluster))?;
        }
        let awaited = self.cluster.elapsed();
        let mut last = (awaited, 0);
        while self.cluster.elapsed() < (last.0 + QUIET).min(awaited + READING) {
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
        self.shared.lock().frontiers = observe::frontiers(&self.cluster);
        self.stage.send_replace(Stage::Read);
        let limit = self.cluster.elapsed() + READING * 3;
        let hosts = self.cluster.shape().regions() + 1;
        self.until(limit, "everything is read", |run| run.shared.lock().finished == hosts)?;
        self.wait_for(self.settings.patience, |run| {
            let reports = &run.shared.lock().reports;
            workloads::of(&run.features).all(|workload| (workload.has_read)(reports))
        })
    }
}

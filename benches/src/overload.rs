//! Measures one region of three nodes while one caller offers ten times the sustainable rate.
//!
//! The flooder first finds that rate in a closed loop. A polite caller appends one event every 10 ms in all
//! phases. Each caller has its own address and thread, so the polite caller never queues behind the flooder
//! in this process. An append counts for the phase in which it began.

use std::cell::RefCell;
use std::convert::identity;
use std::time::Duration;

use anabranch_client::{Append, Client};
use anyhow::{Context as _, ensure};
use bytes::Buf as _;
use clap::Args;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use hdrhistogram::Histogram;
use tokio::time::{Instant, interval, sleep_until};

use crate::cpu;
use crate::target::{Target, scratch};
use crate::writers::{append_to_each, empty, quantile};

const PHASES: [&str; 5] =
    ["before", "closed loop", "flood", "first second after", "next 4 seconds"];
const BEFORE: usize = 0;
const CLOSED_LOOP: usize = 1;
const FLOOD: usize = 2;
/// Offered rate, as a multiple of the sustainable rate.
const FACTOR: f64 = 10.0;
const FLOOD_CLIENTS: usize = 8;
/// Number of appends in progress in the closed loop.
const IN_FLIGHT: usize = 64;
/// Number of batches after which a caller uses the same streams again.
const STREAM_SETS: usize = 100;
const POLITE_EVERY: Duration = Duration::from_millis(10);
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// Size of the run.
#[derive(Debug, Clone, Copy, Args)]
pub struct OverloadArgs {
    /// Seconds of the flood
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// Number of events in an append of the flooder. Each goes to another stream
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(1..))]
    pub batch: u8,
    /// Size of the flooder's payloads in bytes. Larger ones make the offer easier to reach, but fill the disk
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(8..))]
    pub payload: u16,
}

/// Prints the figures of each phase, and then checks the stored events.
///
/// # Errors
/// An acknowledged event is missing, a refused one is stored, or a node ends.
pub async fn run(args: OverloadArgs) -> anyhow::Result<()> {
    let folder = scratch(None)?;
    let target = Target::start(1, 3, folder.path())?;
    target.ready().await?;
    let plan = Plan { start: Instant::now(), seconds: [2, 5, args.seconds, 1, 4] };
    let flooder = Caller::new("flooder", args.batch, args.payload, plan);
    let polite = Caller::new("polite", 1, 8, plan);
    let (flooder, polite, peaks) = std::thread::scope(|threads| {
        let flooder = threads.spawn(|| block_on(flooder.flood(&target)));
        let polite = threads.spawn(|| block_on(polite.trickle(&target)));
        let peaks = peak_memory(&target, plan);
        let [flooder, polite] =
            [flooder, polite].map(|caller| caller.join().expect("a caller panicked"));
        anyhow::Ok((flooder?, polite?, peaks?))
    })?;
    println!(
        "| phase | caller | offered events/s | acknowledged | refused | unknown | p50 | p99 \
         | peak MiB of all nodes |\n|---|---|---|---|---|---|---|---|---|"
    );
    for (phase, name) in PHASES.iter().enumerate() {
        for cells in [&flooder, &polite].iter().filter_map(|caller| caller.cells(phase)) {
            println!("| {name} | {cells} | {} |", peaks[phase] >> 20);
        }
    }
    let factor = flooder.offered(FLOOD) / flooder.rate(CLOSED_LOOP, Outcome::Acknowledged);
    println!("\nthe flooder offered {factor:.1} times the sustainable rate");
    target.ready().await?;
    flooder.check(&target.client(0)?).await?;
    polite.check(&target.client(0)?).await?;
    println!("the store holds every acknowledged event, and no refused one");
    Ok(())
}

/// Runs a caller with all its connections on the current thread.
fn block_on(work: impl Future<Output = anyhow::Result<Caller>>) -> anyhow::Result<Caller> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Returns the most anonymous memory of all nodes together in each phase. Blocks until the last phase ends.
fn peak_memory(target: &Target, plan: Plan) -> anyhow::Result<[u64; PHASES.len()]> {
    let mut peaks = [0; PHASES.len()];
    while let Some(phase) = plan.phase() {
        let each = target.pids()?.into_iter().map(|pid| cpu::anonymous(&pid.to_string()));
        peaks[phase] = peaks[phase].max(each.sum::<anyhow::Result<u64>>()?);
        std::thread::sleep(SAMPLE_EVERY);
    }
    Ok(peaks)
}

/// Times of the phases.
#[derive(Clone, Copy)]
struct Plan {
    start: Instant,
    seconds: [u64; PHASES.len()],
}

impl Plan {
    fn end(&self, phase: usize) -> Instant {
        self.start + Duration::from_secs(self.seconds[..=phase].iter().sum())
    }

    fn phase(&self) -> Option<usize> {
        let now = Instant::now();
        (0..PHASES.len()).find(|phase| now < self.end(*phase))
    }

    /// Starts `send` at a steady pace until the phase `last` ends, even if earlier calls are still waiting.
    async fn open_loop(&self, every: Duration, last: usize, send: impl AsyncFn(usize)) {
        let mut pace = interval(every);
        let current = || self.phase().filter(|phase| *phase <= last);
        let ticks = stream::poll_fn(|task| pace.poll_tick(task).map(|_| current()));
        ticks.for_each_concurrent(None, |phase| send(phase)).await;
    }
}

#[derive(Debug, Clone, Copy)]
enum Outcome {
    Acknowledged,
    Refused,
    Unknown,
}

const OUTCOMES: [Outcome; 3] = [Outcome::Acknowledged, Outcome::Refused, Outcome::Unknown];

/// Appends of one caller in one phase.
struct Tally {
    counts: [u64; OUTCOMES.len()],
    /// Microseconds of the acknowledged appends.
    latency: Histogram<u64>,
}

struct Caller {
    /// Name in the table, and category of the streams.
    name: &'static str,
    batch: usize,
    payload: u16,
    plan: Plan,
    streams: Vec<String>,
    /// Outcome of each append, by its number. The payloads of its events begin with that number.
    outcomes: RefCell<Vec<Outcome>>,
    tallies: [RefCell<Tally>; PHASES.len()],
}

impl Caller {
    fn new(name: &'static str, batch: u8, payload: u16, plan: Plan) -> Self {
        let batch = usize::from(batch);
        let streams = (0..STREAM_SETS * batch).map(|nth| format!("{name}-{nth}")).collect();
        let tallies = PHASES.map(|_| Tally { counts: Default::default(), latency: empty() }.into());
        Self { name, batch, payload, plan, streams, outcomes: RefCell::default(), tallies }
    }

    async fn flood(self, target: &Target) -> anyhow::Result<Self> {
        let clients = (0..FLOOD_CLIENTS).map(|_| target.client_from(2));
        let clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
        sleep_until(self.plan.end(BEFORE)).await;
        let closed_loop = async |_| {
            while self.plan.phase() == Some(CLOSED_LOOP) {
                self.send(&clients, CLOSED_LOOP, identity).await;
            }
        };
        join_all((0..IN_FLIGHT).map(closed_loop)).await;
        let sustainable = self.rate(CLOSED_LOOP, Outcome::Acknowledged);
        ensure!(sustainable > 0.0, "no append of the closed loop was acknowledged");
        let every = Duration::from_secs_f64(self.batch as f64 / (FACTOR * sustainable));
        let impatient = |append: Append| append.fail_fast(true);
        self.plan.open_loop(every, FLOOD, |phase| self.send(&clients, phase, impatient)).await;
        Ok(self)
    }

    async fn trickle(self, target: &Target) -> anyhow::Result<Self> {
        let clients = [target.client_from(3)?];
        let send = |phase| self.send(&clients, phase, identity);
        self.plan.open_loop(POLITE_EVERY, PHASES.len() - 1, send).await;
        Ok(self)
    }

    /// Sends one append with the next of the clients, and records its outcome.
    async fn send(&self, clients: &[Client], phase: usize, adjust: impl Fn(Append) -> Append) {
        let nth = self.outcomes.borrow().len();
        self.outcomes.borrow_mut().push(Outcome::Unknown);
        let streams = &self.streams[nth % STREAM_SETS * self.batch..][..self.batch];
        let mut payload = vec![0; self.payload.into()];
        payload[..8].copy_from_slice(&(nth as u64).to_le_bytes());
        let append = append_to_each(&clients[nth % clients.len()], streams, &payload.into());
        let began = Instant::now();
        let answer = adjust(append).await;
        let mut tally = self.tallies[phase].borrow_mut();
        let outcome = match answer {
            Ok(_) => {
                tally.latency.saturating_record(began.elapsed().as_micros() as u64);
                Outcome::Acknowledged
            }
            Err(error) if error.is_refused() => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        tally.counts[outcome as usize] += 1;
        self.outcomes.borrow_mut()[nth] = outcome;
    }

    /// Returns the number of events a second that had this outcome.
    fn rate(&self, phase: usize, outcome: Outcome) -> f64 {
        let appends = self.tallies[phase].borrow().counts[outcome as usize];
        appends as f64 * self.batch as f64 / self.plan.seconds[phase] as f64
    }

    fn offered(&self, phase: usize) -> f64 {
        OUTCOMES.iter().map(|outcome| self.rate(phase, *outcome)).sum()
    }

    /// Formats the figures of a phase, unless the caller sent nothing. Two decimals show a single refusal.
    fn cells(&self, phase: usize) -> Option<String> {
        let offered = self.offered(phase);
        let rates = OUTCOMES.map(|outcome| format!("{:.2}", self.rate(phase, outcome))).join(" | ");
        let [p50, p99] = [0.5, 0.99].map(|at| quantile(&self.tallies[phase].borrow().latency, at));
        (offered > 0.0).then(|| format!("{} | {offered:.0} | {rates} | {p50} | {p99}", self.name))
    }

    /// Reads the caller's events, and compares them with the outcome of every append.
    async fn check(self, client: &Client) -> anyhow::Result<()> {
        let Self { name, batch, outcomes, .. } = self;
        let mut stored = vec![0; outcomes.borrow().len()];
        let mut events = client.read_category(name).events();
        while let Some(event) = events.next().await {
            let nth = event?.payload.try_get_u64_le()? as usize;
            *stored.get_mut(nth).context("a stored event was never sent")? += 1;
        }
        for (nth, (outcome, found)) in outcomes.take().into_iter().zip(stored).enumerate() {
            let fits = match outcome {
                Outcome::Acknowledged => found == batch,
                Outcome::Refused => found == 0,
                Outcome::Unknown => found == 0 || found == batch,
            };
            ensure!(
                fits,
                "append {nth} of {name} is {outcome:?}, with {found} of {batch} events stored"
            );
        }
        Ok(())
    }
}

//! `anabranch-sim`: simulates runs from seeds and reports broken laws.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anabranch_sim::corpus::{self, Job};
use anabranch_sim::coverage::{self, Gaps};
use anabranch_sim::feature::Feature;
use anabranch_sim::many::{Campaign, Failure, Tally};
use anabranch_sim::minimise::minimise;
use anabranch_sim::nemesis::{Choice, Kind};
use anabranch_sim::outcome::Outcome;
use anabranch_sim::run::{Findings, Panicked, Settings, run};
use anabranch_sim::{bugs, report, still, timeline};
use anyhow::Context;
use clap::Parser;

/// The allocator of the server. That of the system took a tenth of a run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Largest number of runs that are made to find out which faults a failure needs.
const MINIMISING_RUNS: u32 = 60;
/// Largest number of seeds that `--bugs` tries for one bug.
const SEEDS_FOR_A_BUG: u64 = 100;

/// Simulates whole clusters under faults, from seeds, and checks every law.
///
/// Exit codes: 0 if all laws hold (with --coverage: and were tested often enough), 1 if a law is broken or
/// was not tested, 2 if the simulation could not be run.
#[derive(Debug, Parser)]
#[command(name = "anabranch-sim", version)]
struct Args {
    /// Runs a single seed and describes what happened.
    #[arg(long)]
    seed: Option<u64>,
    /// Runs many seeds, given as `FROM..TO`. The seed TO is not included.
    #[arg(long, value_parser = range, default_value = "0..0")]
    seeds: Range<u64>,
    /// First runs the seeds that failed in the past.
    #[arg(long)]
    corpus: bool,
    /// Runs only one of every ten of those seeds: the first for 1, the last for 10.
    #[arg(long, requires = "corpus", value_parser = clap::value_parser!(u8).range(1..=10))]
    tenth: Option<u8>,
    /// Runs seeds for this many minutes, beginning with the first seed of --seeds.
    #[arg(long)]
    minutes: Option<u64>,
    /// Number of runs at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Simulated seconds of work and faults in each run.
    #[arg(long, default_value_t = 40)]
    seconds: u64,
    /// Simulated seconds that a cluster may take after the faults until it serves and agrees.
    #[arg(long, default_value_t = 30)]
    patience: u64,
    /// Uses only this kind of fault. Can be given several times.
    #[arg(long)]
    only: Vec<Kind>,
    /// Uses only this feature, instead of those that the seed draws. Can be given several times.
    #[arg(long)]
    feature: Vec<Feature>,
    /// Leaves out all features, the operators who change regions, and the regions that lie.
    #[arg(long, conflicts_with = "feature")]
    bare: bool,
    /// Strikes with a disaster instead of faults, and lets an operator run the real repair procedures.
    #[arg(long, conflicts_with_all = ["only", "minimise", "coverage", "every_fault"])]
    drill: bool,
    /// Leaves out scenes. A scene is a few faults in a fixed order that chance rarely produces.
    #[arg(long)]
    plain: bool,
    /// Leaves out the fault with this number in the seed's plan. Can be given several times.
    #[arg(long)]
    without: Vec<usize>,
    /// Finds out which faults a failure needs, by leaving out the others.
    #[arg(long)]
    minimise: bool,
    /// Runs further seeds until every permitted pair of features, and of a feature and a fault, has met. Fails if one
    /// has not, if a kind of fault was rare, or if a law was not tested.
    #[arg(long)]
    coverage: bool,
    /// Runs further seeds until every kind of fault has occurred, and fails if one has not.
    #[arg(long)]
    every_fault: bool,
    /// Puts a known bug back into the code. Can be given several times. Needs the feature planted-bugs.
    #[arg(long)]
    plant: Vec<String>,
    /// Puts each bug of --plant, or every known bug, back in turn, and runs seeds until it is found. Without --seeds,
    /// begins with the run in bugs.txt.
    #[arg(long)]
    bugs: bool,
    /// Folder for the pages that show failed runs.
    #[arg(long, default_value = "target/simulation")]
    pages: PathBuf,
    /// Writes the page of a run even if all laws hold.
    #[arg(long)]
    page: bool,
    /// Prints the result of a single run as one line of JSON, and nothing else.
    #[arg(long)]
    json: bool,
    /// Prints the log messages of the nodes from this level on.
    #[arg(long)]
    log: Option<tracing::Level>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(seed) = args.seed.filter(|_| !still::is_still()) {
        return still::again(seed);
    }
    if let Some(level) = args.log {
        let lines = tracing_subscriber::fmt().with_max_level(level).with_ansi(false);
        lines.without_time().with_writer(std::io::stderr).init();
    }
    let done = match args.seed {
        Some(seed) => one(&args, seed),
        None if args.bugs => bank(&args),
        None => many(&args),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("the simulation could not be run: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) =
        text.split_once("..").ok_or("must have the form FROM..TO, for example 1..50")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    let range = number(from)?..number(to)?;
    if range.start <= range.end {
        Ok(range)
    } else {
        Err("the end is before the beginning".to_owned())
    }
}

fn choice(args: &Args) -> Choice {
    Choice {
        only: args.only.clone(),
        plain: args.plain,
        features: args.feature.clone(),
        bare: args.bare,
        drill: args.drill,
    }
}

fn settings(args: &Args, seed: u64) -> Settings {
    Settings {
        seed,
        lasts: Duration::from_secs(args.seconds),
        patience: Duration::from_secs(args.patience),
        choice: choice(args),
        without: args.without.iter().copied().collect::<BTreeSet<_>>(),
        echo: !args.json,
    }
}

/// Makes one run and describes it. Returns true if all laws hold.
fn one(args: &Args, seed: u64) -> anyhow::Result<bool> {
    bugs::plant(&args.plant)?;
    if args.json {
        // On a slow machine, a run with ten times the load can take 5 s for each second of work.
        still::bound_processor_time(60 + 25 * args.seconds).context("limit the processor time")?;
    }
    let mut settings = settings(args, seed);
    let mut findings = match run(&settings) {
        Err(error) if error.is::<Panicked>() => {
            if args.json {
                println!("{}", json(&Outcome::of_panic(seed, &error.to_string()))?)
            } else {
                println!("\nBROKEN processes: {error}")
            }
            return Ok(false);
        }
        ran => ran?,
    };
    let clean = findings.is_clean();
    if args.json {
        if !clean {
            write_page(args, &settings, &findings)?;
        }
        println!("{}", json(&Outcome::of(seed, &findings))?);
        return Ok(clean);
    }
    if let (true, Some(law)) = (args.minimise, findings.verdicts.iter().find(|v| v.broken > 0)) {
        println!("\nlooking for the faults that are needed to break the law '{}'", law.name);
        settings = minimise(&settings, law.name, MINIMISING_RUNS)?;
        findings = run(&Settings { echo: true, ..settings.clone() })?;
    }
    println!("\n{}\n", report::summary(&findings));
    print!("{}", report::verdicts(&findings));
    if !clean {
        print!("\n{}", report::excerpts(&findings));
        println!("\nto repeat this run: {}", report::command(&settings, &args.plant));
    }
    if !clean || args.page {
        println!("page with the timeline: {}", write_page(args, &settings, &findings)?.display());
    }
    Ok(clean)
}

fn json(outcome: &Outcome) -> anyhow::Result<String> {
    serde_json::to_string(outcome).context("write the result as JSON")
}

fn write_page(args: &Args, settings: &Settings, findings: &Findings) -> anyhow::Result<PathBuf> {
    let path = args.pages.join(format!("seed-{}.html", settings.seed));
    std::fs::create_dir_all(&args.pages).with_context(|| args.pages.display().to_string())?;
    std::fs::write(&path, timeline::page(settings, findings, &args.plant))
        .with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}

fn campaign(args: &Args, first: Vec<Job>) -> Campaign {
    let mut then = args.seeds.clone();
    if args.minutes.is_some() {
        then.end = u64::MAX;
    }
    let like = Job { seed: 0, seconds: args.seconds, choice: choice(args) };
    Campaign {
        first,
        then,
        fills: args.coverage.then_some(Gaps::Pairs).or(args.every_fault.then_some(Gaps::Faults)),
        like,
        jobs: args.jobs,
        until: args.minutes.map(|minutes| Duration::from_secs(minutes * 60)),
        planted: args.plant.clone(),
        pages: args.pages.clone(),
        first_only: false,
        progress: true,
    }
}

/// Makes many runs. Returns true if all laws hold in all of them.
fn many(args: &Args) -> anyhow::Result<bool> {
    let first = if args.corpus { corpus::jobs().map_err(anyhow::Error::msg)? } else { Vec::new() };
    let (skipped, step) = args.tenth.map_or((0, 1), |nth| (usize::from(nth) - 1, 10));
    let tally = campaign(args, first.into_iter().skip(skipped).step_by(step).collect()).run()?;
    figures(&tally);
    for Failure { job, words, excerpt, .. } in &tally.failures {
        println!("\nseed {} failed: {words}", job.seed);
        excerpt.lines().for_each(|line| println!("  {line}"));
        let lasts = Duration::from_secs(job.seconds);
        let settings = Settings { choice: job.choice.clone(), lasts, ..settings(args, job.seed) };
        println!("  to repeat this run: {}", report::command(&settings, &args.plant));
        let page = args.pages.join(format!("seed-{}.html", job.seed));
        if Path::new(&page).exists() {
            println!("  page with the timeline: {}", page.display());
        }
    }
    let missing = if args.coverage {
        tally.coverage.missing()
    } else if args.every_fault {
        tally.coverage.rare_faults(1)
    } else {
        Vec::new()
    };
    for missing in &missing {
        println!("not enough coverage: {missing}");
    }
    Ok(tally.failures.is_empty() && missing.is_empty() && tally.coverage.seeds > 0)
}

fn figures(tally: &Tally) {
    let coverage = &tally.coverage;
    let simulated = coverage.simulated.as_secs_f64();
    let took = tally.took.as_secs_f64();
    println!(
        "{} seeds, {} of them twice; {simulated:.0} simulated seconds in {took:.0} s ({:.1} to \
         1); {} operations; {} failed",
        coverage.seeds,
        coverage.twice,
        simulated / took.max(0.001),
        coverage.ops,
        tally.failures.len()
    );
    let permitted = [
        ("features", coverage::pairs_of_features()),
        ("a feature and a fault", coverage::pairs_with_faults()),
    ];
    for (what, pairs) in permitted {
        let met = pairs.intersection(&coverage.pairs).count();
        println!("pairs of {what} that met: {met} of {}", pairs.len());
    }
    println!("faults that occurred:");
    for kind in Kind::all() {
        let times = coverage.struck.get(&kind.slug()).copied().unwrap_or_default();
        println!("  {times:6}  {}", kind.name());
    }
    println!("facts checked, by law:");
    for (law, facts) in &coverage.facts {
        println!("  {facts:9}  {law}");
    }
    println!("situations reached:");
    for (what, times) in &coverage.reached {
        println!("  {times:9}  {what}");
    }
    for (law, times) in tally.laws() {
        println!("the law '{law}' was broken in {times} runs");
    }
}

/// Runs the simulation with each known bug. Returns true if all bugs are found.
fn bank(args: &Args) -> anyhow::Result<bool> {
    let mut found_all = true;
    let listed = bugs::listed()?;
    let names = match &args.plant[..] {
        [] => listed.keys().map(ToString::to_string).collect(),
        named => named.to_vec(),
    };
    anyhow::ensure!(
        cfg!(feature = "planted-bugs"),
        "this program has no planted bugs; run it with `just sim`"
    );
    println!("| bug | seeds | found by | seed |\n|---|---|---|---|");
    for bug in names {
        let mut campaign = campaign(args, Vec::new());
        if let Some(job) = listed.get(&*bug).filter(|_| args.seeds.is_empty()) {
            campaign.then = job.seed..job.seed + SEEDS_FOR_A_BUG;
            campaign.like = job.clone();
        }
        let first = campaign.then.start;
        campaign.planted = vec![bug.clone()];
        campaign.first_only = true;
        campaign.progress = false;
        let tally = campaign.run()?;
        match tally.failures.first() {
            Some(failure) if failure.is_inconclusive => {
                anyhow::bail!("{bug}, seed {}: {}", failure.job.seed, failure.words);
            }
            Some(failure) => {
                let seeds = failure.job.seed - first + 1;
                let laws = if failure.laws.is_empty() {
                    failure.words.clone()
                } else {
                    failure.laws.join(", ")
                };
                println!("| {bug} | {seeds} | {laws} | {} |", failure.job.seed);
            }
            None => {
                found_all = false;
                println!("| {bug} | not in {} | | |", tally.coverage.seeds);
            }
        }
    }
    Ok(found_all)
}

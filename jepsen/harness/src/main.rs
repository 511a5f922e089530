//! `anabranch-harness`: kills, pauses and cuts off real nodes while clients write, and then checks the laws.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anabranch_harness::cluster::{Blueprint, find_or_build, mib_for, new_folder};
use anabranch_harness::run::{Findings, Settings, run};
use anabranch_harness::{disasters, hostile, report, slips};
use anyhow::Context;
use clap::Parser;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::signal::unix::{SignalKind, signal};

/// Runs three regions of three nodes, injects faults, and checks that the cluster kept its promises.
///
/// Exit codes: 0 if all laws hold, 1 if a law is broken or was not tested, 2 if the test could not be run.
#[derive(Debug, Parser)]
#[command(name = "anabranch-harness", version)]
struct Args {
    /// Seconds during which clients write and faults happen. The default is 60.
    #[arg(long, conflicts_with = "minutes")]
    seconds: Option<u64>,
    /// Minutes during which clients write and faults happen.
    #[arg(long)]
    minutes: Option<u64>,
    /// Seed for the faults and the workload. The default is random.
    #[arg(long)]
    seed: Option<u64>,
    /// Server binary to test. The default is the one beside this program, which is built if necessary.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Also kills whole regions at once.
    #[arg(long)]
    power: bool,
    /// Instead of the usual faults, lets each region lose a majority of its disks, and rebuilds it.
    #[arg(long, conflicts_with_all = ["seconds", "minutes", "power", "coverage"])]
    disasters: bool,
    /// Instead of the usual faults, lets an operator make mistakes, and flips bits.
    #[arg(long, conflicts_with_all = ["disasters", "power", "coverage"])]
    slips: bool,
    /// Also fails if a possible kind of fault never occurred, or if no node purged its log.
    #[arg(long)]
    coverage: bool,
    /// Size of the disks that are filled, in MiB of memory. 0 means that no disk is filled. The default
    /// depends on the length of the run.
    #[arg(long)]
    disk_mib: Option<u64>,
    /// Additional one-way delay of packets between regions, in milliseconds.
    #[arg(long, default_value_t = 0)]
    delay_ms: u64,
    /// Number of writers in each region.
    #[arg(long, default_value_t = 4)]
    writers: u32,
    /// Longest pause of a writer between two appends, in milliseconds. In the first half of the run, the pauses
    /// are longer, so that nodes purge.
    #[arg(long, default_value_t = 30)]
    think_ms: u64,
    /// Seconds that the cluster may take to start, and to agree after the faults.
    #[arg(long, default_value_t = 60)]
    patience: u64,
    /// Folder in which the run creates its own folder. The default is the system's folder for temporary
    /// files.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Keeps the folder of the run, with the history, even if all laws hold.
    #[arg(long)]
    keep: bool,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Debug, clap::Subcommand)]
enum Role {
    #[command(hide = true)]
    Serve(hostile::Serve),
}

fn main() -> ExitCode {
    let mut args = Args::parse();
    let ran = match args.role.take() {
        Some(Role::Serve(node)) => lie(node),
        None => begin(&args),
    };
    match ran {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("the test could not be run: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn lie(node: hostile::Serve) -> anyhow::Result<bool> {
    tokio::runtime::Runtime::new()?.block_on(hostile::serve(node)).map(|()| true)
}

/// Runs the test. Returns true if all laws hold.
fn begin(args: &Args) -> anyhow::Result<bool> {
    let seed = args.seed.unwrap_or_else(|| SmallRng::from_os_rng().random_range(0..1_000_000));
    let parent = args.folder.clone().unwrap_or_else(std::env::temp_dir);
    let lasts = lasts(args);
    let cluster = Blueprint {
        binary: find_or_build(args.binary.as_deref())?,
        folder: new_folder(&parent, seed)?,
        delay: Duration::from_millis(args.delay_ms),
        disk_mib: args.disk_mib.unwrap_or(mib_for(lasts)),
        seed,
    };
    let settings = Settings {
        lasts,
        power: args.power,
        keep: args.keep,
        writers: args.writers.max(1),
        think: Duration::from_millis(args.think_ms),
        patience: Duration::from_secs(args.patience),
        cluster,
    };
    let folder = &settings.cluster.folder;
    println!(
        "seed {seed}, {lasts:?}, {} in {}",
        settings.cluster.binary.display(),
        folder.display()
    );
    let kept = || eprintln!("logs and data are kept in {}", folder.display());
    let well = if args.disasters {
        let verdict = until_signal(disasters::run(&settings)).inspect_err(|_| kept())?;
        verdict
            .inspect_err(|why| eprintln!("{why:#}\nto repeat: --disasters --seed {seed}"))
            .is_ok()
    } else if args.slips {
        let verdict = until_signal(slips::run(&settings)).inspect_err(|_| kept())?;
        verdict.inspect_err(|why| eprintln!("{why:#}\nto repeat: --slips --seed {seed}")).is_ok()
    } else {
        let findings = until_signal(run(&settings)).inspect_err(|_| kept())?;
        println!("\n{}", report::tables(&findings));
        print!("{}", report::notes(&findings));
        tell(args, &findings, &settings)?
    };
    if !well || args.keep {
        kept();
    } else {
        std::fs::remove_dir_all(folder).context("remove the run's folder")?;
    }
    Ok(well)
}

fn until_signal<T>(run: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        tokio::select! {
            biased;
            result = run => result,
            // Dropping the future of the run kills the nodes.
            _ = terminate.recv() => Err(anyhow::anyhow!("terminated")),
            _ = interrupt.recv() => Err(anyhow::anyhow!("interrupted")),
        }
    })
}

/// Prints what is wrong and how to repeat the run. Returns true if nothing is wrong.
fn tell(args: &Args, findings: &Findings, settings: &Settings) -> anyhow::Result<bool> {
    let broken = report::broken(&findings.verdicts);
    let missing = report::missing(&findings.done, &findings.impossible, args.power);
    let lacks_faults = args.coverage && !missing.is_empty();
    let lacks_purges = args.coverage && findings.purged == 0;
    if !broken.is_empty() || args.keep {
        let mut lines = String::new();
        findings.evidence.write_jsonl(&mut lines);
        let history = settings.cluster.folder.join("history.jsonl");
        std::fs::write(&history, lines).context("write the history")?;
    }
    if !broken.is_empty() {
        eprintln!("{}\n{broken}", report::excerpts(findings));
    }
    if lacks_faults {
        eprintln!("these kinds of faults never occurred: {}", missing.join(", "));
    }
    if lacks_purges {
        eprintln!("no node purged its log");
    }
    let well = broken.is_empty() && !lacks_faults && !lacks_purges;
    if !well {
        let seed = settings.cluster.seed;
        eprintln!("to repeat the faults of this run: just harness {}", repeat(args, seed));
    }
    Ok(well)
}

fn lasts(args: &Args) -> Duration {
    let minutes = args.minutes.map(|minutes| minutes * 60);
    Duration::from_secs(minutes.or(args.seconds).unwrap_or(60))
}

/// Returns the arguments that repeat the run.
fn repeat(args: &Args, seed: u64) -> String {
    let Args { delay_ms, writers, think_ms, .. } = args;
    let lasts = match args.minutes {
        Some(minutes) => format!("--minutes {minutes}"),
        None => format!("--seconds {}", lasts(args).as_secs()),
    };
    let disks = args.disk_mib.map_or_else(String::new, |mib| format!(" --disk-mib {mib}"));
    let power = if args.power { " --power" } else { "" };
    let coverage = if args.coverage { " --coverage" } else { "" };
    format!(
        "--seed {seed} {lasts} --delay-ms {delay_ms} --writers {writers} --think-ms {think_ms}{disks}{power}{coverage}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(words: &str) -> Result<Args, clap::Error> {
        Args::try_parse_from(["anabranch-harness"].into_iter().chain(words.split_whitespace()))
    }

    #[test]
    fn the_printed_arguments_repeat_the_same_run() {
        for words in
            ["", "--seconds 90", "--minutes 5", "--minutes 2 --power --disk-mib 0 --coverage"]
        {
            let first = args(words).unwrap();
            let again = args(&repeat(&first, 7)).unwrap();
            assert_eq!(lasts(&again), lasts(&first));
            assert_eq!((again.seed, again.power), (Some(7), first.power));
            assert_eq!((again.disk_mib, again.coverage), (first.disk_mib, first.coverage));
            assert_eq!(repeat(&again, 7), repeat(&first, 7), "{words}");
        }
        assert_eq!(lasts(&args("--minutes 5").unwrap()), Duration::from_secs(300));
        assert_eq!(lasts(&args("").unwrap()), Duration::from_secs(60));
        assert!(args("--minutes 1 --seconds 60").is_err(), "both at once are not allowed");
    }
}

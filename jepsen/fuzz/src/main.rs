//! `anabranch-fuzz`: gives altered bytes to everything that reads from a network or a disk. Nothing may panic.
//!
//! Inputs begin as the recorded bytes of each format. One that is still accepted after a change may be changed again, so
//! inputs drift far from the recordings. The same seed gives the same inputs.

mod api;
mod files;
mod formats;
mod mutate;
mod region;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anabranch_server::hex::{from_hex, to_hex};
use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Parser;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// Largest number of accepted inputs that are kept for further changes.
const KEPT_MAX: usize = 256;

/// Input that is being tried, for the report of a panic on any thread.
static TRYING: Mutex<(&str, Bytes)> = Mutex::new(("", Bytes::new()));

/// Tries altered inputs on every decoder. Ends with code 1 at the first panic, and prints its input.
#[derive(Parser)]
#[command(name = "anabranch-fuzz")]
struct Args {
    /// Seed of the first round.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Goes on with further rounds until this many minutes have passed. Without it, there is one round.
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// Tries only the target with this name.
    #[arg(long)]
    only: Option<String>,
    /// Tries only this input, in hexadecimal digits.
    #[arg(long, requires = "only")]
    input: Option<String>,
}

/// Reader of bytes that others can alter.
struct Target {
    /// Valid inputs.
    seeds: Vec<Bytes>,
    /// Reads an input, and returns true if it was accepted.
    read: Box<dyn FnMut(Bytes) -> bool>,
}

impl Target {
    fn new(seeds: Vec<Bytes>, read: impl FnMut(Bytes) -> bool + 'static) -> Result<Self> {
        ensure!(!seeds.is_empty(), "the recordings are missing");
        Ok(Self { seeds, read: Box::new(read) })
    }
}

type Make = fn(&mut SmallRng) -> Result<Target>;

/// Each target with the number of its inputs in one round.
const TARGETS: [(&str, u64, Make); 14] = [
    ("gossip", 300_000, formats::gossip),
    ("raft", 300_000, formats::raft),
    ("lanes", 100_000, formats::lanes),
    ("records", 300_000, formats::records),
    ("declarations", 20_000, formats::declarations),
    ("tokens", 20_000, formats::tokens),
    ("bundles", 100_000, region::bundles),
    ("events", 20_000, region::events),
    ("resident", 20_000, region::resident),
    ("log", 3_000, files::log),
    ("keys", 10_000, files::keys),
    ("backup", 1_000, files::backup),
    ("api", 5_000, api::calls),
    ("kafka", 2_000, api::kafka_requests),
];

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    std::panic::set_hook(Box::new(|panic| {
        let (name, input) = &*TRYING.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        eprintln!("{panic}\n{}", std::backtrace::Backtrace::capture());
        eprintln!("the last input: --only {name} --input {}", to_hex(input));
        std::process::exit(1);
    }));
    let chosen: Vec<_> = TARGETS
        .iter()
        .filter(|(name, ..)| args.only.as_deref().is_none_or(|only| only == *name))
        .collect();
    ensure!(!chosen.is_empty(), "the targets are {:?}", TARGETS.map(|(name, ..)| name));
    let began = Instant::now();
    let mut total = 0;
    for seed in args.seed.. {
        for (name, inputs, make) in &chosen {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut target = make(&mut random)?;
            if let Some(input) = &args.input {
                let input =
                    from_hex(input).ok_or_else(|| anyhow::anyhow!("--input is not hexadecimal"))?;
                println!("accepted: {}", (target.read)(input));
                return Ok(ExitCode::SUCCESS);
            }
            let started = Instant::now();
            let accepted = fuzz(name, target, *inputs, &mut random);
            println!(
                "seed {seed}  {name:13} {inputs:7} inputs, {accepted:6} accepted, {:.1?}",
                started.elapsed()
            );
            ensure!(accepted > 0, "{name} accepts nothing, so its inputs reach too little");
            total += inputs;
        }
        if began.elapsed() >= Duration::from_secs(args.minutes * 60) {
            break;
        }
    }
    println!("{total} inputs, no panic");
    Ok(ExitCode::SUCCESS)
}

/// Returns the number of inputs that were accepted.
fn fuzz(
    name: &'static str,
    Target { seeds, mut read }: Target,
    inputs: u64,
    random: &mut SmallRng,
) -> u64 {
    let mut kept: Vec<Bytes> = seeds.iter().cycle().take(KEPT_MAX).cloned().collect();
    let mut accepted = 0;
    for _ in 0..inputs {
        let from = if random.random() { &seeds } else { &kept };
        let [one, other] = [from, &seeds].map(|all| &all[random.random_range(0..all.len())]);
        let input = mutate::altered(one, other, random);
        *TRYING.lock().expect("a panic ends the process") = (name, input.clone());
        if read(input.clone()) {
            accepted += 1;
            kept[random.random_range(0..KEPT_MAX)] = input;
        }
    }
    accepted
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Returns names and contents of the files whose paths begin so. Hexadecimal recordings are decoded.
fn recorded(beginning: &str) -> Result<Vec<(String, Bytes)>> {
    let (folder, prefix) = beginning.rsplit_once('/').unwrap_or_default();
    let mut found = Vec::new();
    for entry in std::fs::read_dir(in_repository(folder))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(prefix) && entry.file_type()?.is_file() {
            let bytes = std::fs::read(entry.path())?;
            let decoded = name
                .ends_with(".hex")
                .then(|| from_hex(&String::from_utf8_lossy(&bytes).replace('\n', "")));
            found.push((name, decoded.flatten().unwrap_or(bytes.into())));
        }
    }
    found.sort();
    Ok(found)
}

fn contents(beginning: &str) -> Result<Vec<Bytes>> {
    Ok(recorded(beginning)?.into_iter().map(|(_, bytes)| bytes).collect())
}

//! Measures the CPU that one node needs through each of its protocols, over that through the Rust client.

mod kafka;
mod plain;

use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::Order;
use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum, value_parser};

use super::kurrentdb;
use crate::cpu::Stopwatch;
use crate::processes::{FIRST_PORT, Launch};
use crate::replay;
use crate::spread::Spread;
use crate::target::{Target, scratch};
use crate::writers::{Load, Writer, write_and_keep};

const KAFKA_PORT: u16 = FIRST_PORT + 300;
const WRITERS: usize = 16;
/// Number of appends before the measurement. After them, connections and topics are in place.
const WARM_UP: u64 = 200;
/// Longest time for the appends of one turn.
const WRITTEN_WITHIN: Duration = Duration::from_secs(600);

/// Protocols and their load.
#[derive(Debug, Clone, Args)]
pub struct ProtocolsArgs {
    /// Protocols to measure beside the Rust client
    #[arg(default_values = ["grpc", "kurrentdb", "kafka"])]
    protocols: Vec<Protocol>,
    /// Number of turns of each protocol
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of appends in one turn
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u64).range(1..))]
    appends: u64,
    /// Number of events in one append
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=1_000))]
    batch: u16,
    /// Binary of the node [default: the one beside this program]
    #[arg(long)]
    binary: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Protocol {
    #[value(skip)]
    RustClient,
    /// The calls of the Python and TypeScript clients
    Grpc,
    /// BatchAppend with an id for each event, and a read of `$all`
    Kurrentdb,
    /// Idempotent producers, without keys and compression
    Kafka,
}

/// Microseconds of the node for each event.
struct Turn {
    append: f64,
    /// `None` for Kafka.
    replay: Option<f64>,
}

/// Prints a row for each figure.
///
/// # Errors
/// A call fails, or a replay does not return all events.
pub async fn run(args: &ProtocolsArgs) -> anyhow::Result<()> {
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let mut turns = Vec::new();
        for protocol in [Protocol::RustClient].iter().chain(&args.protocols) {
            turns.push(turn(args, *protocol).await.with_context(|| format!("{protocol:?}"))?);
        }
        rounds.push(turns);
    }
    println!(
        "| CPU of the node | ratio to the Rust client | µs for each event, both |\n|---|---|---|"
    );
    for (nth, protocol) in (1..).zip(&args.protocols) {
        let pairs = |figure: fn(&Turn) -> Option<f64>| -> Vec<(f64, f64)> {
            rounds.iter().filter_map(|turns| figure(&turns[nth]).zip(figure(&turns[0]))).collect()
        };
        let appends = format!("{protocol:?}, appends of {}", args.batch);
        print_row(&appends, &pairs(|turn| Some(turn.append)));
        print_row(&format!("{protocol:?}, replay"), &pairs(|turn| turn.replay));
    }
    Ok(())
}

fn print_row(figure: &str, pairs: &[(f64, f64)]) -> Option<()> {
    let ratio = Spread::by(pairs, |(other, ours)| other / ours)?;
    let other = Spread::by(pairs, |pair| pair.0)?.median;
    let ours = Spread::by(pairs, |pair| pair.1)?.median;
    println!("| {figure} | {ratio} | {other:.2} and {ours:.2} |");
    Some(())
}

/// Starts a node, appends to it, and reads everything.
async fn turn(args: &ProtocolsArgs, protocol: Protocol) -> anyhow::Result<Turn> {
    let folder = scratch(None)?;
    let mut launch = Launch { binary: args.binary.clone(), ..Launch::default() };
    if protocol == Protocol::Kafka {
        launch.common.listen.kafka = Some(format!("127.0.0.1:{KAFKA_PORT}"));
        launch.common.kafka_auto_partitions = Some(kafka::PARTITIONS);
    }
    let target = Target::launch(1, 1, folder.path(), launch)?;
    target.ready().await?;
    let mut writers = Vec::new();
    for nth in 0..WRITERS {
        writers.push((format!("load-{nth}"), protocol.writer(&target).await?));
    }
    let batch = args.batch.into();
    let load =
        |at_most| Load { batch, clients: WRITERS, payload: 256, within: WRITTEN_WITHIN, at_most };
    write_and_keep(&mut writers, load(WARM_UP)).await.context("warm up")?;

    let node = target.pids()?[0].to_string();
    let each = |watch: Stopwatch, events: u64| -> anyhow::Result<f64> {
        Ok(watch.elapsed()?.as_secs_f64() * 1e6 / events as f64)
    };
    let watch = Stopwatch::start(node.clone())?;
    let written = write_and_keep(&mut writers, load(args.appends)).await?.events;
    let held = target.settled(written, WRITTEN_WITHIN).await?;
    let append = each(watch, written)?;

    let watch = Stopwatch::start(node)?;
    let Some(read) = protocol.replay(&target).await? else {
        return Ok(Turn { append, replay: None });
    };
    ensure!(read == held, "the replay has {read} of {held} events");
    Ok(Turn { append, replay: Some(each(watch, read)?) })
}

impl Protocol {
    async fn writer(self, target: &Target) -> anyhow::Result<Box<dyn Writer>> {
        Ok(match self {
            Self::RustClient => Box::new(target.client(0)?),
            Self::Grpc => Box::new(plain::Producer::connect(target).await?),
            Self::Kurrentdb => kurrentdb::writer(target).await?,
            Self::Kafka => Box::new(kafka::Producer::connect(KAFKA_PORT).await?),
        })
    }

    /// Reads all events, and returns their number.
    async fn replay(self, target: &Target) -> anyhow::Result<Option<u64>> {
        Ok(Some(match self {
            Self::RustClient => replay::read(target, Order::Regional).await?,
            Self::Grpc => plain::replay(target).await?,
            Self::Kurrentdb => kurrentdb::replay(target).await?,
            Self::Kafka => return Ok(None),
        }))
    }
}

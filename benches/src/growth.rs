//! Measures how costs follow the size and the age of a store.
//!
//! A case takes one size, fills a new store, and returns figures. Its table has a column for each size and binary.

mod aggregates;
mod archive;
mod bucket;
mod copies;
mod keys;
mod load;
mod reads;
mod space;
mod steady;
mod store;
mod timers;
mod waiting;

use std::path::{Path, PathBuf};

use anabranch_server::config::{Config, Span};
use anyhow::Context as _;
use clap::{Args, ValueEnum, value_parser};

use crate::processes::{FIRST_PORT, Launch};
use crate::spread::short;

/// Cases and their sizes.
#[derive(Debug, Clone, Args)]
pub struct GrowthArgs {
    /// Cases to run
    #[arg(required = true)]
    cases: Vec<Case>,
    /// Sizes, in the unit of the case [default: those of benches/README.md]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(1..))]
    sizes: Vec<u64>,
    /// Binary of the nodes [default: the one beside this program]
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Second binary, which runs each size right after the first
    #[arg(long)]
    against: Option<PathBuf>,
    /// Line of TOML for the nodes of the first binary; can be repeated
    #[arg(long)]
    set: Vec<String>,
    /// Bytes of each payload, except in `segments`, `survivors`, `streams`, `keys`, `history` and `archive`
    #[arg(long, default_value_t = 208)]
    payload: usize,
    /// `subscribers`: number of events in other streams
    #[arg(long, default_value_t = 150_000)]
    events: u64,
    /// `steady`: events a second
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// `steady`: age at which events expire
    #[arg(long, default_value = "60s")]
    max_age: Span,
    /// `steady`: give each event an id, and fill the deduplication window before the load
    #[arg(long)]
    full_window: bool,
    /// `history`: file to import
    #[arg(long, required_if_eq("cases", "history"))]
    file: Option<PathBuf>,
    /// `throttle`: nodes in each of up to three regions. More regions have one node each
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// `throttle`: seconds of writing
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// `throttle`: writers in each region
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// `throttle`: setting of the nodes
    #[arg(long, default_value = "500ms")]
    throttle_after: Span,
    /// `archive`: port of an S3 server on this machine
    #[arg(long, required_if_eq("cases", "archive"))]
    s3_port: Option<u16>,
    /// First of the 300 ports that the nodes use
    #[arg(long, default_value_t = FIRST_PORT, value_parser = value_parser!(u16).range(1..65_000))]
    port: u16,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    data: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Case {
    /// Reads of a young and an old stream, by segments of 64 KiB
    Segments,
    /// Reads of ten rare events, by the events around them
    Rare,
    /// Delivery from a quiet stream in a busy log, by subscribers
    Subscribers,
    /// Disk and memory that an expired event leaves, by events
    Expired,
    /// Cost of purging 300,000 events, by the events in the snapshot
    Survivors,
    /// A store whose live data does not grow, by seconds of load
    Steady,
    /// Memory and time to start, by streams
    Streams,
    /// Disk for the sealed segments of a history file, by KiB of a segment
    History,
    /// Lag and latency at full speed, by regions
    Throttle,
    /// CPU of appends and of a recent replay, by events
    Appends,
    /// CPU of an edit of a list, by elements
    List,
    /// CPU to read one key of a map and its top ten, by keys
    Map,
    /// CPU of an append and a read of each type of field, by the events that another region lacks
    Down,
    /// CPU to merge the events of a region that returns, by the events on each side
    Healing,
    /// CPU to change one key of a map, by maps of 500 keys
    Maps,
    /// CPU of an append, by the subscribers, watchers or groups that wait for other events
    Idle,
    /// Memory for queries of large aggregates, by queries at once
    Queries,
    /// Memory and time to start, by aggregates
    Aggregates,
    /// CPU and delay of a change in the feed of aggregates, by aggregates
    Feed,
    /// Memory and time to start, by keys of subjects
    Keys,
    /// Bucket, disk, cold reads, backups and a new node with tiered storage, by events
    Archive,
    /// Memory, and time to fire 10,000 at once, by timers that wait
    Timers,
}

/// Measured values with their names. Each run of a case gives the same names.
type Figures = Vec<(String, f64)>;

fn figures(named: &[(&str, f64)]) -> Figures {
    named.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect()
}

impl Case {
    /// Returns the unit of the sizes, and their default.
    fn sizes(self) -> (&'static str, &'static [u64]) {
        match self {
            Self::Segments => ("segments", &[300, 3_000]),
            Self::Rare => ("events", &[500_000, 5_000_000]),
            Self::Subscribers => ("subscribers", &[2, 400]),
            Self::Expired => ("events", &[500_000]),
            Self::Survivors => ("events", &[100_000, 1_000_000]),
            Self::Steady => ("s", &[300, 1_800]),
            Self::Streams => ("streams", &[1_000_000, 20_000_000]),
            Self::History => ("KiB a segment", &[1_024]),
            Self::Throttle => ("regions", &[3, 5]),
            Self::Appends => ("events", &[1_000_000]),
            Self::List => ("elements", &[1_000, 100_000]),
            Self::Map => ("keys", &[1_000, 100_000]),
            Self::Down | Self::Healing => ("events", &[3_000, 30_000]),
            Self::Maps => ("maps", &[100, 1_000]),
            Self::Idle => ("clients", &[30, 300]),
            Self::Queries => ("queries", &[60]),
            Self::Aggregates => ("aggregates", &[1_000_000, 5_000_000]),
            Self::Feed => ("aggregates", &[10_000, 1_000_000]),
            Self::Keys => ("keys", &[4_000_000, 40_000_000]),
            Self::Archive => ("events", &[200_000, 2_000_000]),
            Self::Timers => ("timers", &[10_000, 1_000_000]),
        }
    }

    async fn run(self, args: &GrowthArgs, launch: Launch, size: u64) -> anyhow::Result<Figures> {
        match self {
            Self::Segments => reads::segments(args, launch, size).await,
            Self::Rare => reads::rare(args, launch, size).await,
            Self::Subscribers => load::subscribers(args, launch, size).await,
            Self::Expired => space::expired(args, launch, size).await,
            Self::Survivors => space::survivors(args, launch, size).await,
            Self::Steady => steady::measure(args, launch, size).await,
            Self::Streams => space::streams(args, launch, size).await,
            Self::History => space::history(args, launch, size).await,
            Self::Throttle => load::throttle(args, launch, size).await,
            Self::Appends => load::appends(args, launch, size).await,
            Self::List => aggregates::list(args, launch, size).await,
            Self::Map => aggregates::map(args, launch, size).await,
            Self::Down => waiting::down(args, launch, size).await,
            Self::Healing => waiting::healing(args, launch, size).await,
            Self::Maps => waiting::maps(args, launch, size).await,
            Self::Idle => waiting::idle(args, launch, size).await,
            Self::Queries => aggregates::queries(args, launch, size).await,
            Self::Aggregates => aggregates::many(args, launch, size).await,
            Self::Feed => aggregates::feed(args, launch, size).await,
            Self::Keys => keys::measure(args, launch, size).await,
            Self::Archive => archive::measure(args, launch, size).await,
            Self::Timers => timers::measure(args, launch, size).await,
        }
    }
}

/// Prints a table for each case.
///
/// # Errors
/// A call fails, or a node gives a wrong answer.
pub async fn run(args: &GrowthArgs) -> anyhow::Result<()> {
    let common = Config::parse(Path::new(""), &args.set.join("\n")).context("read --set")?;
    let own = Launch { binary: args.binary.clone(), common, first_port: args.port };
    let other = Launch { binary: args.against.clone(), first_port: args.port, ..Launch::default() };
    for case in &args.cases {
        let (unit, sizes) = case.sizes();
        let sizes = if args.sizes.is_empty() { sizes } else { &args.sizes };
        let mut columns: Vec<(String, Figures)> = Vec::new();
        for &size in sizes {
            let measure = async |launch: &Launch| {
                let measured = Box::pin(case.run(args, launch.clone(), size)).await;
                measured.with_context(|| format!("{case:?} with {size} {unit}"))
            };
            let measured = measure(&own).await?;
            columns.push((format!("{size} {unit}"), measured.clone()));
            if size != sizes[0] {
                columns.push((format!("over {}", sizes[0]), ratios(&measured, &columns[0].1)));
            }
            if other.binary.is_some() {
                let against = measure(&other).await?;
                let over = ratios(&measured, &against);
                columns.extend([("other binary".into(), against), ("over it".into(), over)]);
            }
        }
        print_table(*case, &columns);
    }
    Ok(())
}

fn ratios(above: &Figures, below: &Figures) -> Figures {
    above.iter().zip(below).map(|(above, below)| (above.0.clone(), above.1 / below.1)).collect()
}

fn print_table(case: Case, columns: &[(String, Figures)]) {
    let heads: Vec<&str> = columns.iter().map(|(head, _)| &**head).collect();
    println!("\n| {case:?} | {} |\n|---|{}", heads.join(" | "), "---|".repeat(heads.len()));
    let cell = |value: f64| match value {
        _ if !value.is_finite() => String::new(),
        0.000_01..0.1 => format!("{value:.4}"),
        _ => short(value),
    };
    for (row, (name, _)) in columns[0].1.iter().enumerate() {
        let cells: Vec<String> = columns.iter().map(|(_, values)| cell(values[row].1)).collect();
        println!("| {name} | {} |", cells.join(" | "));
    }
}

//! Counts the instructions and allocations of a node for each event, with callgrind. These counts do not
//! depend on how busy the machine is, so two commits can be compared.
//!
//! The node's own background work (heartbeats, promises, followers) is included. With more events, its share
//! of each event is smaller.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anabranch_client::Order;
use anabranch_local::Process;
use anyhow::{Context as _, ensure};
use clap::Args;

use crate::load::SETTLES_WITHIN;
use crate::processes::{Launch, Place};
use crate::replay::read;
use crate::target::{Target, scratch};
use crate::watchers;
use crate::writers::{self, Load, Writer};

const NODE: Place = Place { region: 0, node: 0 };
const BATCH: usize = 1_000;
/// Number of clients that append one event at a time.
const SINGLES_CLIENTS: usize = 64;
const SINGLES_SHARE: u64 = 10;
const PAYLOAD: usize = 256;
const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const SCRAPES: u64 = 100;
const WITHIN: Duration = Duration::from_secs(600);

/// Amount of work.
#[derive(Debug, Clone, Args)]
pub struct InstructionsArgs {
    /// Number of events to write and to read, in batches of 1,000
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    pub events: u64,
    /// Binary of the node [default: the one beside this program]
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
}

/// Work of the node for each event.
#[derive(Debug)]
pub struct Instructions {
    batches: Taken,
    singles: Taken,
    replay: Taken,
    traced: Taken,
    scrape: Taken,
}

/// Instructions, and calls that allocate or reallocate memory.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Taken {
    instructions: f64,
    allocations: f64,
}

impl Taken {
    fn each(self, events: u64) -> Self {
        let events = events.max(1) as f64;
        let instructions = self.instructions / events;
        let allocations = self.allocations / events;
        Self { instructions, allocations }
    }
}

/// Runs the node under callgrind and counts.
///
/// # Errors
/// valgrind is not installed, or writing to the node or reading from it fails.
pub async fn run(args: &InstructionsArgs) -> anyhow::Result<Instructions> {
    let folder = scratch(args.data.as_deref())?;
    let launch = Launch { binary: args.binary.clone(), ..Launch::default() };
    let mut target = Target::launch(1, 1, &folder.path().join("nodes"), launch)?;
    target.ready().await?;
    // The first start of the node is not counted, and is faster without callgrind.
    let processes = target.processes()?;
    processes.kill(NODE).await?;
    let binary = processes.binary().to_owned();
    let data = processes.data(NODE)?.to_owned();
    let console = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let mut node = Counted::start(&binary, &data, console)?;
    let mut there = target.ready().await?;
    let mut append = async |batch, clients, at_most| -> anyhow::Result<Taken> {
        let load = Load { batch, clients, payload: PAYLOAD, within: WITHIN, at_most };
        node.taken()?;
        let written = writers::write_in(&target, 0..1, load).await?.events;
        ensure!(written > 0, "nothing was written within {WITHIN:?}");
        there += written;
        target.settled(there, SETTLES_WITHIN).await?;
        Ok(node.taken()?.each(written))
    };
    let singles = append(1, SINGLES_CLIENTS, args.events / SINGLES_SHARE).await?;
    let batches = append(BATCH, 1, args.events / BATCH as u64).await?;
    let events = read(&target, Order::Regional).await?;
    let replay = node.taken()?.each(events);
    for _ in 0..SCRAPES {
        watchers::scrape(console).await?;
    }
    let scrape = node.taken()?.each(SCRAPES);
    let events = write_traced(&target, args.events / SINGLES_SHARE).await?;
    Ok(Instructions { batches, singles, replay, scrape, traced: node.taken()?.each(events) })
}

/// Makes single appends that are all sampled. Returns their number.
async fn write_traced(target: &Target, at_most: u64) -> anyhow::Result<u64> {
    let mut all: Vec<(String, Box<dyn Writer>)> = Vec::new();
    for nth in 0..SINGLES_CLIENTS {
        all.push((format!("traced-{nth}"), Box::new(target.client(0)?.in_trace(SAMPLED))));
    }
    let load = Load { batch: 1, clients: all.len(), payload: PAYLOAD, within: WITHIN, at_most };
    Ok(writers::write_by(all, load).await?.events)
}

/// Node under callgrind. Dropping the value kills the node.
struct Counted {
    child: Process,
    /// Path of the files with the counts. Each file name ends with a number.
    out: PathBuf,
    dumps: u32,
}

impl Counted {
    /// Starts the node with the data in this folder.
    fn start(binary: &Path, data: &Path, console: SocketAddr) -> anyhow::Result<Self> {
        let out = data.with_extension("callgrind");
        let mut valgrind = Command::new("valgrind");
        valgrind.arg("--tool=callgrind").arg(format!("--callgrind-out-file={}", out.display()));
        // Valgrind runs one thread at a time. By default, a busy thread can starve the others.
        valgrind.arg("--fair-sched=yes");
        valgrind.arg(binary).args(["serve", "--log-level", "warn", "--config"]);
        valgrind.arg(data.with_extension("toml")).stdin(Stdio::null());
        valgrind.env("ANABRANCH_LISTEN_CONSOLE", console.to_string());
        valgrind.env("ANABRANCH_TRACES_TO", format!("http://{}", watchers::collect()?));
        // A span that is dropped would cost less.
        valgrind.env("OTEL_BSP_MAX_QUEUE_SIZE", "200000");
        let child = valgrind.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Process);
        Ok(Self { child: child.context("start valgrind: is it installed?")?, out, dumps: 0 })
    }

    /// Returns the counts since the last call.
    fn taken(&mut self) -> anyhow::Result<Taken> {
        let id = self.child.0.id().to_string();
        let asked = Command::new("callgrind_control").args(["--dump", &id]).output();
        let asked = asked.context("run callgrind_control")?;
        ensure!(asked.status.success(), "callgrind_control: {asked:?}");
        self.dumps += 1;
        let path = format!("{}.{}", self.out.display(), self.dumps);
        let dump = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        let total = total(&dump).with_context(|| format!("find the total in {path}"))?;
        Ok(Taken { instructions: total as f64, allocations: allocations(&dump) as f64 })
    }
}

/// Names of the functions through which Rust code allocates memory, with any allocator.
const ALLOCATORS: [&str; 3] = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"];

/// Returns the number of instructions in a dump.
fn total(dump: &str) -> Option<u64> {
    let of = |name: &str| dump.lines().find_map(|line| line.strip_prefix(name));
    of("totals: ").or_else(|| of("summary: "))?.split_whitespace().next()?.parse().ok()
}

/// Returns the number of allocator calls in a dump. Callgrind writes `cfn=(number) name` above the calls of a
/// function, with the name only the first time.
fn allocations(dump: &str) -> u64 {
    let mut numbers: Vec<&str> = Vec::new();
    let mut allocates = false;
    let mut calls = 0;
    for line in dump.lines() {
        if let Some(of) = line.strip_prefix("cfn=").or_else(|| line.strip_prefix("fn=")) {
            let (number, name) = of.split_once(' ').unwrap_or((of, ""));
            if ALLOCATORS.iter().any(|allocator| name.ends_with(allocator)) {
                numbers.push(number);
            }
            allocates = numbers.contains(&number);
        } else if let Some(rest) = line.strip_prefix("calls=").filter(|_| allocates) {
            let count = rest.split_whitespace().next().and_then(|count| count.parse::<u64>().ok());
            calls += count.unwrap_or(0);
        }
    }
    calls
}

impl fmt::Display for Instructions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| an event of | instructions of the node | allocations |")?;
        writeln!(f, "|---|---|---|")?;
        let rows = [
            ("an append of 1,000", self.batches),
            ("single appends of 64 clients", self.singles),
            ("a replay in regional order", self.replay),
            ("single appends, all traced", self.traced),
            ("(one scrape of the metrics)", self.scrape),
        ];
        for (what, Taken { instructions, allocations }) in rows {
            writeln!(f, "| {what} | {instructions:.0} | {allocations:.2} |")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_of_a_dump_is_found() {
        let dump = "version: 1\nevents: Ir\nsummary: 12\n\nfn=(1) main\n1 5\n\ntotals: 34\n";
        assert_eq!(total(dump), Some(34));
        assert_eq!(total("summary: 12 3\n"), Some(12));
        assert_eq!(total("fn=(1) totals\n"), None);
    }

    #[test]
    fn allocator_calls_from_all_functions_are_counted() {
        let dump = "fn=(1) main\n1 5\ncfn=(2) __rustc::__rust_alloc\ncalls=3 7\n1 90\n\
                    cfn=(3) other\ncalls=50 8\n1 9\n\
                    fn=(4) __rustc::__rust_realloc\n2 4\n\
                    fn=(3)\n4 4\ncfn=(2)\ncalls=4 7\n1 2\ncfn=(4)\ncalls=10 7\n1 2\n";
        assert_eq!(allocations(dump), 17);
    }
}

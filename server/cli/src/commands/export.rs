//! `anabranch export`.

mod rules;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::history::{Entry, HistoryError, HistoryWriter, old_import};
use crate::screen::Progress;
use anabranch_client::{Client, From, Order};
use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::event::category;
use anabranch_core::{Context, Cursor};
use anyhow::{Result, ensure};
use indicatif::HumanCount;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Exit;
use super::connect::{Connect, explain};
use super::kurrentdb::Pins;
use super::print::clean;
use super::times::Bounds;
use anabranch_procedures::partitions::Partitions;
use anabranch_procedures::replay::access;
pub(super) use rules::Seen;

/// Number of events between two updates of the progress.
const SHOW_EVERY: u64 = 1_000;
/// Longest silence while the rest of the events is awaited.
const REST_WITHIN: Duration = Duration::from_secs(5);
/// Pause before the rest is requested again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Write events to a history file
///
/// Writes all events that the region holds when the command starts. Fails if some of them could not be
/// written. `anabranch import` reads the file. docs/migrate/export-and-import.md has an introduction.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// File to write, compressed if its name ends in .zst or .gz, or a table for queries if it ends in .parquet;
    /// `-` writes to standard output
    file: PathBuf,
    /// regional: all events, in the order in which this region received them; global: the same file from
    /// every region, but only with final events. While a region is cut off, no new events become final
    #[arg(long, value_name = "ORDER", default_value = "regional", value_parser = super::read::order)]
    order: Order,
    #[command(flatten)]
    bounds: Bounds,
    /// Leave out the events whose payloads this region does not hold, instead of failing
    #[arg(long)]
    skip_withheld: bool,
    /// Leave out the events that the user may not read, instead of failing
    #[arg(long)]
    skip_forbidden: bool,
    /// Print the number of events as JSON; on standard error if the events go to standard output
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Exports the events that exist now.
pub async fn run(args: Args) -> Result<Exit> {
    let client = args.connect.client().await?;
    let reads_all =
        client.explain_access("", Verb::Read.on(Streams::ALL)).await.map_err(explain)?;
    ensure!(
        reads_all.allowed || args.skip_forbidden,
        "the export would not be complete: {} may not read all streams. Export as a user with the permission \
         `read *`, or pass --skip-forbidden",
        reads_all.user
    );
    let to_stdout = args.file == Path::new("-");
    let mut writer = if to_stdout {
        HistoryWriter::stdout(super::print::json_lines())
    } else {
        HistoryWriter::create(&args.file)?
    };
    let Some(Exported { count, missing, withheld }) = export(&client, &args, &mut writer).await?
    else {
        return Ok(Exit::Done);
    };
    if !taken(writer.finish())? {
        return Ok(Exit::Done);
    }
    // The node does not tell how many events a user may not read.
    let mut json = json!({ "events": count, "missing": reads_all.allowed.then_some(missing) });
    if args.skip_withheld {
        json["withheld"] = withheld.into();
    }
    match (args.json, to_stdout) {
        (true, false) => println!("{json}"),
        (true, true) => eprintln!("{json}"),
        (false, _) if withheld > 0 => {
            eprintln!("{count} events written, {withheld} withheld ones left out")
        }
        (false, _) => eprintln!("{count} events written"),
    }
    if missing == 0 {
        return Ok(Exit::Done);
    }
    eprintln!("error: {}", why_missing(&client, args.order, missing).await);
    Ok(Exit::Failed)
}

/// Result of an export.
struct Exported {
    count: u64,
    /// Number of events that the region held at the start, but that did not arrive.
    missing: u64,
    /// Number of events that were left out, because the region does not hold their payloads.
    withheld: u64,
}

/// Writes the events that the region holds now. Returns `None` if the reader has closed the pipe.
async fn export(
    client: &Client,
    args: &Args,
    writer: &mut HistoryWriter,
) -> Result<Option<Exported>> {
    let status = client.status().await.map_err(explain)?;
    let held = Context::try_from(status.frontier.unwrap_or_default())?;
    // Nodes take an old import for later than it is, so they must not apply the end date.
    let is_old = !args.bounds.includes(u64::MAX)
        && held.iter().any(|(origin, _)| old_import::may_be_in(origin));
    let filter =
        || if is_old { args.bounds.filter().before(u64::MAX) } else { args.bounds.filter() };
    let mut pins = Pins::new(client, &args.connect);
    let mut partitions = Partitions::default();
    let progress = Progress::new("exporting", status.position);
    let mut from = args.bounds.place().unwrap_or(From::Start);
    let mut seen = Seen::default();
    let mut count = 0;
    let mut withheld = BTreeMap::new();
    let mut has_access = false;
    let mut give_up = Instant::now() + REST_WITHIN;
    loop {
        let read = client.read_all().filter(filter()).with_sources().with_copies();
        let mut events = read.order(args.order).from(from.clone()).events();
        while let Some(event) = events.next().await {
            let mut event = event.map_err(explain)?;
            if let Some(placeholder) = event.withheld() {
                let holders = placeholder.regions.join(",");
                if args.bounds.includes(event.happened_ms()) {
                    ensure!(
                        args.skip_withheld,
                        "the export is not complete: this region lacks a payload of {}, which is held in {holders}. \
                         Export there, or pass --skip-withheld",
                        event.stream
                    );
                    *withheld.entry((category(&event.stream).to_owned(), holders)).or_insert(0) +=
                        1;
                }
                give_up = Instant::now() + REST_WITHIN;
                continue;
            }
            pins.add_to(&mut event).await?;
            let entry = Entry::of(event, events.append_part());
            // Only now is the time of an old import known.
            if !args.bounds.includes(entry.unix_ms) {
                continue;
            }
            if !taken(writer.write(&entry))? {
                return Ok(None);
            }
            partitions.note(&entry);
            seen.note(&entry);
            has_access |= entry.stream == anabranch_core::atlas::access::STREAM;
            count += u64::from(!entry.is_copy);
            give_up = Instant::now() + REST_WITHIN;
            if count % SHOW_EVERY == 0 {
                progress.set(count, &format!("{} events", HumanCount(count)));
            }
        }
        from = events.cursor().map_or(from, From::Cursor);
        let missing = missing(&held, &from);
        if missing == 0 || Instant::now() >= give_up {
            let withheld = name_withheld(&withheld, &seen);
            let mut lines = partitions.lines(client).await.map_err(explain)?;
            lines.extend(seen.lines(client, &status.region).await?);
            if !has_access {
                let changes = access::lines(client).await?.into_iter();
                lines.extend(changes.filter(|line| args.bounds.includes(line.unix_ms)));
            }
            for line in lines {
                if !taken(writer.write(&line))? {
                    return Ok(None);
                }
            }
            return Ok(Some(Exported { count, missing, withheld }));
        }
        // The global order catches up within moments, unless a region is cut off.
        sleep(ASK_AGAIN).await;
    }
}

/// Names the events that were left out, by category and holders. Returns their number.
pub(super) fn name_withheld(withheld: &BTreeMap<(String, String), u64>, seen: &Seen) -> u64 {
    for ((name, holders), count) in withheld.iter().filter(|((name, _), _)| !name.starts_with('$'))
    {
        let shown = clean(name);
        eprintln!(
            "note: {count} events of {shown} are left out; export them in {}",
            clean(holders)
        );
        if seen.has(name) {
            eprintln!(
                "warning: the file has only a part of {shown}. To keep the order of its streams, import the oldest \
                 part first (docs/manage-data/data-residency.md)"
            );
        }
    }
    withheld.values().sum()
}

/// Returns the number of events in `held` that come after a place.
fn missing(held: &Context, place: &From) -> u64 {
    match place {
        From::Cursor(Cursor { context, .. }) => {
            held.iter().map(|(origin, seq)| seq.0.saturating_sub(context.seq(origin).0)).sum()
        }
        From::Start => held.events(),
        // The caller chose the place, and no event follows it.
        _ => 0,
    }
}

async fn why_missing(client: &Client, order: Order, missing: u64) -> String {
    let status = client.status().await.unwrap_or_default();
    let waits_for = match status.blocked_by.as_slice() {
        [] => String::new(),
        regions => format!("; the global order waits for {}", regions.join(", ")),
    };
    match order {
        Order::Global => format!(
            "the file lacks {missing} of the events in this region, because they are not final \
             yet{waits_for}; `--order regional` writes them too"
        ),
        Order::Regional => {
            format!(
                "the file lacks {missing} of the region's events, because the nodes that were \
                 asked are behind"
            )
        }
    }
}

/// Returns false once the reader of the output has closed the pipe. That is not an error, as in `| head`.
fn taken(result: Result<(), HistoryError>) -> Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(HistoryError::Write { source, .. }) if source.kind() == io::ErrorKind::BrokenPipe => {
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

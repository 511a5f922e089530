//! `anabranch read`.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use anabranch_client::{Client, Cursor, EventQuery, Filter, From, Order};
use anabranch_core::query::Query;
use anyhow::{Result, bail};
use clap::ArgGroup;

use super::Exit;
use super::connect::{Connect, explain};
use super::kept::{check_writable, replace};
use super::print::Format;
use super::query::{join, query, within};
use super::times::Bounds;

/// Flags of which a read needs one.
const SELECTORS: [&str; 5] = ["stream", "category", "tag", "query", "all"];

/// Print the events that exist now
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    choice: Choice,
    /// Print the newest events first
    #[arg(long)]
    backwards: bool,
    /// Show for each event the events it is concurrent with, and which of them counts
    #[arg(long)]
    conflicts: bool,
    /// Stop after this many events; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: u64,
    /// Write the cursor after the newest event that was read to this file, for `append --after` or `subscribe --cursor-file`
    #[arg(long, value_name = "FILE")]
    save_cursor: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    connect: Connect,
}

/// Streams to read
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
#[command(group = ArgGroup::new("events").required(true).multiple(true).args(SELECTORS))]
pub struct Target {
    /// Read one stream
    #[arg(long, value_name = "NAME")]
    pub stream: Option<String>,
    /// Read all streams of a category: `cart` has the streams `cart-1` and `cart-2`
    #[arg(long, value_name = "NAME", value_parser = category)]
    pub category: Option<String>,
    /// Read all streams; the default with --tag or --query
    #[arg(long)]
    pub all: bool,
}

/// Order, start and filters of a read
#[derive(Debug, clap::Args)]
pub struct Choice {
    /// regional: the order in which this region received the events; global: the same order in every
    /// region, up to the last final event
    #[arg(long, value_name = "ORDER", default_value = "regional", value_parser = order)]
    pub order: Order,
    #[command(flatten)]
    pub bounds: Bounds,
    /// Only events of this type; can be repeated
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Only events with this tag; if repeated, events must have all of the tags
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Only events that match this query, such as type=Enrolled,tag=course:logic; if repeated, events must
    /// match at least one query
    #[arg(long, value_name = "QUERY", value_parser = query)]
    query: Vec<Query>,
    /// Only events of streams whose names begin with this text; can be repeated
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,
    /// Convert old events to their newest version, with the upcasters of their schema
    #[arg(long)]
    pub upcast: bool,
    /// Fail at an event whose payload this region does not hold. With `false`, show a placeholder
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_value = "true", default_missing_value = "true")]
    pub payloads_required: bool,
}

impl Choice {
    /// Notes on standard error if `--from` is a position that no event has yet. It may be meant as a date.
    pub async fn note_if_beyond(&self, client: &Client) {
        if let Some(From::Position(from)) = self.bounds.place()
            && let Ok(status) = client.status().await
            && status.shards <= 1
            && from > status.position
        {
            eprintln!(
                "note: {from} is a position beyond the end, which is {}; write a date as 2015-03-10",
                status.position
            );
        }
    }

    pub fn query(&self, target: &Target) -> EventQuery {
        join(&self.query, &self.tag, within(target.stream.clone(), target.category.clone()))
    }

    pub fn filter(&self) -> Filter {
        self.bounds.filter().types(self.types.clone()).stream_prefixes(self.prefix.clone())
    }
}

pub fn category(text: &str) -> Result<String, String> {
    if text.contains('-') {
        let prefix = text.trim_end_matches('*');
        return Err(format!(
            "has a '-', so no stream belongs to it; a category ends before the first '-'. To read by the start of a name, use --all --prefix {prefix}"
        ));
    }
    Ok(text.to_owned())
}

pub fn order(text: &str) -> Result<Order, String> {
    match text.trim().to_lowercase().as_str() {
        "regional" => Ok(Order::Regional),
        "global" => Ok(Order::Global),
        _ => Err("write regional or global".to_owned()),
    }
}

pub fn from(text: &str) -> Result<From, String> {
    let number = |text: &str| {
        text.parse::<u64>()
            .map_err(|_| "write start, end, a position, revision:N or time:MS".to_owned())
    };
    let text = &text.trim().to_lowercase();
    match text.split_once(':') {
        Some(("revision", revision)) => number(revision).map(From::Revision),
        Some(("time", unix_ms)) => {
            number(unix_ms).or_else(|_| crate::date::date(unix_ms)).map(From::Time)
        }
        Some(("position", position)) => number(position).map(From::Position),
        None if text == "start" => Ok(From::Start),
        None if text == "end" => Ok(From::End),
        _ => number(text).map(From::Position),
    }
}

/// Warns that retention has deleted events of a stream, if there is one.
pub fn say_gap(stream: Option<String>) {
    if let Some(stream) = stream {
        let line = format!("retention has deleted events of {stream} before they were read");
        eprintln!("warning: {}", super::print::clean(&line));
    }
}

/// Prints the events that exist now.
pub async fn run(args: Args) -> Result<Exit> {
    args.save_cursor.as_deref().map(check_writable).transpose()?;
    let client = args.connect.client().await?;
    let mut read = client
        .read_query(args.choice.query(&args.target))
        .order(args.choice.order)
        .limit(args.limit);
    read = read.filter(args.choice.filter()).upcast(args.choice.upcast);
    read = read.payloads_required(args.choice.payloads_required);
    if args.backwards {
        read = read.backwards();
    }
    if args.save_cursor.is_some() {
        read = read.with_cursor();
    }
    if args.conflicts {
        read = read.with_conflicts();
    }
    if let Some(from) = args.choice.bounds.place() {
        read = read.from(from);
    }
    args.choice.note_if_beyond(&client).await;
    let mut events = read.events();
    let mut out = BufWriter::new(io::stdout().lock());
    let mut count = 0;
    while let Some(event) = events.next().await {
        count += 1;
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                out.flush()?;
                return Err(explain(error));
            }
        };
        if !written(args.format.print(&mut out, &event))? {
            return Ok(Exit::Done);
        }
    }
    say_gap(events.take_gap());
    if written(out.flush())?
        && let Some(file) = &args.save_cursor
    {
        let start = (!args.backwards).then(|| Cursor::start(args.choice.order));
        let Some(cursor) = events.cursor().or(start) else {
            bail!("no cursor was saved: the node has not sent one");
        };
        replace(file, &cursor.encode())?;
    }
    let whole = !args.backwards && (args.limit == 0 || count < args.limit);
    if args.choice.order == Order::Global && whole {
        say_held_back(&client).await;
    }
    Ok(Exit::Done)
}

/// Notes on standard error that the global order does not include all events yet, and which regions it
/// waits for.
pub async fn say_held_back(client: &Client) {
    // This is only a note: the command itself has succeeded.
    let Ok(status) = client.status().await else { return };
    if let Some(remark) = held_back(status.position, status.global_position, &status.blocked_by) {
        eprintln!("{remark}");
    }
}

/// Returns the note, if there is a reason for one. The region holds `held` events, of which `final_` have
/// a place in the global order.
fn held_back(held: u64, final_: u64, blocked_by: &[String]) -> Option<String> {
    let more = held.saturating_sub(final_);
    let regions = blocked_by.join(", ");
    (more > 0 && !regions.is_empty()).then(|| {
        format!(
            "{more} events of this region are not final yet and not included: the \
             global order waits for {regions}"
        )
    })
}

/// Returns false once the reader of the output has closed the pipe. That is not an error, as in `| head`.
pub fn written(result: io::Result<()>) -> Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => bail!("write to standard output: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_counts_events_that_are_not_final_and_names_the_regions_awaited() {
        let blocked = ["asia".to_owned()];
        let said = held_back(15, 10, &blocked).unwrap();
        assert_eq!(
            said,
            "5 events of this region are not final yet and not included: the global \
             order waits for asia"
        );
        assert_eq!(held_back(15, 15, &blocked), None);
        assert_eq!(held_back(15, 10, &[]), None);
    }

    #[test]
    fn places_are_words_numbers_or_named_numbers() {
        for (text, place) in [
            ("start", From::Start),
            ("end", From::End),
            ("42", From::Position(42)),
            ("position:42", From::Position(42)),
            ("revision:7", From::Revision(7)),
            ("time:1700000000000", From::Time(1_700_000_000_000)),
        ] {
            assert_eq!(from(text), Ok(place));
        }
        for bad in ["", "first", "revision:", "revision:x", "when:5", "-1"] {
            assert!(from(bad).is_err(), "{bad:?}");
        }
    }
}

//! `anabranch aggregate`.

mod definition;
mod losers;
pub mod observed;
mod operation;
mod show;
mod sync;

use std::io::{self, Write};

use anabranch_client::field::ExactAggregate;
use anabranch_client::wire::Condition;
use anabranch_client::{AggregateRef, Operation, ReadError};
use anabranch_core::event::category;
use anyhow::{Context, Result, anyhow};

use super::Exit;
use super::append;
use super::connect::{Connect, explain};
use super::read::written;
use super::stop::Stop;
use observed::Observed;

/// Work with aggregates: the current state of each stream, computed from its events by the nodes
///
/// docs/model/aggregates.md describes definitions and operations.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Define(definition::Define),
    List(definition::List),
    Get(Get),
    Watch(Watch),
    Query(Query),
    Do(Do),
    Sync(sync::Args),
}

/// Parts of an aggregate to show
#[derive(Debug, clap::Args)]
struct Parts {
    /// Show only this field, key of a map, range of a list, or path in a document, for example `title`, `points[ada]`,
    /// `items[0..10]` or `settings.theme`. Can be repeated
    #[arg(long, value_name = "PART")]
    select: Vec<String>,
    /// Show only the N highest values of each map of counters, max or lww-register, and the N lowest of a
    /// map of min
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    top: Option<u32>,
}

impl Parts {
    fn of(self, aggregate: AggregateRef) -> AggregateRef {
        self.select.into_iter().fold(aggregate, AggregateRef::select).top(self.top.unwrap_or(0))
    }
}

/// Show the aggregate of a stream
#[derive(Debug, clap::Args)]
pub struct Get {
    /// Stream, for example `stock-42`
    stream: String,
    /// Use only the final part of the global order; all regions show the same state for the same final position
    #[arg(long = "final")]
    is_final: bool,
    #[command(flatten)]
    parts: Parts,
    /// Print the aggregate as JSON, with the ids of list elements
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Show the aggregate of a stream, and show it again after each change, until interrupted
///
/// Several changes in quick succession are shown as one.
#[derive(Debug, clap::Args)]
pub struct Watch {
    /// Stream, for example `stock-42`
    stream: String,
    /// Stop after showing the aggregate this many times; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: u64,
    #[command(flatten)]
    parts: Parts,
    /// Print aggregates as JSON, one per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Show the aggregates of a category, sorted by stream name
#[derive(Debug, clap::Args)]
pub struct Query {
    /// Category: `stock` has the streams `stock-42` and `stock-7`
    category: String,
    /// Only aggregates that meet this condition, for example `lines > 100`, `tags == "x"` or
    /// `points[ada] > 5`. Values are JSON. A set, list or map meets a condition if one of its values does.
    /// Can be repeated; then all conditions must hold
    #[arg(long = "where", value_name = "CONDITION")]
    conditions: Vec<Condition>,
    /// Stop after this many aggregates; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Only streams whose names come after this one
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    #[command(flatten)]
    parts: Parts,
    /// Print aggregates as JSON, one per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Examples of operations, shown below the help.
const OPERATIONS: &str = r#"Operations. Each is one argument, and values are JSON:
  'on_hand += 5'  'on_hand -= 2'             counters
  'left pass 3 to us'  'left spread 90'      bounded counters
  'on_hand = 7'                              pn-counter
  'name = "x"'                               registers
  'settings merge {"theme": "dark"}'         documents; null removes a key
  'highest offer 7'                          max, min
  'tags add "x"'  'tags remove "x"'          sets
  'open enable'  'open disable'              flags
  'todo insert "milk" at 0'                  lists; without `at`, at the end
  'todo insert "milk" after "ID"'            or `before`; an insertion prints its id
  'todo delete at 0'  'todo delete "ID"'
  'todo move at 3 to 0'  'todo move "ID" before "ID"'
  'todo update "tea" at 0'  'todo update done = true "ID"'
  'by[alice] += 1'  'by[alice] remove-key'   maps: any of these, under a key
  'tags clear'
  '{"field": "on_hand", "do": "increment", "by": 5}'"#;

/// Change an aggregate: apply all of the operations, or none
#[derive(Debug, clap::Args)]
#[command(after_help = OPERATIONS)]
pub struct Do {
    /// Stream, for example `stock-42`
    stream: String,
    /// Operations, each in its own quotes
    #[arg(value_name = "OP", required = true, value_parser = operation::parse)]
    operations: Vec<Operation>,
    /// Write only if the stream is as expected: `none`, `exists`, or the revision of its last event
    #[arg(long, default_value = "any", value_name = "WHAT")]
    expect: append::Expected,
    /// Take from a bounded counter only what this region has rights for, without asking other regions for
    /// more
    #[arg(long)]
    own_rights: bool,
    /// Refer to the aggregate as the session has last read it, with its own changes. Indexes then refer to that
    /// list, and `remove` removes only the elements that the session has seen
    #[arg(long, requires = "session_file")]
    observed: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Define(args) => definition::define(args).await,
        Command::List(args) => definition::list(args).await,
        Command::Get(args) => get(args).await,
        Command::Watch(args) => watch(args).await,
        Command::Query(args) => query(args).await,
        Command::Do(args) => operate(args).await,
        Command::Sync(args) => sync::run(args).await,
    }
}

async fn get(args: Get) -> Result<Exit> {
    let client = args.connect.client().await?;
    let aggregate = args.parts.of(client.aggregate(&args.stream));
    let (shown, exists) = aggregate.get_existing(args.is_final).await.map_err(why)?;
    print(&shown, args.json)?;
    let mut observed = Observed::of(args.connect.kept(), client.session())?;
    observed.read(&shown.rounded);
    observed.save()?;
    if shown.rounded.events > 0 && !exists {
        eprintln!("the aggregate does not exist: all its events are deleted, expired or forgotten");
    }
    losers::warn(&client, category(&args.stream)).await;
    Ok(Exit::Done)
}

async fn watch(args: Watch) -> Result<Exit> {
    let mut stop = Stop::listen()?;
    let client = args.connect.client().await?;
    let mut observed = Observed::of(args.connect.kept(), client.session())?;
    let mut watch = args.parts.of(client.aggregate(args.stream)).watch();
    let mut shown = 0;
    loop {
        let next = tokio::select! {
            biased;
            () = stop.asked() => return Ok(Exit::Done),
            next = watch.next_exact() => next,
        };
        let aggregate = next.context("the watch ended")?.map_err(why)?;
        shown += 1;
        observed.read(&aggregate.rounded);
        observed.save()?;
        if !print(&aggregate, args.json)? || shown == args.limit {
            return Ok(Exit::Done);
        }
    }
}

async fn query(args: Query) -> Result<Exit> {
    let client = args.connect.client().await?;
    let mut observed = Observed::of(args.connect.kept(), client.session())?;
    let mut query = client.query(args.category).with_conditions(args.conditions);
    for part in args.parts.select {
        query = query.select(part);
    }
    query = query.top(args.parts.top.unwrap_or(0));
    if let Some(after) = args.after {
        query = query.after(after);
    }
    // One more than the limit is requested, to see whether there are more.
    let page = args.limit.saturating_add(1).min(PAGE_MAX);
    let mut all = query.limit(if args.limit == 0 { PAGE_MAX } else { page } as u32).all();
    let mut shown = 0;
    let mut last = String::new();
    while let Some(aggregate) = all.next_exact().await {
        let aggregate = aggregate.map_err(why)?;
        if args.limit > 0 && shown == args.limit {
            eprintln!("there are more; continue with --after {}", super::print::clean(&last));
            break;
        }
        let line = if args.json { show::as_json(&aggregate) } else { show::as_line(&aggregate) };
        if !written(writeln!(io::stdout(), "{line}"))? {
            break;
        }
        observed.read(&aggregate.rounded);
        (shown, last) = (shown + 1, aggregate.rounded.stream);
    }
    observed.save()?;
    Ok(Exit::Done)
}

/// Most aggregates in one request.
const PAGE_MAX: usize = 1000;

async fn operate(args: Do) -> Result<Exit> {
    let client = args.connect.client().await?;
    let has_index = args.operations.iter().any(Operation::has_index);
    let mut operate = client.aggregate(&args.stream).operate(args.operations).expect(args.expect.0);
    let observed = Observed::of(args.connect.kept(), client.session())?;
    if args.observed {
        operate = operate.observed(observed.token(&args.stream, client.session(), has_index)?);
    }
    let (outcome, inserted) = match operate.own_rights_only(args.own_rights).with_ids().await {
        Ok((appended, inserted)) => (Ok(appended), inserted),
        Err(error) => (Err(error), Vec::new()),
    };
    observed.wrote(&args.stream, &outcome);
    append::tell_inserted(&args.stream, outcome, &inserted, args.json)
}

/// Returns false once the reader of the output has closed the pipe.
fn print(aggregate: &ExactAggregate, as_json: bool) -> Result<bool> {
    let text = if as_json { show::as_json(aggregate) } else { show::as_text(aggregate) };
    let mut out = io::stdout();
    written(writeln!(out, "{text}").and_then(|()| out.flush()))
}

/// Returns a reader's error, with a hint on what to do.
fn why(error: ReadError) -> anyhow::Error {
    match error {
        error @ ReadError::NoDefinition { .. } => anyhow!("{error}; {DEFINE_ONE}"),
        error => explain(error),
    }
}

/// Hint for a category without a definition.
pub const DEFINE_ONE: &str =
    "define its aggregates with: anabranch aggregate define FILE (see docs/model/aggregates.md)";

//! `anabranch groups`.

mod consume;
mod show;

use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{Dot, Filter, From, Group};
use anyhow::{Context as _, Result};

use super::Exit;
use super::connect::{Connect, explain};

/// Share events among workers: each event goes to one of them, and each stream stays in order
///
/// docs/groups.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a consumer group; does nothing if it exists with the same settings
    Create(Create),
    Consume(consume::Args),
    /// Show all groups
    List {
        /// Print JSON, one group per line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show the lag of a group, and its parked events
    Describe {
        #[command(flatten)]
        group: Named,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Hand parked events out again
    Replay(Parked),
    /// Forget parked events
    Drop(Parked),
    /// Let a group begin anew; its parked events are forgotten
    Reset {
        #[command(flatten)]
        group: Named,
        /// First event: start, end, time:MS (milliseconds since 1970), or savepoint:FILE
        #[arg(value_name = "WHERE", value_parser = place)]
        to: From,
    },
    /// Save the place of a group in a file, for `reset` and `create`
    Savepoint {
        #[command(flatten)]
        group: Named,
        /// File to write
        file: PathBuf,
    },
    /// Make another region the home of a group
    HandOver {
        #[command(flatten)]
        group: Named,
        /// Next home
        to: String,
        /// Do not ask the present home. Events are repeated if their settlement has not reached the next one
        #[arg(long)]
        force: bool,
    },
    /// Delete a group; the events stay
    Delete(Named),
}

/// Group, and the nodes to ask
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name of the group
    name: String,
    #[command(flatten)]
    connect: Connect,
}

impl Named {
    async fn open(&self) -> Result<Group> {
        Ok(self.connect.client().await?.group(&self.name))
    }
}

/// Settings of a new group
#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    group: Named,
    /// Only the streams of this category
    #[arg(long, value_name = "NAME")]
    category: Option<String>,
    /// Only events of this type; can be repeated
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Only streams whose names begin with this text; can be repeated
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,
    /// First event: start, end, time:MS (milliseconds since 1970), or savepoint:FILE
    #[arg(long, value_name = "WHERE", default_value = "start", value_parser = place)]
    from: From,
    /// Region that hands the events out; without it, the region that you ask
    #[arg(long, value_name = "REGION")]
    home: Option<String>,
    /// Let each region hand out the events that were written there
    #[arg(long)]
    regional: bool,
    /// Time that a worker has for an event
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    settle_within: u32,
    /// Number of failed attempts after which an event is parked
    #[arg(long, value_name = "N", default_value_t = 10)]
    attempts: u32,
}

/// Parked events of a group
#[derive(Debug, clap::Args)]
pub struct Parked {
    #[command(flatten)]
    group: Named,
    /// Events, as `describe` names them
    #[arg(required_unless_present = "all")]
    events: Vec<String>,
    /// All parked events
    #[arg(long, conflicts_with = "events")]
    all: bool,
}

impl Parked {
    /// Returns the group, the events that are named, and the number of events that are meant.
    async fn find(&self) -> Result<(Group, Vec<Dot>, usize)> {
        let group = self.group.open().await?;
        let parked = show::described(&group).await?.parked;
        let parked: Vec<_> = parked.iter().map(show::dot_of).collect::<Result<_>>()?;
        let find = |name: &String| {
            let found = parked.iter().find(|dot| dot.to_string() == *name).cloned();
            found.with_context(|| format!("group {} has not parked {name}", self.group.name))
        };
        let named: Vec<_> = self.events.iter().map(find).collect::<Result<_>>()?;
        Ok((group, named, if self.all { parked.len() } else { self.events.len() }))
    }
}

fn place(text: &str) -> Result<From, String> {
    if let Some(file) = text.strip_prefix("savepoint:") {
        let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
        return From::saved(&bytes).map_err(|error| format!("{file} is not a savepoint: {error}"));
    }
    match super::read::from(text) {
        Ok(from @ (From::Start | From::End | From::Time(_))) => Ok(from),
        _ => Err("write start, end, time:MS or savepoint:FILE".to_owned()),
    }
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    let said = match command {
        Command::Consume(args) => return consume::run(args).await,
        Command::Create(args) => create(args).await?,
        Command::List { json, connect } => {
            show::list(&connect.client().await?.groups().await.map_err(explain)?, json)
        }
        Command::Describe { group, json } => {
            show::one(show::described(&group.open().await?).await?, json)?
        }
        Command::Replay(parked) => {
            let (group, events, count) = parked.find().await?;
            group.replay(&events).await?;
            format!("parked events that are handed out again: {count}")
        }
        Command::Drop(parked) => {
            let (group, events, count) = parked.find().await?;
            group.drop_parked(&events).await?;
            format!("parked events that are forgotten: {count}")
        }
        Command::Reset { group, to } => {
            group.open().await?.reset(to).await.map_err(explain)?;
            format!("{} begins anew", group.name)
        }
        Command::Savepoint { group, file } => {
            let cursor = group.open().await?.describe(None).await.map_err(explain)?.cursor;
            std::fs::write(&file, cursor).with_context(|| format!("write {}", file.display()))?;
            format!("the place of {} is in {}", group.name, file.display())
        }
        Command::HandOver { group: named, to, force } => {
            let group = named.open().await?;
            if force { group.take_over(&to).await } else { group.hand_over(&to).await }
                .map_err(explain)?;
            format!("{to} is the home of {}", named.name)
        }
        Command::Delete(group) => {
            group.open().await?.delete().await.map_err(explain)?;
            format!("{} is deleted", group.name)
        }
    };
    println!("{said}");
    Ok(Exit::Done)
}

async fn create(args: Create) -> Result<String> {
    let create = args
        .group
        .open()
        .await?
        .create()
        .category(args.category.unwrap_or_default())
        .filter(Filter::new().types(args.types).stream_prefixes(args.prefix))
        .from(args.from)
        .home(args.home.unwrap_or_default())
        .regional(args.regional)
        .timeout(Duration::from_secs(args.settle_within.into()))
        .attempts(args.attempts);
    let already = if create.await.map_err(explain)? { "" } else { "already " };
    Ok(format!("{} is {already}created", args.group.name))
}

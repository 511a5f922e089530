//! `anabranch groups`.

mod consume;
mod kafka;
mod show;
mod update;
mod webhook;

use std::time::Duration;

use anabranch_client::wire::WorkerKind;
use anabranch_client::{Client, Dot, Filter, From, Group};
use anabranch_core::kafka::group::SHOWN_PREFIX;
use anyhow::{Context as _, Result, ensure};

use super::Exit;
use super::connect::{Connect, explain};

/// Manage consumer groups: each event goes to one consumer of the group, and each stream stays in order
///
/// docs/develop/consumer-groups.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a consumer group; does nothing if it has the same settings, or had them before an update
    Create(Create),
    Update(update::Args),
    /// Deliver no further events of a group, until `resume`
    Pause(Named),
    /// Let a paused group continue
    Resume(Named),
    /// End the report that retention has deleted events before a group handled them
    AcceptGap(Named),
    Consume(consume::Args),
    Webhook(webhook::Args),
    /// List all groups; Kafka groups are named kafka:NAME
    List {
        /// Print JSON, one group per line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show the lag of a group, and its parked and failing events
    Describe {
        #[command(flatten)]
        group: Named,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move the failing event of a stream to the dead-letter queue, so that the stream continues
    Park {
        #[command(flatten)]
        group: Named,
        /// Stream of the event
        stream: String,
        /// Reason that `describe` shows
        #[arg(long, value_name = "TEXT", default_value = "by an operator")]
        why: String,
    },
    /// Deliver parked events again
    Replay(Parked),
    /// Remove events from the dead-letter queue without delivering them again
    Drop(Parked),
    /// Restart a group from another position
    Reset {
        #[command(flatten)]
        group: Named,
        /// First event: start, end, the date of its append, time:MS (milliseconds since 1970), or savepoint:NAME
        #[arg(value_name = "WHERE", value_parser = place)]
        to: Place,
        /// Accept that the parked events before that position are never handled
        #[arg(long)]
        drop_parked: bool,
    },
    /// Save the position of a group under a name, for `reset` and `create`
    Savepoint {
        #[command(flatten)]
        group: Named,
        /// Name of the savepoint; an earlier one of that name is replaced
        savepoint: String,
        /// Accept that a group which begins there never gets the events that are parked now
        #[arg(long)]
        skip_parked: bool,
    },
    /// Move a group to another home region
    #[command(name = "move")]
    HandOver {
        #[command(flatten)]
        group: Named,
        /// Region that becomes the home
        to: String,
        /// Do not ask the current home. Events are delivered again if their acknowledgement has not reached the
        /// new home
        #[arg(long)]
        force: bool,
    },
    /// Delete a group; the events stay
    Delete {
        #[command(flatten)]
        group: Named,
        /// Accept that its parked events are never handled
        #[arg(long)]
        drop_parked: bool,
    },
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
        Ok(self.connect.client().await?.group(self.own()?))
    }

    /// Returns the name, unless it is that of a Kafka group.
    fn own(&self) -> Result<&str> {
        ensure!(
            !self.name.starts_with(SHOWN_PREFIX),
            "change a Kafka group with Kafka's tools, or with anabranch kafka move"
        );
        Ok(&self.name)
    }

    async fn describe(&self, is_json: bool) -> Result<String> {
        let Some(name) = self.name.strip_prefix(SHOWN_PREFIX).filter(|name| !name.is_empty())
        else {
            return show::one(show::described(&self.open().await?).await?, is_json);
        };
        let found = self.connect.client().await?.kafka_groups(Some(name)).await.map_err(explain)?;
        let group = found.first().with_context(|| {
            format!("there is no Kafka group {name} that you may see; see anabranch groups list")
        })?;
        Ok(kafka::lines(group, is_json))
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
    /// First event: start, end, time:MS (milliseconds since 1970), or savepoint:NAME
    #[arg(long, value_name = "WHERE", default_value = "start", value_parser = place)]
    from: Place,
    /// Region that delivers the events to the consumers. The default is the home of the category, or else the
    /// region that you call
    #[arg(long, value_name = "REGION")]
    home: Option<String>,
    /// Let each region deliver the events that were written there
    #[arg(long)]
    regional: bool,
    /// Accept that the group gets the events that lose under a conflict policy
    #[arg(long)]
    count_losers: bool,
    /// Time that a consumer has to acknowledge an event, in seconds. The default is 30
    #[arg(long = "ack-timeout", value_name = "SECONDS")]
    #[arg(value_parser = super::times::seconds::<u32>)]
    settle_within: Option<u32>,
    /// Number of failed attempts after which an event is parked (moved to the dead-letter queue); 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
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

/// Place where a group begins.
#[derive(Debug, Clone)]
pub enum Place {
    At(From),
    Savepoint(String),
}

impl Place {
    async fn find(self, client: &Client) -> Result<From> {
        match self {
            Self::At(from) => Ok(from),
            Self::Savepoint(name) => {
                client.savepoint(&name).await.map(From::Cursor).map_err(explain)
            }
        }
    }
}

fn place(text: &str) -> Result<Place, String> {
    if let Some(name) = text.strip_prefix("savepoint:") {
        return Ok(Place::Savepoint(name.to_owned()));
    }
    match super::read::from(text).or_else(|_| crate::date::date(text).map(From::Time)) {
        Ok(from @ (From::Start | From::End | From::Time(_))) => Ok(Place::At(from)),
        _ => Err("write start, end, a date, time:MS or savepoint:NAME".to_owned()),
    }
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    let said = match command {
        Command::Consume(args) => return consume::run(args).await,
        Command::Webhook(args) => return webhook::run(args).await,
        Command::Create(args) => create(args).await?,
        Command::Update(args) => update::run(args).await?,
        Command::Pause(group) => {
            group.open().await?.update().paused(true).await.map_err(explain)?;
            format!("{} is paused", group.name)
        }
        Command::Resume(group) => {
            group.open().await?.update().paused(false).await.map_err(explain)?;
            format!("{} continues", group.name)
        }
        Command::AcceptGap(group) => {
            group.open().await?.accept_gap().await.map_err(explain)?;
            format!("the gap of {} is accepted", group.name)
        }
        Command::List { json, connect } => {
            let client = connect.client().await?;
            let own = client.groups().await.map_err(explain)?;
            show::list(&own, &client.kafka_groups(None).await.map_err(explain)?, json)
        }
        Command::Describe { group, json } => group.describe(json).await?,
        Command::Park { group, stream, why } => {
            let client = group.connect.client().await?;
            let event = failing_event(&client, group.own()?, &stream).await?;
            client.group(group.own()?).park(&event, &why).await.map_err(explain)?;
            format!("{event} is parked")
        }
        Command::Replay(parked) => {
            let (group, events, count) = parked.find().await?;
            group.replay(&events).await?;
            format!("parked events that are delivered again: {count}")
        }
        Command::Drop(parked) => {
            let (group, events, count) = parked.find().await?;
            group.drop_parked(&events).await?;
            format!("parked events that are forgotten: {count}")
        }
        Command::Reset { group, to, drop_parked } => {
            let client = group.connect.client().await?;
            client
                .group(group.own()?)
                .abandon_parked(drop_parked)
                .reset(to.find(&client).await?)
                .await
                .map_err(explain)?;
            format!("{} is reset", group.name)
        }
        Command::Savepoint { group, savepoint, skip_parked } => {
            group
                .open()
                .await?
                .abandon_parked(skip_parked)
                .save(&savepoint)
                .await
                .map_err(explain)?;
            format!("the place of {} is saved as {savepoint}", group.name)
        }
        Command::HandOver { group: named, to, force } => {
            let group = named.open().await?;
            if force { group.take_over(&to).await } else { group.hand_over(&to).await }
                .map_err(explain)?;
            format!("{to} is the home of {}", named.name)
        }
        Command::Delete { group, drop_parked } => {
            group.open().await?.abandon_parked(drop_parked).delete().await.map_err(explain)?;
            format!("{} is deleted", group.name)
        }
    };
    println!("{said}");
    Ok(Exit::Done)
}

/// Returns the event that blocks a stream. A webhook reports one whose failure the group has not recorded.
async fn failing_event(client: &Client, group: &str, stream: &str) -> Result<Dot> {
    let failing = client.group(group).describe(None).await.map_err(explain)?.failing;
    if let Some(found) = failing.iter().find(|one| one.stream == stream) {
        return show::dot_of(found);
    }
    let workers = client.workers().await.unwrap_or_default().into_iter();
    let mut own = workers.filter(|one| one.name == group && one.kind() == WorkerKind::Webhook);
    let reported = own.find_map(|one| one.problem.filter(|it| it.stream == stream)?.dot);
    let unknown = || format!("`describe` shows no failing event of {stream}");
    Ok(reported.with_context(unknown)?.try_into()?)
}

async fn create(args: Create) -> Result<String> {
    let client = args.group.connect.client().await?;
    let mut create = client
        .group(&args.group.name)
        .create()
        .filter(Filter::new().types(args.types).stream_prefixes(args.prefix))
        .from(args.from.find(&client).await?)
        .home(args.home.unwrap_or_default())
        .regional(args.regional)
        .count_losers(args.count_losers)
        .timeout(Duration::from_secs(args.settle_within.unwrap_or(0).into()))
        .attempts(args.attempts);
    if let Some(category) = args.category {
        create = create.category(category);
    }
    let already = if create.await.map_err(explain)? { "" } else { "already " };
    Ok(format!("{} is {already}created", args.group.name))
}

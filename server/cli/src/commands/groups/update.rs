//! `anabranch groups update`.

use std::time::Duration;

use anabranch_client::Passed;
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;

use super::Named;
use crate::commands::connect::explain;

/// Change the filter, the time-out or the attempts of a group; it keeps its progress and its parked events
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    group: Named,
    #[command(flatten)]
    new: New,
    /// Fate of the events that a wider filter selects, and that the group has passed. It is needed if there are any
    #[arg(long, value_name = "FATE")]
    passed: Option<Fate>,
    /// Accept that the group gets the events that lose under a conflict policy
    #[arg(long)]
    count_losers: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct New {
    /// Also take the events of this type; can be repeated
    #[arg(long, value_name = "TYPE")]
    add_type: Vec<String>,
    /// Take only the events of this type from now on; can be repeated
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
    /// Take the events of all types
    #[arg(long, conflicts_with = "types")]
    all_types: bool,
    /// Take only the streams of this category
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    category: Option<String>,
    /// Take only the streams whose names begin with this text; can be repeated
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,
    /// Remove the category and the prefixes, unless this command names new ones
    #[arg(long)]
    all_streams: bool,
    /// Time that a consumer has to acknowledge an event, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = crate::commands::times::seconds::<u32>)]
    ack_timeout: Option<u32>,
    /// Number of failed attempts after which an event is parked; 0 means no limit
    #[arg(long, value_name = "N")]
    attempts: Option<u32>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Fate {
    /// Deliver them, after the later events of their streams that are acknowledged already
    Deliver,
    /// Never deliver them
    Skip,
}

pub async fn run(Args { group, new, passed, count_losers }: Args) -> Result<String> {
    let mut update = group.open().await?.update().count_losers(count_losers);
    update = new.add_type.into_iter().fold(update, |update, kind| update.add_type(kind));
    if new.all_types || !new.types.is_empty() {
        update = update.types(new.types);
    }
    if new.all_streams || new.category.is_some() {
        update = update.category(new.category.as_deref());
    }
    if new.all_streams || !new.prefix.is_empty() {
        update = update.stream_prefixes(new.prefix);
    }
    if let Some(seconds) = new.ack_timeout {
        update = update.timeout(Duration::from_secs(seconds.into()));
    }
    if let Some(attempts) = new.attempts {
        update = update.attempts(attempts);
    }
    update = match passed {
        Some(Fate::Deliver) => update.passed(Passed::Deliver),
        Some(Fate::Skip) => update.passed(Passed::Skip),
        None => update,
    };
    update.await.map_err(explain)?;
    Ok(format!("{} is updated", group.name))
}

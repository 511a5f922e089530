//! `anabranch retention`.

mod confirm;

use anabranch_client::{Client, Rule, Scope};
use anabranch_core::retention::RetentionPolicy;
use anabranch_server::config::Span;
use anabranch_server::env::{Clock, SystemClock};
use anyhow::Result;
use serde_json::{Value, json};

use super::connect::{Connect, explain};
use super::listing::Listing;
use super::print::clean;
use super::{Exit, WrongUsage};

/// Manage retention policies, which delete old events automatically
///
/// docs/manage-data/deletion-and-retention.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Set the retention policy of a stream or a category. Within seconds, events beyond its limits are deleted
    /// permanently
    Set {
        #[command(flatten)]
        streams: Streams,
        /// Number of the newest events that each stream keeps
        #[arg(long, value_name = "N", required_unless_present_any = ["max_age", "max_idle"])]
        max_events: Option<u64>,
        /// Age at which an event is deleted, for example 12hours, 30days or 6months
        #[arg(long, value_name = "AGE", value_parser = age)]
        max_age: Option<Span>,
        /// Delete a whole stream once its newest event has this age. This limit is allowed with aggregates
        #[arg(long, value_name = "AGE", value_parser = age, conflicts_with = "stream")]
        max_idle: Option<Span>,
        /// Do not ask before existing events are deleted. Without a terminal, the command otherwise refuses to delete them
        #[arg(long, short)]
        yes: bool,
    },
    /// Remove a retention policy. Deleted events do not come back
    Clear(Streams),
    /// List the retention policies
    List(Listing),
}

/// Streams of a rule, and the nodes to ask
#[derive(Debug, clap::Args)]
pub struct Streams {
    /// One stream
    #[arg(long, required_unless_present = "category", conflicts_with = "category")]
    stream: Option<String>,
    /// Each stream of a category, or of the categories that a pattern such as 'sensor*' matches
    #[arg(long)]
    category: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

impl Streams {
    fn scope(&self) -> Scope {
        let stream = self.stream.clone().map(Scope::Stream);
        stream.or(self.category.clone().map(Scope::Category)).expect("one is required")
    }

    async fn set(&self, client: &Client, policy: RetentionPolicy) -> Result<()> {
        let scope = self.scope();
        client.set_retention_policy(scope.clone(), policy).await.map_err(explain)?;
        println!("{}", clean(&as_text(&scope, policy)));
        Ok(())
    }
}

/// Reads an age. A slip between minutes and months would delete events for good.
fn age(text: &str) -> Result<Span> {
    let number = text.trim_end().strip_suffix(['m', 'M']);
    if let Some(number) = number.filter(|it| it.trim().parse::<f64>().is_ok()) {
        anyhow::bail!("write {number}minutes or {number}months");
    }
    Ok(text.parse()?)
}

fn as_text(scope: &Scope, RetentionPolicy { rule, max_idle_ms, .. }: RetentionPolicy) -> String {
    let events = rule.max_events.map(|most| format!("max-events {most}"));
    let age = rule.max_age_ms.map(|ms| format!("max-age {}", Span::millis(ms.get())));
    let idle = max_idle_ms.map(|ms| format!("max-idle {}", Span::millis(ms.get())));
    let limits =
        [events, age, idle].into_iter().flatten().reduce(|all, one| format!("{all}, {one}"));
    format!("{scope}: {}", limits.as_deref().unwrap_or("no rule"))
}

fn as_json(scope: &Scope, RetentionPolicy { rule, max_idle_ms, .. }: RetentionPolicy) -> Value {
    let (kind, name) = match scope {
        Scope::Category(name) => ("category", name),
        Scope::Stream(name) => ("stream", name),
    };
    json!({
        kind: name,
        "max_events": rule.max_events,
        "max_age_ms": rule.max_age_ms,
        "max_idle_ms": max_idle_ms,
    })
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Set { streams, max_events, max_age, max_idle, yes } => {
            let ms = |age: Span| age.0.as_millis() as u64;
            let policy = Rule::new(max_events, max_age.map(ms))
                .and_then(|rule| RetentionPolicy::new(rule, max_idle.map(ms)))
                .map_err(|zero| WrongUsage(format!("a limit {}", zero.problem)))?;
            let client = streams.connect.client().await?;
            if !yes {
                confirm::confirm(&client, &streams.scope(), policy, SystemClock::new().unix_ms())
                    .await?;
            }
            streams.set(&client, policy).await?;
        }
        Command::Clear(streams) => {
            streams.set(&streams.connect.client().await?, RetentionPolicy::default()).await?
        }
        Command::List(listing) => {
            let client = listing.connect.client().await?;
            let rules = client.retention_policies().await.map_err(explain)?;
            listing.heading(&format!("rules: {}", rules.len()));
            for (scope, policy) in rules {
                listing.print(&as_text(&scope, policy), &as_json(&scope, policy));
            }
        }
    }
    Ok(Exit::Done)
}

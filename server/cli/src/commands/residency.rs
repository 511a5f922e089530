//! `anabranch residency`.

use std::time::Duration;

use anabranch_client::{Client, ReadError, ResidencyError, ResidencyRule};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::Exit;
use super::connect::{Connect, explain};
use super::print::{clean, harmless};

/// Pause between two looks at a rule that is not confirmed.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Manage data residency: store the payloads of a category only in chosen regions, called its holders
///
/// docs/manage-data/data-residency.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Set(Set),
    /// Remove a residency rule. Earlier events keep their holders
    Remove {
        /// Category or pattern, as `list` shows it
        category: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// List the residency rules, and the regions that have not confirmed them
    List {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Stop waiting for payloads that only an unreachable region holds
    ///
    /// Run it in the region that waits. That region does not fetch these payloads later.
    Waive {
        /// Region that is unreachable
        region: String,
        #[command(flatten)]
        connect: Connect,
    },
}

/// Choose the regions (holders) that may store the payloads of a category's new events
///
/// Stream names, types, tags and metadata still go to all regions.
#[derive(Debug, clap::Args)]
pub struct Set {
    /// Category, such as `patient`, or a pattern that ends in `*`
    category: String,
    /// Regions that may store the payloads, such as eu,ch
    #[arg(required = true, value_delimiter = ',')]
    regions: Vec<String>,
    /// Accept that earlier payloads stay in the regions that the rule excludes
    #[arg(long)]
    keep_existing: bool,
    /// Longest wait until all regions have confirmed the rule; the command fails after it
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u32>, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "30", default_value = "30")]
    wait: u32,
    /// Succeed although the rule is not confirmed. A region sends its payloads everywhere until it has the rule
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    let done = match command {
        Command::Set(args) => set(&args).await,
        Command::Remove { category, connect } => remove(&connect.client().await?, &category).await,
        Command::List { json, connect } => list(&connect.client().await?, json).await,
        Command::Waive { region, connect } => waive(&connect.client().await?, &region).await,
    };
    let Err(error) = done else { return Ok(Exit::Done) };
    match error.downcast::<ResidencyError>()? {
        ResidencyError::Refused(error) => Err(explain(error)),
        unknown @ ResidencyError::Unknown(_) => {
            eprintln!("error: {}; run the command again", clean(&unknown.to_string()));
            Ok(Exit::Unknown)
        }
    }
}

async fn set(args: &Set) -> Result<()> {
    let client = args.connect.client().await?;
    let regions = args.regions.iter().map(|name| name.trim()).filter(|name| !name.is_empty());
    let set =
        || client.set_residency(&args.category, regions.clone()).keep_existing(args.keep_existing);
    let unconfirmed = match set().await {
        // The command can wait for longer than a call.
        Err(ResidencyError::Unknown(why @ ReadError::Unconfirmed(_))) => Some(why),
        set => set.map(|()| None)?,
    };
    let deadline = Instant::now() + Duration::from_secs(args.wait.into());
    let rule = loop {
        let rules = client.residency().await.context("the rule is set, but cannot be shown")?;
        let rule = rules.into_iter().find(|rule| rule.category == args.category);
        let rule =
            rule.context("the rule was set, but is removed again, or you may not read it")?;
        if rule.is_confirmed() || args.no_wait || Instant::now() >= deadline {
            break rule;
        }
        sleep(LOOK_EVERY).await;
    };
    if unconfirmed.is_some() && rule.is_confirmed() {
        // Only now can the node tell if a region has written without the rule.
        set().await?;
    }
    println!("{}", if args.json { harmless(&as_json(&rule).to_string()) } else { as_text(&rule) });
    if args.no_wait || rule.is_confirmed() {
        return Ok(());
    }
    let problem = format!(
        "the rule is set, but {} may still append without it; run the command again before clients write",
        rule.waits_for.join(", ")
    );
    Err(match unconfirmed {
        Some(why) => anyhow::Error::new(why).context(problem),
        None => anyhow::anyhow!(problem),
    })
}

async fn remove(client: &Client, category: &str) -> Result<()> {
    client.remove_residency(category).await?;
    println!("{} has no rule of its own; earlier events keep their holders", clean(category));
    Ok(())
}

async fn list(client: &Client, json: bool) -> Result<()> {
    let rules = client.residency().await.map_err(explain)?;
    if json {
        println!("{}", harmless(&Value::from_iter(rules.iter().map(as_json)).to_string()));
    } else {
        println!("rules: {}", rules.len());
        rules.iter().for_each(|rule| println!("{}", as_text(rule)));
    }
    Ok(())
}

async fn waive(client: &Client, region: &str) -> Result<()> {
    client.waive_holder(region).await?;
    println!(
        "until it hears {region} directly, this region does not wait for payloads that only {region} has"
    );
    Ok(())
}

fn as_text(rule: &ResidencyRule) -> String {
    let state = if rule.is_confirmed() {
        "confirmed".to_owned()
    } else {
        format!("not confirmed by {}", rule.waits_for.join(", "))
    };
    clean(&format!("{}: held in {}; {state}", rule.category, rule.regions.join(",")))
}

fn as_json(rule: &ResidencyRule) -> Value {
    json!({ "category": rule.category, "regions": rule.regions, "waits_for": rule.waits_for })
}

//! `anabranch kafka`.

use std::time::Duration;

use anabranch_client::Client;
use anabranch_core::kafka::kind::{declaration, declaring_stream};
use anabranch_core::kafka::{Move, PARTITIONS_MAX, Shape, category_of, is_id, topic_stream};
use anabranch_core::topic::{MIN_REGIONS, Topic};
use anabranch_procedures::partitions::{self, append, state_of};
use anabranch_procedures::residency::Rules;
use anabranch_proto::convert::Role;
use anabranch_server::views::offsets::PARTITIONS;
use anyhow::{Context, Result, ensure};

use super::connect::{Connect, explain};
use super::print::clean;
use super::{Exit, WrongUsage};

/// Longest wait until all regions have confirmed the home of a topic.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);

/// Manage Kafka topics and Kafka consumer groups
///
/// docs/migrate/kafka.md has an introduction. Kafka's own tools list and describe topics and groups.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a log topic, which producers can write. The region that you call becomes its home, unless a
    /// residency rule excludes it
    Create {
        /// Name of the topic
        topic: String,
        /// Number of partitions
        #[arg(long, value_name = "N", default_value_t = 1)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
        partitions: u32,
        /// Number of regions that must hold a record before its producer gets an acknowledgement
        #[arg(long, value_name = "N", default_value_t = 1)]
        #[arg(value_parser = clap::value_parser!(u8).range(1..))]
        min_regions: u8,
        /// Create a category topic instead, before its first event. It has 8 partitions and no home
        #[arg(long, conflicts_with_all = ["partitions", "min_regions"])]
        category: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Move a Kafka consumer group to another home: the region that assigns partitions to its consumers
    Move {
        /// Name of the group
        group: String,
        /// Region that becomes the home
        region: String,
        /// Do not ask the old home. Records are consumed again if their offset commits have not reached the new
        /// home
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        connect: Connect,
    },
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Create { topic, category: true, connect, .. } => {
            let category = category_of(&topic).map_err(|wrong| WrongUsage(wrong.to_string()))?;
            declare(&connect.client().await?, &category)
                .await
                .with_context(|| format!("create the topic {topic}"))?;
            println!("{topic} is created, as a category topic with {PARTITIONS} partitions");
        }
        Command::Create { topic, partitions, min_regions, category: false, connect } => {
            let category = category_of(&topic).map_err(|wrong| WrongUsage(wrong.to_string()))?;
            let home = create(&connect.client().await?, &category, partitions, min_regions)
                .await
                .with_context(|| format!("create the topic {topic}"))?;
            let noun: &str = if partitions == 1 { "partition" } else { "partitions" };
            println!("{topic} is created, with {partitions} {noun} and the home {home}");
        }
        Command::Move { group, region, force, connect } => {
            if !is_id(&group) {
                return Err(WrongUsage(
                    "the name of a group must have 1 to 255 bytes, and no control character"
                        .to_owned(),
                )
                .into());
            }
            let client = connect.client().await?;
            let members: Vec<_> = client
                .status()
                .await
                .map_err(explain)?
                .regions
                .into_iter()
                .map(|one| one.region)
                .collect();
            ensure!(
                members.contains(&region),
                "{} is not a member; the members are {}",
                clean(&region),
                members.join(", ")
            );
            append(&client, Move { region: region.clone(), force }.event(&group).into()).await?;
            println!("{} moves to {region} with its next request", clean(&group));
        }
    }
    Ok(Exit::Done)
}

/// Refuses a category that has events, or is declared as a topic. A deleted log topic counts as new.
async fn check_new(client: &Client, category: &str) -> Result<Shape> {
    let length = async |stream: String| partitions::length(client, &stream).await.map_err(explain);
    let states = length(Topic::stream(category)).await?;
    let topic = state_of(client, category).await?;
    let added = length(topic_stream(category)).await?;
    let is_deleted = topic.life > 0
        && added == topic.retired
        && client.homes().get(category).await.map_err(explain)?.is_some();
    let first =
        client.streams().categories().prefix(category).limit(1).page("").await.map_err(explain)?;
    ensure!(is_deleted || first.streams.iter().all(|listed| listed.name != category), "it exists");
    ensure!(length(declaring_stream(category)).await? == 0, "it exists");
    Ok(Shape { category: category.to_owned(), topic, states, added })
}

/// Creates a category topic.
async fn declare(client: &Client, category: &str) -> Result<()> {
    check_new(client, category).await?;
    append(client, declaration(category, PARTITIONS as u32).into()).await
}

/// Creates a log topic, and returns its home.
async fn create(client: &Client, category: &str, partitions: u32, regions: u8) -> Result<String> {
    let shape = check_new(client, category).await?;
    let mut creation = shape.growth(partitions)?;
    if regions > 1 {
        check_regions(client, regions).await?;
        let configs = [(MIN_REGIONS.to_owned(), regions.to_string())].into();
        creation.request.events.push(shape.topic.with(configs).event(category));
    }
    let classes = client.homes();
    let homed = classes.get(category).await.map_err(explain)?;
    let homed = homed.filter(|homed| homed.category == category);
    let was_homed = homed.is_some();
    let home = match homed {
        Some(homed) => homed.home.region,
        None => classes.declare(category, first_home(client, category).await?).await?.home.region,
    };
    let missing = classes.await_all(category, CONFIRMED_WITHIN).await.map_err(explain)?;
    if !missing.is_empty() && !was_homed {
        classes.end(category, None).await.context("end the home that not all regions confirm")?;
    }
    ensure!(
        missing.is_empty(),
        "{} must first confirm its home; try again later",
        missing.join(", ")
    );
    append(client, creation).await?;
    Ok(home.to_string())
}

/// Refuses a number of regions that no record could reach.
async fn check_regions(client: &Client, regions: u8) -> Result<()> {
    let members = client.status().await.map_err(explain)?.regions;
    let members = members.iter().filter(|one| !one.is(Role::Removed)).count();
    ensure!(
        usize::from(regions) <= members,
        "--min-regions is {regions}, but the number of regions is {members}"
    );
    Ok(())
}

/// Returns the region that is called, or a holder if a residency rule excludes it.
async fn first_home(client: &Client, category: &str) -> Result<String> {
    let status = client.status().await.map_err(explain)?;
    let rules = Rules::of(client).await?;
    let Some((_, holders)) = rules.covering(category) else { return Ok(status.region) };
    let active = status.regions.iter().filter(|one| one.is(Role::Member)).map(|one| &one.region);
    let mut regions = std::iter::once(&status.region).chain(active);
    let home = regions.find(|region| holders.names().any(|name| name == *region));
    home.cloned().with_context(|| format!("none of its holders {holders} accepts appends"))
}

//! `anabranch homes`.

use std::time::Duration;

use anabranch_client::{Classes, HandOver, HomeChanged, HomeEnded, HomeError, HomedCategory};
use anabranch_core::event::category;
use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::Exit;
use super::connect::{Connect, explain};
use super::print::{clean, harmless};

/// Manage homes: a category can have one region that alone writes its streams
///
/// docs/model/homes.md describes when a category needs a home.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    List(List),
    Declare(Declare),
    #[command(name = "move")]
    HandOver(Handing),
    End(End),
}

/// Show the categories that have a home, and the regions that have not confirmed it yet
#[derive(Debug, clap::Args)]
pub struct List {
    /// Only this category, and those of its streams that were moved individually
    category: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Give a category a home: one region that writes all its streams
///
/// The home accepts `--expect` only after every region has confirmed the home.
#[derive(Debug, clap::Args)]
pub struct Declare {
    /// Category: `account` has the streams `account-42` and `account-7`
    category: String,
    /// Region that writes the streams from now on
    home: String,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    connect: Connect,
}

/// Move a stream or a category to another home
///
/// You can run this in any region: the request is forwarded to the current home.
#[derive(Debug, clap::Args)]
pub struct Handing {
    /// Stream, for example `account-42`, or category, for example `account`. A category moves with all its
    /// streams, except those that were moved individually
    name: String,
    /// Region that writes the streams from now on
    to: String,
    /// Move only if the new home gets this epoch, which is the current epoch + 1. The command then fails if
    /// someone else has changed the home
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    epoch: Option<u32>,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    connect: Connect,
}

/// Remove the home of a category, so that every region can write its streams again
///
/// You can run this in any region: the request is forwarded to the home. All streams of the category must have
/// that same home.
#[derive(Debug, clap::Args)]
pub struct End {
    /// Category, for example `account`
    category: String,
    /// Remove the home only if the change gets this epoch, which is the newest epoch in the category + 1. The
    /// command then fails if someone else has changed a home
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    epoch: Option<u32>,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    connect: Connect,
}

/// Wait for all regions
#[derive(Debug, clap::Args)]
struct Wait {
    /// Wait until all regions have confirmed the change, for at most this many seconds (30 if
    /// no number is given)
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u32>, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "30")]
    wait: Option<u32>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::List(args) => list(args).await,
        Command::Declare(args) => {
            let classes = args.connect.client().await?.homes();
            let changed = classes.declare(&args.category, &args.home).await;
            let changed = changed.map(|changed| Said::changed(&args.category, changed));
            tell(&classes, &args.category, changed, &args.wait).await
        }
        Command::HandOver(args) => {
            let classes = args.connect.client().await?.homes();
            let of = category(&args.name);
            let mut hand_over = if of == args.name {
                HandOver::category(&args.name, &args.to)
            } else {
                HandOver::stream(&args.name, &args.to)
            };
            if let Some(epoch) = args.epoch {
                hand_over = hand_over.epoch(epoch);
            }
            let changed = classes.hand_over(hand_over).await;
            let changed = changed.map(|changed| Said::changed(&args.name, changed));
            tell(&classes, of, changed, &args.wait).await
        }
        Command::End(args) => {
            let classes = args.connect.client().await?.homes();
            let ended = classes.end(&args.category, args.epoch).await;
            // The streams may have fallen to a pattern. The change stands even if this read fails.
            let pattern =
                if ended.is_ok() { classes.get(&args.category).await.ok().flatten() } else { None };
            let ended = ended.map(|ended| Said::ended(&args.category, ended, pattern));
            tell(&classes, &args.category, ended, &args.wait).await
        }
    }
}

/// Result of a change, as text and as JSON.
struct Said {
    words: String,
    json: Value,
    repeated: bool,
}

impl Said {
    fn changed(name: &str, changed: HomeChanged) -> Self {
        let HomeChanged { home, repeated, dot } = changed;
        let words = format!("{name} is homed in {}, epoch {}", home.region, home.epoch);
        let dot = dot.map(|dot| dot.to_string());
        let region = home.region;
        let epoch = home.epoch;
        let json = json!({ "name": name, "home": region, "epoch": epoch, "repeated": repeated, "dot": dot });
        Self { words, json, repeated }
    }

    fn ended(category: &str, ended: HomeEnded, pattern: Option<HomedCategory>) -> Self {
        let HomeEnded { repeated, dot } = ended;
        if let Some(HomedCategory { home, .. }) = pattern {
            return Self::changed(category, HomeChanged { home, repeated, dot });
        }
        let words = format!("{category} is multi-writer");
        let dot = dot.map(|dot| dot.to_string());
        let json = json!({ "name": category, "home": null, "repeated": repeated, "dot": dot });
        Self { words, json, repeated }
    }
}

/// Prints the result of a change. Waits for all regions if requested.
async fn tell(
    classes: &Classes,
    category: &str,
    changed: Result<Said, HomeError>,
    wait: &Wait,
) -> Result<Exit> {
    let Said { words, mut json, repeated } = match changed {
        Ok(said) => said,
        Err(HomeError::Refused(error)) => return Err(explain(error).context("nothing was changed")),
        Err(error @ HomeError::Unknown(_)) => {
            let error = clean(&error.to_string());
            eprintln!(
                "error: {error}; the change may have been made: check with `anabranch homes list`"
            );
            return Ok(Exit::Unknown);
        }
    };
    let missing = match wait.wait {
        Some(seconds) => {
            let within = Duration::from_secs(seconds.into());
            Some(classes.await_all(category, within).await.map_err(explain)?)
        }
        None => None,
    };
    if wait.json {
        json["waits_for"] = json!(missing);
        println!("{}", harmless(&json.to_string()));
    } else {
        let already = if repeated { " already" } else { "" };
        let known = match &missing {
            Some(missing) if missing.is_empty() => ", and all regions know",
            _ => "",
        };
        println!("{}", clean(&format!("{words}{already}{known}")));
    }
    match missing {
        Some(missing) if !missing.is_empty() => {
            bail!("the change was made; still waiting for {} to confirm it", missing.join(", "))
        }
        _ => Ok(Exit::Done),
    }
}

async fn list(args: List) -> Result<Exit> {
    let classes = args.connect.client().await?.homes();
    let Some(category) = args.category else {
        let all = classes.list().await.map_err(explain)?;
        if args.json {
            let all = Value::from_iter(all.iter().map(as_json));
            println!("{}", harmless(&all.to_string()));
        } else if all.is_empty() {
            eprintln!("no category has a home: every region writes every stream");
        }
        if !args.json {
            all.iter().for_each(|category| println!("{}", as_text(category)));
        }
        return Ok(Exit::Done);
    };
    let class = classes.get(&category).await.map_err(explain)?;
    let mut json = class.as_ref().map(as_json);
    match &class {
        _ if args.json => {}
        Some(class) => println!("{}", as_text(class)),
        None => eprintln!("{} has no home: every region writes its streams", clean(&category)),
    }
    let mut after = String::new();
    loop {
        let page = classes.handed_over(&category, after).await.map_err(explain)?;
        for (stream, home) in page.streams {
            match &mut json {
                Some(json) if args.json => {
                    let stream =
                        json!({ "stream": stream, "home": home.region, "epoch": home.epoch });
                    json["streams"].as_array_mut().expect("it is an array").push(stream);
                }
                _ => {
                    let line = format!("  {stream}  {}, epoch {}", home.region, home.epoch);
                    println!("{}", clean(&line));
                }
            }
        }
        match page.next {
            Some(next) => after = next,
            None => break,
        }
    }
    if args.json {
        println!("{}", harmless(&json.unwrap_or_default().to_string()));
    }
    Ok(Exit::Done)
}

fn as_json(class: &HomedCategory) -> Value {
    json!({
        "category": class.category,
        "home": class.home.region,
        "epoch": class.home.epoch,
        "waits_for": class.waits_for,
        "streams": [],
    })
}

fn as_text(class: &HomedCategory) -> String {
    let known = match class.waits_for.as_slice() {
        [] => "all regions have confirmed it".to_owned(),
        regions => format!("waits for {}", regions.join(", ")),
    };
    let HomedCategory { category, home, .. } = class;
    clean(&format!("{category}  homed in {}, epoch {}; {known}", home.region, home.epoch))
}

#[cfg(test)]
mod tests {
    use anabranch_client::Home;

    use super::*;

    #[test]
    fn a_line_names_the_regions_that_have_not_confirmed() {
        let home = Home { region: "eu".into(), epoch: 1 };
        let mut class =
            HomedCategory { category: "account".into(), home, waits_for: vec!["us".into()] };
        assert_eq!(as_text(&class), "account  homed in eu, epoch 1; waits for us");
        class.waits_for.clear();
        assert_eq!(as_text(&class), "account  homed in eu, epoch 1; all regions have confirmed it");
    }
}

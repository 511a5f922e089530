//! `anabranch aggregate define` and `list`.

use std::path::{Path, PathBuf};

use anabranch_client::{DefineError, DefinitionReport, DefinitionStatus};
use anyhow::{Context, Result, anyhow};
use indicatif::HumanCount;
use serde_json::{Value, json};

use super::losers;
use super::show::events;
use crate::commands::connect::{Connect, explain};
use crate::commands::print::{clean, harmless};
use crate::commands::{Exit, WrongUsage};

/// Define the aggregates of a category, for all regions
///
/// To change a definition, raise its version. The nodes then compute the new aggregates from all events,
/// in the background, and show those of the previous version until they are ready. Declaring the same
/// definition again has no effect. A version under which stored operations or events would stop counting
/// is refused, with a list of them.
#[derive(Debug, clap::Args)]
pub struct Define {
    /// File with the definition, in TOML or JSON; `-` reads standard input
    file: PathBuf,
    /// Declare the version even if stored operations or events stop counting
    #[arg(long)]
    force: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Show definitions, the progress of their aggregates, and events that do not fit them
#[derive(Debug, clap::Args)]
pub struct List {
    /// Only definitions of this category
    category: Option<String>,
    /// Print the result as JSON, with the definitions
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub async fn define(args: Define) -> Result<Exit> {
    let definition = read(&args.file)?;
    let client = args.connect.client().await?;
    let answer = if args.force {
        client.define_forced(&definition).await
    } else {
        client.define(&definition).await
    };
    let defined = match answer {
        Ok(defined) => defined,
        Err(DefineError::Refused(error)) => {
            return Err(explain(error).context("nothing was declared"));
        }
        Err(error @ DefineError::Unknown(_)) => {
            let error = clean(&error.to_string());
            eprintln!(
                "error: {error}; the definition may have been declared: declare the same again"
            );
            return Ok(Exit::Unknown);
        }
    };
    let category = &defined.category;
    let version = defined.version;
    match args.json {
        true => println!(
            "{}",
            json!({
                "category": category,
                "version": version,
                "repeated": defined.repeated,
                "dot": defined.dot.map(|dot| dot.to_string()),
            })
        ),
        false if defined.repeated => println!("{category} version {version} is declared already"),
        false => println!("{category} version {version} is declared"),
    }
    Ok(Exit::Done)
}

/// Returns the definition as JSON.
fn read(file: &Path) -> Result<String> {
    let ending = file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    if ["yaml", "yml"].contains(&ending.as_str()) {
        return Err(WrongUsage(format!(
            "{}: write the definition in TOML or JSON",
            file.display()
        ))
        .into());
    }
    let text = crate::input::read(file)?;
    // No TOML text begins with a brace.
    let is_toml = ending != "json" && !text.trim_start().starts_with('{');
    if is_toml { of_toml(&text).with_context(|| file.display().to_string()) } else { Ok(text) }
}

fn of_toml(text: &str) -> Result<String> {
    let json: Value = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        anyhow!("line {line}: {}", error.message())
    })?;
    Ok(json.to_string())
}

pub async fn list(args: List) -> Result<Exit> {
    let client = args.connect.client().await?;
    let category = args.category.unwrap_or_default();
    let reports = client.definition_reports(&category).await.map_err(explain)?;
    if args.json {
        let all = Value::from_iter(reports.iter().map(as_json));
        println!("{}", harmless(&all.to_string()));
    } else if reports.is_empty() {
        let of = if category.is_empty() { "".into() } else { format!(" of {}", clean(&category)) };
        eprintln!("there is no definition{of}; {}", super::DEFINE_ONE);
    } else {
        for report in &reports {
            println!("{}", as_text(&report.status, report.skipped_operations));
            for statement in &report.dropped_statements {
                println!(
                    "  not in force, after a merge with another region's version: {}",
                    clean(statement)
                );
            }
        }
    }
    losers::warn(&client, &category).await;
    Ok(Exit::Done)
}

fn as_json(report: &DefinitionReport) -> Value {
    let DefinitionReport { status, skipped_operations, dropped_statements, .. } = report;
    json!({
        "category": status.category,
        "version": status.version,
        "definition": status.definition,
        "serving": status.serving,
        "position": status.position,
        "of": status.of,
        "events": status.events,
        "bad_events": status.bad_events,
        "last_bad_event": status.last_bad_event,
        "skipped_operations": skipped_operations,
        "dropped_statements": dropped_statements,
        "settled": status.settled.as_ref().map(|settled| json!({
            "position": settled.position,
            "events": settled.events,
            "bad_events": settled.bad_events,
            "last_bad_event": settled.last_bad_event,
        })),
    })
}

fn as_text(status: &DefinitionStatus, skipped_operations: u64) -> String {
    let DefinitionStatus { category, version, .. } = status;
    let events = events(status.events, status.bad_events);
    let state = if status.serving {
        "serving".to_owned()
    } else {
        format!(
            "being computed, {} of {} events of the log read",
            HumanCount(status.position),
            HumanCount(status.of)
        )
    };
    let mut text = clean(&format!("{category} version {version}: {state}; {events}"));
    if let Some(bad) = &status.last_bad_event {
        text += &format!("\n  the last bad one: {}", clean(bad));
    }
    if skipped_operations > 0 {
        let skipped = HumanCount(skipped_operations);
        text += &format!("\n  skipped operations on fields that this version lacks: {skipped}");
    }
    if let Some(settled) = &status.settled {
        let events = self::events(settled.events, settled.bad_events);
        text += &format!("\n  final for ordered fields: {events}");
        if let Some(bad) = &settled.last_bad_event {
            text += &format!("\n  the last bad one: {}", clean(bad));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_in_toml_is_the_same_in_json() {
        let toml = "category = \"stock\"\nversion = 1\n[fields]\non_hand = \"pn-counter\"\n[on]\n\
                    Received = [\"on_hand += $.n\"]\n";
        let json: Value = serde_json::from_str(&of_toml(toml).unwrap()).unwrap();
        let wanted = json!({
            "category": "stock",
            "version": 1,
            "fields": { "on_hand": "pn-counter" },
            "on": { "Received": ["on_hand += $.n"] },
        });
        assert_eq!(json, wanted);
        let error = of_toml("category = \"stock\"\nversion = \n").unwrap_err().to_string();
        assert!(error.starts_with("line 2: "), "{error}");
        let error = read(Path::new("stock.yaml")).unwrap_err();
        assert!(error.downcast_ref::<WrongUsage>().is_some(), "{error}");
    }

    #[test]
    fn a_definition_shows_its_progress_and_the_reason_of_a_bad_event() {
        let status = DefinitionStatus {
            category: "stock".into(),
            version: 2,
            definition: json!({}),
            serving: false,
            position: 1_500,
            of: 4_000,
            events: 20,
            bad_events: 1,
            last_bad_event: Some("eu/7: there is no $.n in the payload".into()),
            settled: None,
        };
        assert_eq!(
            as_text(&status, 0),
            "stock version 2: being computed, 1,500 of 4,000 events of the log read; 20 events, \
             1 of them bad\n  the last bad one: eu/7: there is no $.n \
             in the payload"
        );
    }
}

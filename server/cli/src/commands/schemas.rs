//! `anabranch schemas`.

use std::path::{Path, PathBuf};

use anabranch_client::{Client, event};
use anabranch_core::json::{Json, Map};
use anabranch_schema::{EVENT_TYPE, STREAM_PREFIX};
use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::Exit;
use super::append::tell;
use super::connect::{Connect, explain};
use super::print::{clean, harmless};

/// Manage schemas, which validate the payloads of a category and upcast old events
///
/// docs/model/schemas.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Set the schema of a category; it must be compatible with the previous schema
    Set {
        /// Name of the category
        category: String,
        /// JSON file with the types and upcasters
        file: PathBuf,
        /// Protobuf messages that the types name, from `protoc --include_imports -o FILE`
        #[arg(long, value_name = "FILE")]
        descriptors: Option<PathBuf>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Print the schema of a category as JSON
    Show {
        /// Name of the category
        category: String,
        #[command(flatten)]
        connect: Connect,
    },
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Set { category, file, descriptors, connect } => {
            let schema = serde_json::from_str::<Map>(&crate::input::read(&file)?);
            let mut schema =
                schema.with_context(|| format!("{} is not a JSON object", file.display()))?;
            if schema.get("types").is_some_and(has_unchecked_format) {
                eprintln!(
                    "note: `format` is not checked; use `pattern`, or name draft 7 in `$schema`"
                );
            }
            if let Some(file) = descriptors {
                schema
                    .insert("descriptors".to_owned(), BASE64_STANDARD.encode(read(&file)?).into());
            }
            let stream = format!("{STREAM_PREFIX}{category}");
            let set = event(EVENT_TYPE).payload(Json::Object(schema).to_string());
            let client = connect.client().await?;
            let exit = tell(&stream, client.append(&stream, set).await, false)?;
            name_who_misses(&client, &category).await;
            Ok(exit)
        }
        Command::Show { category, connect } => {
            let all = connect
                .client()
                .await?
                .read_stream(format!("{STREAM_PREFIX}{category}"))
                .collect()
                .await;
            let newest =
                all.map_err(explain)?.into_iter().max_by_key(|one| (one.stamp, one.dot.clone()));
            let newest = newest.with_context(|| format!("{category} has no schema"))?;
            println!("{}", harmless(&Json::from_slice(&newest.payload)?.to_string()));
            Ok(Exit::Done)
        }
    }
}

/// Names the groups and webhooks of a category whose filter lacks a type that their own types now become.
async fn name_who_misses(client: &Client, category: &str) {
    let workers = client.workers().await.unwrap_or_else(|error| {
        eprintln!(
            "{}",
            clean(&format!(
                "cannot tell which groups miss a new type; see anabranch workers ({error})"
            ))
        );
        Vec::new()
    });
    for worker in workers.iter().filter(|it| ["", category].contains(&&*it.category)) {
        let (kind, name) = (super::workers::kind_of(worker), &worker.name);
        for new in &worker.missed_types {
            let line = format!(
                "the {kind} {name} gets no events of the type {new}; run anabranch groups update {name} --add-type {new}"
            );
            eprintln!("warning: {}", clean(&line));
        }
    }
}

/// Returns true if a schema has a `format` that is only a comment, as it is in all drafts after 7.
fn has_unchecked_format(schema: &Json) -> bool {
    match schema {
        _ if schema["$schema"].as_str().is_some_and(|draft| draft.contains("draft-0")) => false,
        Json::Object(all) => {
            schema["format"].as_str().is_some() || all.values().any(has_unchecked_format)
        }
        Json::Array(all) => all.iter().any(has_unchecked_format),
        _ => false,
    }
}

fn read(file: &Path) -> Result<Vec<u8>> {
    std::fs::read(file).with_context(|| format!("read {}", file.display()))
}

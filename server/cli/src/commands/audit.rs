//! `anabranch audit`.

use anabranch_client::From;
use anabranch_client::access::AUDIT;
use anabranch_core::happened::RECOVERED_KEY;
use anabranch_server::utc::utc;
use anyhow::Result;
use serde_json::{Map, Value};

use super::Exit;
use super::connect::{Connect, explain};
use super::times::Bounds;

/// Print the audit log of all regions as JSON lines
///
/// The log records refused callers, deletions, and changes to access, declarations, homes, nodes and regions.
/// See docs/secure/access-control.md.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    bounds: Bounds,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the records that the region holds now.
pub async fn run(Args { bounds, connect }: Args) -> Result<Exit> {
    let read = connect.client().await?.read_category(AUDIT).filter(bounds.filter());
    let mut events = read.from(bounds.place().unwrap_or(From::Start)).events();
    while let Some(event) = events.next().await {
        let event = event.map_err(explain)?;
        let mut line: Map<_, _> = serde_json::from_slice(&event.payload).unwrap_or_default();
        line.insert("time".into(), utc(event.happened_ms()).into());
        // Unlike the name of the stream, the origin cannot be forged by another region.
        line.insert("region".into(), event.dot.origin.region.as_str().into());
        line.extend(
            event
                .metadata
                .get(RECOVERED_KEY)
                .map(|lost| ("recovered".into(), lost.as_str().into())),
        );
        line.insert("outcome".into(), event.kind.into());
        println!("{}", Value::Object(line));
    }
    Ok(Exit::Done)
}

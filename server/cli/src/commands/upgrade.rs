//! `anabranch upgrade`.

use std::time::Duration;

use anabranch_client::wire::{UpgradeRequest, UpgradeResponse};
use anyhow::{Result, anyhow};
use serde_json::{Value, json};
use tonic::{Code, Request};

use super::Exit;
use super::connect::{Connect, answered};
use super::print::{clean, harmless};
use super::status::table;

/// Time that all regions have to finalize.
const WITHIN: Duration = Duration::from_secs(60);

/// Show or finalize an upgrade to a new release
///
/// See docs/deploy/upgrading.md.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the release of every node of every region
    Status(Args),
    /// Turn on the features of the new release in all regions. Earlier releases cannot run afterwards
    Finalize {
        #[command(flatten)]
        args: Args,
        /// Continue although expected revisions and conditions will be refused in categories that have neither a home nor a
        /// conflict policy
        #[arg(long)]
        strict_checks: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Asks the first node that can be reached.
pub async fn run(command: Command) -> Result<Exit> {
    let (Args { json, connect }, finalize, strict_checks) = match command {
        Command::Status(args) => (args, false, false),
        Command::Finalize { args, strict_checks } => (args, true, strict_checks),
    };
    connect.check()?;
    let mut failed = anyhow!("--endpoint names no node");
    for endpoint in connect.endpoints() {
        let mut cluster = match connect.cluster_within(endpoint, WITHIN).await {
            Ok(cluster) => cluster,
            Err(error) => {
                failed = error;
                continue;
            }
        };
        let mut request = Request::new(UpgradeRequest { finalize, strict_checks });
        request.set_timeout(WITHIN);
        let status = match cluster.upgrade(request).await {
            Ok(answer) => {
                let show = if json { as_json } else { as_text };
                println!("{}", show(answer.get_ref()));
                return Ok(Exit::Done);
            }
            Err(status) => status,
        };
        match status.code() {
            Code::DeadlineExceeded | Code::Cancelled | Code::Unknown | Code::Unavailable
                if finalize =>
            {
                let error = clean(&answered(endpoint, status).to_string());
                eprintln!("error: {error}; `anabranch upgrade status` shows the outcome");
                return Ok(Exit::Unknown);
            }
            _ => return Err(answered(endpoint, status)),
        }
    }
    Err(failed)
}

fn as_text(UpgradeResponse { format, newest, nodes, obstacles }: &UpgradeResponse) -> String {
    let mut table = table(&["region", "node", "version", "reads format"]);
    for node in nodes {
        let [version, reads] = match node.reads {
            0 => ["unknown".to_owned(), "-".to_owned()],
            reads => [clean(&node.version), reads.to_string()],
        };
        table.add_row([clean(&node.region), node.node.to_string(), version, reads]);
    }
    let verdict = if format >= newest {
        format!("finalized at format {format}")
    } else if obstacles.is_empty() {
        format!("format {format} is in use; `anabranch upgrade finalize` turns on format {newest}")
    } else {
        format!("format {format} is in use; format {newest} cannot be finalized yet")
    };
    let lines = obstacles.iter().map(|obstacle| format!("  {}", clean(obstacle)));
    Vec::from_iter([table.to_string(), verdict].into_iter().chain(lines)).join("\n")
}

fn as_json(UpgradeResponse { format, newest, nodes, obstacles }: &UpgradeResponse) -> String {
    let nodes = Value::from_iter(nodes.iter().map(|node| {
        json!({ "region": node.region, "node": node.node, "version": node.version, "reads": node.reads })
    }));
    let all = json!({
        "finalized": format >= newest, "format": format, "newest": newest, "nodes": nodes, "obstacles": obstacles,
    });
    harmless(&all.to_string())
}

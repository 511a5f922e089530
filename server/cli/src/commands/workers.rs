//! `anabranch workers`.

use std::io::Write;

use anabranch_client::Dot;
use anabranch_client::wire::{Worker, WorkerKind, WorkerProblem};
use anyhow::Result;
use serde_json::{Value, json};

use super::Exit;
use super::connect::{Connect, explain};
use super::print::{clean, harmless};

/// Show the lag of consumer groups, webhooks and projections, and the events that block them
///
/// Webhooks and projections report to the region that they use. docs/operate/workers.md has an example.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print JSON, one worker per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<Exit> {
    let workers = args.connect.client().await?.workers().await.map_err(explain)?;
    if workers.is_empty() && !args.json {
        eprintln!("there are no groups, and no projection has reported to this region");
    }
    for worker in &workers {
        let text = if args.json { harmless(&as_json(worker).to_string()) } else { as_text(worker) };
        writeln!(std::io::stdout(), "{text}")?;
    }
    Ok(Exit::Done)
}

pub(super) fn kind_of(worker: &Worker) -> &'static str {
    match worker.kind() {
        WorkerKind::Group => "group",
        WorkerKind::Webhook => "webhook",
        WorkerKind::Projection => "projection",
        WorkerKind::Unspecified => "worker",
    }
}

fn dot_of(problem: &WorkerProblem) -> Option<String> {
    Some(Dot::try_from(problem.dot.clone()?).ok()?.to_string())
}

fn as_text(worker: &Worker) -> String {
    let Worker { name, lag_ms, lag_events, problem, parked, silent_ms, .. } = worker;
    let events = lag_events.map(|events| format!("{events} events, ")).unwrap_or_default();
    let mut text =
        format!("{name}: {}, lag {events}{} s, {parked} parked", kind_of(worker), lag_ms / 1_000);
    if *silent_ms > 0 {
        text += &format!(", silent for {} s", silent_ms / 1_000);
    }
    let Some(problem) = problem else { return clean(&text) };
    let event =
        dot_of(problem).map(|dot| format!("{dot}  {}  {}: ", problem.stream, problem.r#type));
    format!("{}\n  {}", clean(&text), clean(&(event.unwrap_or_default() + &problem.reason)))
}

fn as_json(worker: &Worker) -> Value {
    let problem = worker.problem.as_ref().map(|one| {
        json!({ "reason": one.reason, "dot": dot_of(one), "stream": one.stream, "type": one.r#type })
    });
    json!({
        "kind": kind_of(worker),
        "name": worker.name,
        "category": worker.category,
        "lag_ms": worker.lag_ms,
        "lag_events": worker.lag_events,
        "parked": worker.parked,
        "silent_ms": worker.silent_ms,
        "problem": problem,
    })
}

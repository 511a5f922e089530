//! `anabranch groups consume`.

use std::cell::Cell;
use std::io;
use std::process::Stdio;

use anabranch_client::{Delivery, Event, Outcome};
use anyhow::{Context as _, Result};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Notify;

use super::Named;
use crate::commands::Exit;
use crate::commands::connect::explain;
use crate::commands::print::{Format, clean};
use crate::commands::stop::Stop;

/// Consume the events of a group, one event at a time, until Ctrl-C
///
/// Prints each event, and acknowledges it.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    group: Named,
    /// Run this shell command for each event, with the event as its input. If it fails, the event is retried
    #[arg(long, value_name = "COMMAND")]
    run: Option<String>,
    /// Stop after this many attempts; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: u64,
    /// Convert old events to their newest version, with the upcasters of their schema
    #[arg(long)]
    upcast: bool,
    #[command(flatten)]
    format: Format,
}

pub async fn run(args: Args) -> Result<Exit> {
    let group = args.group.open().await?.upcast(args.upcast);
    // The loop would wait for ever at a wrong address.
    group.describe(None).await.map_err(explain)?;
    let mut signal = Stop::listen()?;
    let enough = Notify::new();
    let attempts = Cell::new(0);
    let failure = Cell::new(None);
    let handler = async |delivery: Delivery| {
        attempts.set(attempts.get() + 1);
        if attempts.get() == args.limit {
            enough.notify_one();
        }
        handle(&args, &delivery.event).await.unwrap_or_else(|error| {
            let reason = error.to_string();
            failure.set(Some(error));
            enough.notify_one();
            Outcome::Retry(reason)
        })
    };
    let stop = async {
        tokio::select! {
            biased;
            () = signal.asked() => {}
            () = enough.notified() => {}
        }
    };
    let consume = group.consume(handler).at_once(1);
    let mut problems = consume.problems();
    tokio::spawn(async move {
        while problems.changed().await.is_ok() {
            if let Some(error) = &*problems.borrow_and_update() {
                eprintln!("{}; trying again", clean(&error.to_string()));
            }
        }
    });
    consume.until(stop).await.map_err(explain)?;
    failure.take().map_or(Ok(Exit::Done), Err).context("handle an event")
}

async fn handle(args: &Args, event: &Event) -> io::Result<Outcome> {
    let Some(command) = &args.run else {
        return args.format.print(&mut io::stdout(), event).map(|()| Outcome::Done);
    };
    let mut line = Vec::new();
    args.format.print(&mut line, event)?;
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    // The command need not read its input.
    let _ = child.stdin.take().expect("it is piped").write_all(&line).await;
    let status = child.wait().await?;
    Ok(if status.success() { Outcome::Done } else { Outcome::Retry(status.to_string()) })
}

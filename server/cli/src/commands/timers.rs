//! `anabranch timers`.

use anabranch_client::{cancel_timer, cancel_timers};
use anabranch_core::timer::holds::BY_HAND;
use anabranch_procedures::holds;
use anyhow::Result;
use serde_json::json;

use super::Exit;
use super::append::tell;
use super::connect::{Connect, explain};
use super::listing::Listing;
use super::print::{clean, utc};

/// List, cancel or hold scheduled events
///
/// `anabranch append --timer` schedules one. docs/develop/timers.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the timers that have not fired yet, the earliest first
    List {
        /// Only list the timers of this stream, by id
        stream: Option<String>,
        #[command(flatten)]
        listing: Listing,
    },
    /// Cancel a timer; fails if it has already fired
    Cancel {
        /// Stream of the scheduled event
        stream: String,
        /// Id of the timer
        #[arg(required_unless_present = "all")]
        id: Option<String>,
        /// Cancel all timers of the stream that wait
        #[arg(long, conflicts_with = "id")]
        all: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Fire no timer in any region until `anabranch timers release`, for example during a repair
    Hold(Connect),
    /// End all holds, also those of `--hold-timers`. Overdue timers then fire at once
    Release(Connect),
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::List { stream, listing } => list(stream.as_deref(), &listing).await,
        Command::Hold(connect) => {
            let client = connect.client().await?;
            holds::hold(&client, BY_HAND).await?;
            println!("timers are held in each region that has heard of it");
            Ok(Exit::Done)
        }
        Command::Release(connect) => {
            let client = connect.client().await?;
            let status = client.status().await.map_err(explain)?;
            for name in &status.timer_holds {
                holds::release(&client, name).await?;
            }
            match status.timer_holds.len() {
                0 => println!("timers are not held"),
                _ => println!("timers are released; {} were overdue", status.overdue_timers),
            }
            Ok(Exit::Done)
        }
        Command::Cancel { stream, id, connect, all: _ } => {
            let (cancellation, said) = match id {
                Some(id) => (cancel_timer(&id), format!("the timer {id} of {stream} is cancelled")),
                None => (cancel_timers(), format!("no timer of {stream} waits any more")),
            };
            match connect.client().await?.append(&stream, cancellation).await {
                Ok(_) => {
                    println!("{}", clean(&said));
                    Ok(Exit::Done)
                }
                failed => tell(&stream, failed, false),
            }
        }
    }
}

async fn list(stream: Option<&str>, listing: &Listing) -> Result<Exit> {
    let client = listing.connect.client().await?;
    let mut after = String::new();
    let mut is_empty = true;
    loop {
        let page = client.timers(stream, &after).await.map_err(explain)?;
        is_empty &= page.timers.is_empty();
        for timer in page.timers {
            let due = utc(timer.due_unix_ms);
            let line = format!("{due}  {}  {}  {}", timer.stream, timer.id, timer.r#type);
            let json =
                json!({"stream": timer.stream, "id": timer.id, "type": timer.r#type, "due": due});
            listing.print(&line, &json);
        }
        if page.next.is_empty() {
            if is_empty {
                eprintln!("no timer is waiting");
            }
            if !listing.json {
                super::repair::print_timers(&client).await;
            }
            return Ok(Exit::Done);
        }
        after = page.next;
    }
}

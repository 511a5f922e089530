//! `anabranch timers`.

use std::io::Write;

use anabranch_client::cancel_timer;
use anyhow::Result;

use super::Exit;
use super::append::tell;
use super::connect::{Connect, explain};
use super::print::{clean, utc};

/// List or cancel scheduled events
///
/// `anabranch append --timer` schedules one. docs/develop/timers.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the timers that have not fired yet, the earliest first
    List {
        /// Only list the timers of this stream, by id
        stream: Option<String>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Cancel a timer; fails if it has already fired
    Cancel {
        /// Stream of the scheduled event
        stream: String,
        /// Id of the timer
        id: String,
        #[command(flatten)]
        connect: Connect,
    },
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::List { stream, connect } => list(stream.as_deref(), &connect).await,
        Command::Cancel { stream, id, connect } => {
            match connect.client().await?.append(&stream, cancel_timer(&id)).await {
                Ok(_) => {
                    println!("{}", clean(&format!("the timer {id} of {stream} is cancelled")));
                    Ok(Exit::Done)
                }
                failed => tell(&stream, failed, false),
            }
        }
    }
}

async fn list(stream: Option<&str>, connect: &Connect) -> Result<Exit> {
    let client = connect.client().await?;
    let mut after = String::new();
    let mut is_empty = true;
    loop {
        let page = client.timers(stream, &after).await.map_err(explain)?;
        is_empty &= page.timers.is_empty();
        for timer in page.timers {
            let due = utc(timer.due_unix_ms);
            let line = format!("{due}  {}  {}  {}", timer.stream, timer.id, timer.r#type);
            writeln!(std::io::stdout(), "{}", clean(&line))?;
        }
        if page.next.is_empty() {
            if is_empty {
                eprintln!("no timer is waiting");
            }
            return Ok(Exit::Done);
        }
        after = page.next;
    }
}

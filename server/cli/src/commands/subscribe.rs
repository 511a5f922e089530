//! `anabranch subscribe`.

use std::future::Future;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anabranch_client::{From, Message, Subscription};
use anyhow::{Result, bail};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::Exit;
use super::connect::{Connect, explain};
use super::kept::{check_writable, load, replace};
use super::print::Format;
use super::read::{Choice, Target, written};
use super::stop::Stop;

/// Interval at which the cursor is saved while events arrive.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Silence after which the command reports that no node answers.
const SILENCE: Duration = Duration::from_secs(2);

/// Print events as they arrive, until interrupted
///
/// With --cursor-file, the command continues after the last event that it printed before, in any region,
/// and skips none. It saves the cursor once a second and when it ends, also on SIGTERM or SIGINT. After a
/// crash, it prints the events of the last second again.
///
/// With another --stream, --category, --all, --type, --tag, --query or --prefix, the command fails if it would skip older events.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    choice: Choice,
    /// File that keeps the cursor between runs; use one file per subscription
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    cursor_file: Option<PathBuf>,
    /// Stop after this many events; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: u64,
    /// Show for each event the events it is concurrent with, as far as they are known when it arrives
    #[arg(long)]
    conflicts: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    connect: Connect,
}

/// Prints events until interrupted, until the limit is reached, or until the reader closes the pipe.
pub async fn run(args: Args) -> Result<Exit> {
    let mut stop = Stop::listen()?;
    args.cursor_file.as_deref().map(check_writable).transpose()?;
    let client = args.connect.patient_client().await?;
    let mut subscribe =
        client.subscribe_query(args.choice.query(&args.target)).order(args.choice.order);
    subscribe = subscribe.filter(args.choice.filter()).upcast(args.choice.upcast);
    subscribe = subscribe.payloads_required(args.choice.payloads_required);
    if args.conflicts {
        subscribe = subscribe.with_conflicts();
    }
    args.choice.note_if_beyond(&client).await;
    let saved = args.cursor_file.as_deref().map(saved).transpose()?.flatten();
    if let Some(from) = saved.or(args.choice.bounds.place_forwards()) {
        subscribe = subscribe.from(from);
    }
    let mut subscription = subscribe.start();
    let followed = follow(&args, &mut subscription, stop.asked()).await;
    save(&args, &subscription)?;
    followed.map(|()| Exit::Done)
}

async fn follow(
    args: &Args,
    subscription: &mut Subscription,
    stopped: impl Future<Output = ()>,
) -> Result<()> {
    let mut stopped = pin!(stopped);
    let mut silence = Silence::new(Instant::now(), args.connect.endpoints().join(", "));
    let mut out = BufWriter::new(io::stdout());
    let mut saving = interval_at(Instant::now() + SAVE_EVERY, SAVE_EVERY);
    saving.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut left = args.limit;
    let mut blocked = Vec::new();
    loop {
        let message = tokio::select! {
            biased;
            () = &mut stopped => {
                written(out.flush())?;
                return Ok(());
            }
            now = saving.tick() => {
                silence.look(now).iter().for_each(|line| eprintln!("{line}"));
                // All events before the cursor must have left this process first.
                if !written(out.flush())? {
                    return Ok(());
                }
                save(args, subscription)?;
                continue;
            }
            message = subscription.next() => message,
        };
        if let Some(Ok(_)) = message {
            silence.heard(Instant::now()).iter().for_each(|line| eprintln!("{line}"));
        }
        super::read::say_gap(subscription.take_gap());
        match message {
            Some(Ok(Message::Event(event))) => {
                if !written(args.format.print(&mut out, &event))? {
                    return Ok(());
                }
                left = left.wrapping_sub(1);
                if left == 0 {
                    written(out.flush())?;
                    return Ok(());
                }
            }
            Some(Ok(Message::Heartbeat { blocked_by })) => {
                say_blocked(&mut blocked, blocked_by);
                written(out.flush())?;
            }
            Some(Ok(Message::CaughtUp)) => drop(written(out.flush())?),
            Some(Ok(Message::FellBehind)) => {
                eprintln!("this command fell behind; reading older events from disk again")
            }
            Some(Err(error)) => return Err(explain(error)),
            None => bail!("the subscription ended"),
        }
    }
}

/// Detects that no node answers. A node that works sends something every second.
struct Silence {
    at: String,
    heard: Instant,
    said: bool,
}

impl Silence {
    fn new(now: Instant, at: String) -> Self {
        Self { at, heard: now, said: false }
    }
    /// Returns the message that no node answers, once per silence.
    fn look(&mut self, now: Instant) -> Option<String> {
        let say = !self.said && now.duration_since(self.heard) >= SILENCE;
        self.said |= say;
        say.then(|| format!("no node answers at {}; trying again", self.at))
    }
    /// Returns the message that a node answers again, after a silence.
    fn heard(&mut self, now: Instant) -> Option<String> {
        self.heard = now;
        std::mem::take(&mut self.said).then(|| "a node answers again".to_owned())
    }
}

/// Reports which regions the global order waits for, each time this changes.
fn say_blocked(known: &mut Vec<String>, now: Vec<String>) {
    if *known == now {
        return;
    }
    match now.as_slice() {
        [] => eprintln!("the global order continues"),
        regions => eprintln!("the global order waits for {}", regions.join(", ")),
    }
    *known = now;
}

/// Returns the place where the last run ended, or `None` if there was none.
fn saved(file: &Path) -> Result<Option<From>> {
    load(file, "cursor", |bytes| Ok(From::saved(bytes)?))
}

fn save(args: &Args, subscription: &Subscription) -> Result<()> {
    match (&args.cursor_file, subscription.cursor()) {
        (Some(file), Some(cursor)) => replace(file, &cursor.encode()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_reported_once_and_ends_when_a_node_answers() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut silence = Silence::new(start, "a:1".to_owned());
        assert_eq!(silence.look(at(1)), None);
        assert_eq!(silence.look(at(2)).as_deref(), Some("no node answers at a:1; trying again"));
        assert_eq!(silence.look(at(9)), None);
        assert_eq!(silence.heard(at(10)).as_deref(), Some("a node answers again"));
        assert_eq!(silence.heard(at(11)), None);
        assert_eq!(silence.look(at(12)), None);
        assert!(silence.look(at(13)).is_some(), "again");
    }
}

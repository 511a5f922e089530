//! `anabranch regions recover`.

mod known;
mod outputs;

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::{
    Append, AppendError, Client, Context, Cursor, Event, Filter, From, NewEvent, Order, Origin,
    ReadError, Refusal, WriteLost, event,
};
use anabranch_core::happened::{RECOVERED_KEY, TIME_KEY};
use anabranch_core::kafka::{GROUP_PREFIX, RECORD, TRANSACTION_PREFIX, WHOLE_EVERY};
use anabranch_core::residency::Holders;
use anabranch_core::{Limits, subject};
use anabranch_proto::convert::required;
use anabranch_server::kafka::recovery::{LostCommits, keep_time};
use anabranch_server::kurrentdb::event::LINK;
use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::{Instant, sleep};

use self::known::Known;
use self::outputs::Outputs;
use super::branches::{Forks, has_operations};
use super::say;
use crate::commands::Exit;
use crate::commands::connect::Connect;
use crate::commands::print::clean;
use crate::commands::residency::rules::Rules;
use crate::history::take_holders;

const APPENDED: &str = "appended";
/// Number of attempts to append a record to a compacted partition that others write too.
const ATTEMPTS: usize = 100;
/// Longest wait until a sealed region that has just started has a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(10);

/// Append the events that only a sealed region has
///
/// Start the sealed region from its old disks first. Its lost events are appended to the ends of their streams,
/// without conditions. Events that are in their stream already are left out, so you can run this again.
///
/// After a fork, this joins the branches: it also appends the events whose numbers other events have here.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Address of a node of the sealed region
    #[arg(long, value_name = "URL")]
    from: String,
    /// Only list the events
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Lists the lost events, and appends them.
pub async fn run(args: Args) -> Result<Exit> {
    let member = args.connect.client().await?;
    let sealed = args.connect.other_client(&args.from)?;
    let deadline = Instant::now() + LEADER_WITHIN;
    let mut there = sealed.status().await?;
    while there.leader == 0 && Instant::now() < deadline {
        sleep(LEADER_WITHIN / 100).await;
        there = sealed.status().await?;
    }
    let region = &there.region;
    let here = member.status().await?;
    ensure!(
        say::find(&here, region)
            .is_some_and(|known| known.part == "sealed" || known.incarnation != there.incarnation),
        "{region} is not sealed, so none of its events are lost"
    );
    ensure!(there.leader != 0, "{region} has no leader yet; start a majority of its nodes");
    let mut context: Context = required("frontier", there.frontier.clone())?.try_into()?;
    let forks = Forks::find(&member, &sealed, &here, &context).await?;
    // Each shard has an origin of its own.
    let mut origins = BTreeSet::new();
    while let Some(lost) = first_loss(&member, &context, region).await?
        && origins.insert(lost.first.origin.clone())
    {
        lost.remove_from(&mut context);
    }
    forks.add_to(&mut context, &mut origins);
    if origins.is_empty() {
        println!("no event of {region} is lost");
        return Ok(Exit::Done);
    }
    let now = Rules::in_force(&member).await?;
    let after = Cursor { order: Order::Regional, context };
    let outputs = Outputs::find(&member, (&args.connect, &args.from), &after, &origins).await?;
    let after = From::Cursor(after);
    let mut commits = lost_commits(&sealed, after.clone(), &origins).await?;
    let mut events = sealed.read_all().with_sources().from(after).events();
    let mut known = Known::default();
    let mut appended = 0;
    while let Some(mut event) = events.next().await.transpose()? {
        if !origins.contains(&event.dot.origin) {
            continue;
        }
        let is_of_the_store = event.stream.starts_with('$')
            || (event.kind.starts_with('$') && *event.kind != *LINK && !forks.carries(&mut event));
        let holders = take_holders(&mut event.metadata);
        let barred = barred(&event, holders.as_ref(), &now, &here.region);
        let is_redone = event
            .source
            .as_ref()
            .is_some_and(|source| commits.wrote(&event.stream, &event.dot, source.identity));
        forks.rename(&mut event);
        let outcome = if is_redone {
            "left out: its transaction's offsets are lost too, so its input is handled again"
        } else if event.is_withheld() {
            "left out: the sealed region lacks its payload"
        } else if is_of_the_store && !event.stream.starts_with(subject::STREAM_PREFIX) {
            "left out: it rests on what only the sealed region knew"
        } else if let Some(reason) = outputs.objection(&event.dot) {
            reason
        } else if is_forgotten(&member, &event).await? {
            "left out: its subject is forgotten"
        } else if let Some(reason) = known.objection(&member, &event).await? {
            reason
        } else if let Some(reason) = &barred {
            reason
        } else if args.dry_run {
            "would be appended"
        } else {
            append(&member, &mut known, &event).await?
        };
        appended += usize::from(outcome == APPENDED);
        println!("{}  {}  {}  {outcome}", event.dot, clean(&event.stream), clean(&event.kind));
    }
    println!("events of {region} that were appended: {appended}");
    Ok(Exit::Done)
}

/// Returns the reason why residency rules keep a payload from the member `here`, if they do.
fn barred(lost: &Event, held_in: Option<&Holders>, now: &Rules, here: &str) -> Option<String> {
    if let Some(holders) = held_in
        && !now.confine(&lost.stream, holders)
    {
        return Some(format!("left out: it needs a residency rule that keeps it in {holders}"));
    }
    let (_, holders) = now.covering(&lost.stream)?;
    let is_excluded = holders.names().all(|name| name != here);
    is_excluded.then(|| format!("left out: only its holders {holders} can append it"))
}

/// Asks a member which of the region's own events in `held` are lost.
async fn first_loss(member: &Client, held: &Context, region: &str) -> Result<Option<WriteLost>> {
    let own = held.iter().filter(|(origin, _)| origin.region.as_str() == region);
    let context = own.map(|(origin, seq)| (origin.clone(), seq)).collect();
    let after = From::Cursor(Cursor { order: Order::Regional, context });
    match member.read_all().from(after).limit(1).collect().await {
        Ok(_) => Ok(None),
        Err(ReadError::WriteLost(lost)) => Ok(Some(lost)),
        Err(ReadError::NotCaughtUp { .. }) => {
            bail!(
                "events of {region} may still come; finish `anabranch regions seal {region}` first"
            )
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns true if the sealed region or the member has forgotten the event's subject.
async fn is_forgotten(member: &Client, lost: &Event) -> Result<bool> {
    let Some(subject) = lost.metadata.get(subject::SUBJECT) else { return Ok(lost.is_forgotten()) };
    let records = member.read_stream([subject::STREAM_PREFIX, subject].concat()).limit(1);
    Ok(!records.collect().await?.is_empty())
}

/// Reads the lost events of Kafka's transactions and groups.
async fn lost_commits(
    sealed: &Client,
    after: From,
    origins: &BTreeSet<Origin>,
) -> Result<LostCommits> {
    let mut commits = LostCommits::default();
    let mut known = BTreeSet::new();
    let ledgers = Filter::new().stream_prefixes([TRANSACTION_PREFIX, GROUP_PREFIX]);
    let mut events = sealed.read_all().filter(ledgers).from(after).events();
    while let Some(lost) = events.next().await.transpose()? {
        if !origins.contains(&lost.dot.origin) {
            continue;
        }
        if lost.stream.starts_with(TRANSACTION_PREFIX) && known.insert(lost.stream.clone()) {
            // This state precedes the lost event, even if that is a whole state too.
            let whole = lost.revision.saturating_sub(1) / WHOLE_EVERY * WHOLE_EVERY;
            let read = sealed.read_stream(&lost.stream).from(From::Revision(whole));
            let kept = read.limit(WHOLE_EVERY).collect().await?;
            for one in kept.iter().filter(|one| one.revision < lost.revision) {
                commits.note(&one.stream, &one.kind, &one.payload, None);
            }
        }
        commits.note(&lost.stream, &lost.kind, &lost.payload, Some(lost.dot.seq));
    }
    Ok(commits)
}

/// Returns the event that takes the place of a lost one. It names that event and its time, if it has room.
fn copy_of(lost: &Event) -> NewEvent {
    let mut metadata = lost.metadata.clone();
    keep_time(&lost.kind, &mut metadata, lost.unix_ms());
    let is_record = lost.kind == RECORD;
    let time = (!is_record).then(|| (TIME_KEY, lost.happened_ms().to_string()));
    for (key, value) in [(RECOVERED_KEY, lost.dot.to_string())].into_iter().chain(time) {
        let bytes: usize = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        let fits = is_record || bytes + key.len() + value.len() <= Limits::DEFAULT.metadata_bytes;
        if fits && metadata.len() < Limits::DEFAULT.metadata_entries {
            metadata.insert(key.to_owned(), value);
        }
    }
    let new = event(&lost.kind).id(lost.id()).payload(lost.payload.clone());
    metadata.into_iter().fold(new, |new, (key, value)| new.metadata(key, value))
}

/// Appends a lost event, and returns the outcome.
async fn append(member: &Client, known: &mut Known, lost: &Event) -> Result<&'static str> {
    for _ in 0..ATTEMPTS {
        let append = member.append(&lost.stream, copy_of(lost));
        match known.expected(lost).into_iter().fold(append, Append::expect).await {
            Ok(_) => return Ok(APPENDED),
            Err(AppendError::Refused(Refusal::Tombstoned { .. })) => {
                return Ok("left out: its stream is closed");
            }
            Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {}
            Err(AppendError::Refused(
                Refusal::RightsShort { .. } | Refusal::BadRights(_) | Refusal::Invalid(_),
            )) if has_operations(lost) => {
                return Ok("left out: its aggregate refuses it");
            }
            Err(error) => {
                return Err(error).context(format!("append {} to {}", lost.dot, lost.stream));
            }
        }
        if let Some(reason) = known.objection(member, lost).await? {
            return Ok(reason);
        }
    }
    bail!(
        "{} is written all the time, so {} could hide a newer value; pause its producers, and run this again in its home",
        lost.stream,
        lost.dot
    )
}

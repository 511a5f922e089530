//! `anabranch regions recover`.

mod appends;
mod copies;
mod known;
mod objection;
mod outputs;
mod timers;
mod warnings;

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::{
    Client, Context, Cursor, Event, Filter, From, Order, Origin, ReadError, WriteLost,
};
use anabranch_core::kafka::{GROUP_PREFIX, TRANSACTION_PREFIX, WHOLE_EVERY};
use anabranch_core::residency::Holders;
use anabranch_core::retention::is_marker;
use anabranch_core::{subject, timer};
use anabranch_proto::convert::required;
use anabranch_server::kafka::recovery::{Fate, LostCommits};
use anabranch_server::kurrentdb::event::LINK;
use anyhow::{Result, bail, ensure};
use tokio::time::{Instant, sleep};

use self::appends::{LostAppend, LostAppends};
use self::copies::{APPENDED, append_all};
use self::known::Known;
use self::objection::{Objection, keep_together};
use self::outputs::Outputs;
use self::timers::LostTimers;
use super::branches::{Forks, id_of_copy};
use super::say;
use crate::commands::Exit;
use crate::commands::connect::Connect;
use crate::commands::print::clean;
use crate::history::take_holders;
use crate::recovered::note_ids;
use anabranch_procedures::residency::Rules;

/// Longest wait until a sealed region that has just started has a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(10);

/// Append the events that only a force-removed region holds
///
/// Start the removed region from its old disks first. Its lost events are appended to the ends of their
/// streams, without conditions. Events that are in their stream already are left out, so you can run this
/// again.
///
/// After a fork, the command joins the two branches: it also appends the events whose sequence numbers belong
/// to different events in this region.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Address of a node of the removed region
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
        "{region} is not removed, so none of its events are lost"
    );
    ensure!(there.leader != 0, "{region} has no leader yet; start a majority of its nodes");
    warnings::of_open_source(&there);
    warnings::of_access(&member, &sealed, region).await;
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
    let after = Cursor { order: Order::Regional, context };
    let read_lost = || LostAppends::read((&args.connect, &args.from), &after, origins.clone());
    if read_lost().await?.lack_retry_keys().await? {
        warnings::of_retry_keys(&there, args.dry_run)?;
    }
    let mut recovery = Recovery {
        member: &member,
        region: &here.region,
        rules: Rules::in_force(&member).await?,
        commits: lost_commits(&sealed, From::Cursor(after.clone()), &origins).await?,
        timers: LostTimers::find(read_lost().await?).await?,
        forks,
        known: Known::default(),
        outputs: Outputs::default(),
        overtaken: BTreeSet::new(),
        is_dry: args.dry_run,
    };
    let mut appends = read_lost().await?;
    let mut appended = 0;
    while let Some(lost) = appends.next().await? {
        appended += recovery.recover(lost).await?;
    }
    warnings::of_overtaken(&recovery.overtaken);
    println!("events of {region} that were appended: {appended}");
    Ok(Exit::Done)
}

/// A recovery under way.
struct Recovery<'a> {
    member: &'a Client,
    /// Name of the member.
    region: &'a str,
    rules: Rules,
    commits: LostCommits,
    timers: LostTimers,
    forks: Forks,
    known: Known,
    outputs: Outputs,
    /// Streams in which a recovered event follows one that its writer did not know.
    overtaken: BTreeSet<String>,
    is_dry: bool,
}

impl Recovery<'_> {
    /// Recovers one append, and lists its events. Returns the number of those that were appended.
    async fn recover(&mut self, lost: LostAppend) -> Result<usize> {
        let LostAppend { mut producer, mut events, .. } = lost;
        let as_output = self.outputs.objection(self.member, &events).await?;
        let is_firing = timers::is_firing(&events);
        let mut objections = Vec::new();
        for event in &mut events {
            let identity = event.source.as_ref().map(|source| source.identity);
            let fate = identity.and_then(|id| self.commits.fate_of(&event.stream, &event.dot, id));
            let old_id = event.id();
            self.forks.rename(event);
            let id = event.id();
            if let Some(source) = event.source.as_mut().filter(|_| fate == Some(Fate::Complete)) {
                (producer, source.identity) = (None, id);
            }
            objections.push(match self.objection(event, fate, as_output).await? {
                None => self.timers.objection(self.member, event, is_firing).await?,
                objection => objection,
            });
            note_ids(event, old_id, id_of_copy(event));
        }
        if objections.iter().any(|objection| matches!(objection, Some(Objection::Blocked(_)))) {
            self.timers.note_blocked(&events);
        }
        keep_together(&mut events, &mut objections);
        let wanted = events.iter().zip(&objections).filter(|(_, objection)| objection.is_none());
        let wanted = Vec::from_iter(wanted.map(|(event, _)| event));
        let overtaken = wanted.iter().filter(|event| self.known.has_overtaken(event));
        self.overtaken.extend(overtaken.map(|event| event.stream.clone()));
        let outcomes = if self.is_dry {
            vec!["would be appended"; wanted.len()]
        } else {
            append_all(self.member, &mut self.known, producer, &wanted).await?
        };
        let mut of_wanted = outcomes.iter().copied();
        for (event, objection) in events.iter().zip(&objections) {
            let reason = objection.as_ref().map(Objection::reason);
            let outcome = reason.or_else(|| of_wanted.next()).unwrap_or_default();
            println!("{}  {}  {}  {outcome}", event.dot, clean(&event.stream), clean(&event.kind));
        }
        Ok(outcomes.iter().filter(|outcome| **outcome == APPENDED).count())
    }

    /// Returns the reason not to append an event, if there is one. Otherwise the event is ready to be copied.
    async fn objection(
        &mut self,
        event: &mut Event,
        fate: Option<Fate>,
        as_output: Option<&'static str>,
    ) -> Result<Option<Objection>> {
        let is_of_the_store = (event.stream.starts_with('$') && !timers::is_record(event))
            || (event.kind.starts_with('$') && *event.kind != *LINK && !self.forks.carries(event));
        let holders = take_holders(&mut event.metadata);
        let reason = if fate == Some(Fate::Redone) {
            "left out: its transaction's offsets are lost too, so its input is handled again"
        } else if fate == Some(Fate::Interrupted) {
            "left out: its transaction was not committed in full"
        } else if event.is_withheld() {
            let reason = "left out: the removed region lacks its payload";
            return Ok(Some(Objection::Blocked(reason.to_owned())));
        } else if is_marker(&event.kind) && is_of_the_store {
            "left out: it is a deletion; repeat it if you still want it"
        } else if is_of_the_store && !event.stream.starts_with(subject::STREAM_PREFIX) {
            "left out: it rests on what only the removed region knew"
        } else if let Some(reason) = as_output {
            reason
        } else if let Some(reason) = self.known.objection(self.member, event).await? {
            reason
        } else if !self.known.ends(event).iter().all(|end| self.forks.has_held(event, end)) {
            "left out: its counter was deleted in the meantime"
        } else if let Some(reason) = barred(event, holders.as_ref(), &self.rules, self.region) {
            return Ok(Some(Objection::Blocked(reason)));
        } else if !is_forgotten(self.member, event).await? {
            return Ok(None);
        } else if timers::is_record(event) {
            Objection::Forgotten.reason()
        } else {
            return Ok(Some(Objection::Forgotten));
        };
        Ok(Some(Objection::Unwanted(reason)))
    }
}

/// Returns the reason why residency rules keep a payload from the member `here`, if they do.
fn barred(lost: &Event, held_in: Option<&Holders>, now: &Rules, here: &str) -> Option<String> {
    let stream = timer::target_of(&lost.stream);
    if let Some(holders) = held_in
        && !now.confine(stream, holders)
    {
        return Some(format!("left out: it needs a residency rule that keeps it in {holders}"));
    }
    let (_, holders) = now.covering(stream)?;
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
                "events of {region} may still come; finish `anabranch regions remove {region}` first"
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

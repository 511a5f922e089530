//! `anabranch regions recover`.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{
    AppendError, Client, Context, Cursor, Event, EventId, From, Order, ReadError, Refusal, Stamp,
    WriteLost, event,
};
use anabranch_core::residency::Holders;
use anabranch_core::retention::is_marker;
use anabranch_core::subject;
use anabranch_proto::convert::required;
use anabranch_server::kurrentdb::event::LINK;
use anyhow::{Context as _, Result, bail, ensure};

use super::say;
use crate::commands::Exit;
use crate::commands::connect::Connect;
use crate::commands::print::clean;
use crate::commands::residency::rules::Rules;
use crate::history::take_holders;

/// Key of the metadata that names the lost event.
const RECOVERED_FROM: &str = "recovered-from";

/// Append the events that only a sealed region has
///
/// Start the sealed region from its old disks first. Its lost events are appended to the ends of their streams,
/// without conditions. Events whose id is in their stream already are left out, so you can run this again.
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
    let there = sealed.status().await?;
    let region = &there.region;
    let here = member.status().await?;
    ensure!(
        say::find(&here, region)
            .is_some_and(|known| known.part == "sealed" || known.incarnation != there.incarnation),
        "{region} is not sealed, so none of its events are lost"
    );
    ensure!(there.leader != 0, "{region} has no leader yet; start a majority of its nodes");
    let mut context: Context = required("frontier", there.frontier.clone())?.try_into()?;
    // Each shard has an origin of its own.
    let mut origins = BTreeSet::new();
    while let Some(lost) = first_loss(&member, &context, region).await?
        && origins.insert(lost.first.origin.clone())
    {
        lost.remove_from(&mut context);
    }
    if origins.is_empty() {
        println!("no event of {region} is lost");
        return Ok(Exit::Done);
    }
    let now = Rules::in_force(&member).await?;
    let after = From::Cursor(Cursor { order: Order::Regional, context });
    let mut events = sealed.read_all().with_sources().from(after).events();
    let mut known = Known::default();
    let mut appended = 0;
    while let Some(mut event) = events.next().await.transpose()? {
        if !origins.contains(&event.dot.origin) {
            continue;
        }
        let is_of_the_store =
            event.stream.starts_with('$') || (event.kind.starts_with('$') && *event.kind != *LINK);
        let holders = take_holders(&mut event.metadata);
        let barred = barred(&event, holders.as_ref(), &now, &here.region);
        let outcome = if event.is_withheld() {
            "left out: the sealed region lacks its payload"
        } else if is_of_the_store && !event.stream.starts_with(subject::STREAM_PREFIX) {
            "left out: it rests on what only the sealed region knew"
        } else if is_forgotten(&member, &event).await? {
            "left out: its subject is forgotten"
        } else if let Some(reason) = known.objection(&member, &event).await? {
            reason
        } else if let Some(reason) = &barred {
            reason
        } else if args.dry_run {
            "would be appended"
        } else if append(&member, &event).await? {
            appended += 1;
            "appended"
        } else {
            "left out: its stream is closed"
        };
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

/// Returns false if the stream has a tombstone.
async fn append(member: &Client, lost: &Event) -> Result<bool> {
    let new = event(&lost.kind).id(lost.id()).payload(lost.payload.clone());
    let new = lost.metadata.iter().fold(new, |new, (key, value)| new.metadata(key, value));
    let appended =
        member.append(&lost.stream, new.metadata(RECOVERED_FROM, lost.dot.to_string())).await;
    if let Err(AppendError::Refused(Refusal::Tombstoned { .. })) = appended {
        return Ok(false);
    }
    appended.map(|_| true).with_context(|| format!("append {} to {}", lost.dot, lost.stream))
}

/// Ids in the streams that were read so far, and the stamp of their last deletion.
/// A region itself remembers ids only for a while.
#[derive(Default)]
struct Known(BTreeMap<String, (BTreeSet<EventId>, Stamp)>);

impl Known {
    /// Returns the reason not to append an event, if there is one.
    async fn objection(&mut self, member: &Client, lost: &Event) -> Result<Option<&'static str>> {
        if !self.0.contains_key(&lost.stream) {
            let (ids, deleted) = self.0.entry(lost.stream.clone()).or_default();
            let mut events = member.read_stream(&lost.stream).events();
            while let Some(event) = events.next().await.transpose()? {
                ids.extend(event.own_id);
                if is_marker(&event.kind) {
                    *deleted = event.stamp.max(*deleted);
                }
            }
        }
        let (ids, deleted) = &self.0[&lost.stream];
        // It may have been recovered before, and then deleted.
        let gone = (lost.stamp < *deleted).then_some("left out: its stream was deleted since");
        Ok(ids.contains(&lost.id()).then_some("is there already").or(gone))
    }
}

//! Brings back the events that only a removed region holds, also those of another branch after a fork.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::access::Rule;
use anabranch_client::wire::StatusResponse;
use anabranch_client::{
    Client, Context, Cursor, Dot, Events, Filter, From, Order, Origin, ReadError, WriteLost,
};
use anabranch_core::kafka::{GROUP_PREFIX, TRANSACTION_PREFIX, WHOLE_EVERY};
use anabranch_core::{Seq, SessionToken};
use anabranch_proto::convert::{Role, required};
use anabranch_server::gateway::topics::recovery::LostCommits;
use anyhow::{Context as _, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::holds;
use crate::region::{all, find};
use crate::replay::access::{self, LostChange};
use crate::replay::{
    Appends, Listed, LostAppend, Replay, Settings, Summary, Tail, fork_point, marks_in,
};

/// Longest wait until a removed region that has just started has a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(10);

/// Step of a recovery.
#[derive(Debug)]
pub enum Step {
    /// The removed region holds another branch of an origin, after the event `common`.
    Forked {
        origin: Origin,
        common: Seq,
    },
    /// Something is left to the operator.
    Warning(String),
    Access(LostChange),
    Event(Listed),
}

/// Reason why a recovery does not begin. Nothing was appended.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("both addresses belong to {region}; name a region that remains with --endpoint")]
    SameRegion { region: String },
    #[error(
        "{member} knows of no removal of {region}; remove it first, or ask the region that has removed it"
    )]
    NotRemoved { member: String, region: String },
    #[error("events of {region} may still come; finish `anabranch regions remove {region}` first")]
    RemovalUnfinished { region: String },
    #[error("{origin} has forked, and is not removed; run `anabranch regions remove {}` first", .origin.region)]
    ForkNotRemoved { origin: Origin },
    #[error(
        "{region} has not applied its whole log yet; keep its clients away, and run this again"
    )]
    Behind { region: String },
    #[error("nothing was appended: {0}")]
    Hidden(Hidden),
}

/// Parts of the lost appends that a removed region does not show to this user.
#[derive(Debug, thiserror::Error)]
pub enum Hidden {
    #[error(
        "{region} tells retry keys only to a user with the permission `operate`, so a client that retries a recovered append \
         would write it twice. {}", remedy(.region)
    )]
    RetryKeys { region: String },
    #[error(
        "{region} shows timers and acknowledgements only to a user with the permission `administer`, so appends would come back \
         without them. {}", remedy(.region)
    )]
    Records { region: String },
}

fn remedy(region: &str) -> String {
    format!(
        "Run this as a user who had that permission before {region} was removed, such as an administrator"
    )
}

/// Result of a recovery.
#[derive(Debug)]
pub struct Recovered {
    /// Name of the removed region.
    pub region: String,
    /// `None` if no event is lost.
    pub summary: Option<Summary>,
}

/// Appends the lost events of the region `sealed` to the region `member`, and ends the hold on timers that waits for them.
pub async fn run(
    member: &Client,
    sealed: &Client,
    is_dry: bool,
    tell: &dyn Fn(Step),
) -> Result<Recovered> {
    let there = sealed.status().await?;
    let region = there.region.clone();
    let here = member.status().await?;
    // Compared with itself, it would seem to have lost nothing.
    ensure!(
        (&here.region, &here.incarnation) != (&region, &there.incarnation),
        Refused::SameRegion { region }
    );
    ensure!(
        find(&here, &region)
            .is_some_and(|known| known.is(Role::Removed) || known.incarnation != there.incarnation),
        Refused::NotRemoved { member: here.region, region }
    );
    let there = await_whole_log(sealed, &region).await?;
    // A region that lacks purged events cannot import its removal, and becomes a guest instead.
    if find(&there, &region).is_some_and(|own| !own.is(Role::Removed) && !own.is(Role::Learner)) {
        tell(Step::Warning(format!(
            "{region} has not heard that it is removed, so it may still accept appends. Keep its clients away, or \
             let it reach a member and run this again"
        )));
    }
    let (tail, origins) = find_tail([(member, &here), (sealed, &there)], tell).await?;
    if origins.is_empty() {
        if !is_dry {
            holds::release(member, &region).await?;
        }
        return Ok(Recovered { region, summary: None });
    }
    let after = From::Cursor(Cursor { order: Order::Regional, context: tail.kept.clone() });
    let read = || Source {
        events: sealed.read_all().with_sources().with_copies().from(after.clone()).events(),
        origins: &origins,
        appends: Appends::default(),
    };
    check_permissions(sealed, &there, read(), is_dry, tell).await?;
    match repeat_access(member, sealed, &tail, is_dry).await {
        Ok(changes) => changes.into_iter().for_each(|change| tell(Step::Access(change))),
        Err(error) => tell(Step::Warning(format!(
            "changes of access were not repeated: {error:#}. Compare `anabranch access list` with {region}, and \
             replace again the passwords that were replaced there"
        ))),
    }
    let commits = lost_commits(sealed, after.clone(), &origins).await?;
    let settings = Settings { hold: region.clone(), is_dry, repeats_deletions: true };
    let mut replay = Replay::begin(member, tail, commits, settings).await?;
    let mut source = read();
    while let Some(lost) = source.next().await? {
        replay.take(lost).await?.into_iter().for_each(|listed| tell(Step::Event(listed)));
    }
    Ok(Recovered { region, summary: Some(replay.finish().await?) })
}

/// Returns the status of the region's leaders once they have applied their logs, and lets the client's reads wait for as
/// much. A region that has just started shows only a part of what it has acknowledged.
async fn await_whole_log(sealed: &Client, region: &str) -> Result<StatusResponse> {
    let deadline = Instant::now() + LEADER_WITHIN;
    loop {
        let status = (sealed.leaders_view(LEADER_WITHIN).await).with_context(|| {
            format!("{region} has no leader yet; start a majority of its nodes")
        })?;
        if status.applied_index == status.last_index {
            let context = required("frontier", status.frontier.clone())?.try_into()?;
            sealed.session().merge(&SessionToken { context }.encode())?;
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, Refused::Behind { region: region.to_owned() });
        sleep(LEADER_WITHIN / 100).await;
    }
}

/// Compares the member with the removed region, each with its status. Also returns the origins that have lost events.
async fn find_tail(
    [(member, here), (sealed, there)]: [(&Client, &StatusResponse); 2],
    tell: &dyn Fn(Step),
) -> Result<(Tail, BTreeSet<Origin>)> {
    let ours: Context = required("frontier", here.frontier.clone())?.try_into()?;
    let theirs: Context = required("frontier", there.frontier.clone())?.try_into()?;
    let former: Vec<Dot> =
        here.former.iter().cloned().map(Dot::try_from).collect::<Result<_, _>>()?;
    let mut forks = Vec::new();
    for (origin, last) in theirs.iter() {
        let end = last.min(ours.seq(origin));
        let marks = async |after| {
            let one = marks_in(member, &ours, origin, after, end).await?;
            Ok([one, marks_in(sealed, &theirs, origin, after, end).await?])
        };
        let Some(common) = fork_point(end, marks).await? else { continue };
        let region = origin.region.as_str();
        ensure!(
            former.iter().any(|last| last.origin == *origin)
                || find(here, region).is_some_and(|known| known.is(Role::Removed)),
            Refused::ForkNotRemoved { origin: origin.clone() }
        );
        tell(Step::Forked { origin: origin.clone(), common });
        forks.push((origin, common));
    }
    let mut tail = Tail { kept: theirs.clone(), forked: BTreeSet::new() };
    // Each shard has an origin of its own.
    let mut origins = BTreeSet::new();
    while let Some(lost) = first_loss(member, &tail.kept, &there.region).await?
        && origins.insert(lost.first.origin.clone())
    {
        lost.remove_from(&mut tail.kept);
    }
    for (origin, common) in forks {
        tail.fork(origin, common);
        origins.insert(origin.clone());
    }
    for (origin, last) in theirs.iter() {
        let kept = tail.kept.seq(origin);
        assert!(kept <= last, "{origin} is kept up to {kept}, but ends at {last}");
        assert!(
            kept == last || origins.contains(origin),
            "the events of {origin} after {kept} would not be read"
        );
    }
    Ok((tail, origins))
}

/// The lost appends of a removed region.
struct Source<'a> {
    events: Events,
    origins: &'a BTreeSet<Origin>,
    appends: Appends,
}

impl Source<'_> {
    async fn next(&mut self) -> Result<Option<LostAppend>> {
        while let Some(event) = self.events.next().await.transpose()? {
            let part = self.events.append_part().unwrap_or_default();
            if self.origins.contains(&event.dot.origin)
                && let Some(ended) = self.appends.push(event, part.index, part.producer)
            {
                return Ok(Some(ended));
            }
        }
        Ok(self.appends.pop())
    }

    /// Returns true if the region keeps the retry keys to itself. It tells all of them, or none.
    async fn lacks_retry_keys(mut self) -> Result<bool> {
        while let Some(lost) = self.next().await? {
            if lost.producer.is_some() || lost.lacks_retry_key() {
                return Ok(lost.producer.is_none());
            }
        }
        Ok(false)
    }
}

/// Fails if the removed region hides parts of the lost appends from this user. A dry run only warns.
async fn check_permissions(
    sealed: &Client,
    there: &StatusResponse,
    source: Source<'_>,
    is_dry: bool,
    tell: &dyn Fn(Step),
) -> Result<()> {
    let region = there.region.clone();
    let may_have_records = all(there).any(|known| known.homes > 0 || !known.groups.is_empty());
    let hidden = if source.lacks_retry_keys().await? {
        Hidden::RetryKeys { region }
    } else if may_have_records
        && sealed.explain_access("", Rule::ADMINISTER).await.is_ok_and(|it| !it.allowed)
    {
        Hidden::Records { region }
    } else {
        return Ok(());
    };
    ensure!(is_dry, Refused::Hidden(hidden));
    tell(Step::Warning(hidden.to_string()));
    Ok(())
}

async fn repeat_access(
    member: &Client,
    sealed: &Client,
    tail: &Tail,
    is_dry: bool,
) -> Result<Vec<LostChange>> {
    let mut lost = access::Settings::of(sealed).await?;
    lost.retain(|dot| tail.has(dot));
    access::repeat(member, &lost, is_dry).await
}

/// Asks a member which of the region's own events in `held` are lost.
async fn first_loss(member: &Client, held: &Context, region: &str) -> Result<Option<WriteLost>> {
    let own = held.iter().filter(|(origin, _)| origin.region.as_str() == region);
    let context = own.map(|(origin, seq)| (origin.clone(), seq)).collect();
    let after = From::Cursor(Cursor { order: Order::Regional, context });
    match member.read_all().payloads_required(false).from(after).limit(1).collect().await {
        Ok(_) => Ok(None),
        Err(ReadError::WriteLost(lost)) => Ok(Some(lost)),
        Err(ReadError::NotCaughtUp { .. }) => {
            Err(Refused::RemovalUnfinished { region: region.to_owned() }.into())
        }
        Err(error) => Err(error.into()),
    }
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
    let mut events = sealed
        .read_all()
        .with_sources()
        .payloads_required(false)
        .filter(ledgers)
        .from(after)
        .events();
    while let Some(lost) = events.next().await.transpose()? {
        if !origins.contains(&lost.dot.origin) {
            continue;
        }
        if lost.stream.starts_with(TRANSACTION_PREFIX) && known.insert(lost.stream.clone()) {
            // This state precedes the lost event, even if that is a whole state too.
            let whole = lost.revision.saturating_sub(1) / WHOLE_EVERY * WHOLE_EVERY;
            let read = sealed
                .read_stream(&lost.stream)
                .with_sources()
                .with_copies()
                .from(From::Revision(whole));
            let kept = read.limit(WHOLE_EVERY).collect().await?;
            for one in kept.iter().filter(|one| one.revision < lost.revision) {
                commits.note(&one.stream, &one.kind, &one.payload, None);
            }
        }
        commits.note(&lost.stream, &lost.kind, &lost.payload, Some(lost.dot.seq));
    }
    Ok(commits)
}

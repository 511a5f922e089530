//! The way of an append, with its checks in their order.
//!
//! 1. The node that is called checks the limits, the caller's memory and its permissions (`admit`). Unless it leads, it
//!    then [forwards](crate::forward) the append.
//! 2. The leader charges the quotas, and makes the checks that need the log (`prepare_at_leader`).
//! 3. It waits for its throttle, encrypts, and checks the permissions again (`sequence_here`).
//! 4. The shard's sequencer decides about retries, expectations, homes and rights. If another region is the home, the append is
//!    [carried](super::carry) there. If rights are short, other regions are [asked](super::rights) for some.
//! 5. The node that was called waits until the change is [in force](super::in_force).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::{Account, Held};
use anabranch_base::traces::{Span, TraceParent};
use anabranch_core::class::is_of_classes;
use anabranch_core::event::{Event, Spare};
use anabranch_core::planted::{self, Bug};
use anabranch_core::refusal::Invalid;
use anabranch_core::sequencer::{ClassRefused, Submission};
use anabranch_core::shard::{Destination, destination};
use anabranch_core::system::SystemStream;
use anabranch_core::{Context, Dot, Limits, Refusal, SessionToken, ShardId, Stamp, timer};
use anabranch_proto::convert::TRACEPARENT;
use anabranch_raft::Passage;
use anabranch_shard as shard;
use anabranch_shard::{Shard, changes_home};
use anabranch_views::read::Target;
use tokio::time::{Instant, sleep};

use super::carry::{Fence, HOPS_MAX};
use super::residency::{check_holders, take_holders};
use super::retry::{Sent, take_recovered_ids};
use super::rights::may_ask;
use super::validate::check;
use super::{subjects, timers};
use crate::reads::reading::covering;
use crate::{AppendError, Appends, Call, Failed, seen_in};

/// Bytes that an append counts as while it waits for other regions.
const WAITING_BYTES: usize = 4 * 1024;

/// Time to wait before the next attempt while the leader is busy.
const BUSY_RETRY: Duration = Duration::from_millis(100);

/// Longest time that a new home waits for the sessions with other regions. A short stall ends them, and they return by themselves.
const SESSIONS_RETURN_WITHIN: Duration = Duration::from_secs(4);

/// An append, as every protocol asks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// Events, expectations and the producer, with the time since they were first sent.
    pub submission: Submission,
    /// Everything that the caller has written and seen. The region first waits until it holds all of that.
    pub seen: Context,
    /// Longest time to wait for it; `None` for the default.
    pub seen_within: Option<Duration>,
    /// Number of regions that must hold the append durably before it is acknowledged. 0 and 1: this one.
    pub regions: u32,
    /// Longest time to wait for other regions; `None` for as long as the call may take.
    pub regions_within: Option<Duration>,
    /// True to take from bounded counters only what this region may, without asking others for rights.
    pub own_rights_only: bool,
    /// Trace context of the caller. Events keep it if they have room.
    pub trace: Option<TraceParent>,
}

impl From<Submission> for Append {
    /// Appends in this region, by a caller who has seen nothing.
    fn from(submission: Submission) -> Self {
        Self {
            submission,
            seen: Context::new(),
            seen_within: None,
            regions: 1,
            regions_within: None,
            own_rights_only: false,
            trace: None,
        }
    }
}

/// Copy of an append, for the rare case that it must be made again.
pub struct SpareAppend {
    /// The append without its events.
    rest: Append,
    events: Spare,
}

impl SpareAppend {
    /// Copies an append, and leaves it as it was.
    pub fn of(append: &mut Append) -> Self {
        let events = std::mem::take(&mut append.submission.request.events);
        let spare = Self { rest: append.clone(), events: Spare::of(&events) };
        append.submission.request.events = events;
        spare
    }

    /// Returns the append that was copied.
    pub fn append(&self) -> Append {
        let mut append = self.rest.clone();
        append.submission.request.events = self.events.events();
        append
    }
}

/// An append that was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// Identity of the first event. The others follow densely.
    pub first: Dot,
    /// Number of events.
    pub events: u32,
    /// Position of the first event, in the order of the region that `first` names.
    pub position: u64,
    /// Stamp of all of them.
    pub stamp: Stamp,
    /// Last revision of each stream written, in the order in which the append first names them.
    pub revisions: Vec<(String, u64)>,
    /// Token that holds the append, and everything that the caller had seen.
    pub token: SessionToken,
    /// True if it was a retry. This is the first result then.
    pub repeated: bool,
    /// Number of regions known to hold it.
    pub regions: u32,
    /// Address of the leader to ask next time; empty if it is not known.
    pub leader: String,
}

/// State of an append that this node works on as the leader.
struct Admitted<'a> {
    began: Instant,
    deadline: Instant,
    call: &'a Call,
    held: Held,
    span: Option<&'a Span>,
}

impl Appends {
    /// Appends events: through this node if it leads their shard, else through the leader, or in the region
    /// that is the streams' home.
    ///
    /// Dropped half-way, the outcome is unknown to the caller and certain in the log.
    /// # Errors
    /// [`Failed`]; [`AppendError`] tells whether something was written.
    #[anabranch_base::boxed]
    pub async fn submit(&self, call: Call, append: Append) -> Result<Appended, Failed> {
        let span = self.gateway.traces().begin("append", append.trace);
        let confirmation = self.confirmation_of(&call, &append);
        let to = destination(&append.submission, call.shard, self.gateway.shards().count());
        // Each nested block would hold the append once more, and this future is copied for every append.
        let mut result = match &to {
            Ok(Destination::One(shard)) => self.admit(*shard, &call, append, span.as_ref()).await,
            Ok(Destination::Every) => {
                Box::pin(self.append_to_every_shard(&call, append, span.as_ref())).await
            }
            Err(wrong) => Err(wrong.clone().into()),
        };
        if let (Some(confirmation), Ok(to), Ok(appended)) = (confirmation, to, &mut result) {
            match self.await_in_force(confirmation, to, &appended.token.context).await {
                Ok(reached) => appended.regions = appended.regions.max(reached),
                Err(why) => {
                    let appended = Box::new(Appended { regions: why.reached, ..appended.clone() });
                    result = Err(AppendError::Unconfirmed { why, appended }.into());
                }
            }
        }
        if let Some(span) = &span {
            trace_outcome(span, &result);
        }
        result
    }

    /// Appends a change of a rule to each shard. The first shard checks the expectations, and gives the answer.
    async fn append_to_every_shard(
        &self,
        call: &Call,
        mut append: Append,
        span: Option<&Span>,
    ) -> Result<Appended, Failed> {
        let began = Instant::now();
        let within = call.within.unwrap_or(self.gateway.settings().append_within);
        let mut first = self.admit(ShardId(0), call, append.clone(), span).await?;
        append.submission.expectations.clear();
        // So each copy is stamped after the original.
        append.seen.merge(&first.token.context);
        for shard in self.gateway.shards().of_rules().skip(1).map(Shard::id) {
            let call =
                Call { within: Some(within.saturating_sub(began.elapsed())), ..call.clone() };
            let copy = self.admit(shard, &call, append.clone(), span).await.map_err(|failed| {
                AppendError::lost(in_some_shards(shard, &failed.error.to_string()), began.elapsed())
            })?;
            first.token.context.merge(&copy.token.context);
        }
        Ok(first)
    }

    async fn admit(
        &self,
        shard: ShardId,
        call: &Call,
        mut append: Append,
        span: Option<&Span>,
    ) -> Result<Appended, Failed> {
        let began = Instant::now();
        let settings = self.gateway.settings();
        let limits = &settings.limits;
        let deadline = began + with_margin(call.within.unwrap_or(settings.append_within));
        if !call.is_checked {
            call.pass.sign_groups(&mut append.submission.request.events);
        } else if append.submission.is_commit() && (call.is_forwarded || call.hops > 0) {
            take_holders(&mut append.submission)?;
        }
        let checked = check(&append, limits)?;
        let held = call.pass.account.take(checked.weight)?;
        keep_trace(&mut append, limits);
        append.trace = span.map(Span::as_parent).or(append.trace);
        let shard = self.gateway.shards().get(shard)?;
        check_regions(shard, append.regions)?;
        let audited = if call.is_checked {
            Vec::new()
        } else {
            self.gateway.access().permit(shard, call, &append, deadline).await?
        };
        let (is_leader, leader) = {
            let watch = shard.raft().leadership();
            let leadership = watch.borrow();
            let other = leadership.leader.as_ref().filter(|_| !leadership.mine);
            (leadership.mine, other.map(|(_, node)| node.api_address.clone()))
        };
        let mut result = match leader {
            _ if is_leader => {
                let events = &append.submission.request.events;
                match call.charge(self.gateway.shards(), shard, events, checked.bytes).await {
                    Ok(_in_flight) => {
                        let admitted = Admitted { began, deadline, call, held, span };
                        self.append_here(shard, append, admitted).await
                    }
                    Err(refusal) => Err(refusal.into()),
                }
            }
            Some(leader) if !call.is_forwarded => {
                Box::pin(self.gateway.append_there(shard, &leader, append, call, deadline)).await
            }
            Some(leader) => Err(Refusal::NotLeader { leader }.into()),
            None => {
                Err(Refusal::no_leader("this node is not the leader, and knows of none").into())
            }
        };
        if let Err(failed) = &mut result {
            if let AppendError::Refused(Refusal::NotLeader { leader }) = &mut *failed.error
                && let Some(advertised) = self.gateway.for_clients(shard, leader)
            {
                *leader = advertised;
            }
            audited.iter().for_each(|action| {
                self.gateway.access().note_failure(&call.pass, action, &failed.error.to_string())
            });
        }
        result.map_err(|failed| Failed {
            // The leader that was asked may have been replaced since.
            leader: failed.leader.or_else(|| self.gateway.leader_of(shard)),
            error: failed.error,
        })
    }

    async fn append_here(
        &self,
        shard: &Shard,
        mut append: Append,
        mut admitted: Admitted<'_>,
    ) -> Result<Appended, Failed> {
        let Admitted { began, deadline, call, .. } = admitted;
        let account = &call.pass.account;
        let hops = call.hops;
        self.prepare_at_leader(shard, account, &mut append, deadline).await?;
        let owned = self.own_new_group(shard, &mut append.submission, deadline).await?;
        let mut asked = Vec::new();
        let awaits_sessions = || {
            let most = SESSIONS_RETURN_WITHIN.min(deadline.saturating_duration_since(began) / 2);
            began.elapsed() < most
        };
        loop {
            // The sequencer decides whether the stream is at home here, after it has looked for a retry of
            // what this region wrote itself.
            let is_homed = has_home(shard, &append);
            let may_carry = hops < HOPS_MAX && !call.stays_in_region;
            let has_more_to_try =
                (may_carry && is_homed) || may_ask(&append) || changes_home(&append.submission);
            let spare = has_more_to_try.then(|| SpareAppend::of(&mut append));
            let fence = match hops {
                0 => Fence::default(),
                _ => shard.region(|region| Fence::raise(region, &mut append, is_homed))?,
            };
            let sequenced = self.sequence_here(shard, append, &mut admitted).await;
            let error = match sequenced {
                Ok(appended) => return Ok(appended),
                Err(error) => fence.explain(error),
            };
            if let (AppendError::Refused(Refusal::WrongRevision { .. }), Some(owned)) =
                (&error, &owned)
            {
                let category = owned.stream.clone();
                return Err(Refusal::HomeUnconfirmed { category, waits_for: Vec::new() }.into());
            }
            match (error, spare.map(|spare| spare.append())) {
                (AppendError::Refused(Refusal::NotHome { stream, home }), Some(mut again))
                    if may_carry =>
                {
                    again.submission.grow_older(began.elapsed());
                    let carried = self.append_at_home(shard, &stream, &home, again, hops, deadline);
                    return Box::pin(crate::forward::once_shown(shard, deadline, carried)).await;
                }
                (
                    AppendError::Refused(Refusal::RightsShort { counter, wanted, held, .. }),
                    Some(again),
                ) if !again.own_rights_only => {
                    let missing = u128::from(wanted).saturating_sub(held);
                    let asking =
                        self.ask_for_rights(shard, &again, &counter, missing, &mut asked, deadline);
                    if !Box::pin(asking).await {
                        return Err(Refusal::RightsShort { counter, wanted, held, asked }.into());
                    }
                    append = again;
                }
                (
                    AppendError::Refused(Refusal::Class(ClassRefused::Silent { .. })),
                    Some(again),
                ) if awaits_sessions() => {
                    sleep(BUSY_RETRY).await;
                    append = again;
                }
                (error, _) => return Err(timers::explain(shard, account, error).await.into()),
            }
        }
    }

    /// Makes the checks that need the log, and adds the marks and records that the events cause.
    async fn prepare_at_leader(
        &self,
        shard: &Shard,
        account: &Arc<Account>,
        append: &mut Append,
        deadline: Instant,
    ) -> Result<(), Failed> {
        if let Some(condition) = &mut append.submission.condition {
            append.seen.merge(
                &Box::pin(super::condition::needed_by(&self.gateway, shard, condition, deadline))
                    .await?,
            );
        }
        self.await_seen(append, deadline).await?;
        check_holders(shard, append)?;
        self.check_schemas(shard, account, &mut append.submission).await?;
        self.gateway
            .groups()
            .check_receipts(shard, account, &append.submission.request.events)
            .await?;
        self.decide_topics(shard, append, deadline).await?;
        super::marks::mark(shard, &mut append.submission.request.events).await?;
        timers::cancel_with_deletions(shard, account, &mut append.submission.request.events).await;
        Ok(())
    }

    /// Waits until this region holds what the caller has seen.
    ///
    /// Else others would see the append before its cause. And where a revision is expected, the region
    /// would count other events than the caller has read (ADR 0013).
    pub(crate) async fn await_seen(
        &self,
        append: &Append,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let is_held = self.gateway.shards().hold(&append.seen);
        self.gateway.check_session(&append.seen).await?;
        if is_held || planted::is(Bug::AppendSessionIgnored) {
            return Ok(());
        }
        let began = Instant::now();
        // The other half is for the append.
        let left = deadline.saturating_duration_since(began) / 2;
        let until = began + self.gateway.session_wait(append.seen_within).min(left);
        for shard in self.gateway.shards().iter() {
            let held = shard.await_context(&seen_in(&append.seen, shard)?, until).await;
            held.map_err(|missing| Refusal::NotCaughtUp { missing, waited: began.elapsed() })?;
        }
        self.gateway.check_session(&append.seen).await
    }

    async fn sequence_here(
        &self,
        shard: &Shard,
        append: Append,
        admitted: &mut Admitted<'_>,
    ) -> Result<Appended, AppendError> {
        let Admitted { began, deadline, call, span, .. } = *admitted;
        let account = &call.pass.account;
        let Append { mut submission, seen, regions, regions_within, trace, .. } = append;
        let events = &submission.request.events;
        // Operators and consumers must still get their records written.
        let permit = if events.iter().all(|event| timer::target_of(&event.stream).starts_with('$'))
        {
            None
        } else {
            shard.throttle().enter(account.caller(), events.len(), deadline).await?
        };
        let place = account.try_queue(admitted.held.bytes());
        let place =
            place.ok_or_else(|| Refusal::queue_full("of this caller waiting", BUSY_RETRY))?;
        if let Err(error) = take_recovered_ids(shard, account, &mut submission.request).await {
            let why = format!("the first attempt cannot be read: {error}");
            return Err(AppendError::late(why, began.elapsed()));
        }
        let plain = subjects::encrypt(shard, account, &mut submission.request).await?;
        let sent = Sent::of(shard, &submission, plain);
        self.gateway.access().await_users(shard, call, deadline).await?;
        // After all waits: the caller chooses how long some of them take.
        self.gateway.access().check_current(shard, call)?;
        let streams = streams_of(&submission.request.events);
        let queued = Instant::now();
        let left = deadline.saturating_duration_since(queued);
        // Before the caller gives up: then it learns what was written.
        let for_regions = left.saturating_sub(left / 10);
        let for_regions = regions_within.map_or(for_regions, |asked| asked.min(for_regions));
        submission.grow_older(began.elapsed());
        let leader = self.gateway.leader_of(shard).unwrap_or_default();
        let describe = |mut appended: shard::Appended, streams| {
            appended.token.context.merge(&seen);
            described(appended, streams, leader)
        };
        let appending = async {
            let mut appended =
                self.append_once(shard, call, deadline, submission, sent, &streams).await?;
            if appended.repeated {
                // It may have come from another region, and its revisions count what was here by then.
                let written = streams.iter().cloned().map(Target::Stream).collect();
                appended.token.context.merge(&covering(shard, written).await);
            }
            // The log has it: an append that waits for other regions takes no room from new ones.
            drop(place);
            drop(permit);
            admitted.held.set(WAITING_BYTES);
            if let Some(span) = span {
                span.step("admission", began..queued);
                trace_entry(span, queued, appended.entry.and_then(|at| shard.raft().passage(at)));
            }
            let durable = Instant::now();
            let left = deadline.saturating_duration_since(durable);
            let spread = shard.await_regions(appended, regions, for_regions.min(left)).await;
            if let Some(span) = span.filter(|_| regions > 1) {
                span.step("regions", durable..Instant::now());
            }
            spread
        };
        let error = match appending.await {
            Ok(appended) => return Ok(describe(appended, streams)),
            Err(error) => error,
        };
        log(&error, trace);
        Err(match error {
            shard::AppendError::Refused(refusal) => refusal.into(),
            shard::AppendError::Unsearched(_) => {
                Refusal::too_many("new events to check the condition in time", BUSY_RETRY).into()
            }
            shard::AppendError::Overlaps(_) => {
                Refusal::too_many("appends with the same event ids", BUSY_RETRY).into()
            }
            shard::AppendError::Forgotten { until } => {
                AppendError::Forgotten { until_unix_ms: until.unix_ms() }
            }
            shard::AppendError::RegionsShort { wanted, reached, appended } => {
                let appended = Box::new(describe(*appended, streams));
                AppendError::RegionsShort { wanted, reached, appended }
            }
            shard::AppendError::Unknown { reason } => {
                AppendError::late(format!("the outcome is unknown: {reason}"), began.elapsed())
            }
        })
    }
}

/// Says that a change of a rule has stopped at a shard.
pub fn in_some_shards(shard: ShardId, why: &str) -> String {
    format!(
        "the change is made in the shards before shard {shard}, but not yet in all. The others follow by themselves; only a replay or drop of parked events must be repeated. Shard {shard}: {why}"
    )
}

fn trace_outcome(span: &Span, result: &Result<Appended, Failed>) {
    match result {
        Ok(appended) => {
            if let Some((stream, _)) = appended.revisions.first() {
                span.set("anabranch.stream", stream.clone());
            }
            span.set("anabranch.events", i64::from(appended.events));
            span.set("anabranch.first", appended.first.to_string());
        }
        Err(failed) => match &*failed.error {
            // The refusal of a schema quotes the payload, and traces may leave the region.
            AppendError::Refused(Refusal::Invalid(wrong)) if wrong.field.ends_with(".payload") => {
                span.fail(&format!("{}: is not valid", wrong.field));
            }
            error => span.fail(error),
        },
    }
}

fn trace_entry(span: &Span, queued: Instant, passage: Option<Passage>) {
    let Some(Passage { written, synced, applied }) = passage else { return };
    span.step("sequencing", queued..written.max(queued));
    if let Some(synced) = synced {
        span.step("sync", written..synced);
    }
    span.step("quorum", written..applied.start);
    span.step("apply", applied);
}

fn log(error: &shard::AppendError, trace: Option<TraceParent>) {
    use shard::AppendError::{Refused, Unknown};
    let trace_id = trace.map(TraceParent::trace_id);
    match error {
        Unknown { .. } | Refused(Refusal::ClockWrong { .. }) => {
            tracing::warn!(%error, trace_id, "an append failed");
        }
        _ => tracing::debug!(%error, trace_id, "an append was refused"),
    }
}

/// Returns a little less time than the caller waits, so that the caller hears from us what is known.
pub fn with_margin(within: Duration) -> Duration {
    within - (within / 10).min(Duration::from_millis(50))
}

/// Keeps the caller's trace context with its events.
fn keep_trace(append: &mut Append, limits: &Limits) {
    let Some(trace) = append.trace.map(|trace| trace.to_string()) else { return };
    for event in &mut append.submission.request.events {
        let held: usize = event.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        let fits = held + TRACEPARENT.len() + trace.len() <= limits.metadata_bytes
            && event.metadata.len() < limits.metadata_entries;
        if fits && !event.metadata.contains_key(TRACEPARENT) {
            event.metadata.insert(TRACEPARENT.to_owned(), trace.clone());
        }
    }
}

/// Returns true if the append is about a group, a transaction or a timer, about a category that has a home, or about its home itself.
fn has_home(shard: &Shard, append: &Append) -> bool {
    let Submission { request, expectations, condition, .. } = &append.submission;
    // Their record is the last event.
    if request.events.last().is_some_and(|event| {
        matches!(
            SystemStream::of(&event.stream),
            Some(SystemStream::Group(_) | SystemStream::Prepared)
        )
    }) {
        return true;
    }
    shard.region(|region| {
        let homes = region.homes();
        let has_home = |stream: &str| {
            is_of_classes(stream) || homes.of(stream).is_some() || timer::parts(stream).is_some()
        };
        !homes.is_empty()
            && (request.events.iter().any(|event| has_home(&event.stream))
                || expectations.iter().any(|on| has_home(&on.stream))
                || condition.as_ref().is_some_and(|of| has_home(of.within.name())))
    })
}

fn check_regions(shard: &Shard, regions: u32) -> Result<(), Invalid> {
    if regions <= 1 {
        return Ok(());
    }
    shard.region(|region| {
        let own = region.origin().map(|own| &own.region);
        let members = region.members().len() as u64;
        // Other regions take no events from a parked one, until it returns.
        let is_parked = own.is_some_and(|own| !region.membership().has(own));
        let holders = if is_parked { 1 } else { members };
        // The sequencer tells callers of a region that accepts no appends at all.
        if members == 0 || region.inactive().is_some() || u64::from(regions) <= holders {
            return Ok(());
        }
        let problem = match own {
            Some(own) if is_parked => {
                format!("is {regions}, but {own} is suspended: other regions hold its events only after it is resumed")
            }
            _ => format!("is {regions}, there are {members} regions"),
        };
        Err(Invalid::new("regions", problem, holders, regions.into()))
    })
}

/// Returns the names of the streams written to, in the order in which the events first name them.
pub(crate) fn streams_of(events: &[Event]) -> Vec<String> {
    let mut streams: Vec<_> = events.iter().map(|event| &event.stream).collect();
    streams.dedup();
    if streams.len() > 1 {
        let mut known = HashSet::with_capacity(streams.len());
        streams.retain(|stream| known.insert(*stream));
    }
    streams.into_iter().cloned().collect()
}

fn described(appended: shard::Appended, streams: Vec<String>, leader: String) -> Appended {
    let shard::Appended { receipt, repeated, regions, token, entry: _ } = appended;
    Appended {
        first: Dot { origin: receipt.origin.clone(), seq: receipt.first },
        events: receipt.events,
        position: receipt.position,
        stamp: receipt.stamp,
        revisions: streams.into_iter().zip(receipt.last_revisions.iter().copied()).collect(),
        token,
        repeated,
        regions,
        leader,
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::Request;

    use super::*;

    #[test]
    fn callers_are_answered_a_little_before_they_give_up() {
        assert_eq!(with_margin(Duration::from_millis(100)), Duration::from_millis(90));
        assert_eq!(with_margin(Duration::from_secs(10)), Duration::from_millis(9_950));
    }

    #[test]
    fn a_callers_trace_is_kept_with_its_events_where_there_is_room() {
        let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let full = Limits { metadata_entries: 1, ..Limits::DEFAULT };
        let cases = [(0, &Limits::DEFAULT, true), (0, &full, true), (1, &full, false)];
        for (held, limits, kept) in cases {
            let event = Event {
                stream: "a-1".into(),
                id: None,
                kind: "Happened".into(),
                metadata: (0..held).map(|nth| (format!("{nth}"), String::new())).collect(),
                payload: bytes::Bytes::new(),
            };
            let request = Request { producer: None, events: vec![event] };
            let submission = Submission::from(request);
            let mut append = Append { trace: TraceParent::parse(trace), ..submission.into() };
            keep_trace(&mut append, limits);
            let metadata = &append.submission.request.events[0].metadata;
            let told = metadata.get(TRACEPARENT).map(String::as_str);
            assert_eq!(told, kept.then_some(trace), "{held}");
        }
    }
}

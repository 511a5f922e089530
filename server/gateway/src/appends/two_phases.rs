//! Appends in two phases, as every protocol shares them. [`anabranch_core::prepared`] has the idea.

mod names;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::keys::{Plain, plain};
use anabranch_core::atlas::access::{Rule, Streams, Verb};
use anabranch_core::prepared::{self, ABORTED, COMMITTED, PREPARED};
use anabranch_core::refusal::{Invalid, Withheld};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::subject::SUBJECT;
use anabranch_core::{Context, Dot, Event, Refusal, RegionName, Request, Stamp};
use anabranch_log::store::{BundleSlice, PlacedEvent, StoreError};
use anabranch_shard::{Shard, ShardState};
use anabranch_views::read::revisions;
use bytes::Bytes;

use super::residency::keep_holders;
use super::subjects;
use super::validate::{at_most, check, check_group};
use crate::{Append, AppendError, Appended, Appends, Attempt, Call, Failed, Pass, wire};

/// Time after which this node is likely to hold a decision that was just made.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Events to prepare.
pub struct Prepare {
    /// Name of the transaction.
    pub name: String,
    /// The events.
    pub events: Vec<Event>,
    /// Marks by which a retry is recognised.
    pub attempt: Attempt,
    /// Events that the caller has seen. This node must hold them.
    pub seen: Context,
    /// Number of regions that must hold the transaction before it is acknowledged. 0 and 1: this one.
    pub regions: u32,
}

/// End of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Its events are appended.
    Commit,
    /// They never are.
    Abort,
}

/// Result of a decision that was not refused.
#[derive(Debug)]
pub enum Decided {
    /// It is made. The context has what the caller had seen, and the decision.
    Made(Context),
    /// This region may not hold or send the events. The caller must pass the decision on to the region that decides.
    Ask(RegionName),
}

impl Appends {
    /// Checks events as their commit would, and stores them. The dot of the result names the transaction.
    ///
    /// # Errors
    /// As [`submit`](Self::submit).
    pub async fn submit_prepare(
        &self,
        shard: &Shard,
        call: Call,
        Prepare { name, events, attempt, seen, regions }: Prepare,
    ) -> Result<Appended, Failed> {
        if let Some(nth) =
            events.iter().position(|event| event.id.is_some() || event.is_of_the_store())
        {
            let problem = "may have no id, and no stream or type that begins with '$': its commit could be refused";
            return Err(Invalid::of(format!("events[{nth}]"), problem).into());
        }
        check_writer(&call.pass, &events)?;
        let home = shard.region(|region| {
            events.iter().find_map(|event| Some(region.homes().of(&event.stream)?.region.clone()))
        });
        let name = check_group("name", &name)?;
        // After the home: a node that shows a change of the home also shows the attempts before it.
        let earlier =
            attempt.id.and_then(|id| names::region_of_attempt(&call.pass, shard, name, id));
        let region = earlier.as_ref().or(home.as_ref()).unwrap_or(self.gateway.identity().region());
        let stream = names::stream_for(&call.pass, shard, name, region).await?;
        let limits = &self.gateway.settings().limits;
        check(&decided(stream.clone(), 0, COMMITTED, events.clone()).into(), limits)?;
        self.check_payloads(shard, &call.pass.account, &events).await?;
        // With these, the sequencer checks that its region may write all the streams.
        let streams: BTreeSet<_> = events.iter().map(|event| event.stream.clone()).collect();
        let expectations = streams
            .into_iter()
            .map(|stream| Expectation { stream, expected: Expected::Any })
            .collect();
        let metadata = subjects::only_one(&events)?
            .map(|subject| (SUBJECT.to_owned(), subject))
            .into_iter()
            .chain(call.pass.authorship())
            .collect();
        let payload = wire::pack(events);
        at_most("events", "bytes", limits.payload_bytes, payload.len())?;
        let prepare = Event { metadata, ..Event::bare(stream, PREPARED, payload) };
        let submission = Submission { expectations, ..attempt.of(vec![prepare]) };
        self.submit(call.checked(), Append { seen, regions, ..submission.into() }).await
    }

    /// Ends a transaction whose prepare this node holds.
    ///
    /// # Errors
    /// As [`submit`](Self::submit). [`Refusal::NotNow`] if the other decision was made before.
    /// [`AppendError::Forgotten`] if the transaction is purged.
    pub async fn submit_decision(
        &self,
        shard: &Shard,
        call: Call,
        ticket: Dot,
        decision: Decision,
        seen: Context,
    ) -> Result<Decided, Failed> {
        let state = Arc::clone(shard.state());
        let (prepare, before) =
            call.pass.account.append_work(move |_| find(&state, ticket)).await?;
        let failed = match self.decide_here(shard, call, (&prepare, before), decision, seen).await {
            Ok(seen) => return Ok(Decided::Made(seen)),
            Err(failed) => failed,
        };
        let why = match &*failed.error {
            AppendError::Refused(Refusal::NotNow(why)) if why.field == "home" => {
                Some(why.to_string())
            }
            AppendError::Refused(Refusal::Withheld(by)) => {
                Some(format!("its events stay in {}", by.holders))
            }
            _ => None,
        };
        let Some((why, (_, writer))) = why.zip(prepared::parts(&prepare.event.stream)) else {
            return Err(failed);
        };
        let heir = shard.region(|region| region.membership().heir(&writer).cloned());
        let decider = heir.unwrap_or(writer);
        if decider != *self.gateway.identity().region() {
            return Ok(Decided::Ask(decider));
        }
        // Callers take a final refusal for the opposite decision.
        Err(Refusal::no_leader(format!(
            "the transaction stays in doubt: {decider} decides it, but {why}; see docs/develop/two-phase-commit.md"
        ))
        .into())
    }

    async fn decide_here(
        &self,
        shard: &Shard,
        call: Call,
        (prepare, before): (&PlacedEvent, Option<PlacedEvent>),
        decision: Decision,
        mut seen: Context,
    ) -> Result<Context, Failed> {
        let has_events = !prepare.event.is_stub() && !prepare.event.is_withheld();
        // Operators clear up after writers that are gone.
        let may_end_any = call.pass.may(&Verb::Append.on(Streams::ALL))
            || (decision == Decision::Abort && call.pass.may(&Rule::OPERATE));
        if !may_end_any {
            let events = match &before {
                Some(before) if !has_events => written_with(before),
                _ => events_of(shard, prepare)?,
            };
            // This refusal names no stream of another user's transaction.
            if events.iter().any(|event| !call.pass.may_on(Verb::Append, &event.stream)) {
                call.pass.check(&Verb::Append.on(Streams::ALL))?;
            }
            check_writer(&call.pass, &events)?;
        }
        let stream = prepare.event.stream.to_string();
        let (kind, opposite) = match decision {
            Decision::Commit => (COMMITTED, "aborted"),
            Decision::Abort => (ABORTED, "committed"),
        };
        seen.merge(&shard.state().frontier());
        if let Some(before) = before {
            // After compaction, nothing tells who may know of an aborted transaction.
            let name = prepared::parts(&stream).map_or("", |(name, _)| name);
            let is_named =
                may_end_any || has_events || call.pass.sees_transaction(shard, name, prepare)?;
            let of = if is_named { format!(" of {stream}") } else { String::new() };
            let problem = format!("this transaction{of} is {opposite}");
            let refusal = || Refusal::NotNow(Invalid::of("ticket", problem));
            return if *before.event.kind == *kind { Ok(seen) } else { Err(refusal().into()) };
        }
        let events = match decision {
            Decision::Commit => wire::unpack(packed(shard, prepare)?)?,
            Decision::Abort => Vec::new(),
        };
        // Such a prepare was not made by this gateway, and nobody has checked these events.
        if events.iter().any(Event::is_of_the_store) {
            return Err(Invalid::of(
                "ticket",
                "names events of the store, so it can only be aborted",
            )
            .into());
        }
        let mut submission = decided(stream, prepare.revision, kind, events);
        if let Some(label) = prepare.event.holders() {
            let held = prepare.held();
            shard.region(|region| {
                let had = |stream: &str| region.residency().holders_in_copy(stream, &label, &held);
                keep_holders(region, &mut submission, had);
            });
        }
        match self.submit(call.checked().to(shard), Append { seen, ..submission.into() }).await {
            Ok(appended) => Ok(appended.token.context),
            Err(failed)
                if matches!(*failed.error, AppendError::Refused(Refusal::WrongRevision { .. })) =>
            {
                Err(Refusal::too_many("decisions of this transaction at once", RETRY_AFTER).into())
            }
            Err(failed) => Err(failed),
        }
    }
}

/// Refuses unless the caller may append the events of a transaction, which may be none.
fn check_writer(pass: &Pass, events: &[Event]) -> Result<(), Refusal> {
    pass.check_appends(events)?;
    pass.check_some(&Verb::Append.on(Streams::ALL))
}

fn unreadable(error: StoreError) -> Refusal {
    Refusal::no_leader(format!("this node cannot read the transaction: {error}"))
}

/// Returns the events of a prepare, to check permissions.
fn events_of(shard: &Shard, prepare: &PlacedEvent) -> Result<Vec<Event>, Refusal> {
    if prepare.event.is_stub() {
        return Ok(Vec::new());
    }
    match packed(shard, prepare) {
        // The events are erased with their subject, and can never be committed.
        Err(Refusal::NotNow(_)) if !prepare.event.is_withheld() => Ok(Vec::new()),
        packed => Ok(wire::unpack(packed?)?),
    }
}

/// Returns the events that a decision has appended, with their streams only.
fn written_with(decision: &PlacedEvent) -> Vec<Event> {
    let mut requests = decision.source.bundle().look();
    requests.retain(|one| one.events.last().is_some_and(|last| last.seq == decision.seq()));
    let events = requests.iter().flat_map(|request| &request.events);
    let written = events.filter(|event| !event.is_of_the_store());
    written.map(|event| Event::bare(event.stream.to_owned(), "", Bytes::new())).collect()
}

/// Returns the plain payload of a prepare.
fn packed(shard: &Shard, prepare: &PlacedEvent) -> Result<Bytes, Refusal> {
    // A node that catches up can get the stub before the decision.
    if prepare.event.is_stub() {
        return Err(Refusal::no_leader(
            "the transaction is decided, but this node lacks the decision; \
             if a restore has lost it, the events are compacted and you can only abort",
        ));
    }
    match plain(shard.state().keys(), &prepare.event).map_err(unreadable)? {
        Plain::AsStored => Ok(prepare.event.payload.clone()),
        Plain::Decrypted(payload) => Ok(payload),
        Plain::Withheld(holders) => {
            Err(Withheld { stream: prepare.event.stream.to_string(), holders }.into())
        }
        Plain::Forgotten => {
            Err(subjects::refusal("is forgotten, so the transaction can only be aborted"))
        }
    }
}

/// Returns the append that decides the prepare at `revision`.
fn decided(stream: String, revision: u64, kind: &str, mut events: Vec<Event>) -> Submission {
    events.push(Event::bare(stream.clone(), kind, Bytes::new()));
    let expectations = vec![Expectation { stream, expected: Expected::Revision(revision) }];
    Submission { expectations, ..Request { producer: None, events }.into() }
}

/// Returns true if the events end with the record of a commit.
pub(crate) fn is_commit(events: &[Event]) -> bool {
    events
        .last()
        .is_some_and(|last| last.kind == COMMITTED && last.stream.starts_with(prepared::PREFIX))
}

/// Returns a prepare, with its decision if there is one.
fn find(
    state: &ShardState,
    ticket: Dot,
) -> Result<(PlacedEvent, Option<PlacedEvent>), AppendError> {
    let store = state.store();
    // Callers take a refused ticket for the opposite decision, so a purged one gets another error.
    let forgotten = |stamp: Stamp| AppendError::Forgotten { until_unix_ms: stamp.unix_ms() };
    let slice = store.read_origin(&ticket.origin, ticket.seq, 1).map_err(unreadable)?.pop();
    let slice = slice.filter(|slice| slice.seqs().contains(&ticket.seq));
    if let Some(gap) = slice.as_ref().map(BundleSlice::bundle).filter(|one| one.is_gap()) {
        return Err(forgotten(gap.stamp()));
    }
    let prepare = slice.and_then(|slice| {
        let mut events = slice.bundle().look().into_iter().flat_map(|request| request.events);
        let event = events.find(|event| event.seq == ticket.seq)?;
        let is_prepare = event.kind == PREPARED && event.stream.starts_with(prepared::PREFIX);
        is_prepare.then(|| slice.source.keep(&event))
    });
    let unknown = || Refusal::from(Invalid::of("ticket", "names no transaction"));
    let prepare = prepare.ok_or_else(unknown)?;
    let stream = &prepare.event.stream;
    let next = prepare.revision + 1;
    if next >= state.region(|region| revisions(region, stream)) {
        return Ok((prepare, None));
    }
    let decision = store.read_revision(stream, next).map_err(unreadable)?;
    let decision = decision.ok_or_else(|| forgotten(prepare.stamp()))?;
    Ok((prepare, Some(decision)))
}

//! Appends with a condition by query. The caller's task searches the applied log, and the sequencer checks the rest.
//!
//! Source: docs/adr/0045-conditions.md.

use std::error::Error;
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::planted::{self, Bug};
use anabranch_core::query::Condition;
use anabranch_core::refusal::{ConditionFailed, WriteLost};
use anabranch_core::sequencer::{Finding, Submission};
use anabranch_core::{Context, Cursor, Dot, ReadOrder, Refusal};
use anabranch_log::store::StoreError;
use anabranch_shard::{AppendError, Appended, Shard, ShardState};
use anabranch_views::read::{Snapshot, first_failure, guarded_streams, is_surely_met};
use tokio::time::{Instant, timeout_at};

use crate::reads::reading::NotRead;
use crate::{Appends, Call, Gateway};

const TOO_SLOW: &str = "the condition was not checked before the deadline; nothing was written";

impl Appends {
    /// Does as [`Shard::append_here`], and checks the submission's condition.
    ///
    /// The cursor may have passed events that this node has not applied. These may have the numbers of lost events, so the
    /// condition must see them. If it fails on one, that event is compared with the cursor, and the append is tried again.
    pub(crate) async fn append_on_condition(
        &self,
        shard: &Shard,
        call: &Call,
        deadline: Instant,
        mut submission: Submission,
    ) -> Result<Appended, AppendError> {
        loop {
            let began = Instant::now();
            let read = submission.condition.as_deref().and_then(Condition::read);
            let search = Search { shard, account: &call.pass.account, deadline, read };
            let mut uncompared = Vec::new();
            if let Some(condition) = submission.condition.as_deref_mut() {
                let applied = shard.state().frontier();
                resume_condition(&self.gateway, shard, condition, deadline).await?;
                uncompared = passed_beyond(shard, &condition.after, &applied);
            }
            let again = (!uncompared.is_empty()).then(|| Box::new(submission.clone()));
            if let Some(condition) = submission.condition.as_deref_mut() {
                take_back(condition, &uncompared);
            }
            let result = self.search_and_append(&search, call, submission).await;
            let Some((again, cause)) = again.zip(cause_among(&uncompared, &result)) else {
                return result;
            };
            let held = shard.await_context(&cause, deadline).await;
            held.map_err(|_| Refusal::no_leader(TOO_SLOW))?;
            submission = *again;
            submission.grow_older(began.elapsed());
        }
    }

    /// Searches the log for the condition as often as needed, and appends.
    ///
    /// A match goes to the sequencer too: it may be the first attempt of this very append.
    async fn search_and_append(
        &self,
        search: &Search<'_>,
        call: &Call,
        mut submission: Submission,
    ) -> Result<Appended, AppendError> {
        let Search { shard, deadline, .. } = *search;
        // Another home searches for itself.
        let mut searches =
            !submission.condition.as_deref().is_some_and(|of| self.is_abroad(shard, of));
        let mut came_back = false;
        let mut guarded = None;
        loop {
            let mut found = None;
            if let Some(condition) = submission.condition.as_deref_mut().filter(|_| searches) {
                let began = Instant::now();
                // Few appends meet a deletion on its way, so the first round does without this list.
                if came_back && guarded.is_none() {
                    guarded = Some(search.run(condition, guarded_streams).await?);
                }
                let failure = search.failure(condition).await?.map(Finding::Failure);
                found = failure.or_else(|| guarded.clone().map(Finding::Guards)).map(Box::new);
                submission.grow_older(began.elapsed());
                self.gateway.access().check_current(shard, call)?;
            }
            match shard.append_searched(Some(deadline), submission, found).await {
                Err(AppendError::Unsearched(again)) if Instant::now() < deadline => {
                    submission = *again
                }
                result => return result,
            }
            searches = true;
            came_back = true;
        }
    }

    fn is_abroad(&self, shard: &Shard, condition: &Condition) -> bool {
        shard.region(|region| {
            let home = region.homes().of(condition.within.name());
            home.is_some_and(|home| home.region != *self.gateway.identity().region())
        })
    }
}

/// Returns the events that the region must hold before it checks a condition. Takes the cursor back first, if a rollback requires that.
pub(crate) async fn needed_by(
    gateway: &Gateway,
    shard: &Shard,
    condition: &mut Condition,
    deadline: Instant,
) -> Result<Context, Refusal> {
    resume_condition(gateway, shard, condition, deadline).await?;
    let after = &condition.after;
    let mut needed = after.given();
    // Without a stamp, nothing could tell the passed events from new ones with their numbers.
    if let Some(own) = shard.region(|region| region.origin().cloned())
        && !after.last_stamps().any(|last| last.origin == own && last.seq >= after.seq(&own))
    {
        needed.advance(&own, after.seq(&own));
    }
    Ok(needed)
}

/// Does the same as [`Reads::resume`](crate::Reads::resume), for the cursor of a condition.
async fn resume_condition(
    gateway: &Gateway,
    shard: &Shard,
    condition: &mut Condition,
    deadline: Instant,
) -> Result<(), Refusal> {
    let mut cursor = take_cursor(condition);
    let resumed = timeout_at(deadline, gateway.reads().resume(shard, &mut cursor)).await;
    condition.after = cursor.context;
    resumed.map_err(|_| Refusal::no_leader(TOO_SLOW))?.map_err(|error| match error {
        NotRead::Refused(refusal) => refusal,
        NotRead::Failed(error) => unreadable(&error),
    })
}

/// Returns the events beyond `compared` for which the cursor has a stamp.
fn passed_beyond(shard: &Shard, cursor: &Context, compared: &Context) -> Vec<WriteLost> {
    let ranges = cursor.last_stamps().filter(|last| last.origin.shard == shard.id()).map(|last| {
        let first = Dot { seq: compared.seq(&last.origin).next(), origin: last.origin };
        WriteLost { first, last: last.seq }
    });
    ranges.filter(|range| range.first.seq <= range.last).collect()
}

fn take_back(condition: &mut Condition, ranges: &[WriteLost]) {
    for range in ranges {
        condition.after = take_cursor(condition).without(range).context;
    }
}

/// Returns the cut up to the event that has failed the condition, if that is in one of the ranges.
fn cause_among(ranges: &[WriteLost], result: &Result<Appended, AppendError>) -> Option<Context> {
    let Err(AppendError::Refused(refusal)) = result else { return None };
    let Dot { origin, seq } = refusal.condition_failed()?.event;
    let has_it = |range: &WriteLost| {
        range.first.origin == origin && (range.first.seq..=range.last).contains(&seq)
    };
    ranges.iter().any(has_it).then(|| Context::from_iter([(origin, seq)]))
}

fn take_cursor(condition: &mut Condition) -> Cursor {
    Cursor { order: ReadOrder::Regional, context: std::mem::take(&mut condition.after) }
}

/// Searches of the applied log for one append.
struct Search<'a> {
    shard: &'a Shard,
    account: &'a Account,
    deadline: Instant,
    /// Events that the writer may have read. The cursor forgets them when it moves.
    read: Option<Context>,
}

impl Search<'_> {
    /// Returns an applied event that fails the condition. If there is none, moves the cursor past all applied events.
    async fn failure(&self, condition: &mut Condition) -> Result<Option<ConditionFailed>, Refusal> {
        let state = self.shard.state();
        // It is taken before the search, so that the cursor passes only events that were searched.
        let applied = state.frontier();
        if condition.after.covers(&applied)
            || is_surely_met(&**state, condition, self.read.as_ref())
            || planted::is(Bug::ConditionLogNotSearched)
        {
            condition.after.merge(&applied);
            return Ok(None);
        }
        let searching = self.run(condition, |state, condition, read| {
            let upto = Snapshot::of(state);
            Ok((first_failure(state, condition, read, &upto)?, upto.frontier))
        });
        let (found, searched) = searching.await?;
        let Some(one) = found else {
            condition.after.merge(&searched);
            return Ok(None);
        };
        let stream = one.event.stream.to_string();
        let kind = one.event.kind.to_string();
        Ok(Some(ConditionFailed { event: one.dot(), stream, kind }))
    }

    /// Runs a search that may wait for the disk.
    async fn run<T: Send + 'static>(
        &self,
        condition: &Condition,
        search: fn(&ShardState, &Condition, Option<&Context>) -> Result<T, StoreError>,
    ) -> Result<T, Refusal> {
        let state = Arc::clone(self.shard.state());
        let condition = condition.clone();
        let read = self.read.clone();
        let searching =
            self.account.append_work(move |_| search(&state, &condition, read.as_ref()));
        let found = timeout_at(self.deadline, searching).await;
        found.map_err(|_| Refusal::no_leader(TOO_SLOW))?.map_err(|error| unreadable(&error))
    }
}

fn unreadable(error: &dyn Error) -> Refusal {
    let why = anabranch_core::errors::causes(error);
    Refusal::no_leader(format!("the leader cannot read the events for the condition: {why}"))
}

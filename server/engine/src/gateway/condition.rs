//! Appends with a condition by query. The caller's task searches the applied log, and the sequencer checks the rest.
//!
//! Source: docs/adr/0045-conditions.md.

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::Refusal;
use anabranch_core::planted::{self, Bug};
use anabranch_core::query::Condition;
use anabranch_core::refusal::ConditionFailed;
use anabranch_core::sequencer::Submission;
use anabranch_log::store::PlacedEvent;
use anabranch_views::read::{Snapshot, Target, first_match, is_surely_unmatched};
use tokio::time::{Instant, timeout_at};

use super::{Call, Gateway};
use crate::shard::{AppendError, Appended, Shard};

const TOO_SLOW: &str = "the condition was not checked before the deadline; nothing was written";

impl Gateway {
    /// Does as [`Shard::append_here`], and searches the log for the submission's condition as often as needed.
    ///
    /// A match goes to the sequencer too: it may be the first attempt of this very append.
    pub(super) async fn append_on_condition(
        &self,
        shard: &Shard,
        call: &Call,
        deadline: Instant,
        mut submission: Submission,
    ) -> Result<Appended, AppendError> {
        // Another home searches for itself.
        let mut searches =
            !submission.condition.as_deref().is_some_and(|of| self.is_abroad(shard, of));
        loop {
            let mut found = None;
            if let Some(condition) = submission.condition.as_deref_mut().filter(|_| searches) {
                let began = Instant::now();
                found = search(shard, &call.pass.account, deadline, condition).await?;
                submission.grow_older(began.elapsed());
                self.check_current(shard, call)?;
            }
            match shard.append_searched(Some(deadline), submission, found).await {
                Err(AppendError::Unsearched(again)) if Instant::now() < deadline => {
                    submission = *again
                }
                result => return result,
            }
            searches = true;
        }
    }

    fn is_abroad(&self, shard: &Shard, condition: &Condition) -> bool {
        shard.state().region(|region| {
            let home = region.homes().of(condition.within.name());
            home.is_some_and(|home| home.region != *self.identity().region())
        })
    }
}

/// Returns an applied event that fails the condition. If there is none, moves the cursor past all applied events.
async fn search(
    shard: &Shard,
    account: &Account,
    deadline: Instant,
    condition: &mut Condition,
) -> Result<Option<Box<ConditionFailed>>, Refusal> {
    let state = shard.state();
    let target = Target::from(condition.within.clone());
    // It is taken before the search, so that the cursor passes only events that were searched.
    let applied = state.frontier();
    if condition.after.covers(&applied)
        || is_surely_unmatched(&**state, &target, &condition.query, &condition.after)
        || planted::is(Bug::ConditionLogNotSearched)
    {
        condition.after.merge(&applied);
        return Ok(None);
    }
    let state = Arc::clone(state);
    let asked = condition.clone();
    let searching = account.append_work(move |_| {
        let upto = Snapshot::of(&*state);
        let mut counts = |one: &PlacedEvent| asked.matches_view(&one.event);
        let found = first_match(&*state, target, &asked.query, &asked.after, &upto, &mut counts);
        found.map(|found| (found, upto.frontier))
    });
    let (found, searched) = timeout_at(deadline, searching)
        .await
        .map_err(|_| Refusal::no_leader(TOO_SLOW))?
        .map_err(|error| {
            Refusal::no_leader(format!(
                "the leader cannot read the events for the condition: {error}"
            ))
        })?;
    let Some(one) = found else {
        condition.after.merge(&searched);
        return Ok(None);
    };
    let stream = one.event.stream.to_string();
    let kind = one.event.kind.to_string();
    Ok(Some(Box::new(ConditionFailed { event: one.dot(), stream, kind })))
}

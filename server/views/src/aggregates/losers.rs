//! The events of a stream that have lost a conflict, for definitions that ignore them.
//!
//! An event can lose long after it was folded. So a state only notes that its stream has a conflict, and is
//! folded again when it is read. The outcomes are those that [`crate::conflicts`] shows.

use std::collections::BTreeSet;

use anabranch_core::aggregate::Input;
use anabranch_core::conflict::{Contest, Policy, RESOLVED};
use anabranch_core::event::category;
use anabranch_core::{Context, Dot};
use anabranch_log::store::StoreError;

use super::seen::each;
use crate::policy::declared_policy;
use crate::read::View;

/// Record of the concurrency among the events in a state.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Last event of each origin.
    pub(super) latest: Context,
    pub(super) has_conflict: bool,
    /// Policy whose losers the state leaves out. It is not kept on disk.
    pub(super) judged_by: Option<Policy>,
}

impl History {
    pub(super) fn take(&mut self, input: &Input<'_>) {
        let is_concurrent = !input.held.covers(&self.latest);
        self.has_conflict |= is_concurrent;
        if is_concurrent || input.kind == RESOLVED {
            self.judged_by = None;
        }
        self.latest.advance(&input.dot.origin, input.dot.seq);
    }
}

/// Returns the policy for a stream, by the declarations that are `wanted`.
pub(super) fn policy(
    view: &impl View,
    stream: &str,
    wanted: impl Fn(&Dot) -> bool,
) -> Result<Policy, StoreError> {
    declared_policy(view, category(stream), wanted)
}

/// Returns the losers among the `wanted` ones of a stream's first `events` events.
pub(super) fn losers(
    view: &impl View,
    stream: &str,
    events: u64,
    policy: &Policy,
    wanted: impl Fn(&Dot) -> bool,
) -> Result<BTreeSet<Dot>, StoreError> {
    if *policy == Policy::KeepAll {
        return Ok(BTreeSet::new());
    }
    let mut contest = Contest::default();
    each(view.store(), stream, 0..events, |seen| {
        if wanted(&seen.dot) {
            contest.take(&seen.input());
        }
        true
    })?;
    Ok(contest.losers(policy))
}

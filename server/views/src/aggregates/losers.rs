//! The events of a stream that have lost a conflict, for definitions that ignore them.
//!
//! An event can lose long after it was folded. So a state only notes that its stream has a conflict, and is
//! folded again when it is read. The outcomes are those that [`crate::conflicts`] shows.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::aggregate::Input;
use anabranch_core::conflict::{
    Declaration, Policy, RESOLVED, Resolution, Resolved, Run, Standing, first_of,
};
use anabranch_core::declared::{Declarations, Declare};
use anabranch_core::event::category;
use anabranch_core::{Context, Dot, Origin, Stamp};
use anabranch_log::store::StoreError;

use super::seen::each;
use crate::read::{View, revisions};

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
    let declaring = Declaration::stream_of(category(stream));
    let events = view.region(|region| revisions(region, &declaring));
    let mut declared = Declarations::<Declaration>::default();
    each(view.store(), &declaring, 0..events, |seen| {
        let Input { dot, stamp, stream, kind, payload, .. } = seen.input();
        if wanted(dot) {
            // An event that declares nothing changes nothing.
            let _ = declared.take(dot.clone(), stamp, stream, kind, payload);
        }
        true
    })?;
    Ok(declared.of(category(stream)).map(|one| one.declaration.policy.clone()).unwrap_or_default())
}

struct Written {
    dot: Dot,
    stamp: Stamp,
    held: Context,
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
    let mut by_origin: BTreeMap<Origin, Vec<Written>> = BTreeMap::new();
    let mut resolutions = Vec::new();
    each(view.store(), stream, 0..events, |seen| {
        let Input { dot, stamp, held, kind, payload, .. } = seen.input();
        if wanted(dot) && kind == RESOLVED {
            let resolution = Resolution::from_json(payload).ok();
            resolutions.extend(resolution.map(|one| Resolved::new(dot.clone(), stamp, held, one)));
        } else if wanted(dot) {
            let written = Written { dot: dot.clone(), stamp, held: held.clone() };
            by_origin.entry(dot.origin.clone()).or_default().push(written);
        }
        true
    })?;
    let has_lost = |event: &&Written| {
        let against: Vec<Run> = by_origin.values().filter_map(|of| concurrent(event, of)).collect();
        !against.is_empty() && {
            let winner = first_of(&resolutions, |one| one.covers(&event.dot, &against));
            let winner = winner.map(|one| &one.winner);
            policy.standing(&event.dot, event.stamp, &against, winner) == Standing::Lost
        }
    };
    Ok(by_origin.values().flatten().filter(has_lost).map(|event| event.dot.clone()).collect())
}

/// Returns the events of one origin that are concurrent with `event`. Contexts only grow along an origin.
fn concurrent(event: &Written, others: &[Written]) -> Option<Run> {
    let unheld = &others[others.partition_point(|other| event.held.covers_dot(&other.dot))..];
    let unaware = &unheld[..unheld.partition_point(|other| !other.held.covers_dot(&event.dot))];
    let (first, last) = (unaware.first()?, unaware.last()?);
    (first.dot.origin != event.dot.origin).then(|| Run {
        last: last.dot.seq,
        last_stamp: last.stamp,
        events: unaware.len() as u64,
        ..Run::of(&first.dot, first.stamp)
    })
}

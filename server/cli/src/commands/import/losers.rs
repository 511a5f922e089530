//! Finds the events of an exported stream that had lost a conflict. Here they are in no conflict, so they count.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::conflict::{Policy, RESOLVED, Resolution, Resolved, Run, Standing, first_of};
use anabranch_core::{Dot, Origin};

use crate::history::{Entry, Source};

/// Events of one stream, as far as their conflicts depend on them.
#[derive(Default)]
pub struct Contest {
    by_origin: BTreeMap<Origin, Vec<Source>>,
    resolutions: Vec<Resolved>,
}

impl Contest {
    /// Takes in the next event.
    pub fn take(&mut self, entry: &Entry) {
        let Some(source) = &entry.source else { return };
        if entry.kind != RESOLVED {
            self.by_origin.entry(source.dot.origin.clone()).or_default().push(source.clone());
        } else if let Ok(resolution) = Resolution::from_json(&entry.payload) {
            let by = source.dot.clone();
            self.resolutions.push(Resolved::new(by, source.stamp, &source.context, resolution));
        }
    }

    /// Returns the events that have lost under a policy.
    pub fn losers(&self, policy: &Policy) -> BTreeSet<Dot> {
        let has_lost = |event: &&Source| {
            let against =
                Vec::from_iter(self.by_origin.values().filter_map(|of| concurrent(event, of)));
            let winner = first_of(&self.resolutions, |one| one.covers(&event.dot, &against))
                .map(|one| &one.winner);
            !against.is_empty()
                && policy.standing(&event.dot, event.stamp, &against, winner) == Standing::Lost
        };
        self.by_origin.values().flatten().filter(has_lost).map(|event| event.dot.clone()).collect()
    }
}

/// Returns the events of another origin that are concurrent with `event`. Contexts only grow along an origin.
fn concurrent(event: &Source, others: &[Source]) -> Option<Run> {
    others.first().filter(|other| other.dot.origin != event.dot.origin)?;
    let unheld = &others[others.partition_point(|other| event.context.covers_dot(&other.dot))..];
    let unaware = &unheld[..unheld.partition_point(|other| !other.context.covers_dot(&event.dot))];
    let (first, last) = (unaware.first()?, unaware.last()?);
    let events = unaware.len() as u64;
    Some(Run {
        last: last.dot.seq,
        last_stamp: last.stamp,
        events,
        ..Run::of(&first.dot, first.stamp)
    })
}

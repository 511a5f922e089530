//! The losers among the events of one stream, found without the list of conflicts.

use std::collections::{BTreeMap, BTreeSet};

use super::policy::{Policy, Standing};
use super::resolution::{RESOLVED, Resolution, Resolved, first_of};
use super::run::Run;
use crate::context::Context;
use crate::id::{Dot, Origin};
use crate::stamp::Stamp;

/// Events of one stream, as far as their conflicts depend on them.
#[derive(Debug, Default)]
pub struct Contest {
    by_origin: BTreeMap<Origin, Vec<Written>>,
    resolutions: Vec<Resolved>,
}

#[derive(Debug)]
struct Written {
    dot: Dot,
    stamp: Stamp,
    held: Context,
}

impl Contest {
    /// Takes in the next event of its origin, whose region held `held`.
    pub fn take(&mut self, dot: Dot, stamp: Stamp, held: Context, kind: &str, payload: &[u8]) {
        if kind != RESOLVED {
            self.by_origin.entry(dot.origin.clone()).or_default().push(Written {
                dot,
                stamp,
                held,
            });
        } else if let Ok(resolution) = Resolution::from_json(payload) {
            self.resolutions.push(Resolved::new(dot, stamp, &held, resolution));
        }
    }

    /// Returns the events that have lost under a policy.
    pub fn losers(&self, policy: &Policy) -> BTreeSet<Dot> {
        let has_lost = |event: &&Written| {
            let against = Vec::from_iter(self.by_origin.values().filter_map(|of| event.among(of)));
            !against.is_empty() && {
                let resolved = first_of(&self.resolutions, |one| one.covers(&event.dot, &against));
                let winner = resolved.map(|resolved| &resolved.winner);
                policy.standing(&event.dot, event.stamp, &against, winner) == Standing::Lost
            }
        };
        self.by_origin.values().flatten().filter(has_lost).map(|event| event.dot.clone()).collect()
    }
}

impl Written {
    /// Returns the events of another origin that are concurrent with this one. Contexts only grow along an origin.
    fn among(&self, others: &[Self]) -> Option<Run> {
        others.first().filter(|other| other.dot.origin != self.dot.origin)?;
        let unheld = &others[others.partition_point(|other| self.held.covers_dot(&other.dot))..];
        let unaware = &unheld[..unheld.partition_point(|other| !other.held.covers_dot(&self.dot))];
        let (first, last) = (unaware.first()?, unaware.last()?);
        Some(Run {
            last: last.dot.seq,
            last_stamp: last.stamp,
            events: unaware.len() as u64,
            ..Run::of(&first.dot, first.stamp)
        })
    }
}

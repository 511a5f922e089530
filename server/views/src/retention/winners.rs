//! Keeps rules from deleting the winner of a conflict while a loser stays.
//!
//! Rules delete the oldest events, and under some policies an older event beats a newer one. There, an event that stays
//! also keeps the concurrent events that may beat it. They are deleted together, once all are beyond the limit.

use anabranch_core::conflict::{Policy, RESOLVED, Resolution};
use anabranch_core::{Context, Dot, Origin, Seq};
use anabranch_log::store::{PlacedEvent, StoreError};

use crate::policy::declared_policy;
use crate::read::{View, revisions, revisions_in, visit};

/// Protection for the winners in one category.
pub(super) struct Winners {
    policy: Policy,
    /// Events for which no concurrent event can arrive any more.
    known_to_all: Context,
}

impl Winners {
    /// Returns `None` if no event of the category can beat a newer one.
    pub(super) fn of(view: &impl View, category: &str) -> Result<Option<Self>, StoreError> {
        let known_to_all = view.region(|region| region.known_to_all());
        let policy = declared_policy(view, category, |_| true)?;
        let newest_counts = matches!(policy, Policy::KeepAll | Policy::LastWriterWins);
        Ok((!newest_counts).then_some(Self { policy, known_to_all }))
    }

    /// Returns the part of a cut whose conflicts are all known.
    pub(super) fn known_part(&self, cut: &Context) -> Context {
        cut.meet(&self.known_to_all)
    }

    /// Returns the part of `wanted` that may be deleted in a stream. That is the known part, unless it splits a conflict.
    pub(super) fn spare(
        &self,
        view: &impl View,
        stream: &str,
        wanted: &Context,
    ) -> Result<Context, StoreError> {
        let wanted = self.known_part(wanted);
        if view.region(|region| region.frontier().iter().count()) == 1 {
            return Ok(wanted);
        }
        let deleted = view.region(|region| region.retention().deleted().of_stream(stream));
        let mut cut = wanted.clone();
        let mut unread_end = view.region(|region| revisions(region, stream));
        // Events that were read while they were in the cut, each with the cut that it allows if it stays.
        let mut doomed: Vec<(Dot, Context)> = Vec::new();
        let mut spares = false;
        loop {
            let mut gone = cut.clone();
            gone.merge(&deleted);
            let mut narrower = cut.clone();
            let mut keep = |dot: &Dot, allowed: &Context| {
                spares |= wanted.covers_dot(dot);
                narrower = narrower.meet(allowed);
            };
            let start = revisions_in(view, stream, &gone, unread_end);
            visit(view.store(), stream, start..unread_end, |one| {
                let allowed = self.allowed_by(one, &wanted);
                if gone.covers_dot(&one.dot()) {
                    doomed.push((one.dot(), allowed));
                } else {
                    keep(&one.dot(), &allowed);
                }
            })?;
            unread_end = start;
            for (dot, allowed) in doomed.extract_if(.., |(dot, _)| !gone.covers_dot(dot)) {
                keep(&dot, &allowed);
            }
            if narrower.covers(&cut) {
                return Ok(if spares { cut } else { wanted });
            }
            cut = narrower;
        }
    }

    /// Returns `cut` without the events that may beat `kept`, and without the winner that `kept` names.
    fn allowed_by(&self, kept: &PlacedEvent, cut: &Context) -> Context {
        let held = &kept.source.bundle().header().context;
        let resolves = self.policy == Policy::Resolver && *kept.event.kind == *RESOLVED;
        let resolution =
            resolves.then(|| Resolution::from_json(&kept.event.payload).ok()).flatten();
        let last = |origin: &Origin, seq: Seq| match &resolution {
            Some(Resolution { winner, .. }) if winner.origin == *origin => {
                seq.min(Seq(winner.seq.0 - 1))
            }
            None if self.may_beat(origin, kept.origin()) => seq.min(held.seq(origin)),
            _ => seq,
        };
        cut.iter().map(|(origin, seq)| (origin.clone(), last(origin, seq))).collect()
    }

    fn may_beat(&self, one: &Origin, other: &Origin) -> bool {
        let Policy::RegionPriority(regions) = &self.policy else { return one != other };
        let place = |of: &Origin| regions.iter().take_while(|name| **name != of.region).count();
        one != other && place(one) <= place(other)
    }
}

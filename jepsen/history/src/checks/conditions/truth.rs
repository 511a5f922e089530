//! A log joined with the appends that made it. It matches queries by itself, without the code under test.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anabranch_core::class::Change;
use anabranch_core::event::category;
use anabranch_core::query::{Condition, Item, Query, Within};
use anabranch_core::retention::is_marker;
use anabranch_core::{Context, Dot, Seq};

use super::{Attempt, Outcome, Tagged};
use crate::checks::deletion::{Stored, deleted_by};
use crate::evidence::Expectations;

/// Event of the log that belongs to a known append.
pub struct Fact<'a> {
    pub stored: &'a Stored,
    pub attempt: &'a Attempt,
    /// Number of the attempt.
    pub number: usize,
    /// Place of the event in the attempt.
    pub nth: usize,
}

impl<'a> Fact<'a> {
    pub fn dot(&self) -> &'a Dot {
        &self.stored.dot
    }

    /// Returns the condition of the append that begins with this event.
    pub fn condition(&self) -> Option<&'a Condition> {
        self.attempt.condition.as_ref().filter(|_| self.nth == 0)
    }

    /// Returns true if a cursor has passed this very event. After a rollback, a later event can have a passed number.
    pub fn is_passed_by(&self, cursor: &Context) -> bool {
        let Stored { dot, stamp, .. } = self.stored;
        let mut lasts = cursor.last_stamps().filter(|last| last.origin == dot.origin);
        cursor.covers_dot(dot) && !lasts.any(|last| dot.seq <= last.seq && *stamp > last.stamp)
    }

    pub fn is_as_sent(&self) -> bool {
        let Tagged { stream, kind, tags } = self.sent();
        let event = &self.stored.event;
        let is_whole =
            event.kind.as_str() == kind && event.tags().eq(tags.iter().map(String::as_str));
        event.stream.as_str() == stream && (is_whole || event.is_stub())
    }

    fn sent(&self) -> &'a Tagged {
        &self.attempt.events[self.nth]
    }
}

impl fmt::Display for Fact<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.dot(), self.sent())
    }
}

impl Tagged {
    fn matches(&self, query: &Query, within: &Within) -> bool {
        let fits = |Item { types, tags }: &Item| {
            (types.is_empty() || types.contains(&self.kind))
                && tags.iter().all(|tag| self.tags.contains(tag))
        };
        let is_within = match within {
            Within::All => true,
            Within::Category(name) => category(&self.stream) == name,
            Within::Stream(name) => self.stream == *name,
        };
        is_within && (query.items.is_empty() || query.items.iter().any(fits))
    }
}

pub struct Truth<'a> {
    pub facts: BTreeMap<&'a Dot, Fact<'a>>,
    /// Regions that were lost, rebuilt or rolled back.
    pub forgetful: BTreeSet<&'a str>,
    /// Regions that the others did not always wait for.
    pub parked: &'a BTreeSet<String>,
    log: BTreeMap<&'a Dot, &'a Stored>,
    /// Deleted events, each with the events that delete it.
    deletions: BTreeMap<&'a Dot, Vec<&'a Dot>>,
    changes: Vec<(&'a Dot, Change)>,
}

impl<'a> Truth<'a> {
    pub fn new(log: &'a [Stored], attempts: &'a [Attempt], expectations: &'a Expectations) -> Self {
        let forgetful = expectations.forgetful();
        // A stub has lost its label. A forgetful region may have given its dot twice.
        let mut acknowledged = BTreeMap::new();
        for (number, attempt) in attempts.iter().enumerate() {
            if let Outcome::Acknowledged(Dot { origin, seq }) = &attempt.outcome
                && !forgetful.contains(origin.region.as_str())
            {
                let places = (seq.0..).zip(0..attempt.events.len());
                acknowledged.extend(places.map(|(seq, nth)| ((origin, Seq(seq)), (number, nth))));
            }
        }
        let fact = |stored: &'a Stored| {
            let (number, nth) = if stored.event.is_stub() {
                *acknowledged.get(&(&stored.dot.origin, stored.dot.seq))?
            } else {
                read_label(&stored.event.payload)?
            };
            Some((&stored.dot, Fact { stored, attempt: attempts.get(number)?, number, nth }))
        };
        let change = |Stored { dot, event, .. }: &'a Stored| {
            Some((dot, Change::read(&event.stream, &event.kind, &event.payload).ok()?))
        };
        let mut deletions = BTreeMap::<_, Vec<_>>::new();
        for by in log {
            for one in deleted_by(by, log) {
                deletions.entry(&one.dot).or_default().push(&by.dot);
            }
        }
        Self {
            facts: log.iter().filter_map(fact).collect(),
            forgetful,
            parked: &expectations.parked,
            log: log.iter().map(|one| (&one.dot, one)).collect(),
            deletions,
            changes: log.iter().filter_map(change).collect(),
        }
    }

    /// Returns the events that are known to match.
    pub fn matching(&self, query: &Query, within: &Within) -> impl Iterator<Item = &Fact<'a>> {
        self.facts.values().filter(move |fact| fact.sent().matches(query, within))
    }

    /// Returns true if the event matches, or if it exists and its tags are not known.
    pub fn may_match(&self, dot: &Dot, query: &Query, within: &Within) -> bool {
        let sent = self.facts.get(dot).map(|fact| fact.sent().clone()).or_else(|| self.marker(dot));
        sent.map_or(self.is_stub(dot), |sent| sent.matches(query, within))
    }

    /// Returns true if the event is a marker that may fail the condition. After a purge, a node cannot tell which
    /// streams a writer has read.
    pub fn may_delete_what_was_read(&self, dot: &Dot, condition: &Condition) -> bool {
        let Condition { after, within, .. } = condition;
        let has_read =
            !after.given().is_empty() || (matches!(within, Within::Stream(_)) && !after.is_empty());
        has_read && self.marker(dot).is_some_and(|one| one.matches(&Query::default(), within))
    }

    /// Returns the markers that delete an event. Those that are deleted themselves may be purged, and are left out.
    pub fn markers_that_delete(&self, dot: &Dot) -> impl Iterator<Item = &'a Dot> + use<'a, '_> {
        let all = self.deletions.get(dot).into_iter().flatten().copied();
        all.filter(|by| self.marker(by).is_some() && self.survives(by))
    }

    fn marker(&self, dot: &Dot) -> Option<Tagged> {
        let event = &self.log.get(dot).filter(|one| is_marker(&one.event.kind))?.event;
        let tags = event.tags().map(str::to_owned).collect();
        Some(Tagged { stream: event.stream.to_string(), kind: event.kind.to_string(), tags })
    }

    /// Returns the event of the log with this dot.
    pub fn stored(&self, dot: &Dot) -> Option<&'a Stored> {
        self.log.get(dot).copied()
    }

    pub fn is_in(&self, dot: &Dot, categories: &[&str]) -> bool {
        self.log.get(dot).is_some_and(|one| categories.contains(&category(&one.event.stream)))
    }

    pub fn is_stub(&self, dot: &Dot) -> bool {
        self.log.get(dot).is_some_and(|one| one.event.is_stub())
    }

    pub fn may_be_lost(&self, dot: &Dot) -> bool {
        self.forgetful.contains(dot.origin.region.as_str())
    }

    pub fn survives(&self, dot: &Dot) -> bool {
        !self.deletions.contains_key(dot)
    }

    pub fn is_deleted_in(&self, dot: &Dot, held: &Context) -> bool {
        self.deletions.get(dot).into_iter().flatten().any(|by| held.covers_dot(by))
    }

    pub fn are_concurrent(&self, one: &Dot, other: &Dot) -> bool {
        let lacks =
            |of: &Dot, dot: &Dot| self.log.get(of).is_some_and(|of| !of.held.covers_dot(dot));
        one != other && lacks(one, other) && lacks(other, one)
    }

    /// Returns true if the region of an append knew a home for its boundary, or for a stream that it writes.
    pub fn has_home(&self, fact: &Fact<'_>, within: &Within) -> bool {
        let boundary = match within {
            Within::All => "*",
            Within::Category(name) | Within::Stream(name) => category(name),
        };
        let written = fact.attempt.events.iter().map(|event| category(&event.stream));
        written.chain([boundary, "*"]).any(|name| self.is_homed(name, &fact.stored.held))
    }

    fn is_homed(&self, name: &str, held: &Context) -> bool {
        let known = self.changes.iter().filter(|(dot, _)| held.covers_dot(dot));
        let epochs = known.filter_map(|(_, change)| match change {
            Change::Declared { category, epoch, .. } if category == name => Some((*epoch, true)),
            Change::Ended { category, epoch } if category == name => Some((*epoch, false)),
            _ => None,
        });
        epochs.max().is_some_and(|(_, is_declared)| is_declared)
    }
}

fn read_label(payload: &[u8]) -> Option<(usize, usize)> {
    let (number, nth) = std::str::from_utf8(payload).ok()?.trim_end().split_once('.')?;
    Some((number.parse().ok()?, nth.parse().ok()?))
}

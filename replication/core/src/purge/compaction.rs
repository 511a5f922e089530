//! Compaction: the parts of a log that go while every event keeps its place.
//!
//! These are the deleted events with their twins, the spent copies of transactions, and the store's own copies of deleted
//! data: the record that has scheduled a timer, and the operations that were sent together with a change of rights.

use std::collections::BTreeMap;

use super::Garbage;
use crate::bundle::Bundle;
use crate::command::{Command, PlacedBundle};
use crate::context::Context;
use crate::event::{EventRef, Rest, category};
use crate::id::{Dot, Origin, Seq};
use crate::retention::{Deleted, Growth, Scope, may_become_stub};
use crate::twins::Twin;
use crate::{rights, timer};

/// Number of timers up to which each is looked for by its name. Beyond it, reading all segments with timers is cheaper.
const TIMERS_SOUGHT_MAX: usize = 10_000;

impl Bundle {
    /// Returns the bundle without its garbage, and the bytes that the changed events had. Returns `None` if it has none.
    /// Applying either bundle gives the same state. Calls `give_way` between events.
    pub fn compacted(&self, garbage: &Garbage, give_way: &dyn Fn()) -> Option<(Self, usize)> {
        self.with_rests(|event| {
            give_way();
            garbage.rest_of(self.origin(), event)
        })
    }
}

impl Command {
    /// Does [`Bundle::compacted`] to each bundle. Returns the sum of the bytes.
    pub fn compact(&mut self, garbage: &Garbage, give_way: &dyn Fn()) -> usize {
        let bundles = match self {
            Self::Local { placed, .. } => std::slice::from_mut(placed),
            Self::Import { bundles, .. } => bundles,
            _ => return 0,
        };
        let compact = |placed: &mut PlacedBundle| {
            let (bundle, bytes) = placed.bundle.compacted(garbage, give_way)?;
            placed.bundle = bundle;
            Some(bytes)
        };
        bundles.iter_mut().filter_map(compact).sum()
    }
}

impl Garbage {
    /// Returns what stays of an event, unless it stays as it is.
    fn rest_of(&self, origin: &Origin, event: &EventRef<'_>) -> Option<Rest> {
        let EventRef { stream, kind, seq, .. } = *event;
        if may_become_stub(event) {
            let is_spent_timer = || {
                timer::parts(stream).is_some_and(|(of, _)| self.is_deleted(of, origin, seq))
                    && self.has_ended(stream, origin, seq)
            };
            let goes = self.is_deleted(stream, origin, seq)
                || self.deleted().copies().is_spent(stream, kind, origin, seq)
                || (self.frees_copies && kind == timer::SCHEDULED && is_spent_timer());
            return goes.then_some(Rest::Stub);
        }
        let may_shrink = self.frees_copies
            && kind == rights::EVENT_TYPE
            && rights::is_marked(event)
            && self.is_deleted(stream, origin, seq);
        may_shrink.then(|| rights::without_other_fields(event.payload).map(Rest::Rights))?
    }

    /// Returns a position from which on the end of a timer is unknown here. It is an argument for a later [`since`](Self::since).
    pub fn timers_known_until(&self) -> u64 {
        if self.frees_copies { self.listing.position() } else { 0 }
    }

    /// Returns the parts of the log that may have garbage which an earlier one lacked. May wait for the disk.
    pub fn since<'a>(&'a self, deleted: &'a Deleted, timers_known_until: u64) -> Vec<Growth<'a>> {
        let mut news = Vec::from_iter(self.deleted().since(deleted));
        if self.frees_copies && timers_known_until == 0 {
            // Until now, changes of rights have stayed whole.
            news = self.deleted().beyond(&Context::new()).collect();
        }
        let timers = self.timers_since(&news, timers_known_until);
        news.extend(timers);
        news.extend(self.twins_beyond(deleted, &Context::new()));
        news
    }

    /// Returns the parts of the log that may have garbage beyond `cut`.
    pub fn beyond(&self, cut: &Context) -> Vec<Growth<'_>> {
        let mut found = Vec::from_iter(self.deleted().beyond(cut));
        if !found.is_empty() {
            found.push(self.all_timers(cut.clone()));
        }
        found.extend(self.twins_beyond(&Deleted::default(), cut));
        found
    }

    fn all_timers<'a>(&self, from: Context) -> Growth<'a> {
        Growth::between((all_timers(), from, self.frontier().clone()))
    }

    /// Returns the ended timers that the `news` cover, and those with a deleted stream that have ended from a position on.
    fn timers_since<'a>(&self, news: &[Growth<'a>], position: u64) -> Vec<Growth<'a>> {
        if !self.frees_copies || self.deleted().is_empty() {
            return Vec::new();
        }
        let mut found = Vec::new();
        let mut grown = BTreeMap::new();
        for growth in news {
            match &growth.scope {
                Scope::Category(_) => found.push(growth.of(all_timers())),
                Scope::Stream(stream) => {
                    grown.entry(&**stream).or_insert_with(Vec::new).push(growth)
                }
            }
        }
        let first = if grown.is_empty() { position } else { 0 };
        for (records, head) in self.listing.grown_since(timer::PREFIX, first) {
            let (target, scope) = (timer::target_of(&records), || Scope::Stream(records.clone()));
            if head.next_revision == 1 {
                continue;
            } else if head.last_position < position {
                found.extend(grown.get(target).into_iter().flatten().map(|one| one.of(scope())));
            } else if let cut = self.deleted().of_stream(target)
                && !cut.is_empty()
            {
                found.push(Growth::between((scope(), Context::new(), cut)));
            }
            if found.len() > TIMERS_SOUGHT_MAX {
                return vec![self.all_timers(Context::new())];
            }
        }
        found
    }

    /// Returns the twins beyond `cut` that go with another copy, and did not by the `earlier` deletions.
    fn twins_beyond<'a>(&self, earlier: &Deleted, cut: &Context) -> Vec<Growth<'a>> {
        let mut found = Vec::new();
        for stream in self.twins.streams() {
            let has = |deleted: &Deleted, twin: &Twin| {
                deleted.has(stream, &twin.dot.origin, twin.dot.seq)
            };
            let is_new = |all: &&[Twin]| {
                all.iter().any(|one| has(self.deleted(), one) && !has(earlier, one))
            };
            let copies = self.twins.in_stream(stream).filter(is_new).flatten();
            let left = copies.filter(|one| !has(self.deleted(), one) && !cut.covers_dot(&one.dot));
            found.extend(left.map(|Twin { dot: Dot { origin, seq }, .. }| {
                let until = |seq| Context::from_iter([(origin.clone(), seq)]);
                Growth::between((Scope::Stream(stream.into()), until(Seq(seq.0 - 1)), until(*seq)))
            }));
        }
        found
    }
}

fn all_timers() -> Scope {
    Scope::Category(category(timer::PREFIX).into())
}

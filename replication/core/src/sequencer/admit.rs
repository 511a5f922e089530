//! Rules that decide if this region may append something: homes of streams, rights to bounded
//! counters, and versions of declarations.

use std::collections::{BTreeMap, HashMap};

use super::overlay::{OnItsWay, Overlay};
use super::{Draft, Expected, Sequencer, Submission};
use crate::claim;
use crate::class::{self, Change, ClassRefused, Declared, Entry, Home, Lookup};
use crate::event::{Event, Request, category};
use crate::groups::Record;
use crate::id::{Dot, RegionName, ShardId};
use crate::kafka;
use crate::planted::{self, Bug};
use crate::refusal::{Inactive, Refusal, listed};
use crate::region::{Region, Versions};
use crate::residency::Rule;
use crate::retention::TOMBSTONED;
use crate::rights::{self, Share, Written};
use crate::stamp::Stamp;
use crate::system::SystemStream;
use crate::timer::target_of;

/// Refuses a home or rights for a region that is not a member, or is on standby.
pub(super) fn no_member(region: &Region, named: &RegionName) -> Option<Refusal> {
    if region.members().contains(named) {
        let standby = || Refusal::Class(ClassRefused::Standby { region: named.clone() });
        return region.membership().is_standby(named).then(standby);
    }
    let (region, members) = (named.clone(), listed(region.members()));
    Some(Refusal::Class(ClassRefused::NoMember { region, members }))
}

/// Refuses a change of another region's rights, unless it is a gift to a member, or an inheritance.
fn not_theirs(region: &Region, other: &RegionName, change: rights::Change) -> Option<Refusal> {
    let is_unfenced =
        planted::is(Bug::RightsTakenUnfenced) && region.membership().heir(other).is_some();
    match change {
        rights::Change::Gain(_) => no_member(region, other),
        rights::Change::Lose(_) if region.inherits_from(other) || is_unfenced => None,
        rights::Change::Lose(_) => {
            Some(Refusal::Class(ClassRefused::NotHeir { region: other.clone() }))
        }
    }
}

/// Refuses a home that would have to wait for `silent` regions, if there are any.
fn waits_for(silent: &[RegionName], what: String, home: &RegionName) -> Option<Refusal> {
    let home = home.clone();
    let names = listed(silent);
    let refused = ClassRefused::Silent { what, home, silent: names };
    (!silent.is_empty()).then_some(Refusal::Class(refused))
}

/// Refuses while some regions are not known to hold the declaration of a home, or its end.
pub(super) fn not_held_by_all(
    region: &Region,
    category: &str,
    declared: &Declared,
) -> Option<Refusal> {
    let waits_for = region.unconfirmed(declared);
    (!waits_for.is_empty())
        .then(|| Refusal::HomeUnconfirmed { category: category.to_owned(), waits_for })
}

/// Homes after all commands on their way.
pub(super) struct Predicted<'a> {
    pub(super) overlay: &'a Overlay,
    pub(super) region: &'a Region,
}

impl Lookup for Predicted<'_> {
    fn declared(&self, category: &str) -> Option<&Declared> {
        let changed = self.overlay.declared.get(category).map(|(declared, _)| declared);
        changed.or_else(|| self.region.homes().declared(category))
    }
    fn moved(&self, stream: &str) -> Option<&Home> {
        let changed = self.overlay.moved.get(stream).map(|(home, _)| home);
        changed.or_else(|| self.region.homes().moved(stream))
    }
    fn moved_in<'a>(&'a self, of: &'a str) -> BTreeMap<&'a str, &'a Home> {
        let mut moved = self.region.homes().moved_in(of);
        let changed = self.overlay.moved.iter().filter(|(stream, _)| category(stream) == of);
        moved.extend(changed.map(|(stream, (home, _))| (&**stream, home)));
        moved
    }
    fn patterns(&self) -> impl Iterator<Item = &str> {
        let changed = self.overlay.declared.keys().filter(|name| class::is_pattern(name));
        self.region.homes().patterns().chain(changed.map(|name| &**name))
    }
}

impl Overlay {
    fn has_homes(&self, region: &Region) -> bool {
        !self.declared.is_empty() || !region.homes().is_empty()
    }

    fn rights(&self, region: &Region, share: &Share) -> u128 {
        match self.rights.get(share) {
            Some((held, _)) => *held,
            None => region.rights().held(&share.region, &share.counter),
        }
    }

    fn put_home(&mut self, entry: Entry, way: &mut OnItsWay) {
        match entry {
            Entry::Category(category, declared) => {
                way.categories.push(category.clone());
                self.declared.insert(category, (declared, way.ticket));
            }
            Entry::Stream(stream, home) => {
                way.moved.push(stream.clone());
                self.moved.insert(stream, (home, way.ticket));
            }
        }
    }

    /// Records what an event on its way does to homes, rights and residency rules.
    pub(super) fn note(
        &mut self,
        region: &Region,
        dot: &Dot,
        stamp: Stamp,
        event: Written<'_>,
        way: &mut OnItsWay,
    ) {
        use SystemStream::*;
        let Written { stream, kind, payload, .. } = event;
        match SystemStream::of(stream) {
            Some(Home(_)) => {
                let change = Change::read(stream, kind, payload).ok();
                let homes = Predicted { overlay: self, region };
                let entry = change.and_then(|change| homes.effect(&change, dot, stamp));
                entry.into_iter().for_each(|entry| self.put_home(entry, way));
            }
            Some(Residency(_)) => {
                if let Ok(rule) = Rule::read(stream, kind, payload) {
                    let applied = || region.residency().clone();
                    let mut rules = self.residency.take().map_or_else(applied, |(rules, _)| rules);
                    rules.take(rule, stamp, dot.clone());
                    self.residency = Some((rules, way.ticket));
                }
            }
            Some(Group(name)) => {
                if let Ok(record) = Record::read(kind, payload) {
                    self.note_record(name, record, way);
                }
            }
            None
            | Some(
                Regions | Access | Audit | Heartbeat | Definition(_) | Policy(_) | Schema(_)
                | Topic(_) | Partitions | Retention | Metadata | Forgotten | Savepoint | Prepared
                | Timer | TimerHolds | ProtocolState | Unknown,
            ) => self.note_by_type(region, dot, event, way),
        }
    }

    fn note_by_type(&mut self, region: &Region, dot: &Dot, event: Written<'_>, way: &mut OnItsWay) {
        let stream = event.stream;
        if event.kind == TOMBSTONED {
            way.tombstones.push(stream.into());
            self.tombstones.insert(stream.into(), ((), way.ticket));
        }
        if event.ends_counters() {
            way.ends.push(stream.into());
            self.ends.insert(stream.into(), ((), way.ticket));
            let mut shares = region.rights().shares_in(stream);
            shares.extend(
                self.rights.keys().filter(|share| *share.counter.stream == *stream).cloned(),
            );
            shares.into_iter().for_each(|share| self.put_rights(share, 0, way));
        } else if event.kind == rights::EVENT_TYPE {
            // An import that had not seen the end changes nothing. Any other is noticed once it is applied.
            let has_ended =
                self.ends.contains_key(stream) || region.rights().has_ended_lately(stream);
            if has_ended && region.origin() != Some(&dot.origin) {
                return;
            }
            for (share, change) in rights::steps(&dot.origin.region, event).unwrap_or_default() {
                let held = change.of(self.rights(region, &share)).unwrap_or_default();
                self.put_rights(share, held, way);
            }
        }
    }

    fn put_rights(&mut self, share: Share, held: u128, way: &mut OnItsWay) {
        way.shares.push(share.clone());
        self.rights.insert(share, (held, way.ticket));
    }
}

impl Sequencer {
    /// Returns the reason why this region may not append a new submission, if there is one.
    pub(super) fn forbids(&self, region: &Region, submission: &Submission) -> Option<Refusal> {
        let events = &submission.request.events;
        if let Some(why) = region.inactive()
            && !(why == Inactive::Standby && self.writes_on_standby(region, events))
        {
            return Some(Refusal::Inactive { region: self.own.region.clone(), why });
        }
        if let Some(event) = events.iter().find(|event| class::is_of_classes(&event.stream)) {
            let change = Change::read(&event.stream, &event.kind, &event.payload);
            return match change {
                _ if events.len() > 1 => Some(Refusal::Class(ClassRefused::NotAlone)),
                Ok(change) => self
                    .forbids_change(region, &change)
                    .or_else(|| self.excluded_home(region, &change)),
                Err(bad) => Some(Refusal::Class(bad.into())),
            };
        }
        self.check_record(region, submission)
            .and_then(|()| self.check_prepared(region, submission))
            .err()
            .or_else(|| self.elsewhere(region, submission))
            .or_else(|| self.check_timers(region, submission).err())
            .or_else(|| self.check_retention(region, submission).err())
            .or_else(|| self.short(region, submission))
            .or_else(|| leap(region, submission))
    }

    fn writes_on_standby(&self, region: &Region, events: &[Event]) -> bool {
        let is_leaving = region.membership().is_leaving(&self.own.region);
        (!is_leaving || planted::is(Bug::LeavingAppends))
            && events.iter().all(|event| self.gives_away(event))
    }

    /// Returns true if the event only hands a home over, passes rights on, or is about a group.
    fn gives_away(&self, event: &Event) -> bool {
        use SystemStream::*;
        match SystemStream::of(&event.stream) {
            Some(Group(_)) => true,
            Some(ProtocolState) if kafka::is_ledger(&event.stream) => true,
            Some(ProtocolState) if event.stream.starts_with(claim::PREFIX) => true,
            Some(Home(_)) => event.kind == class::RELEASED,
            None
            | Some(
                Regions | Access | Audit | Heartbeat | Definition(_) | Policy(_) | Schema(_)
                | Topic(_) | Partitions | Retention | Metadata | Forgotten | Savepoint | Prepared
                | Timer | TimerHolds | ProtocolState | Residency(_) | Unknown,
            ) => self.passes_rights(event),
        }
    }

    fn passes_rights(&self, event: &Event) -> bool {
        let own = &self.own.region;
        let steps = || rights::steps(own, event.into()).unwrap_or_default();
        rights::only_moves(event.into())
            && matches!(&*steps(), [(to, rights::Change::Gain(_)), _] if to.region != *own)
    }

    fn forbids_change(&self, region: &Region, change: &Change) -> Option<Refusal> {
        let homes = Predicted { overlay: &self.overlay, region };
        if let Some(refusal) = change.next().and_then(|next| no_member(region, next)) {
            return Some(refusal);
        }
        let declared = homes.homed(change.category());
        let category = change.category().to_owned();
        match (change, declared) {
            (Change::Declared { epoch: found, home, .. }, None) => {
                let next = homes.next_declared(change.category());
                let found = *found;
                let epoch = next.map_or(u32::MAX, |next| next - 1);
                let what = category;
                if next != Some(found) {
                    return Some(Refusal::Class(ClassRefused::Epoch { what, epoch, found }));
                }
                if let Some((_, wider)) = homes.default_of(&what)
                    && wider.home.region != self.own.region
                {
                    return Some(Refusal::NotHome { stream: what, home: wider.home.clone() });
                }
                // Every region has to confirm the home.
                waits_for(&self.silent, what, home)
            }
            (Change::Declared { .. }, Some(known)) => {
                let home = known.home.region.clone();
                Some(Refusal::Class(ClassRefused::Declared { category, home }))
            }
            (Change::Released { .. } | Change::Ended { .. }, None) => {
                Some(Refusal::Class(ClassRefused::NotHomed { category }))
            }
            (Change::Released { stream, epoch: found, from, to, .. }, Some(declared)) => {
                let of = stream.as_deref();
                let home = of.map_or(&declared.home, |stream| homes.home_in(declared, stream));
                let what = stream.clone().unwrap_or(category);
                // No region appends until the next home holds the release.
                let next = self.silent.iter().find(|silent| *silent == to);
                let is_ours = match from {
                    Some(from) => *from == home.region && region.inherits_from(from),
                    None => home.region == self.own.region,
                };
                Self::not_next(is_ours, what.clone(), home, home.epoch, *found)
                    .or_else(|| self.unconfirmed(region, change.category(), home, declared))
                    .or_else(|| {
                        waits_for(next.map(std::slice::from_ref).unwrap_or_default(), what, to)
                    })
            }
            (Change::Ended { epoch, .. }, Some(declared)) => {
                let (newest, apart) = homes.apart(change.category(), declared);
                let apart = apart.map(|(stream, home)| {
                    let stream = stream.to_owned();
                    let home = home.region.clone();
                    Refusal::Class(ClassRefused::Apart { stream, home })
                });
                let home = &declared.home;
                let is_ours = home.region == self.own.region;
                // The home of a pattern would wait for every region. A home that was never confirmed can always end.
                let wider = homes
                    .above(change.category())
                    .find(|(name, wider)| *name != change.category() && !wider.ended);
                let wider =
                    wider.filter(|_| self.unconfirmed(region, &category, home, declared).is_none());
                let silent = wider.and_then(|(_, wider)| {
                    waits_for(&self.silent, category.clone(), &wider.home.region)
                });
                Self::not_next(is_ours, category, home, home.epoch.max(newest), *epoch)
                    .or(apart)
                    .or(silent)
            }
        }
    }

    /// Refuses if this region does not decide for the home, or if `found` is not the next epoch.
    fn not_next(
        is_ours: bool,
        what: String,
        home: &Home,
        epoch: u32,
        found: u32,
    ) -> Option<Refusal> {
        if !is_ours {
            let home = home.clone();
            let stream = what;
            return Some(Refusal::NotHome { stream, home });
        }
        (epoch.checked_add(1) != Some(found)).then_some(Refusal::Class(ClassRefused::Epoch {
            what,
            epoch,
            found,
        }))
    }

    /// Refuses if another region is the home of a stream. Also refuses an expectation if this
    /// region is the home, but not all regions have confirmed it.
    pub(super) fn elsewhere(&self, region: &Region, submission: &Submission) -> Option<Refusal> {
        if !self.overlay.has_homes(region) {
            return None;
        }
        let homes = Predicted { overlay: &self.overlay, region };
        let written = submission.request.events.iter().map(|event| target_of(&event.stream));
        let looked_at = submission.expectations.iter().map(|on| on.stream.as_str());
        let mut away: Option<(&str, &Home)> = None;
        let mut here: Option<&str> = None;
        for stream in written.chain(looked_at) {
            match (homes.home(stream), away) {
                (None, _) => {}
                (Some(home), _) if home.region == self.own.region => here = Some(stream),
                (Some(home), None) => away = Some((stream, home)),
                (Some(home), Some((first, other))) if home.region != other.region => {
                    let first = (first.to_owned(), other.region.clone());
                    let second = (stream.to_owned(), home.region.clone());
                    return Some(Refusal::HomesDiffer { first, second });
                }
                (Some(_), Some(_)) => {}
            }
        }
        if let Some((stream, home)) = away {
            if let Some(ours) = here {
                let first = (ours.to_owned(), self.own.region.clone());
                let second = (stream.to_owned(), home.region.clone());
                return Some(Refusal::HomesDiffer { first, second });
            }
            return Some(Refusal::NotHome { stream: stream.to_owned(), home: home.clone() });
        }
        let strict = submission.expectations.iter().filter(|on| on.expected != Expected::Any);
        strict.into_iter().find_map(|on| self.unconfirmed_for(&homes, &on.stream))
    }

    /// Refuses while some regions have not confirmed the home of a stream.
    pub(super) fn unconfirmed_for(&self, homes: &Predicted<'_>, stream: &str) -> Option<Refusal> {
        let region = homes.region;
        let of = category(stream);
        if let Some(declared) = homes.homed(of) {
            return self.unconfirmed(region, of, homes.home_in(declared, stream), declared);
        }
        let (pattern, declared) = homes.default_of(of)?;
        let narrower = homes.above(of).filter(|(name, _)| name.len() > pattern.len());
        let mut ended = narrower.chain(homes.declared(of).map(|declared| (of, declared)));
        self.unconfirmed(region, pattern, &declared.home, declared)
            .or_else(|| ended.find_map(|(name, end)| not_held_by_all(region, name, end)))
    }

    /// Refuses while some regions have not confirmed the first home of a category.
    pub(super) fn unconfirmed(
        &self,
        region: &Region,
        category: &str,
        home: &Home,
        declared: &Declared,
    ) -> Option<Refusal> {
        if home.epoch > declared.since || planted::is(Bug::HomeBeforeAllKnow) {
            return None;
        }
        not_held_by_all(region, category, declared)
    }

    /// Refuses if the submission takes more than this region's rights.
    fn short(&self, region: &Region, submission: &Submission) -> Option<Refusal> {
        let own = &self.own.region;
        let mut left: HashMap<Share, u128> = HashMap::new();
        let mut ended: Vec<&str> = Vec::new();
        for event in &submission.request.events {
            if event.is_of_the_store() && Written::from(event).ends_counters() {
                left.retain(|share, _| *share.counter.stream != *event.stream);
                ended.push(&event.stream);
            }
            if event.kind != rights::EVENT_TYPE {
                continue;
            }
            let has_ended = ended.contains(&&*event.stream);
            let steps = match rights::steps(own, event.into()) {
                Ok(steps) => steps,
                Err(bad) => return Some(Refusal::BadRights(bad)),
            };
            for (share, change) in steps {
                if share.region != *own
                    && let Some(refusal) = not_theirs(region, &share.region, change)
                {
                    return Some(refusal);
                }
                let held_in = |of: &RegionName| {
                    let share = Share { counter: share.counter.clone(), region: of.clone() };
                    match left.get(&share) {
                        Some(left) => *left,
                        None if has_ended => 0,
                        None if planted::is(Bug::RightsOfAppliedOnly) => {
                            region.rights().held(of, &share.counter)
                        }
                        None => self.overlay.rights(region, &share),
                    }
                };
                let held = held_in(&share.region);
                let debt = if has_ended || self.overlay.ends.contains_key(&*event.stream) {
                    0
                } else {
                    region.rights().debt_at(&share.region, &share.counter, held_in)
                };
                let usable = held.saturating_sub(debt);
                if let rights::Change::Lose(wanted) = change
                    && usable < wanted.into()
                {
                    let counter = share.counter;
                    return Some(Refusal::RightsShort {
                        counter,
                        wanted,
                        held: usable,
                        asked: Vec::new(),
                    });
                }
                left.extend(change.of(held).map(|after| (share, after)));
            }
        }
        None
    }

    /// Records what a request that is being written does to homes and rights.
    pub(super) fn note_own(&mut self, region: &Region, request: &Request, draft: &mut Draft) {
        let first = draft.first.plus(draft.revisions.len() as u64 - request.events.len() as u64);
        for (nth, event) in (0..).zip(&request.events) {
            if event.is_of_the_store() {
                let dot = Dot { origin: self.own.clone(), seq: first.plus(nth) };
                self.overlay.note(region, &dot, draft.stamp, event.into(), &mut draft.way);
            }
        }
    }
}

/// Refuses a declaration that skips a version.
///
/// Only applied versions are considered. Declarations on their way raise the versions, so at worst
/// this refuses too much.
///
/// Only the first shard checks. The others get copies of its declarations, and may have missed some.
fn leap(region: &Region, submission: &Submission) -> Option<Refusal> {
    region.origin().filter(|own| own.shard == ShardId(0))?;
    let events = submission.request.events.iter().filter(|event| event.is_of_the_store());
    let declared = events.filter_map(|event| {
        Some((&event.stream, Versions::declared(&event.stream, &event.kind, &event.payload)?))
    });
    let mut declared = declared.peekable();
    declared.peek()?;
    let mut versions = region.versions().clone();
    declared.find_map(|(stream, version)| {
        let next = versions.next(stream);
        versions.take(stream, version);
        let stream = stream.clone();
        (version > next).then_some(Refusal::VersionLeaps { stream, version, next })
    })
}

#[cfg(test)]
mod tests;

//! Consequences of the members for one region: whose words count, who may still write, and what is lost.
//!
//! [`Members`](crate::atlas::members::Members) follows from votes alone. Everything here also depends on
//! what the other regions have said.

use std::sync::Arc;

use super::Region;
use super::finality::Final;
use crate::atlas::members::{Change, Status, Vote};
use crate::context::Context;
use crate::digest::Digest;
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::refusal::{Inactive, WriteLost};
use crate::stamp::Stamp;

impl Region {
    /// Counts a vote. If it decides a change, what was final stays final.
    pub(super) fn take_vote(&mut self, dot: &Dot, stamp: Stamp, vote: Vote) {
        let before = Final::of(self);
        let changes = self.members.change();
        self.members.take(dot, stamp, vote);
        if changes < self.members.change() {
            Arc::make_mut(&mut self.final_earlier).push(before);
            self.peers.retain(|life, _| !self.members.is_former(life));
        }
    }

    /// Returns the status of this log. `None` until it knows of its invitation.
    pub fn status(&self) -> Option<Status> {
        self.members.status_of(self.origin()?)
    }

    /// Returns true if this log is a member.
    pub fn is_member(&self) -> bool {
        self.status() == Some(Status::Member)
    }

    /// Returns true if the name stands for this log. A guest may share its name with an older log.
    pub(super) fn is_own(&self, region: &RegionName) -> bool {
        self.origin().is_some_and(|own| own.region == *region && self.members.is_present(own))
    }

    /// Returns the log that a name stands for, if it is known.
    pub fn life_of(&self, region: &RegionName) -> Option<&Origin> {
        let mut known =
            self.origin().filter(|_| self.is_own(region)).into_iter().chain(self.peers.keys());
        self.members.life(region).or_else(|| known.find(|life| life.region == *region))
    }

    pub(crate) fn final_earlier(&self) -> &Arc<Vec<Final>> {
        &self.final_earlier
    }

    /// Returns the members whose words do not count yet: they may not know the newest change of the
    /// members, or they hold events of absent regions that this region does not hold.
    pub fn unheard(&self) -> Vec<RegionName> {
        self.unheard_since(self.members.change())
    }

    fn unheard_since(&self, change: u32) -> Vec<RegionName> {
        if change == 0 {
            return Vec::new();
        }
        let counts = |word: &Digest| {
            (self.members.known_to(&word.frontier) >= change
                || planted::is(Bug::PromiseBeforeChangeCounts))
                && self.members.holds_absent(&self.frontier, &word.frontier)
        };
        let members = self.members.names().iter();
        members.filter(|member| !self.is_own_or_says(member, counts)).cloned().collect()
    }

    /// Returns true for this region itself, and for a region with a digest that `says` accepts.
    pub(crate) fn is_own_or_says(
        &self,
        region: &RegionName,
        says: impl Fn(&Digest) -> bool,
    ) -> bool {
        self.is_own(region)
            || self.peers.values().any(|word| word.origin.region == *region && says(word))
    }

    /// Returns the first event of `origin` that the region `asker` must not be given yet. It came late,
    /// and the asker may not know its place in the global order.
    ///
    /// `heard` has digests that may not be in the log yet. Those of a parked region come into the log
    /// only after its return.
    pub fn withheld<'a>(
        &'a self,
        origin: &Origin,
        asker: &RegionName,
        heard: impl Iterator<Item = &'a Digest>,
    ) -> Option<Seq> {
        // A guest delivers nothing before it knows its admission, and so all changes before that.
        if self.members.status(asker) == Some(Status::Guest) {
            return None;
        }
        let joined = self.members.joined(asker).map(|(change, _)| *change);
        let words = self.peers.values().chain(heard).filter(|word| word.origin.region == *asker);
        let known = words.map(|word| self.members.known_to(&word.frontier)).chain(joined).max();
        self.members.places().first_unknown(origin, known.unwrap_or_default())
    }

    /// Returns the vote that this region has to write next, if one is due. No votes may be on their way
    /// then.
    pub fn due_vote(&self) -> Option<Vote> {
        let own = self.origin().filter(|_| self.members.is_voting() && self.is_member())?;
        self.members.duty(&own.region, self.unheard().is_empty().then_some(&self.frontier))
    }

    /// Returns true if every event that the only other member may have delivered is here.
    pub fn holds_all_final(&self) -> bool {
        let since = self.origin().and_then(|own| self.members.needed_since(&own.region));
        since.is_none_or(|change| self.unheard_since(change).is_empty())
    }

    /// Returns the vote by which this region decides without the only other member, if it may.
    pub fn vote_alone(&self, wish: Change, why: String) -> Option<Vote> {
        let own = self.origin().filter(|_| self.is_member() && self.holds_all_final())?;
        self.members.alone(&own.region, wish, why)
    }

    /// Returns the regions that the installation was born with, sorted.
    pub fn founders(&self) -> &[RegionName] {
        self.identity.as_ref().map_or(&[], |identity| &identity.founders)
    }

    /// Returns why this region accepts no appends, if it does not.
    pub fn inactive(&self) -> Option<Inactive> {
        let own = &self.origin()?.region;
        match self.status() {
            None | Some(Status::Guest) if planted::is(Bug::GuestAppends) => None,
            None | Some(Status::Guest) => Some(Inactive::Guest),
            Some(Status::Sealed) => Some(Inactive::Sealed),
            Some(Status::Member | Status::Parked) => (self.members.is_standby(own)
                && !planted::is(Bug::StandbyAppends))
            .then_some(Inactive::Standby),
        }
    }

    /// Notes if no further events of sealed regions can come. A parked region could still bring some.
    pub(super) fn settle(&mut self) {
        if self.settled == self.members.change() {
            return;
        }
        let none_parked = self.members.with(Status::Parked).next().is_none();
        if (none_parked || planted::is(Bug::SettledWhileParked))
            && (self.unheard().is_empty() || planted::is(Bug::SettledUnheard))
        {
            self.settled = self.members.change();
        }
    }

    /// Returns true if a region is sealed, and this region holds all of its events that will ever come.
    pub fn is_settled(&self, region: &RegionName) -> bool {
        self.members.sealed(region).is_some_and(|(change, _)| *change <= self.settled)
    }

    /// Returns true if this region holds all events of a log that will ever come.
    pub fn has_ended(&self, life: &Origin) -> bool {
        self.members.is_former(life)
            || (self.members.is_present(life) && self.is_settled(&life.region))
    }

    /// Returns true if this region may take over the homes and rights of a region now.
    pub fn inherits_from(&self, region: &RegionName) -> bool {
        let Some((_, heir)) = self.members.sealed(region) else { return false };
        (self.is_settled(region) || planted::is(Bug::HeirDoesNotWait))
            && (self.is_own(heir) || self.inherits_from(heir))
    }

    /// Returns true if this log alone writes in the name of a region, and holds all that was written in it before.
    pub(crate) fn speaks_for(&self, region: &RegionName) -> bool {
        let Some(own) = self.origin().map(|own| &own.region) else { return false };
        // The heir of an earlier life speaks for it until it hears of this one.
        let had_life = self
            .frontier
            .iter()
            .any(|(life, _)| life.region == *own && self.members.is_former(life));
        let is_alone =
            !had_life || self.members.joined(own).is_none_or(|(change, _)| *change <= self.settled);
        is_alone && (self.is_own(region) || self.inherits_from(region))
    }

    /// Returns the regions from which events may still come.
    pub fn writers(&self) -> impl Iterator<Item = &RegionName> {
        let regions = self.members.statuses().map(|(region, _)| region);
        regions.filter(|region| self.members.was_admitted(region) && !self.is_settled(region))
    }

    /// Returns events that a region held before it wrote any. Only a region that joined has some.
    pub fn held_at_first(&self, region: &RegionName) -> Option<&Context> {
        self.members.joined(region).map(|(_, held)| held)
    }

    /// Returns events that are known to the writer of every event that is not here yet. This includes
    /// regions that will join: one of the members has yet to vote for them.
    pub fn known_to_all(&self) -> Context {
        let others = self.writers().filter(|region| !self.is_own(region));
        others.fold(self.frontier.clone(), |least, region| least.meet(&self.known_to(region)))
    }

    /// Returns the regions that keep some of these events out of [`known_to_all`](Self::known_to_all).
    pub fn not_known_to_hold(&self, events: &Context) -> Vec<RegionName> {
        let others = self.writers().filter(|region| !self.is_own(region));
        others.filter(|region| !self.known_to(region).covers(events)).cloned().collect()
    }

    fn known_to(&self, region: &RegionName) -> Context {
        let mut held = self.held_at_first(region).cloned().unwrap_or_default();
        let words = self.peers.values().filter(|word| word.origin.region == *region);
        words.for_each(|word| held.merge(&word.frontier));
        held
    }

    /// Returns the events that outlive the loss of this region: all but its own that no other member is known to hold.
    /// A region without another member has no such knowledge to wait for, and returns all.
    pub fn held_elsewhere(&self) -> Context {
        let Some(own) = self.origin() else { return self.frontier.clone() };
        if self.members.names().iter().all(|member| self.is_own(member)) {
            return self.frontier.clone();
        }
        let words = self.peers.values().filter(|word| self.members.has(&word.origin.region));
        let held = words.map(|word| word.frontier.seq(own)).max().unwrap_or_default();
        let mut surviving = self.frontier.without(own);
        surviving.advance(own, held.min(self.frontier.seq(own)));
        surviving
    }

    /// Checks that no event of `seen` went down with a sealed region.
    ///
    /// # Errors
    /// The events of one such region.
    pub fn check_not_lost(&self, seen: &Context) -> Result<(), WriteLost> {
        let mut missing = seen.iter().filter(|(origin, seq)| *seq > self.frontier.seq(origin));
        let Some((origin, last)) = missing.find(|(origin, _)| self.has_ended(origin)) else {
            return Ok(());
        };
        let first = Dot { origin: origin.clone(), seq: self.frontier.seq(origin).next() };
        Err(WriteLost { first, last })
    }

    /// Returns a sealed region of which a guest holds more events than this region. The guest must not be
    /// admitted then: clients may have been told that these events are lost.
    pub fn revived_by<'a>(&self, held: &'a Context) -> Option<&'a RegionName> {
        let more = held.iter().filter(|(origin, seq)| *seq > self.frontier.seq(origin));
        let mut sealed =
            more.filter(|(origin, _)| self.members.status_of(origin) == Some(Status::Sealed));
        sealed.next().filter(|_| !planted::is(Bug::GuestRevives)).map(|(origin, _)| &origin.region)
    }
}

//! Regions that are parked and return, while everything else goes on. They are cut off or not, and
//! operators contradict each other.

use anabranch_core::atlas::members::{Change, Status};
use anabranch_core::{Bundle, Origin, Seq, Stamp};

use crate::world::World;

impl World {
    /// Lets an operator ask the region `at` for a change, or lets the region write the vote that is
    /// due. In a lively world, operators ask less often, and regions hear from each other before they
    /// vote. So more changes are decided.
    pub fn govern(&mut self, at: usize) {
        let asks = if self.lively { 4 } else { 12 };
        if !self.rng.chance(asks) {
            if self.lively {
                let other = self.rng.below(self.sites.len());
                self.pull(at, other);
                if self.is_mortal {
                    self.send_digests(other, at);
                    self.receive_digest();
                    self.receive_digest();
                    self.inherit(at);
                    self.commit_offset(at);
                }
                self.import(at);
                self.commit(at);
            }
            return self.vote(at);
        }
        let who = self.rng.below(self.sites.len());
        if self.is_mortal && self.rng.chance(8) {
            return self.decide_alone(at);
        }
        if self.is_mortal && self.rng.chance(20) {
            return self.rebuild(who);
        }
        self.commit_votes(at);
        let wish = if self.is_mortal { self.fate(at, who) } else { self.wish(at, who) };
        let wish = wish.filter(|_| self.rng.chance(90));
        self.call(at, wish);
    }

    /// Returns the opposite of what a region is now, as `at` knows it.
    fn wish(&self, at: usize, who: usize) -> Option<Change> {
        let life = self.sites[who].origin.clone();
        match self.sites[at].region.membership().status_of(&life)? {
            Status::Member => Some(Change::Park { life, why: String::new() }),
            Status::Parked => Some(Change::admit(life)),
            Status::Guest | Status::Sealed => None,
        }
    }

    fn call(&mut self, at: usize, wish: Option<Change>) {
        self.commit_votes(at);
        let site = &mut self.sites[at];
        let wall = site.wall_ms(self.now_ms);
        if let Ok(Some(vote)) = site.leader.sequencer.call_vote(wall, &site.region, wish) {
            site.leader.propose(vote, Vec::new());
        }
    }

    /// Applies commands until no votes are on their way.
    pub fn commit_votes(&mut self, at: usize) {
        while self.sites[at].leader.sequencer.awaits_votes() {
            self.commit(at);
            self.sites[at].leader.tell_all();
        }
    }

    pub fn vote(&mut self, at: usize) {
        self.commit_votes(at);
        let site = &mut self.sites[at];
        let wall = site.wall_ms(self.now_ms);
        if let Ok(Some(vote)) = site.leader.sequencer.vote(wall, &site.region) {
            site.leader.propose(vote, Vec::new());
            self.votes += 1;
        }
    }

    /// Operators let every parked region return, one after the other. Returns true once there is
    /// nothing left to decide.
    pub fn gather(&mut self, at: usize) -> bool {
        self.vote(at);
        if !matches!(
            self.newest().status_of(&self.sites[at].origin),
            Some(Status::Member | Status::Parked)
        ) {
            return true;
        }
        let members = self.sites[at].region.membership();
        let parked = members.all().iter().find(|region| !members.has(region)).cloned();
        if !members.has_life(&self.sites[at].origin) {
            return false;
        }
        let is_open = members.is_proposed();
        if (parked.is_some() || is_open) && self.rng.chance(15) {
            let who = self
                .sites
                .iter()
                .position(|site| members.status_of(&site.origin) == Some(Status::Parked));
            let wish = who.and_then(|who| self.wish(at, who));
            self.call(at, wish);
        }
        parked.is_none() && !is_open
    }

    /// Returns true if `from` may give `at` the bundle, and `at` may take it from there.
    pub fn may_pass(&self, from: usize, at: usize, bundle: &Bundle) -> bool {
        let giver = &self.sites[from];
        let taker = &self.sites[at];
        let heard = giver.leader.importer.heard();
        let withheld = giver.region.withheld(bundle.origin(), &taker.origin.region, heard);
        let via = &giver.origin.region;
        giver.region.membership().status(&taker.origin.region).is_some()
            && withheld.is_none_or(|first| bundle.last() < first)
            && taker.leader.importer.may_take(&taker.region, bundle.origin(), via)
    }

    /// Returns the place of an event in the global order, as the region `at` knows it.
    pub fn place(&self, at: usize, origin: &Origin, seq: Seq, stamp: Stamp) -> Stamp {
        self.sites[at].region.membership().places().of(origin, seq, stamp)
    }

    /// Returns the number of events that came late into the global order.
    pub fn late(&self) -> u64 {
        let late = |bundle: &&Bundle| {
            let place = self.place(0, bundle.origin(), bundle.last(), bundle.stamp());
            place > bundle.stamp()
        };
        let late = self.history.values().flatten().filter(late);
        late.map(|bundle| u64::from(bundle.header().events)).sum()
    }
}

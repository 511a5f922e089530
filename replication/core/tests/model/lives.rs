//! Regions that join, stand by, leave and are sealed. A sealed region does not stop: it writes until it
//! learns its fate, and still gives its events to whoever takes them.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::atlas::members::{Change, Members, Status};
use anabranch_core::kafka::GROUP_PREFIX;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Bundle, Context, Dot, Event, Incarnation, Origin, RegionName, Seq};

use crate::site::Site;
use crate::world::World;

/// Facts of a run that can only be judged later.
#[derive(Default)]
pub struct Lives {
    /// First event of each origin that a member has reported lost.
    pub lost: BTreeMap<Origin, Seq>,
    /// Regions that an operator has asked to seal without waiting for their events.
    given_up: BTreeSet<RegionName>,
    /// Events of clients in the order of true time, each with its stream. A strict append also has the
    /// number of events that it expected.
    pub written: Vec<(Dot, String, Option<u64>)>,
    /// True once a region has decided alone. Operators must not do that on both sides.
    was_alone: bool,
    /// True if heirs take over rights.
    pub takes_rights: bool,
}

impl World {
    /// Returns a world in which only some regions are founders.
    pub fn mortal(seed: u64) -> Self {
        let mut world = Self::new(seed);
        let founders = &world.sites[..1 + world.rng.below(world.sites.len())];
        let founders: Vec<_> = founders.iter().map(|site| site.origin.region.clone()).collect();
        for site in &mut world.sites {
            *site = Site::new(site.origin.clone(), founders.clone());
        }
        world.is_mortal = true;
        world.lively = true;
        world.lives.takes_rights = world.rng.chance(70);
        world
    }

    /// Returns a change about `who` that the procedures of the server could ask for at `at`.
    pub fn fate(&mut self, at: usize, who: usize) -> Option<Change> {
        let here = &self.sites[at].region;
        let there = &self.sites[who].region;
        let members = here.membership();
        let life = self.sites[who].origin.clone();
        let region = life.region.clone();
        let heir = self.sites[at].origin.region.clone();
        let knows_all = members.known_to(there.frontier()) == members.change();
        let is_free = !members.all().contains(&region) && here.is_name_free(&region);
        Some(match (members.status_of(&life), self.rng.below(10)) {
            (None, _) if is_free => Change::Invite { region, gossip: vec!["a:1".to_owned()] },
            (Some(Status::Guest), 0) => Change::Seal { region, heir, why: String::new() },
            (Some(Status::Guest), _)
                if knows_all && here.revived_by(there.frontier()).is_none() =>
            {
                Change::admit(life)
            }
            (None | Some(Status::Guest | Status::Sealed), _) => return None,
            (Some(Status::Member), 0..3) if members.is_standby(&region) => {
                Change::Promote { region }
            }
            (Some(Status::Member), 3..9)
                if members.is_standby(&region) && !members.is_leaving(&region) =>
            {
                Change::Leave { region }
            }
            (Some(Status::Member), _)
                if members.is_leaving(&region) && here.unheard().is_empty() =>
            {
                let last = here.frontier().seq(&life);
                let mut others = self.sites.iter().filter(|site| members.has_life(&site.origin));
                let all_hold = others.all(|site| site.region.frontier().seq(&life) >= last);
                all_hold.then_some(Change::Seal { region, heir, why: String::new() })?
            }
            (_, 0..3) => {
                self.lives.given_up.insert(region.clone());
                Change::Seal { region, heir, why: String::new() }
            }
            (Some(Status::Member), 3..6) => Change::StandBy { region },
            (Some(Status::Member), _) => Change::Park { life, why: String::new() },
            (Some(Status::Parked), _) => Change::admit(life),
        })
    }

    /// Starts a new log under the name of a sealed region. The old log runs on beside it.
    pub fn rebuild(&mut self, who: usize) {
        let old = &self.sites[who];
        let is_last =
            self.sites[who + 1..].iter().all(|site| site.origin.region != old.origin.region);
        if is_last
            && self.sites.len() < 7
            && self.newest().status_of(&old.origin) == Some(Status::Sealed)
        {
            let incarnation = Incarnation::of_guest(self.sites.len() as u64);
            let origin = Origin { incarnation, ..old.origin.clone() };
            self.sites.push(Site::new(origin, old.region.founders().to_vec()));
        }
    }

    /// Lets `at` try to take over all that sealed regions have, whether it may or not.
    pub fn inherit(&mut self, at: usize) {
        if !self.lives.takes_rights || !self.rng.chance(20) {
            return;
        }
        self.commit_votes(at);
        let Site { region, origin: Origin { region: own, .. }, .. } = &self.sites[at];
        let mut events = Vec::new();
        for sealed in region.membership().with(Status::Sealed) {
            events.extend(region.rights().inheritance(sealed));
            events.extend(
                region.homes().releases(sealed, own, own).iter().map(|release| release.event()),
            );
        }
        self.submit(at, events.into_iter().map(Submission::from).collect());
    }

    /// Lets a region on standby try to write a record of a Kafka group.
    pub fn commit_offset(&mut self, at: usize) {
        let Site { region, origin, .. } = &self.sites[at];
        if region.membership().is_standby(&origin.region) {
            let stream = format!("{GROUP_PREFIX}carts/{}", origin.region);
            self.commit_votes(at);
            self.submit(at, vec![Event::bare(stream, "State", "{}".into()).into()]);
        }
    }

    /// Lets `at` park the only other member without asking it, if it may.
    pub fn decide_alone(&mut self, at: usize) {
        self.commit_votes(at);
        let site = &self.sites[at];
        let is_other = |other: &&Site| {
            other.origin != site.origin && site.region.membership().has_life(&other.origin)
        };
        let Some(other) = self.sites.iter().find(is_other).filter(|_| !self.lives.was_alone) else {
            return;
        };
        let wish = Change::Park { life: other.origin.clone(), why: String::new() };
        let site = &mut self.sites[at];
        let wall = site.wall_ms(self.now_ms);
        if let Ok(Some(vote)) =
            site.leader.sequencer.decide_alone(wall, &site.region, wish, "a fire".into())
        {
            site.leader.propose(vote, Vec::new());
            self.lives.was_alone = true;
        }
    }

    /// Returns an attempt of `at` to take over a home of another region, whether it may or not.
    pub fn take_over(&mut self, at: usize) -> Option<Submission> {
        let own = &self.sites[at].origin.region;
        let homes = self.sites[at].region.homes();
        let others =
            self.sites.iter().map(|site| &site.origin.region).filter(|other| *other != own);
        let change = others.flat_map(|other| homes.releases(other, own, own)).next()?;
        Some(change.event().into())
    }

    /// Checks a bundle that comes into the log of `at`.
    pub fn check_arrival(&self, at: usize, bundle: &Bundle) {
        let mut knew = bundle.header().context.clone();
        knew.advance(bundle.origin(), bundle.last());
        assert!(
            knew.covers(&self.sites[at].record.forgotten),
            "law 5: its writer lacked what views have forgotten"
        );
    }

    /// Checks what `at` now says about the members, and about lost events.
    pub fn check_lives(&mut self, at: usize) {
        let region = &self.sites[at].region;
        let mut both = region.membership().decided().iter().zip(self.newest().decided());
        assert!(
            both.all(|(one, other)| one.what == other.what),
            "law 6: two changes have one number"
        );
        if !region.membership().has_life(&self.sites[at].origin) {
            return;
        }
        for (origin, bundles) in &self.history {
            let all: Context =
                bundles.last().map(|last| (origin.clone(), last.last())).into_iter().collect();
            let is_current = self.newest().has_life(&self.sites[at].origin);
            let first_lost = self.lives.lost.get(origin).filter(|_| is_current);
            let held = region.frontier().seq(origin);
            assert!(
                first_lost.is_none_or(|first| held < *first),
                "law 8: an event was reported lost, and is there"
            );
            if let Err(lost) = region.check_not_lost(&all) {
                let first = self.lives.lost.entry(origin.clone()).or_insert(lost.first.seq);
                *first = lost.first.seq.min(*first);
            }
        }
        let known = region.known_to_all();
        self.sites[at].record.forgotten.merge(&known);
    }

    /// Returns the members as the region knows them that knows most.
    pub fn newest(&self) -> &Members {
        let all = self.sites.iter().map(|site| site.region.membership());
        all.max_by_key(|members| members.change()).expect("there are regions")
    }

    /// Removes the regions that are not members in the end, and checks the events that are left.
    pub fn check_survivors(&mut self) {
        let members = self.newest().clone();
        let held = self.sites.iter().find(|site| members.has_life(&site.origin));
        let held = held.expect("one member is always left").region.frontier().clone();
        self.sites.retain(|site| members.has_life(&site.origin));
        let mut streams: BTreeMap<&str, u64> = BTreeMap::new();
        for (dot, stream, expected) in &self.lives.written {
            if held.covers_dot(dot) {
                let there = streams.entry(stream).or_default();
                assert!(
                    expected.is_none_or(|events| events == *there),
                    "law 7: {stream} had two homes at {dot}"
                );
                *there += 1;
            } else {
                assert!(self.lives.given_up.contains(&dot.origin.region), "law 1: {dot} is lost");
                let seen = Context::from_iter([(dot.origin.clone(), dot.seq)]);
                assert!(
                    self.sites[0].region.check_not_lost(&seen).is_err(),
                    "law 11: {dot} is just gone"
                );
            }
        }
    }
}

//! Choice of the region through which each origin is pulled.
//!
//! Normally a region's origins are pulled from that region. A neighbour is asked instead if the region
//! is out of reach, or if it gives us less of an origin than a neighbour holds. Of several neighbours,
//! the one that holds most is asked. If a region says that it has events and does not give them, another one
//! has its turn. So no region can keep events from us that another one holds.
//!
//! The plan is pure: it gets facts and `now`, and returns an assignment. The same facts always give the
//! same assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anabranch_core::{Context, Digest, Origin, RegionName, Seq};

/// Region through which each origin is pulled.
pub type Assignment = BTreeMap<Origin, RegionName>;

/// Most origins that a plan learns of from one neighbour. A new origin appears only when a region is rebuilt, so
/// a real installation stays far below. A neighbour that invents origins does not keep out those of the others.
const ORIGINS_MAX: usize = 1_024;

/// Time after which a region that gives nothing has failed, as a multiple of the time after which a relay is asked. It
/// doubles with each failure in a row, because a large bundle on a slow link looks the same.
const FAILS_AFTER: u32 = 5;
const DOUBLED_MAX: u32 = 6;

/// Knowledge about the session with one neighbour.
#[derive(Debug, Clone)]
struct Link {
    up: bool,
    /// Time at which the session last went up or down.
    since: Instant,
    /// Events that the neighbour said it holds. Kept while the session is down, until the neighbour
    /// speaks again.
    holds: Context,
    /// True until the neighbour has said on this session what it holds. It may hold less than before:
    /// its disks may have been set back to an older copy, or it began anew.
    silent: bool,
    /// Number of origins that the plan has first heard of from the neighbour.
    named: usize,
}

/// Knowledge about one origin.
#[derive(Debug, Clone)]
struct Course {
    via: Option<RegionName>,
    /// Time at which events of the origin last arrived, or at which another neighbour was last chosen
    /// for it.
    moved_at: Instant,
    /// Time since which a neighbour has held more than has arrived here.
    behind_since: Option<Instant>,
    /// Time until which the origin is not pulled, because the importer held it back.
    held_until: Option<Instant>,
    /// Region that was asked last, and the time since which it has had events for us and given none.
    owes: Option<(RegionName, Instant)>,
    /// Region that last failed to give events of the origin.
    failed: Option<RegionName>,
    /// Number of failures since events last arrived.
    failures: u32,
}

/// Plan of the regions through which origins are pulled.
#[derive(Debug, Clone)]
pub struct Plan {
    relay_after: Duration,
    hold: Duration,
    /// Origin of this region's own log. It is never pulled.
    own: Option<Origin>,
    links: BTreeMap<RegionName, Link>,
    courses: BTreeMap<Origin, Course>,
}

impl Plan {
    /// Returns a plan for pulling from `peers`. All of them are down at `now`.
    pub fn new(
        now: Instant,
        peers: impl IntoIterator<Item = RegionName>,
        relay_after: Duration,
        hold: Duration,
    ) -> Self {
        let mut plan =
            Self { relay_after, hold, own: None, links: BTreeMap::new(), courses: BTreeMap::new() };
        peers.into_iter().for_each(|peer| plan.add(now, peer));
        plan
    }

    /// Adds a neighbour, which is down at `now`.
    pub fn add(&mut self, now: Instant, peer: RegionName) {
        self.links.insert(
            peer,
            Link { up: false, since: now, holds: Context::new(), silent: true, named: 0 },
        );
    }

    /// Sets the origin of this region's own log.
    pub fn own(&mut self, own: Option<Origin>) {
        self.own = own;
    }

    /// Notes that a session with `region` is up, and that the log there is `origin`.
    pub fn up(&mut self, now: Instant, region: &RegionName, origin: Option<Origin>) {
        self.set_up(now, region, true);
        if let Some(origin) = origin {
            self.hear_of(now, region, &origin);
        }
    }

    /// Notes that the session with `region` is down.
    pub fn down(&mut self, now: Instant, region: &RegionName) {
        self.set_up(now, region, false);
    }

    /// Takes a digest that region `via` sent. Only the region's own digest says what the region holds.
    pub fn digest(&mut self, now: Instant, via: &RegionName, digest: &Digest) {
        self.hear_of(now, via, &digest.origin);
        if digest.origin.region != *via {
            return;
        }
        for (origin, _) in digest.frontier.iter() {
            self.hear_of(now, via, origin);
        }
        if let Some(link) = self.links.get_mut(via) {
            if std::mem::take(&mut link.silent) {
                link.holds = Context::new();
            }
            let known =
                digest.frontier.iter().filter(|(origin, _)| self.courses.contains_key(origin));
            known.for_each(|(origin, seq)| link.holds.advance(origin, seq));
        }
    }

    /// Notes that events of `origin` arrived and were taken.
    pub fn arrived(&mut self, now: Instant, origin: &Origin) {
        if let Some(course) = self.courses.get_mut(origin) {
            course.moved_at = now;
            course.owes = None;
            course.failures = 0;
        }
    }

    /// Notes that the importer refuses `origin` for now.
    pub fn held(&mut self, now: Instant, origin: &Origin) {
        if let Some(course) = self.courses.get_mut(origin) {
            course.held_until = Some(now + self.hold);
        }
    }

    /// Returns the region through which to pull each known origin now. `next` returns the first number
    /// of an origin that has not been received yet. `may_take` tells if events of an origin may come
    /// through a region.
    ///
    /// An origin is missing from the result if no region within reach can give it.
    pub fn assign(
        &mut self,
        now: Instant,
        next: impl Fn(&Origin) -> Seq,
        may_take: impl Fn(&Origin, &RegionName) -> bool,
    ) -> Assignment {
        let mut courses = std::mem::take(&mut self.courses);
        let mut assignment = Assignment::new();
        for (origin, course) in &mut courses {
            if Some(origin) == self.own.as_ref() {
                continue;
            }
            let have = Seq(next(origin).0.saturating_sub(1));
            let via = self.choose(now, origin, have, course, &|via| may_take(origin, via));
            if via != course.via {
                course.via = via;
                course.moved_at = now;
            }
            if let Some(via) = &course.via {
                assignment.insert(origin.clone(), via.clone());
            }
        }
        self.courses = courses;
        assignment
    }

    /// Returns the events that `region` says it holds, and whether its session is up.
    pub fn holds(&self, region: &RegionName) -> Option<(&Context, bool)> {
        self.links.get(region).map(|link| (&link.holds, link.up))
    }

    /// Returns all known origins in order, including the own one.
    pub fn origins(&self) -> BTreeSet<&Origin> {
        self.courses.keys().chain(&self.own).collect()
    }

    fn choose(
        &self,
        now: Instant,
        origin: &Origin,
        have: Seq,
        course: &mut Course,
        may_take: &dyn Fn(&RegionName) -> bool,
    ) -> Option<RegionName> {
        if course.held_until.is_some_and(|until| now < until) {
            return None;
        }
        course.held_until = None;
        course.via.take_if(|via| !may_take(via));
        let ahead = self.holders(origin, may_take).any(|(_, held)| held > have);
        course.behind_since = ahead.then(|| course.behind_since.unwrap_or(now));
        let stuck_since = course.behind_since.map(|since| since.max(course.moved_at));
        let stuck = stuck_since.is_some_and(|since| since + self.relay_after <= now);
        self.look_for_failure(now, origin, have, course);
        let relay = self.best_neighbour(origin, have, course, may_take);
        let relay_gives = relay.as_ref().is_some_and(|relay| self.held_by(relay, origin) > have);
        course.failed.take_if(|failed| *failed == origin.region && !relay_gives);
        if course.failed.as_ref() == Some(&origin.region) {
            return relay;
        }
        let direct = self.links.get(&origin.region).filter(|_| may_take(&origin.region));
        match direct {
            Some(link) if link.up => self.choose_with_direct(origin, have, course, relay, stuck),
            Some(link) if now < link.since + self.relay_after => None,
            _ => self.choose_relay(origin, course, relay, stuck),
        }
    }

    /// Marks the region that was asked last as failed, if it has given nothing for too long. The time also runs while the
    /// importer refuses what it gives.
    fn look_for_failure(&self, now: Instant, origin: &Origin, have: Seq, course: &mut Course) {
        if let Some(via) = &course.via
            && course.owes.as_ref().is_none_or(|(asked, _)| asked != via)
        {
            course.owes = Some((via.clone(), now));
        }
        course.owes.take_if(|(asked, _)| self.held_by(asked, origin) <= have);
        let patience = self.relay_after * (FAILS_AFTER << course.failures.min(DOUBLED_MAX));
        if let Some((asked, _)) = course.owes.take_if(|(_, since)| *since + patience <= now) {
            course.failed = Some(asked);
            course.failures += 1;
        }
    }

    /// Chooses for an origin whose own region is up: that region, unless it has nothing more for us, and
    /// a neighbour has.
    fn choose_with_direct(
        &self,
        origin: &Origin,
        have: Seq,
        course: &Course,
        relay: Option<RegionName>,
        stuck: bool,
    ) -> Option<RegionName> {
        let own_region = Some(origin.region.clone());
        let held = self.held_by(&origin.region, origin);
        let serves =
            held > have || relay.as_ref().is_none_or(|relay| held >= self.held_by(relay, origin));
        match course.via == own_region || course.via.is_none() {
            true if stuck && !serves => relay,
            true => own_region,
            false if serves => own_region,
            false if stuck || !self.is_up(course.via.as_ref()) => relay,
            false => course.via.clone(),
        }
    }

    /// Chooses for an origin whose own region is out of reach: the neighbour that holds most. Keeps the
    /// current neighbour unless it is stuck.
    fn choose_relay(
        &self,
        origin: &Origin,
        course: &Course,
        relay: Option<RegionName>,
        stuck: bool,
    ) -> Option<RegionName> {
        let stays = self.is_up(course.via.as_ref()) && course.via.as_ref() != Some(&origin.region);
        if stays && !stuck { course.via.clone() } else { relay }
    }

    /// Returns the neighbour that holds most of `origin`. The one that failed last comes after all others that have
    /// something for us. Among equals, prefers the one in use, then the first by name.
    fn best_neighbour(
        &self,
        origin: &Origin,
        have: Seq,
        course: &Course,
        may_take: &dyn Fn(&RegionName) -> bool,
    ) -> Option<RegionName> {
        let rank = |(name, held): &(&RegionName, Seq)| {
            (
                *held > have,
                course.failed.as_ref() != Some(name) || *held <= have,
                *held,
                course.via.as_ref() == Some(name),
            )
        };
        self.holders(origin, may_take).rev().max_by_key(rank).map(|(name, _)| name.clone())
    }

    /// Returns the neighbours within reach that hold events of `origin`, other than the origin's own region.
    fn holders(
        &self,
        origin: &Origin,
        may_take: &dyn Fn(&RegionName) -> bool,
    ) -> impl DoubleEndedIterator<Item = (&RegionName, Seq)> {
        let neighbours = self
            .links
            .iter()
            .filter(move |(name, link)| link.up && **name != origin.region && may_take(name));
        neighbours
            .map(|(name, link)| (name, link.holds.seq(origin)))
            .filter(|(_, held)| *held > Seq(0))
    }

    fn held_by(&self, region: &RegionName, origin: &Origin) -> Seq {
        self.links.get(region).map_or(Seq(0), |link| link.holds.seq(origin))
    }

    fn is_up(&self, region: Option<&RegionName>) -> bool {
        region.and_then(|region| self.links.get(region)).is_some_and(|link| link.up)
    }

    fn set_up(&mut self, now: Instant, region: &RegionName, up: bool) {
        let Some(link) = self.links.get_mut(region) else { return };
        // A failed attempt to connect must not restart the time for which the session has been down.
        if link.up != up {
            link.up = up;
            link.since = now;
            link.silent |= up;
        }
    }

    fn hear_of(&mut self, now: Instant, via: &RegionName, origin: &Origin) {
        let Some(link) = self.links.get_mut(via) else { return };
        if !self.courses.contains_key(origin) && link.named < ORIGINS_MAX {
            link.named += 1;
            let new = Course {
                via: None,
                moved_at: now,
                behind_since: None,
                held_until: None,
                owes: None,
                failed: None,
                failures: 0,
            };
            self.courses.insert(origin.clone(), new);
        }
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;

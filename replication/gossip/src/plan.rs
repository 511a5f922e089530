//! Choice of the region through which each origin is pulled.
//!
//! Normally a region's origins are pulled from that region. A neighbour is asked instead if the region
//! is out of reach, or if it gives us less of an origin than a neighbour holds. Of several neighbours,
//! the one that holds most is asked.
//!
//! The plan is pure: it gets facts and `now`, and returns an assignment. The same facts always give the
//! same assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anabranch_core::{Context, Digest, Origin, RegionName, Seq};

/// Region through which each origin is pulled.
pub type Assignment = BTreeMap<Origin, RegionName>;

/// Most origins that a plan remembers. A new origin appears only when a region is rebuilt, so a real
/// installation stays far below. The limit protects against a neighbour that invents origins.
const ORIGINS_MAX: usize = 4_096;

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
        self.links
            .insert(peer, Link { up: false, since: now, holds: Context::new(), silent: true });
    }

    /// Sets the origin of this region's own log.
    pub fn own(&mut self, own: Option<Origin>) {
        self.own = own;
    }

    /// Notes that a session with `region` is up, and that the log there is `origin`.
    pub fn up(&mut self, now: Instant, region: &RegionName, origin: Option<Origin>) {
        self.set_up(now, region, true);
        if let Some(origin) = origin {
            self.hear_of(now, &origin);
        }
    }

    /// Notes that the session with `region` is down.
    pub fn down(&mut self, now: Instant, region: &RegionName) {
        self.set_up(now, region, false);
    }

    /// Takes a digest that region `via` sent. Only the region's own digest says what the region holds.
    pub fn digest(&mut self, now: Instant, via: &RegionName, digest: &Digest) {
        self.hear_of(now, &digest.origin);
        if digest.origin.region != *via {
            return;
        }
        for (origin, _) in digest.frontier.iter() {
            self.hear_of(now, origin);
        }
        if let Some(link) = self.links.get_mut(via) {
            if std::mem::take(&mut link.silent) {
                link.holds = Context::new();
            }
            link.holds.merge(&digest.frontier);
        }
    }

    /// Notes that events of `origin` arrived and were taken.
    pub fn arrived(&mut self, now: Instant, origin: &Origin) {
        if let Some(course) = self.courses.get_mut(origin) {
            course.moved_at = now;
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
        let best = self.best_neighbour(origin, course.via.as_ref(), may_take);
        let ahead = best.as_ref().is_some_and(|(_, held)| *held > have);
        course.behind_since = ahead.then(|| course.behind_since.unwrap_or(now));
        let stuck_since = course.behind_since.map(|since| since.max(course.moved_at));
        let stuck = stuck_since.is_some_and(|since| since + self.relay_after <= now);
        let relay = best.map(|(neighbour, _)| neighbour);
        let direct = self.links.get(&origin.region).filter(|_| may_take(&origin.region));
        match direct {
            Some(link) if link.up => self.choose_with_direct(origin, course, relay, stuck),
            Some(link) if now < link.since + self.relay_after => None,
            _ => self.choose_relay(origin, course, relay, stuck),
        }
    }

    /// Chooses for an origin whose own region is up: that region, unless it gives us less than a
    /// neighbour holds.
    fn choose_with_direct(
        &self,
        origin: &Origin,
        course: &Course,
        relay: Option<RegionName>,
        stuck: bool,
    ) -> Option<RegionName> {
        let own_region = Some(origin.region.clone());
        let serves = match &relay {
            Some(relay) => self.held_by(&origin.region, origin) >= self.held_by(relay, origin),
            None => true,
        };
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

    /// Returns the neighbour within reach that holds most of `origin`, other than the origin's own
    /// region. Among equals, prefers the one in use, then the first by name.
    fn best_neighbour(
        &self,
        origin: &Origin,
        in_use: Option<&RegionName>,
        may_take: &dyn Fn(&RegionName) -> bool,
    ) -> Option<(RegionName, Seq)> {
        let neighbours = self
            .links
            .iter()
            .filter(|(name, link)| link.up && **name != origin.region && may_take(name));
        let holders = neighbours.map(|(name, link)| (name, link.holds.seq(origin)));
        holders
            .filter(|(_, held)| *held > Seq(0))
            .rev()
            .max_by_key(|(name, held)| (*held, in_use == Some(*name)))
            .map(|(name, held)| (name.clone(), held))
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

    fn hear_of(&mut self, now: Instant, origin: &Origin) {
        if !self.courses.contains_key(origin) && self.courses.len() < ORIGINS_MAX {
            let new = Course { via: None, moved_at: now, behind_since: None, held_until: None };
            self.courses.insert(origin.clone(), new);
        }
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;

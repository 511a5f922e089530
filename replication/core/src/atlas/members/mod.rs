//! Members: the regions that the global order waits for, and how they change.
//!
//! A region that does not answer would stop the global order for ever. So the other regions can
//! *park* it. From then on the order, final events and votes no longer wait for it. Nothing of it is
//! given up: when the region is back it *returns*, and its events come into the global order late.
//!
//! ```text
//!   Invite          Admit            Park
//! ─────────► guest ───────► member ◄──────► parked
//!              ▲               │     Admit     │
//!              │               └──► sealed ◄───┘
//!              └───── Invite ─────────┘
//! ```
//!
//! A new region is a *guest* until it has caught up. A region whose log is gone for good is *sealed*.
//! Parked and sealed regions are *absent*. A member on *standby* accepts no appends, but keeps the
//! records of its groups. One that is *leaving* writes only votes.
//!
//! A sealed region can be invited again, with a new log. Its old log is then a *former life*. The
//! inviter holds all events of that life that will ever come, and so does every region that holds the
//! invitation. So a name always stands for one life, and nothing waits for a former one.
//!
//! # How a change is decided
//!
//! The members vote, and a vote is an ordinary event in the stream [`STREAM`]. So votes need no
//! channel and no quorum of their own. A region that holds a vote also holds everything that the
//! voter held when it voted. The steps are those of Paxos:
//!
//! ```text
//! us: Called ──► all: Promised ──► us: Proposed ──► all: Agreed, by a majority: decided
//! ```
//!
//! - Each change concerns one region, and changes are numbered from 1. So the majorities of two
//!   neighbouring changes share a member.
//! - A region that promised a ballot agrees to nothing in earlier ones. If one of those who promised
//!   had agreed to something before, that is proposed again, because it may be decided already.
//! - A change is decided in a region once that region holds the votes, not when it hears of them.
//!
//! # The order after a change
//!
//! A member's promises count only once the member knew the newest change, and once this region holds
//! all events of absent regions that the member held. Absent regions' events are taken only from
//! members that know the newest change. So no event can appear later below the part of the order
//! that was delivered. The rules, and what breaks without each of them, are in
//! docs/adr/0017-regions-park-and-return.md and 0018-regions-join-and-go.md.

mod duty;
mod places;
mod stored;
mod vote;

use std::collections::{BTreeMap, BTreeSet};

pub use places::{Late, Places};
pub use vote::{AGREED, ALONE, BadVote, Ballot, CALLED, Change, PROMISED, PROPOSED, STREAM, Vote};

use crate::context::Context;
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Part that a region has in the installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// It is invited, and catches up. It writes nothing, and nothing waits for it.
    Guest,
    /// It votes, and the global order waits for it.
    Member,
    /// It does not vote, and the global order does not wait for it. It may return.
    Parked,
    /// It is gone for good.
    Sealed,
}

/// One log of a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Life {
    /// The log that a founder was born with. No change has named its incarnation.
    First(RegionName),
    /// A log that a change has named.
    Named(Origin),
}

impl Life {
    /// Returns true if `origin` may be this log.
    pub fn is(&self, origin: &Origin) -> bool {
        match self {
            Self::First(region) => {
                *region == origin.region
                    && !origin.incarnation.is_of_restorer()
                    && (!origin.incarnation.is_of_guest() || planted::is(Bug::NewLifeIsFounder))
            }
            Self::Named(named) => named == origin,
        }
    }
}

/// Change that was decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decided {
    /// Change of the members.
    pub what: Change,
    /// Event that proposed it.
    pub by: Dot,
    /// Stamp of that event.
    pub stamp: Stamp,
    /// Words of the operator, if one region decided alone.
    pub alone: Option<String>,
    /// Members that could vote.
    voters: Vec<RegionName>,
    /// Votes for it. The same change can have been agreed to in several ballots.
    agreed: BTreeMap<(Ballot, RegionName), Dot>,
}

impl Decided {
    fn needed(&self) -> usize {
        majority(&self.voters)
    }

    /// Returns the regions that agreed, as far as their votes are held.
    pub fn agreed(&self) -> BTreeSet<&RegionName> {
        self.agreed.keys().map(|(_, region)| region).collect()
    }

    fn agree(&mut self, ballot: &Ballot, dot: &Dot) {
        let region = dot.origin.region.clone();
        if self.voters.contains(&region) {
            let known = self.agreed.entry((ballot.clone(), region)).or_insert_with(|| dot.clone());
            known.seq = known.seq.min(dot.seq);
        }
    }

    /// Returns true if a region that holds `held` knows the change.
    fn is_known_to(&self, held: &Context) -> bool {
        let mut votes: BTreeMap<&Ballot, usize> = BTreeMap::new();
        for ((ballot, _), dot) in &self.agreed {
            *votes.entry(ballot).or_default() += usize::from(held.covers_dot(dot));
        }
        votes.values().any(|count| *count >= self.needed())
    }
}

/// Region, as the newest change left it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    status: Status,
    /// Its present log. That of a guest is named only by the admission.
    life: Life,
    /// Addresses that it was invited with. Those of founders are in the configuration only.
    gossip: Vec<String>,
    is_standby: bool,
    /// Number of the change by which it joined, and events that it held before it wrote any.
    joined: Option<(u32, Context)>,
    /// Number of the change that sealed it, and its heir.
    sealed: Option<(u32, RegionName)>,
}

impl Entry {
    fn new(region: &RegionName, status: Status) -> Self {
        let life = Life::First(region.clone());
        Self { status, life, gossip: Vec::new(), is_standby: false, joined: None, sealed: None }
    }
}

/// Members, as a region knows them. They follow from the votes that the region holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    regions: BTreeMap<RegionName, Entry>,
    /// Names of the members and the parked regions, sorted.
    all: Vec<RegionName>,
    /// Names of the members, sorted.
    members: Vec<RegionName>,
    /// Sealed lives whose regions were invited again.
    former: Vec<(RegionName, Life)>,
    decided: Vec<Decided>,
    /// Number of the newest change that added or removed a member.
    resized: u32,
    places: Places,
    /// Votes for the next change, with their stamps.
    votes: BTreeMap<Dot, (Stamp, Vote)>,
}

fn majority(members: &[RegionName]) -> usize {
    if planted::is(Bug::OneMemberDecides) { 1 } else { members.len() / 2 + 1 }
}

impl Members {
    /// Returns the members that an installation is born with.
    pub fn new(founders: Vec<RegionName>) -> Self {
        let founder = |name: &RegionName| (name.clone(), Entry::new(name, Status::Member));
        let regions: BTreeMap<_, _> = founders.iter().map(founder).collect();
        let all: Vec<_> = regions.keys().cloned().collect();
        Self { regions, members: all.clone(), all, ..Self::default() }
    }

    /// Returns the number of changes so far.
    pub fn change(&self) -> u32 {
        self.decided.len() as u32
    }
    /// Returns all changes so far, in order.
    pub fn decided(&self) -> &[Decided] {
        &self.decided
    }
    /// Returns the names of the members, sorted.
    pub fn names(&self) -> &[RegionName] {
        &self.members
    }
    /// Returns the names of all regions that are members or may return, sorted.
    pub fn all(&self) -> &[RegionName] {
        &self.all
    }
    /// Returns the number of members that have to agree to a change.
    pub fn majority(&self) -> usize {
        majority(&self.members)
    }
    /// Returns the status of a region, or `None` if it does not belong to the installation.
    pub fn status(&self, region: &RegionName) -> Option<Status> {
        self.regions.get(region).map(|entry| entry.status)
    }
    /// Returns the status of one log of a region. `None` if the name stands for another log.
    pub fn status_of(&self, origin: &Origin) -> Option<Status> {
        if self.is_former(origin) {
            return Some(Status::Sealed);
        }
        let entry = self.regions.get(&origin.region)?;
        (entry.status == Status::Guest || entry.life.is(origin)).then_some(entry.status)
    }
    /// Returns true if this log is a member.
    pub fn has_life(&self, origin: &Origin) -> bool {
        self.status_of(origin) == Some(Status::Member)
    }
    /// Returns true if the log was admitted, and the name of its region still stands for it.
    pub fn is_present(&self, origin: &Origin) -> bool {
        self.status_of(origin).is_some_and(|status| status != Status::Guest)
            && !self.is_former(origin)
    }
    /// Returns true if the log is sealed, and its region was invited again.
    pub fn is_former(&self, origin: &Origin) -> bool {
        self.former.iter().any(|(_, life)| life.is(origin))
    }
    /// Returns true if the region has a former life.
    pub fn was_renewed(&self, region: &RegionName) -> bool {
        self.former.iter().any(|(name, _)| name == region)
    }
    /// Returns the number of logs that have ever been allowed to write.
    pub fn lives(&self) -> usize {
        self.all.len() + self.with(Status::Sealed).count() + self.former.len()
    }
    /// Returns true if the region is a member.
    pub fn has(&self, region: &RegionName) -> bool {
        self.status(region) == Some(Status::Member)
    }
    /// Returns every region with its status, also guests and sealed regions.
    pub fn statuses(&self) -> impl Iterator<Item = (&RegionName, Status)> {
        self.regions.iter().map(|(name, entry)| (name, entry.status))
    }
    /// Returns the regions that have this status.
    pub fn with(&self, wanted: Status) -> impl Iterator<Item = &RegionName> {
        self.statuses().filter(move |(_, status)| *status == wanted).map(|(name, _)| name)
    }
    /// Returns true if the region is a member, parked or sealed.
    pub fn was_admitted(&self, region: &RegionName) -> bool {
        self.status(region).is_some_and(|status| status != Status::Guest)
    }
    /// Returns true if the region was put on standby.
    pub fn is_standby(&self, region: &RegionName) -> bool {
        self.regions.get(region).is_some_and(|entry| entry.is_standby)
    }
    /// Returns true if the region is about to be sealed, and writes only votes.
    pub fn is_leaving(&self, region: &RegionName) -> bool {
        self.last_change_of(region).is_some_and(|last| matches!(last.what, Change::Leave { .. }))
    }
    /// Returns true if the region is a member that accepts appends.
    pub fn is_active(&self, region: &RegionName) -> bool {
        self.has(region) && !self.is_standby(region)
    }
    /// Returns the regions that are not founders, with the addresses that they were invited with.
    pub fn invited(&self) -> impl Iterator<Item = (&RegionName, &[String])> {
        let all = self.regions.iter().map(|(name, entry)| (name, &*entry.gossip));
        all.filter(|(_, gossip)| !gossip.is_empty())
    }
    /// Returns the number of the change by which a region joined, and events that it held before it
    /// wrote any.
    pub(crate) fn joined(&self, region: &RegionName) -> Option<&(u32, Context)> {
        self.regions.get(region)?.joined.as_ref()
    }
    /// Returns the number of the change that sealed a region, and its heir.
    pub(crate) fn sealed(&self, region: &RegionName) -> Option<&(u32, RegionName)> {
        self.regions.get(region)?.sealed.as_ref()
    }
    /// Returns the region that takes over the homes of a sealed region. If the heir was sealed too,
    /// that is the heir's heir.
    pub fn heir(&self, region: &RegionName) -> Option<&RegionName> {
        let (_, heir) = self.sealed(region)?;
        self.heir(heir).or(Some(heir))
    }
    /// Returns a sealed region, and all sealed regions whose homes and rights pass through it to its heir.
    pub fn estate<'a>(&'a self, region: &'a RegionName) -> Vec<&'a RegionName> {
        let names_it =
            |sealed: &&RegionName| self.sealed(sealed).is_some_and(|(_, heir)| heir == region);
        let earlier = self.regions.keys().filter(names_it).flat_map(|sealed| self.estate(sealed));
        earlier.chain([region]).collect()
    }
    /// Returns the number of the change before which events could become final without `own`, one of two
    /// members. `None` if they never could, or if `own` has been the only member since.
    pub(crate) fn needed_since(&self, own: &RegionName) -> Option<u32> {
        let newest = self.decided[..self.resized as usize].last()?;
        let is_admitted_by_own =
            matches!(&newest.what, Change::Admit { life, .. } if life.region != *own);
        (!is_admitted_by_own).then_some(self.resized)
    }
    /// Returns the life that a change has named for a region.
    pub(crate) fn life(&self, region: &RegionName) -> Option<&Origin> {
        match &self.regions.get(region)?.life {
            Life::First(_) => None,
            Life::Named(origin) => Some(origin),
        }
    }
    /// Returns the newest change of a region's status.
    pub fn last_change_of(&self, region: &RegionName) -> Option<&Decided> {
        self.decided.iter().rev().find(|decided| decided.what.region() == region)
    }
    /// Returns the places of events in the global order.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// Returns the number of changes that a region knows if it holds `held`. It counts only changes
    /// that are known here.
    pub fn known_to(&self, held: &Context) -> u32 {
        let known = self.decided.iter().rposition(|decided| decided.is_known_to(held));
        known.map_or(0, |nth| nth as u32 + 1)
    }

    /// Returns true if this region holds all events of absent regions that `held` names.
    pub(crate) fn holds_absent(&self, ours: &Context, held: &Context) -> bool {
        let mut absent = held.iter().filter(|(origin, _)| !self.has_life(origin));
        absent.all(|(origin, seq)| seq <= ours.seq(origin))
    }

    /// Returns the place of the first return that is proposed and not decided. The global order must
    /// stay below it.
    pub(crate) fn open_return(&self) -> Option<Stamp> {
        if planted::is(Bug::OpenReturnPassed) {
            return None;
        }
        let places = self.proposals().filter_map(|(_, what)| match what {
            Change::Admit { at, .. } => *at,
            _ => None,
        });
        places.min()
    }

    /// Returns true if there are votes for the next change.
    pub(crate) fn is_voting(&self) -> bool {
        !self.votes.is_empty()
    }

    /// Returns true if a proposal waits to be decided.
    pub fn is_proposed(&self) -> bool {
        self.proposals().next().is_some()
    }

    /// Returns true if the change can be made now.
    fn allows(&self, change: &Change) -> bool {
        let region = change.region();
        let status = self.status(region);
        match change {
            Change::Park { life, .. } => self.has_life(life) && self.members.len() > 1,
            Change::Admit { life, .. } => {
                matches!(self.status_of(life), Some(Status::Parked | Status::Guest))
            }
            Change::Invite { .. } => !matches!(status, Some(Status::Member | Status::Parked)),
            Change::Seal { heir, .. } => {
                status.is_some_and(|status| status != Status::Sealed)
                    && self.has(heir)
                    && heir != region
            }
            Change::StandBy { .. } | Change::Leave { .. } | Change::Promote { .. } => {
                self.has(region)
            }
            Change::Restore { life } => life.incarnation.is_of_restorer(),
        }
    }

    /// Takes in a vote that is held now.
    pub(crate) fn take(&mut self, dot: &Dot, stamp: Stamp, vote: Vote) {
        if let Vote::Agreed { change, ballot } = &vote
            && let Some(decided) = self.decided.get_mut(*change as usize - 1)
        {
            if decided.alone.is_none() {
                decided.agree(ballot, dot);
            }
            return;
        }
        if vote.change() != self.change() + 1 {
            return;
        }
        self.votes.insert(dot.clone(), (stamp, vote));
        if let Some(decided) = self.outcome() {
            self.votes.clear();
            self.decide(decided);
        }
    }

    /// Returns the next change, if the votes decide it.
    fn outcome(&self) -> Option<Decided> {
        self.votes.iter().find_map(|(by, (stamp, vote))| {
            let mut decided = self.to_decide(by, *stamp, vote)?;
            let ballot = vote.ballot();
            for (dot, (_, vote)) in &self.votes {
                if let Vote::Agreed { ballot, .. } = vote
                    && decided.alone.is_none()
                {
                    decided.agree(ballot, dot);
                }
            }
            let votes = decided.agreed.keys().filter(|(of, _)| of == ballot).count();
            (votes >= decided.needed()).then_some(decided)
        })
    }

    /// Returns what the vote `by` puts up for a decision, with no agreement of others yet.
    fn to_decide(&self, by: &Dot, stamp: Stamp, vote: &Vote) -> Option<Decided> {
        let region = &by.origin.region;
        let mut agreed = BTreeMap::new();
        let (what, voters, alone) = match vote {
            Vote::Proposed { what, .. } => (what, self.members.clone(), None),
            Vote::Alone { ballot, what, why, .. } if self.may_decide_alone(by, what) => {
                agreed.insert((ballot.clone(), region.clone()), by.clone());
                (what, vec![region.clone()], Some(why.clone()))
            }
            _ => return None,
        };
        Some(Decided { what: what.clone(), by: by.clone(), stamp, alone, voters, agreed })
    }

    fn may_decide_alone(&self, by: &Dot, what: &Change) -> bool {
        match what {
            Change::Restore { life } => by.origin == *life && by.seq == Seq(1),
            _ => self.has(&by.origin.region) && self.members.len() == 2,
        }
    }

    /// Makes a change. One that is not allowed any more has a number, but no effect.
    fn decide(&mut self, decided: Decided) {
        if self.allows(&decided.what) {
            self.enact(&decided.what, decided.stamp);
            if self.with(Status::Member).count() != self.members.len() {
                self.resized = self.change() + 1;
            }
            self.members = self.with(Status::Member).cloned().collect();
            self.all = self.members.iter().chain(self.with(Status::Parked)).cloned().collect();
            self.all.sort();
        }
        self.decided.push(decided);
    }

    fn enact(&mut self, what: &Change, stamp: Stamp) {
        let change = self.change() + 1;
        if let Change::Admit { at, after, .. } = what {
            let at = at.unwrap_or(stamp);
            let absent = self.regions.iter().filter(|(_, entry)| match entry.status {
                Status::Parked => true,
                Status::Sealed => !planted::is(Bug::SealedNeverLate),
                Status::Guest | Status::Member => false,
            });
            let late = absent.map(|(_, Entry { life, .. })| {
                let held = after.iter().find(|(origin, _)| life.is(origin));
                Late { life: life.clone(), after: held.map_or(Seq(0), |(_, seq)| seq), at, change }
            });
            self.places.extend(late);
        }
        let was_renewed = self.was_renewed(what.region());
        let entry = self.regions.entry(what.region().clone());
        let entry = entry.or_insert_with(|| Entry::new(what.region(), Status::Guest));
        match what {
            Change::Invite { region, gossip } => {
                if entry.sealed.take().is_some() {
                    let life = std::mem::replace(&mut entry.life, Life::First(region.clone()));
                    self.former.push((region.clone(), life));
                    entry.status = Status::Guest;
                }
                if !gossip.is_empty() {
                    entry.gossip.clone_from(gossip);
                }
            }
            Change::Park { life, .. } => {
                entry.status = Status::Parked;
                entry.life = Life::Named(life.clone());
            }
            Change::Admit { life, after, .. } => {
                if entry.status == Status::Guest {
                    entry.joined = Some((change, after.clone()));
                }
                entry.status = Status::Member;
                entry.life = Life::Named(life.clone());
            }
            Change::Seal { region, .. } if entry.status == Status::Guest && !was_renewed => {
                self.regions.remove(region);
            }
            Change::Seal { heir, .. } => {
                entry.status = Status::Sealed;
                entry.sealed = Some((change, heir.clone()));
            }
            Change::StandBy { .. } | Change::Leave { .. } => entry.is_standby = true,
            Change::Promote { .. } => entry.is_standby = false,
            Change::Restore { life } => self.restore(life, stamp),
        }
    }

    /// Seals all regions, and then gives the name of one to `life`.
    fn restore(&mut self, life: &Origin, stamp: Stamp) {
        let own = &life.region;
        let open = self.statuses().filter(|(_, status)| *status != Status::Sealed);
        let open: Vec<_> = open.map(|(region, _)| region.clone()).collect();
        for region in open {
            self.enact(&Change::Seal { region, heir: own.clone(), why: String::new() }, stamp);
        }
        self.enact(&Change::Invite { region: own.clone(), gossip: Vec::new() }, stamp);
        // This is not an admission: no event can come late, so all keep their places.
        let joined = Some((self.change() + 1, Context::new()));
        let entry =
            Entry { life: Life::Named(life.clone()), joined, ..Entry::new(own, Status::Member) };
        self.regions.insert(own.clone(), entry);
    }
}

#[cfg(test)]
mod tests;

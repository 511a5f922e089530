//! Decisions of one member about its next vote.

use std::collections::{BTreeMap, BTreeSet};

use super::{Ballot, Change, Members, Vote};
use crate::context::Context;
use crate::id::RegionName;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

impl Members {
    /// Returns the votes of members, each with its region.
    fn votes(&self) -> impl Iterator<Item = (&RegionName, &Vote)> {
        let votes = self.votes.iter().map(|(dot, (_, vote))| (&dot.origin.region, vote));
        votes.filter(|(region, _)| self.has(region))
    }

    /// Returns the vote that opens a new ballot for the next change. `None`: `own` is not a member.
    pub fn call(&self, own: &RegionName, wish: Option<Change>) -> Option<Vote> {
        let rounds = self.votes.values().map(|(_, vote)| vote.ballot().round);
        let round = rounds.max().unwrap_or_default().checked_add(1)?;
        let ballot = Ballot { round, region: own.clone() };
        let change = self.change() + 1;
        self.has(own).then_some(Vote::Called { change, ballot, wish })
    }

    /// Returns the stamp of the newest call to seal a region. A member's later call withdraws its earlier ones.
    pub fn called_to_seal(&self, sealed: &RegionName) -> Option<Stamp> {
        let mut last_calls = BTreeMap::new();
        for (dot, (stamp, vote)) in &self.votes {
            if let Vote::Called { wish, .. } = vote
                && self.has_life(&dot.origin)
            {
                let seals = matches!(wish, Some(Change::Seal { region, .. }) if region == sealed);
                last_calls.insert(&dot.origin, seals.then_some(*stamp));
            }
        }
        last_calls.into_values().flatten().max()
    }

    /// Returns the vote by which `own` decides without the only other member. A change that it has
    /// agreed to may be decided there already, so that one comes before the wish.
    pub(crate) fn alone(&self, own: &RegionName, wish: Change, why: String) -> Option<Vote> {
        let last = Ballot { round: u32::MAX, region: own.clone() };
        let bound = self.agreed_by(&BTreeSet::from([own]), &last);
        let what = bound.filter(|_| !planted::is(Bug::AloneForgetsAgreement)).unwrap_or(wish);
        let ballot = Ballot { round: 1, ..last };
        let vote = Vote::Alone { change: self.change() + 1, ballot, what, why };
        (self.has(own) && self.members.len() == 2).then_some(vote)
    }

    /// Returns the vote that the region `own` has to write next, if one is due.
    ///
    /// `held` is what the region holds, or `None` while some member's word does not count. Without it
    /// the region proposes no admission.
    pub fn duty(&self, own: &RegionName, held: Option<&Context>) -> Option<Vote> {
        if !self.has(own) {
            return None;
        }
        let change = self.change() + 1;
        let ours = || self.votes().filter(|(region, _)| *region == own).map(|(_, vote)| vote);
        let is_bound = |vote: &&Vote| matches!(vote, Vote::Promised { .. } | Vote::Agreed { .. });
        let promised = ours().filter(is_bound).map(Vote::ballot).max();
        let called = self.votes().filter(|(_, vote)| matches!(vote, Vote::Called { .. }));
        let called = called.filter(|(_, vote)| !self.abstains(own, vote));
        let newest = called.map(|(_, vote)| vote.ballot()).max();
        if let Some(ballot) = newest.filter(|ballot| Some(*ballot) > promised) {
            return Some(Vote::Promised { change, ballot: ballot.clone() });
        }
        if let Some(vote) = self.proposal(own, promised, held) {
            return Some(vote);
        }
        let agreed = |ballot: &Ballot| {
            ours().any(|vote| matches!(vote, Vote::Agreed { ballot: of, .. } if of == ballot))
        };
        let open = self.votes().filter(|(_, vote)| matches!(vote, Vote::Proposed { .. }));
        let open =
            open.filter(|(_, vote)| !self.abstains(own, vote)).map(|(_, vote)| vote.ballot());
        let ballot = open.filter(|of| Some(*of) >= promised && !agreed(of)).max()?.clone();
        Some(Vote::Agreed { change, ballot })
    }

    /// Returns true if `own` leaves it to the others to seal it. They might decide before its votes arrive,
    /// and its readers would have seen events that are lost. It helps if a second round is needed.
    fn abstains(&self, own: &RegionName, vote: &Vote) -> bool {
        let (Vote::Called { wish: Some(what), .. } | Vote::Proposed { what, .. }) = vote else {
            return false;
        };
        matches!(what, Change::Seal { region, .. } if region == own)
            && self.members.len() > 2
            && vote.ballot().round == 1
    }

    /// Returns the proposal for the region's own ballot, once a majority has promised it.
    fn proposal(
        &self,
        own: &RegionName,
        promised: Option<&Ballot>,
        held: Option<&Context>,
    ) -> Option<Vote> {
        let ours = self.votes().filter(|(region, _)| *region == own).map(|(_, vote)| vote);
        let called = ours.filter_map(|vote| match vote {
            Vote::Called { ballot, wish, .. } => Some((ballot, wish)),
            _ => None,
        });
        let (ballot, wish) = called.max_by_key(|(ballot, _)| *ballot)?;
        let proposed = |(region, vote): (&RegionName, &Vote)| {
            region == own && matches!(vote, Vote::Proposed { ballot: of, .. } if of == ballot)
        };
        if Some(ballot) < promised || self.votes().any(proposed) {
            return None;
        }
        let promise = Vote::Promised { change: self.change() + 1, ballot: ballot.clone() };
        let by: BTreeSet<&RegionName> =
            self.votes().filter(|(_, vote)| **vote == promise).map(|(region, _)| region).collect();
        if by.len() < self.majority() {
            return None;
        }
        let bound = self.agreed_by(&by, ballot);
        let wanted = || self.wanted(wish.as_ref()?, held).filter(|what| self.allows(what));
        let what = bound.or_else(wanted).or_else(|| self.begun())?;
        Some(Vote::Proposed { change: self.change() + 1, ballot: ballot.clone(), what })
    }

    /// Returns the change that those regions have agreed to in their latest ballot before `below`.
    fn agreed_by(&self, by: &BTreeSet<&RegionName>, below: &Ballot) -> Option<Change> {
        let agreed = self.votes().filter(|(region, _)| by.contains(region));
        let agreed = agreed.filter(|(_, vote)| matches!(vote, Vote::Agreed { .. }));
        let ballots = agreed.map(|(_, vote)| vote.ballot()).filter(|ballot| *ballot < below);
        let latest = ballots.max()?;
        self.proposals().find(|(ballot, _)| *ballot == latest).map(|(_, what)| what.clone())
    }

    fn wanted(&self, wish: &Change, held: Option<&Context>) -> Option<Change> {
        let Change::Admit { life, .. } = wish else { return Some(wish.clone()) };
        Some(Change::Admit { life: life.clone(), at: None, after: held?.clone() })
    }

    /// Returns a change that a region has proposed before.
    fn begun(&self) -> Option<Change> {
        self.proposals().next().map(|(_, what)| what.clone())
    }

    pub(super) fn proposals(&self) -> impl Iterator<Item = (&Ballot, &Change)> {
        self.votes.values().filter_map(|(_, vote)| match vote {
            Vote::Proposed { ballot, what, .. } => Some((ballot, what)),
            _ => None,
        })
    }
}

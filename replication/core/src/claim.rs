//! Claims: the way in which a consumer group or a transactional id gets exactly one first owner.
//!
//! A region that wants to create one writes a claim, and waits until a majority of the members holds it. It then
//! catches up with all that they held. Two majorities overlap, so of two regions at least one sees the other's claim.
//! The later claim goes first, but only once the earlier claimant is known to have seen it, and so to have given way.
//!
//! Source: docs/adr/0048-one-owner.md.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::digest::Digest;
use crate::event::Event;
use crate::id::RegionName;
use crate::planted::{self, Bug};
use crate::region::Region;
use crate::stamp::Stamp;

/// Beginning of the names of the streams with claims.
pub const PREFIX: &str = "$owner.claim-";
/// Type of the event with which a region claims a name.
pub const CLAIMED: &str = "Claimed";

/// Thing that needs one owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owned {
    /// Name of its system stream.
    pub stream: String,
    /// Number that tells it from earlier things of that name.
    pub life: u32,
}

impl Owned {
    /// Returns the stream with the claims of one region.
    pub fn claims_of(&self, region: &RegionName) -> String {
        format!("{PREFIX}{}/{region}", self.stream.trim_start_matches('$'))
    }
    /// Returns the event by which a region claims it.
    pub fn claim(&self, region: &RegionName) -> Event {
        Event::bare(self.claims_of(region), CLAIMED, self.life.to_string().into())
    }
    /// Returns true if the payload of a claim is about this life.
    pub fn is_claimed_in(&self, payload: &[u8]) -> bool {
        payload == self.life.to_string().as_bytes()
    }
}

/// Stamp of the last claim of each region that has one.
pub type Claims = BTreeMap<RegionName, Stamp>;

/// Next thing that a region must do to become the owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Write a claim. If another region is named, its claim goes first so far, and should get time to succeed.
    Claim(Option<RegionName>),
    /// Wait for these regions, or for enough of them.
    Wait(Vec<RegionName>),
    /// Create the thing, in an append that fails if a claim or a vote about the members has come since.
    Create,
}

/// Attempt of a region to become the owner.
#[derive(Debug, Default)]
pub struct Candidate {
    /// Stamp of the own claim, and a cut that holds it.
    claim: Option<(Stamp, Context)>,
    /// First frontier of each region that held this cut.
    witnessed: BTreeMap<RegionName, Context>,
}

impl Candidate {
    /// Decides from the applied state, which holds `claims` but not the thing itself, and from the others' digests.
    pub fn step(&mut self, region: &Region, claims: &Claims, heard: &[Digest]) -> Step {
        let members = region.membership();
        let others = |name: &&RegionName| region.origin().is_none_or(|own| own.region != **name);
        let Some(own) = region.origin().map(|own| &own.region).filter(|_| region.is_member())
        else {
            return Step::Wait(members.names().iter().filter(others).cloned().collect());
        };
        if !region.writers().any(|name| others(&name)) || planted::is(Bug::OwnerWithoutMajority) {
            return Step::Create;
        }
        let open = || claims.iter().filter(|(name, _)| !region.is_settled(name));
        let stamp = match open().max_by_key(|(name, stamp)| (**stamp, *name)) {
            Some((first, stamp)) if first == own => *stamp,
            first => return Step::Claim(first.map(|(name, _)| name.clone())),
        };
        if self.claim.as_ref().is_none_or(|(known, _)| *known != stamp) {
            *self = Self { claim: Some((stamp, region.frontier().clone())), ..Self::default() };
        }
        let holds = |word: &&Digest| {
            members.is_present(&word.origin)
                && self.claim.as_ref().is_some_and(|(_, cut)| word.frontier.covers(cut))
        };
        for word in heard.iter().filter(holds) {
            self.witnessed
                .entry(word.origin.region.clone())
                .or_insert_with(|| word.frontier.clone());
        }
        let is_missing = |name: &&RegionName| {
            *name != own
                && self.witnessed.get(*name).is_none_or(|held| !region.frontier().covers(held))
        };
        let mut missing = Vec::from_iter(members.names().iter().filter(is_missing).cloned());
        if 2 * missing.len() < members.names().len() {
            let rivals = open().filter(|_| !planted::is(Bug::OwnerIgnoresRival));
            missing = rivals.map(|(name, _)| name).filter(is_missing).cloned().collect();
        }
        if missing.is_empty() { Step::Create } else { Step::Wait(missing) }
    }
}

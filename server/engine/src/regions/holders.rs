//! Payloads that a change of the regions would lose, or waits for.

use std::collections::BTreeSet;

use anabranch_core::atlas::members::Status;
use anabranch_core::region::Region;
use anabranch_core::{Context, RegionName};

use super::{ChangeError, Links, Procedure, Terms, listed};

/// Returns the categories that a residency rule, past or present, has left to this region alone.
/// A guest does not count as another holder, because it may not have caught up.
pub fn held_alone<'a>(state: &'a Region, region: &RegionName) -> BTreeSet<&'a str> {
    let remains = |other: RegionName| {
        other != *region
            && matches!(state.membership().status(&other), Some(Status::Member | Status::Parked))
    };
    let rules = state.residency().ever();
    rules
        .filter(|(_, holders)| holders.contains(region) && !holders.regions().any(remains))
        .map(|(category, _)| category)
        .collect()
}

impl Procedure<'_> {
    /// Refuses to give up the last holder of some payloads, unless the operator accepts that.
    pub(super) fn check_holders(&self, state: &Region, terms: &Terms) -> Result<(), ChangeError> {
        let categories = Vec::from_iter(held_alone(state, self.region));
        if terms.lose_payloads || categories.is_empty() {
            return Ok(());
        }
        Err(ChangeError::LastHolder {
            region: self.region.clone(),
            categories: categories.join(", "),
        })
    }

    /// Returns the other members that answer, share a rule with the region, and lack events of it that `held` has.
    pub(super) fn holders_behind<'a>(
        &self,
        state: &'a Region,
        links: &Links,
        held: &Context,
    ) -> Vec<&'a RegionName> {
        let shares = |other: &RegionName| {
            let mut rules = state.residency().ever();
            rules.any(|(_, holders)| holders.contains(self.region) && holders.contains(other))
        };
        let lacks = |other: &RegionName| {
            let word = links.to_member(state, other).and_then(|link| link.digest.as_ref());
            word.is_some_and(|word| {
                held.beyond(&word.frontier).iter().any(|(life, _)| life.region == *self.region)
            })
        };
        let others = state.members().iter().filter(|it| ![self.own, self.region].contains(it));
        others.filter(|other| shares(other) && links.hears(state, other) && lacks(other)).collect()
    }

    /// Names the members that may wait for payloads of the silent region, and the remedy.
    pub(super) fn awaited_payloads(&self, state: &Region, links: &Links) -> Option<String> {
        let region = self.region;
        let behind = self.holders_behind(state, links, state.frontier());
        (!behind.is_empty() && !links.is_alive(state, region)).then(|| {
            format!(
                "{} may wait for payloads that only {region} has; `anabranch residency waive {region}` there \
                 gives them up (docs/runbooks/payloads-missing.md)",
                listed(behind)
            )
        })
    }
}

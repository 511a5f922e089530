//! Payloads that a change of the regions would lose, or waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::members::Status;
use anabranch_core::event::Holders;
use anabranch_core::region::Region;
use anabranch_core::{Context, RegionName, prepared};
use anabranch_log::store::StoreError;
use anabranch_shard::{Incomplete, ShardState, find_in_open_copies, named_categories, was_holder};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{ASK_EVERY, ChangeError, Links, Procedure, Terms, listed};

/// Time that the other holders have to say what they lack.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);

/// Returns true if a region counts as a holder. A guest does not, because it may not have caught up.
fn counts(state: &Region, region: &RegionName) -> bool {
    matches!(state.membership().status(region), Some(Status::Member | Status::Parked))
}

/// Describes what these holders lack, unless one of them has all payloads that name them.
fn doubt(
    holders: &Holders,
    answers: &BTreeMap<RegionName, anyhow::Result<Incomplete>>,
) -> Option<String> {
    let answers = answers.iter().filter(|(name, _)| holders.contains(name));
    let problems = answers.map(|(name, answer)| match answer {
        Ok(incomplete) => {
            let lacking = Vec::from_iter(incomplete.iter().filter(|(_, of)| of == holders));
            (!lacking.is_empty())
                .then(|| format!("{name} lacks payloads of {}", named_categories(lacking)))
        }
        Err(error) => Some(format!("{name} does not say which it has ({error})")),
    });
    Some(problems.collect::<Option<Vec<_>>>()?.join(", and "))
}

/// Returns the categories that a residency rule, past or present, has left to this region alone.
pub fn held_alone<'a>(state: &'a Region, region: &RegionName) -> BTreeSet<&'a str> {
    let remains = |other: RegionName| other != *region && counts(state, &other);
    let rules = state.residency().ever();
    rules
        .filter(|(_, holders)| holders.contains(region) && !holders.regions().any(remains))
        .map(|(category, _)| category)
        .collect()
}

/// Returns the refusal for an open prepare that `region` decides, and whose events or homes this region may not have.
fn uncommittable(
    state: &ShardState,
    region: &RegionName,
) -> Result<Option<ChangeError>, StoreError> {
    let estate: Vec<_> =
        state.region(|state| state.membership().estate(region).into_iter().cloned().collect());
    find_in_open_copies(state, |copy, streams| {
        let (name, _) =
            prepared::parts(&copy.stream).filter(|(_, writer)| estate.contains(writer))?;
        let of_home =
            |state: &Region| streams.iter().find_map(|one| state.home_needs(one)).cloned();
        let holders = copy.withheld().or_else(|| state.region(of_home))?.to_string();
        Some(ChangeError::Uncommittable { transaction: name.to_owned(), holders })
    })
}

impl Procedure<'_> {
    /// Refuses to inherit a prepare that this region could not commit. Looks at all shards, so that they get the same heir.
    pub(super) async fn check_prepares(&self, terms: &Terms) -> Result<(), ChangeError> {
        if terms.lose_payloads || !self.look(|state, _| was_holder(state, self.region)) {
            return Ok(());
        }
        for state in self.shard.state().siblings().states() {
            let region = self.region.clone();
            let found = blocking(move || uncommittable(&state, &region)).await;
            let found = found.map_err(|error| ChangeError::Unfinished {
                waited: self.waited(),
                problem: format!("the open transactions cannot be read: {error}"),
            })?;
            found.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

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

    /// Also refuses if the other holders went on without payloads, or do not answer. Call it before the ballot: a ballot
    /// itself makes them give up the payloads that they wait for.
    pub(super) async fn check_copies(&self, terms: &Terms) -> Result<(), ChangeError> {
        let region = self.region;
        let rules: BTreeSet<Holders> = self.look(|state, _| {
            self.check_holders(state, terms)?;
            let all = state.residency().ever().map(|(_, holders)| holders);
            Ok::<_, ChangeError>(all.filter(|holders| holders.contains(region)).cloned().collect())
        })?;
        if terms.lose_payloads || rules.is_empty() {
            return Ok(());
        }
        let mut others: BTreeSet<_> = rules.iter().flat_map(Holders::regions).collect();
        self.look(|state, _| others.retain(|other| other != region && counts(state, other)));
        let until = self.deadline.min(Instant::now() + ANSWERS_WITHIN);
        loop {
            let asking = others.iter().map(|other| self.shard.ask_incomplete(self.gossip, other));
            let answers = join_all(Vec::from_iter(asking)).await;
            let answers: BTreeMap<_, _> = others.iter().cloned().zip(answers).collect();
            // The copies of a transaction may have holders that no rule names.
            let problem = rules
                .iter()
                .chain(answers.values().flatten().flatten().map(|(_, holders)| holders))
                .filter(|holders| holders.contains(region))
                .find_map(|holders| doubt(holders, &answers));
            let Some(problem) = problem else { return Ok(()) };
            if answers.values().all(Result::is_ok) || Instant::now() + ASK_EVERY >= until {
                return Err(ChangeError::LastCopies { region: region.clone(), problem });
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Returns the other members that answer, share a rule with the region, and lack events of it that `held` has.
    pub(super) fn holders_behind<'a>(
        &self,
        state: &'a Region,
        links: &Links,
        held: &Context,
    ) -> Vec<&'a RegionName> {
        let behind = self.members_behind(state, links, held).into_iter();
        behind.filter(|other| self.shares_rule(state, other)).collect()
    }

    /// Returns true if a residency rule, past or present, names both the region and `other`.
    pub(super) fn shares_rule(&self, state: &Region, other: &RegionName) -> bool {
        let mut rules = state.residency().ever();
        rules.any(|(_, holders)| holders.contains(self.region) && holders.contains(other))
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

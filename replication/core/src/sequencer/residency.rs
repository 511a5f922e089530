//! Data residency: the holders of new events, and the appends that a rule forbids.

use super::admit::Predicted;
use super::{Sequencer, Submission};
use crate::aggregate::{Action, Operation, Operations};
use crate::class::Change;
use crate::conflict::{RESOLVED, Resolution};
use crate::event::{Event, Holders, SaltSeed};
use crate::id::{RegionName, ShardId};
use crate::kafka::STAGED_STREAM;
use crate::kafka::kind::adds_partition;
use crate::planted::{self, Bug};
use crate::prepared::{self, COMMITTED, STAGED_PREFIX, is_copy};
use crate::refusal::{Invalid, Refusal, Withheld, listed};
use crate::region::Region;
use crate::residency::{PREFIX, RULES_MAX, Rule, Rules};
use crate::retention::is_marker;
use crate::rights;

impl Submission {
    /// Returns true if it sets or removes a residency rule.
    pub fn changes_residency(&self) -> bool {
        matches!(&*self.request.events, [event] if event.stream.starts_with(PREFIX))
    }

    /// Returns true if it writes the events of a transaction, which were accepted when they were prepared or staged.
    pub fn is_commit(&self) -> bool {
        let commits =
            |last: &Event| last.kind == COMMITTED && last.stream.starts_with(prepared::PREFIX);
        self.request.events.last().is_some_and(commits)
            || self.expectations.iter().any(|on| on.stream.starts_with(STAGED_PREFIX))
    }

    /// Returns each stream under a rule whose payloads it contains, with the holders.
    pub fn ruled<'a>(&'a self, rules: &'a Rules) -> impl Iterator<Item = (&'a str, &'a Holders)> {
        let events = self.request.events.iter().take_while(|_| !rules.is_empty());
        events.flat_map(|event| self.ruled_in(event, rules))
    }

    /// Does the same for one of its events. A copy contains the payloads of other streams.
    fn ruled_in<'a>(
        &'a self,
        event: &'a Event,
        rules: &'a Rules,
    ) -> impl Iterator<Item = (&'a str, &'a Holders)> {
        let (one, several) = if event.stream.starts_with(STAGED_PREFIX) {
            (event.metadata.get(STAGED_STREAM).map(String::as_str), &[][..])
        } else if let Some(stream) = event.scheduled_stream() {
            (Some(stream), &[][..])
        } else if is_copy(&event.stream, &event.kind) && !planted::is(Bug::CopyNotLabelled) {
            (None, &self.expectations[..])
        } else {
            ((!is_bookkeeping(event)).then_some(&*event.stream), &[][..])
        };
        let streams = one.into_iter().chain(several.iter().map(|on| &*on.stream));
        streams.filter_map(|stream| Some((stream, rules.holders(stream)?)))
    }
}

/// Returns true if every region must read events of this type, so that they cannot be resident.
fn is_read_everywhere(Event { stream, kind, .. }: &Event) -> bool {
    is_marker(kind)
        || [rights::EVENT_TYPE, RESOLVED].contains(&&**kind)
        || adds_partition(stream, kind)
}

/// Returns true if every region must read the event, and its payload has no data of the application.
fn is_bookkeeping(event: &Event) -> bool {
    let is_whole = |json: String| json.as_bytes() == &event.payload[..];
    // Rights from before the rule must move, or their region could never leave.
    let moves =
        |one: &Operation| matches!(one.action, Action::Pass { .. } | Action::Inherit { .. });
    match &*event.kind {
        RESOLVED => {
            Resolution::from_json(&event.payload).is_ok_and(|read| is_whole(read.to_json()))
        }
        rights::EVENT_TYPE => {
            Operations::of_rights(&event.payload, event.metadata.contains_key(rights::MARK))
                .is_ok_and(|read| read.operations.iter().all(moves) && is_whole(read.to_json()))
        }
        _ => event.payload.is_empty() && is_read_everywhere(event),
    }
}

fn not_now(field: &str, problem: String) -> Refusal {
    Refusal::NotNow(Invalid::new(field, problem, 0, 0))
}

impl Sequencer {
    /// Returns true if there ever was a residency rule, or one is on its way.
    pub fn has_residency(&self, region: &Region) -> bool {
        !self.rules(region).is_empty()
    }

    /// Returns true after [`set_salt_seed`](Self::set_salt_seed). Until then, resident events are refused.
    pub fn has_salt_seed(&self) -> bool {
        self.salt_seed.is_some()
    }

    /// Sets the secret random bytes from which the salts of resident events follow.
    pub fn set_salt_seed(&mut self, seed: SaltSeed) {
        self.salt_seed = Some(seed);
    }

    /// Returns the rules after all commands on their way.
    fn rules<'a>(&'a self, region: &'a Region) -> &'a Rules {
        match &self.overlay.residency {
            Some((rules, _)) if !planted::is(Bug::RuleOnItsWayMissed) => rules,
            _ => region.residency(),
        }
    }

    /// Returns the index and the holders of each event that becomes resident.
    pub(super) fn residents(
        &self,
        region: &Region,
        submission: &Submission,
    ) -> Result<Vec<(u64, Holders)>, Refusal> {
        let rules = self.rules(region);
        let mut residents = Vec::new();
        if rules.is_empty() {
            return Ok(residents);
        }
        let may_keep = submission.is_commit() || planted::is(Bug::ExcludedRegionAppends);
        for (nth, event) in (0..).zip(&submission.request.events) {
            let earlier = submission.earlier_holders.get(&nth).map(|has| (&*event.stream, has));
            let mut ruled = submission.ruled_in(event, rules).chain(earlier);
            let Some((stream, first)) = ruled.next() else { continue };
            if is_read_everywhere(event) {
                let what = match &*event.kind {
                    rights::EVENT_TYPE => "the changes of a bounded counter".to_owned(),
                    kind => format!("the payload of {kind}"),
                };
                let problem = format!(
                    "{stream:.80} has a residency rule, but {what} would go to every region"
                );
                return Err(not_now("events", problem));
            }
            let common = ruled.try_fold(first.clone(), |all, (_, next)| all.intersection(next));
            let is_kept = may_keep && !is_copy(&event.stream, &event.kind);
            let common = common.or_else(|| is_kept.then(|| self.own.region.clone().into()));
            let mut holders = common.ok_or_else(|| {
                not_now("events", "have residency rules without a common holder".to_owned())
            })?;
            if !holders.contains(&self.own.region) {
                // A commit cannot be refused, and this region has had its payloads since before the rule.
                let kept = is_kept.then(|| with(&holders, &self.own.region));
                holders = kept.ok_or(Withheld { stream: stream.to_owned(), holders })?;
            }
            residents.push((nth, holders));
        }
        if self.salt_seed.is_none() && !residents.is_empty() {
            return Err(Refusal::no_leader("the leader has no seed for salts yet"));
        }
        Ok(residents)
    }

    /// Checks an event in a stream of rules.
    pub(super) fn check_rule(
        &self,
        region: &Region,
        submission: &Submission,
    ) -> Result<(), Refusal> {
        let [Event { stream, kind, payload, .. }] = &*submission.request.events else {
            let problem = "change a residency rule; send that event alone";
            return Err(Invalid::new("events", problem, 0, 0).into());
        };
        let Rule { category, holders } = Rule::read(stream, kind, payload)?;
        // The other shards take whatever the first one has accepted.
        let Some(holders) = holders.filter(|_| self.own.shard == ShardId(0)) else { return Ok(()) };
        if let Some(name) =
            holders.regions().find(|name| region.membership().status(name).is_none())
        {
            let known = listed(region.regions());
            return Err(not_now("regions", format!("{name} is not a region; there are {known}")));
        }
        if self.rules(region).iter().filter(|(name, _)| *name != category).count() >= RULES_MAX {
            let problem = format!("at most {RULES_MAX} rules are allowed; use a pattern instead");
            return Err(not_now("category", problem));
        }
        Ok(())
    }

    /// Refuses a home in an excluded region. A region that is sealed or on standby must lose its homes in any case.
    pub(super) fn excluded_home(&self, region: &Region, change: &Change) -> Option<Refusal> {
        let is_chosen = match change {
            Change::Released { from: Some(_), .. } => false,
            Change::Released { stream: Some(_), .. } => true,
            _ => self.own.shard == ShardId(0),
        };
        let next = change.next().filter(|_| is_chosen && region.inactive().is_none())?;
        let homes = Predicted { overlay: &self.overlay, region };
        let (name, holders) = self.rules(region).against_home(&homes, change.category(), next)?;
        let problem =
            format!("{next} may not hold the payloads of {name}; its holders are {holders}");
        Some(not_now("home", problem))
    }
}

/// Returns the holders with one more region, or only that region if a label has no room for all.
fn with(holders: &Holders, region: &RegionName) -> Holders {
    let all = holders.regions().chain([region.clone()]);
    Holders::new(all).unwrap_or_else(|_| region.clone().into())
}

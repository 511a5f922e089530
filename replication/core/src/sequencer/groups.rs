//! Rules for the records of consumer groups: one region writes them, and it settles each attempt once.

use std::collections::BTreeSet;
use std::time::Duration;

use super::admit::no_member;
use super::overlay::{OnItsWay, Overlay};
use super::{Sequencer, Submission};
use crate::class::Home;
use crate::context::Context;
use crate::event::Event;
use crate::groups::{self, Attempts, Change, GROUPS_MAX, Group, Outcome, Receipt, Record, Why};
use crate::id::{Dot, RegionName};
use crate::planted::{self, Bug};
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;

/// Time after which a change of a group is likely to be applied.
const RETRY_AFTER: Duration = Duration::from_millis(10);

impl Overlay {
    /// Records which events a record on its way settles, or that it changes its group.
    pub(super) fn note_record(&mut self, name: &str, record: Record, way: &mut OnItsWay) {
        let Record::Settled(settled) = record else {
            way.groups.push(name.into());
            self.changing.insert(name.into(), ((), way.ticket));
            return;
        };
        let attempts = Attempts::of(&settled);
        way.attempts.add(&attempts);
        if !planted::is(Bug::SettledOnItsWayMissed) {
            self.settling.add(&attempts);
        }
    }
}

impl Sequencer {
    /// Checks the record of a group in a submission, if it has one.
    pub(super) fn check_record(
        &self,
        region: &Region,
        submission: &Submission,
    ) -> Result<(), Refusal> {
        let mut records = submission
            .request
            .events
            .iter()
            .filter_map(|event| Some((groups::name_in(&event.stream)?, event)));
        let Some((name, event)) = records.next() else { return Ok(()) };
        let invalid = |problem: String| Refusal::from(Invalid::new("events", problem, 0, 0));
        if records.next().is_some() || !groups::is_name(name) {
            return Err(invalid(
                "may have only one record of a group, with a valid name".to_owned(),
            ));
        }
        let record = Record::read(&event.kind, &event.payload);
        let record = record
            .map_err(|error| invalid(format!("has a bad record of group {name}: {error}")))?;
        if self.overlay.changing.contains_key(name) && !planted::is(Bug::SettlesDuringHandOver) {
            return Err(Refusal::too_many(format!("changes of group {name}"), RETRY_AFTER));
        }
        let has_output = submission.request.events.len() > 1;
        Check { sequencer: self, region, name, event, has_output }.record(&record)?;
        self.check_all_here(region, submission, &event.stream)
    }

    /// Refuses streams with another home, in a submission whose `record` only this region may write.
    pub(super) fn check_all_here(
        &self,
        region: &Region,
        submission: &Submission,
        record: &str,
    ) -> Result<(), Refusal> {
        let Some(Refusal::NotHome { stream, home }) = self.elsewhere(region, submission) else {
            return Ok(());
        };
        let here = &self.own.region;
        let there = home.region;
        let is_regional =
            |name| region.groups().named(name).is_ok_and(|group| group.settings().is_regional);
        let advice = match groups::name_in(record) {
            Some(name) if is_regional(name) => format!(
                "the regional group {name} acknowledges this event in {here}; use a group with the home {there}"
            ),
            Some(name) => format!(
                "group {name} in {here}; move the group with `anabranch groups move {name} {there}`"
            ),
            None => format!(
                "{here} decides the transaction; move the stream with `anabranch homes move`"
            ),
        };
        let problem = format!("{stream:.80} is homed in {there}, but {advice}");
        Err(Invalid::new("events.stream", problem, 0, 0).into())
    }
}

/// Check of one record.
struct Check<'a> {
    sequencer: &'a Sequencer,
    region: &'a Region,
    name: &'a str,
    event: &'a Event,
    /// True if other events are appended with it.
    has_output: bool,
}

impl Check<'_> {
    fn record(&self, record: &Record) -> Result<(), Refusal> {
        let groups = self.region.groups();
        let group = groups.named(self.name);
        match record {
            Record::Settled(settled) => self.settled(group?, settled),
            Record::Changed { start, change } => {
                let group = group?;
                self.is_current(*start == group.start())?;
                self.change(group, change)
            }
            Record::Deleted { number } => {
                self.is_current(*number == groups.next_number(self.name))?;
                let group = group?;
                self.is_here(group.home())?;
                self.keeps_parked(group, None)
            }
            Record::Started { number, home, after, .. } => {
                self.is_current(
                    *number == groups.next_number(self.name)
                        && self.region.frontier().covers(after),
                )?;
                self.is_active(home)?;
                match &group {
                    Ok(group) => self.is_current(group.home().region == *home)?,
                    Err(_) if groups.iter().len() < GROUPS_MAX => {}
                    Err(_) => {
                        let problem = format!("cannot be created: there are {GROUPS_MAX} groups");
                        let most = GROUPS_MAX as u64;
                        return Err(Refusal::NotNow(Invalid::new(
                            "group",
                            problem,
                            most,
                            most + 1,
                        )));
                    }
                }
                self.is_here(&Home { region: home.clone(), epoch: 1 })?;
                group.map_or(Ok(()), |group| self.keeps_parked(group, Some(after)))
            }
        }
    }

    fn keeps_parked(&self, group: &Group, after: Option<&Context>) -> Result<(), Refusal> {
        let keeps = self.event.metadata.contains_key(groups::KEEPS_PARKED);
        if keeps { group.check_parked(after, "drop_parked") } else { Ok(()) }
    }

    fn change(&self, group: &Group, change: &Change) -> Result<(), Refusal> {
        match change {
            Change::Update(_) | Change::Gap { .. } | Change::AcceptGap
                if !self.region.has_safe_defaults() =>
            {
                let problem = "can be changed only after `anabranch upgrade finalize`";
                Err(Refusal::NotNow(Invalid::new("group", problem, 0, 0)))
            }
            Change::Update(update) => {
                self.is_here(group.home())?;
                let (old, new) = (group.settings(), &update.settings);
                if !old.keeps_order() || !new.keeps_order() || old.is_regional != new.is_regional {
                    let problem = "cannot change its protocol, or whether it is regional";
                    return Err(Invalid::new("group", problem, 0, 0).into());
                }
                let next = group.update_to(new.clone(), update.again_after.clone());
                let is_held = update.again_after.iter().all(|it| self.region.frontier().covers(it));
                self.is_current(is_held && next.as_ref() == Some(update))
            }
            Change::Gap { .. } if group.settings().is_regional => Ok(()),
            Change::Gap { .. } | Change::AcceptGap => self.is_here(group.home()),
            Change::HandOver { home, is_forced } => {
                self.is_current(group.home().epoch.checked_add(1) == Some(home.epoch))?;
                self.is_active(&home.region)?;
                self.is_here(if *is_forced { home } else { group.home() })
            }
            Change::Replay(which) | Change::Drop(which) => {
                self.is_here(group.home())?;
                let parked: BTreeSet<_> = group.parked().map(|(dot, _)| dot).collect();
                let other = which.iter().find(|dot| !parked.contains(dot));
                other.map_or(Ok(()), |dot| Err(Why::NotParked.of(self.name, Some(dot)).into()))
            }
        }
    }

    fn settled(&self, group: &Group, settled: &[(Receipt, Outcome)]) -> Result<(), Refusal> {
        let members = self.region.membership();
        let Some((first, _)) = settled.first() else { return Ok(()) };
        let region = group.decider(&first.dot.origin.region, members);
        if !planted::is(Bug::AnyRegionSettles) {
            self.is_here(&Home { region: region.clone(), epoch: group.home().epoch })?;
        }
        let refuse = |why: Why, one: &Receipt| Refusal::from(why.of(self.name, Some(&one.dot)));
        for run in settled.chunk_by(|(one, _), (next, _)| one.dot.origin == next.dot.origin) {
            let origin = &run[0].0.dot.origin;
            let is_own = group.decider(&origin.region, members) == region;
            let held = self.region.frontier().seq(origin);
            for (receipt, _) in run {
                group.check(receipt).map_err(|why| refuse(why, receipt))?;
                if !is_own || receipt.dot.seq > held {
                    return Err(refuse(Why::NotOwner, receipt));
                }
                if self.has_output && self.is_twin_settled(group, receipt) {
                    return Err(refuse(Why::Settled, receipt));
                }
            }
        }
        let repeated = self.sequencer.overlay.settling.first_repeated(settled);
        repeated.map_or(Ok(()), |receipt| Err(refuse(Why::Settled, receipt)))
    }

    /// Two homes hold the copies of a retry in different orders, so both copies can be out after a hand-over.
    fn is_twin_settled(&self, group: &Group, receipt: &Receipt) -> bool {
        let twins = self.region.twins();
        let due = group.due_twins(twins, receipt);
        group.has_passed_twin(twins, &receipt.dot)
            || (!due.is_empty() && self.sequencer.overlay.settling.first_repeated(&due).is_some())
    }

    fn is_here(&self, home: &Home) -> Result<(), Refusal> {
        if home.region == self.sequencer.own.region {
            return Ok(());
        }
        Err(Refusal::NotHome { stream: self.event.stream.clone(), home: home.clone() })
    }

    fn is_active(&self, home: &RegionName) -> Result<(), Refusal> {
        no_member(self.region, home).map_or(Ok(()), Err)
    }

    fn is_current(&self, is_current: bool) -> Result<(), Refusal> {
        if is_current { Ok(()) } else { Err(Why::Outdated.of(self.name, None).into()) }
    }
}

impl Group {
    /// Checks that no parked event is lost if the group begins anew after these events. `None` stands for its deletion.
    ///
    /// # Errors
    /// The refusal, which names the request's `flag` that accepts the loss.
    pub fn check_parked(&self, after: Option<&Context>, flag: &str) -> Result<(), Refusal> {
        let is_lost =
            |dot: &&Dot| self.has_passed(dot) && after.is_none_or(|it| it.covers_dot(dot));
        let lost = self.failures().map(|(dot, _)| dot).filter(is_lost).count() as u64;
        if lost == 0 {
            return Ok(());
        }
        let problem = format!(
            "is not set, and {lost} parked events of the group would never be handled; handle them with \
             `anabranch groups replay`, or accept the loss with --{}",
            flag.replace('_', "-")
        );
        Err(Refusal::NotNow(Invalid::new(flag, problem, 0, lost)))
    }
}

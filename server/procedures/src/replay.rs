//! The replay of a lost tail: appends that this installation has acknowledged, and no longer holds.
//!
//! They come from a removed region, from the other branch of a fork, or from a file. Each one is appended again whole,
//! with the records that give it its meaning, or it is left out whole with a [`Reason`]. [`kinds`] says what happens to
//! each kind of record.
//!
//! A replay stores no progress. Each copy has the id of its lost event, so a second run finds what the first has done.
//!
//! Source: docs/adr/0056-one-replay.md.

pub mod access;
mod appends;
mod copies;
mod decide;
mod forks;
mod groups;
mod kinds;
mod known;
mod outcome;
mod timers;

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{AppendError, Client, Dot, Event, GroupRefusal, Refusal};
use anabranch_core::timer;
use anabranch_server::gateway::topics::recovery::LostCommits;
use anyhow::{Context as _, Result};

use self::copies::Lost;
use self::decide::{Decision, Part};
use self::groups::Groups;
use self::kinds::Kind;
use self::known::Known;
use self::timers::Timers;
use crate::holds;
use crate::residency::Rules;

pub(crate) use self::appends::{Appends, LostAppend};
pub(crate) use self::forks::{Mark, Tail, fork_point, marks_in};
pub use self::outcome::{Listed, Outcome, Reason, Summary};

/// Number of attempts to append to a stream that others write too, if the append depends on its end.
const ATTEMPTS: usize = 100;

/// A lost event that found no place, because its stream has grown before each attempt.
#[derive(Debug, thiserror::Error)]
#[error(
    "{stream} is written all the time, so {dot} cannot be placed; pause its writers, and run this again in its home"
)]
pub struct Crowded {
    pub stream: String,
    pub dot: Dot,
}

/// Choices for a replay.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Name of the hold on timers, which ends with the replay.
    pub hold: String,
    pub is_dry: bool,
    pub repeats_deletions: bool,
}

/// A replay under way.
pub(crate) struct Replay<'a> {
    member: &'a Client,
    /// Region of the member.
    region: String,
    settings: Settings,
    tail: Tail,
    rules: Rules,
    commits: LostCommits,
    known: Known,
    timers: Timers,
    groups: Groups,
    /// Streams of two-phase appends whose last prepare is lost.
    prepared: BTreeSet<String>,
    /// First event of each stream that was left out.
    gaps: BTreeMap<String, Dot>,
    is_holding: bool,
    summary: Summary,
}

impl<'a> Replay<'a> {
    /// Begins a replay into the region of `member`. `commits` has the lost transactions of Kafka's clients.
    pub async fn begin(
        member: &'a Client,
        tail: Tail,
        commits: LostCommits,
        settings: Settings,
    ) -> Result<Self> {
        Ok(Self {
            member,
            region: member.status().await?.region,
            settings,
            tail,
            rules: Rules::in_force(member).await?,
            commits,
            known: Known::default(),
            timers: Timers::default(),
            groups: Groups::default(),
            prepared: BTreeSet::new(),
            gaps: BTreeMap::new(),
            is_holding: false,
            summary: Summary::default(),
        })
    }

    /// Replays the next append. Those of one origin must come in their order. Returns what became of its events.
    pub async fn take(&mut self, append: LostAppend) -> Result<Vec<Listed>> {
        let mut listed = Vec::new();
        for LostAppend { mut producer, events, .. } in timers::apart(append) {
            let mut lost = Vec::new();
            for event in events {
                lost.extend(Lost::of(event, &self.tail, &mut self.commits, &mut producer));
            }
            let decision = self.append(&lost, producer).await?;
            self.check(&lost, &decision);
            listed.extend(self.note(&lost, decision));
        }
        Ok(listed)
    }

    /// Ends the hold on timers.
    pub async fn finish(self) -> Result<Summary> {
        if !self.settings.is_dry {
            holds::release(self.member, &self.settings.hold).await?;
        }
        Ok(self.summary)
    }

    /// Decides about an append, and carries that out. Decides again if the member has changed meanwhile.
    async fn append(
        &mut self,
        lost: &[Lost],
        mut producer: Option<anabranch_client::ProducerTag>,
    ) -> Result<Decision> {
        let mut is_doubted = false;
        for _ in 0..ATTEMPTS {
            let mut parts = match self.decide(lost).await? {
                Ok(parts) if !self.settings.is_dry && parts.iter().any(Part::is_written) => parts,
                decision => return Ok(decision),
            };
            let sent = match self.hold_for(lost).await? {
                Some(refusal) => Err(refusal.into()),
                None if !self.timers.schedule_missing(self.member, lost).await? => continue,
                None => copies::append(self.member, producer, &parts).await,
            };
            let count = parts.iter().filter(|part| part.is_written()).count();
            let is_whole = sent.as_ref().is_ok_and(|appended| appended.events as usize >= count);
            lost.iter().for_each(|one| self.known.outdate(&one.event.stream, is_whole));
            let refusal = match sent {
                // Some of the events have come just now. The next decision finds the places of all.
                Ok(_) if !is_whole => continue,
                Ok(appended) => {
                    self.known.note_appended(lost, &mut parts, &appended);
                    return Ok(Ok(parts));
                }
                Err(AppendError::Refused(refusal)) if is_final(&refusal) => refusal,
                Err(error) => return Err(error).context(format!("append {}", lost[0])),
            };
            match refusal {
                Refusal::WrongRevision { .. } => {}
                // The producer has a newer epoch, or has used the key for other events.
                Refusal::Fenced { .. } | Refusal::SequenceReused { .. } if producer.is_some() => {
                    producer = None;
                }
                Refusal::Group(refused)
                    if refused.why == GroupRefusal::Unknown && self.groups.note_missing(lost) => {}
                // A retry or a cancellation may have come just now. The next decision knows of it.
                _ if !std::mem::replace(&mut is_doubted, true) && refusal_may_be_news(&refusal) => {
                }
                refusal => return Ok(Err(Reason::of(refusal))),
            }
        }
        let Event { stream, dot, .. } = &lost[0].event;
        Err(Crowded { stream: stream.clone(), dot: dot.clone() }.into())
    }

    /// Asserts that a decision covers a whole append, and that it was carried out unless this is a dry run.
    fn check(&self, lost: &[Lost], decision: &Decision) {
        let Ok(parts) = decision else { return };
        assert_eq!(parts.len(), lost.len(), "each lost event has one outcome");
        for (one, part) in lost.iter().zip(parts) {
            match part {
                Part::Write { .. } => {
                    assert!(self.settings.is_dry, "{one} is to come back, but was not appended")
                }
                Part::Written(_) => assert!(!self.settings.is_dry, "a dry run has appended {one}"),
                Part::There(_) | Part::Skip(_) => {}
            }
        }
    }

    /// Holds the timers before the first record of one. An overdue timer would fire before its lost ending is back.
    async fn hold_for(&mut self, lost: &[Lost]) -> Result<Option<Refusal>> {
        if self.is_holding || lost.iter().all(|one| one.kind != Kind::Timer) {
            return Ok(None);
        }
        let Err(error) = holds::hold(self.member, &self.settings.hold).await else {
            self.is_holding = true;
            return Ok(None);
        };
        match error.downcast_ref::<AppendError>().and_then(AppendError::refusal) {
            Some(denied @ Refusal::Denied(_)) => Ok(Some(denied.clone())),
            _ => Err(error),
        }
    }

    /// Remembers the fate of an append for the later ones, and lists its events.
    fn note(&mut self, lost: &[Lost], decision: Decision) -> Vec<Listed> {
        self.timers.note(lost, &decision, self.settings.is_dry);
        let outcomes: Vec<Outcome> = match decision {
            Ok(parts) => {
                lost.iter().zip(parts).map(|(one, part)| self.outcome(one, part)).collect()
            }
            Err(reason) => vec![Outcome::LeftOut(reason); lost.len()],
        };
        let mut listed = Vec::new();
        for (Lost { event, kind, renames_elements, .. }, outcome) in lost.iter().zip(outcomes) {
            let stream = timer::target_of(&event.stream);
            let is_written = matches!(outcome, Outcome::Appended | Outcome::WouldBeAppended);
            let follows = self.gaps.get(stream).filter(|_| is_written).cloned();
            let is_of_user = !stream.starts_with('$');
            if is_of_user && matches!(&outcome, Outcome::LeftOut(reason) if reason.leaves_a_gap()) {
                self.gaps.entry(stream.to_owned()).or_insert_with(|| event.dot.clone());
                self.summary.left_out += u64::from(*kind != Kind::Timer);
            }
            if is_written && is_of_user && self.known.has_overtaken(&self.tail, event) {
                self.summary.overtaken.insert(stream.to_owned());
            }
            if is_written && *renames_elements {
                self.summary.renamed_lists.insert(stream.to_owned());
            }
            if *kind == Kind::Prepare {
                self.prepared.insert(event.stream.clone());
            }
            self.summary.appended += u64::from(outcome == Outcome::Appended);
            listed.push(Listed {
                dot: event.dot.clone(),
                stream: event.stream.clone(),
                kind: event.kind.clone(),
                outcome,
                follows,
            });
        }
        listed
    }

    fn outcome(&mut self, lost: &Lost, part: Part) -> Outcome {
        let (outcome, copy) = match part {
            Part::Write { .. } => {
                (Outcome::WouldBeAppended, Some((lost.event.dot.clone(), lost.event.stamp)))
            }
            Part::Written(copy) => (Outcome::Appended, Some(copy)),
            Part::There(copy) => (Outcome::There, copy),
            Part::Skip(reason) => (Outcome::LeftOut(reason), None),
        };
        self.groups.note_copy(&lost.event.dot, copy);
        outcome
    }
}

/// Returns true if the same append would be refused again, so that the replay goes on without it.
fn is_final(refusal: &Refusal) -> bool {
    let stops_all = matches!(
        refusal,
        Refusal::NotLoggedIn(_) | Refusal::WriteLost(_) | Refusal::Forgetful { .. }
    );
    !refusal.retryable() && !stops_all
}

fn refusal_may_be_news(refusal: &Refusal) -> bool {
    refusal.timer_state().is_some()
        || matches!(refusal, Refusal::IdReused { .. } | Refusal::Tombstoned { .. })
        || matches!(refusal, Refusal::Invalid(wrong) if wrong.field == "events.id")
}

//! Lost appends that schedule, cancel or fire timers.
//!
//! A record comes back if the member's timer is in the state that the record began with. Timers are held meanwhile, so
//! a timer that began and ended in the lost tail gets both its records, and its id stays used.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{AppendError, Client, Dot, Event, TimerState, event};
use anabranch_core::planted::{self, Bug};
use anabranch_core::subject::SUBJECT;
use anabranch_core::timer::{self, AFTER_KEY, AT_KEY, CANCELLED, FIRED, ID_KEY, SCHEDULED};
use anyhow::Result;

use super::appends::LostAppend;
use super::copies::Lost;
use super::decide::{Decision, Part};
use super::kinds::Kind;
use super::outcome::Reason;

/// Delay of a timer that is scheduled only to be ended.
const NEVER: Duration = Duration::from_secs(50 * 365 * 86_400);

#[derive(Default)]
pub(super) struct Timers {
    /// Timers whose scheduling was left out.
    left_out: BTreeSet<String>,
    /// Timers that have only their ending, because their scheduling was purged. False if no other one can be written.
    unscheduled: BTreeMap<String, bool>,
    /// States that a dry run would have given to timers.
    planned: BTreeMap<String, TimerState>,
    /// Streams in which a timer has ended in another way than in the lost tail, each with the event that was left out for
    /// that. Their later events rest on an ending that did not survive.
    contradicted: BTreeMap<String, Dot>,
}

impl Timers {
    /// Decides about a record that the member lacks. If its append is repeated, or has no other event, the
    /// member's record of the same type may stand for it.
    pub(super) async fn part(
        &mut self,
        member: &Client,
        lost: &Lost,
        is_repeated: bool,
        is_alone: bool,
    ) -> Result<Result<Part, Reason>> {
        let Event { stream, kind, stamp, .. } = &lost.event;
        // This record ends no timer. The cancellations that it has caused are appends of their own.
        if timer::parts(stream).is_some_and(|(_, id)| id == timer::ANY) {
            return Ok(Ok(if is_repeated { Part::There(None) } else { Part::write(lost.copy()) }));
        }
        if self.left_out.contains(stream) {
            return Ok(Err(Reason::TimerLeftOut));
        }
        let state = match self.planned.get(stream) {
            Some(state) => *state,
            None => {
                let last =
                    member.read_stream(stream).payloads_required(false).collect().await?.pop();
                last.map_or(TimerState::Unknown, |last| TimerState::after(&last.kind))
            }
        };
        let mut copy = lost.copy();
        Ok(match (kind.as_str(), state) {
            (_, TimerState::Unknown) if planted::is(Bug::ReplayDropsTimers) => {
                Ok(Part::Skip(Reason::Bookkeeping))
            }
            (SCHEDULED, TimerState::Unknown) => {
                // The copy gets another stamp, and a delay would count from that.
                let due_ms = copy.due_ms(*stamp).unwrap_or_default();
                copy.metadata.remove(AFTER_KEY);
                copy.metadata.insert(AT_KEY.to_owned(), due_ms.to_string());
                Ok(Part::write(copy))
            }
            (SCHEDULED, _) if is_repeated => Ok(Part::There(None)),
            (SCHEDULED, _) => Err(Reason::TimerIdInUse),
            (_, TimerState::Unknown) => {
                match self.unscheduled.entry(stream.clone()).or_insert(true) {
                    true => Ok(Part::write(copy)),
                    false => Ok(Part::Skip(Reason::Bookkeeping)),
                }
            }
            (_, TimerState::Waiting) => Ok(Part::write(copy)),
            (_, state) if (is_repeated || is_alone) && state == TimerState::after(kind) => {
                Ok(Part::There(None))
            }
            (_, TimerState::Fired) => Err(Reason::TimerFired),
            _ => Err(Reason::TimerEnded),
        })
    }

    /// Schedules the timers of an append that have only their ending, so that their ids stay used.
    /// Returns false if one is refused.
    pub(super) async fn schedule_missing(
        &mut self,
        member: &Client,
        lost: &[Lost],
    ) -> Result<bool> {
        for records in lost.iter().map(|one| &one.event.stream) {
            let Some((stream, id)) =
                timer::parts(records).filter(|_| self.unscheduled.get(records) == Some(&true))
            else {
                continue;
            };
            // The event that has fired fits the schema of its stream.
            let fired = lost
                .iter()
                .map(|one| &one.event)
                .find(|one| one.metadata.get(ID_KEY).is_some_and(|it| it == id));
            let new = fired.filter(|one| one.stream == stream).map_or(event("Purged"), |one| {
                let new = event(&one.kind).payload(one.payload.clone());
                one.metadata.get(SUBJECT).into_iter().fold(new, |new, subject| new.subject(subject))
            });
            match member.append(stream, new.schedule_after(id, NEVER)).await {
                Ok(_) => drop(self.unscheduled.remove(records)),
                Err(AppendError::Refused(refusal)) if super::is_final(&refusal) => {
                    self.unscheduled.insert(records.clone(), false);
                    return Ok(false);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Returns the reason to leave out an event that rests on an ending which did not survive.
    pub(super) fn contradiction(&self, lost: &Lost) -> Option<Reason> {
        self.contradicted.get(timer::target_of(&lost.event.stream)).cloned().map(Reason::Follows)
    }

    /// Remembers the fate of an append.
    pub(super) fn note(&mut self, lost: &[Lost], decision: &Decision, is_dry: bool) {
        let records = lost.iter().enumerate().filter(|(_, one)| one.kind == Kind::Timer);
        for (nth, Lost { event, .. }) in records {
            let reason = match decision {
                Ok(parts) if is_dry && parts[nth].is_written() => {
                    self.planned.insert(event.stream.clone(), TimerState::after(&event.kind));
                    continue;
                }
                Ok(_) => continue,
                Err(reason) => reason,
            };
            if event.kind == SCHEDULED {
                self.left_out.insert(event.stream.clone());
            }
            let is_contradicted = match event.kind.as_str() {
                CANCELLED => {
                    matches!(reason, Reason::TimerFired | Reason::TimerEnded | Reason::TimerLeftOut)
                }
                FIRED => *reason == Reason::TimerEnded,
                _ => false,
            };
            if is_contradicted {
                let stream = timer::target_of(&event.stream).to_owned();
                self.contradicted.entry(stream).or_insert_with(|| lost[0].event.dot.clone());
            }
        }
    }
}

/// Gives each firing an append of its own. A home fires many timers at once, which have nothing to do with each other.
pub(super) fn apart(append: LostAppend) -> Vec<LostAppend> {
    let LostAppend { first, producer, events } = append;
    let is_ending =
        |one: &Event| timer::parts(&one.stream).is_some() && !timer::is_of_clients(&one.kind);
    let (endings, others): (Vec<Event>, Vec<Event>) = events.into_iter().partition(is_ending);
    let places =
        BTreeMap::from_iter(endings.iter().enumerate().map(|(nth, one)| (one.stream.clone(), nth)));
    let mut appends = Vec::from_iter(endings.into_iter().map(|ending| LostAppend {
        first: ending.dot.clone(),
        producer: None,
        events: vec![ending],
    }));
    let mut rest = Vec::new();
    for event in others {
        let records = event.metadata.get(ID_KEY).map(|id| timer::stream_of(&event.stream, id));
        match records.and_then(|records| places.get(&records)) {
            Some(nth) => appends[*nth].events.insert(0, event),
            None => rest.push(event),
        }
    }
    if !rest.is_empty() {
        appends.insert(0, LostAppend { first, producer, events: rest });
    }
    appends
}

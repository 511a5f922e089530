//! Lost appends that schedule, cancel or fire timers.
//!
//! A timer that the members know fires there, so its lost event is left out. A timer that began and ended in the removed
//! region leaves only its event. An append that the members would refuse for one of its timers is left out whole.

use std::collections::BTreeSet;

use anabranch_client::{Client, Event};
use anabranch_core::timer::{self, AFTER_KEY, AT_KEY, CANCELLED, FIRED, ID_KEY, SCHEDULED};
use anyhow::Result;

use super::appends::LostAppends;
use super::objection::Objection::{self, Blocked, Unwanted};

pub(super) struct LostTimers {
    /// Timers that have ended in a lost append.
    ended: BTreeSet<String>,
    /// Timers whose scheduling was left out with its whole append.
    blocked: BTreeSet<String>,
}

impl LostTimers {
    pub(super) async fn find(mut appends: LostAppends) -> Result<Self> {
        let mut ended = BTreeSet::new();
        while let Some(lost) = appends.next().await? {
            let records = lost.events.into_iter().filter(is_record);
            ended.extend(records.filter(|one| one.kind != SCHEDULED).map(|one| one.stream));
        }
        Ok(Self { ended, blocked: BTreeSet::new() })
    }

    /// Notes an append that is left out whole.
    pub(super) fn note_blocked(&mut self, events: &[Event]) {
        let scheduled = events.iter().filter(|one| is_record(one) && one.kind == SCHEDULED);
        self.blocked.extend(scheduled.map(|one| one.stream.clone()));
    }

    /// Returns the reason to leave out a record of a timer, or an event that one has fired. The member lacks this event.
    /// A record that is wanted gets its due time, because its copy will have another stamp.
    pub(super) async fn objection(
        &self,
        member: &Client,
        lost: &mut Event,
        is_of_firing: bool,
    ) -> Result<Option<Objection>> {
        let stream = match lost.metadata.get(ID_KEY) {
            _ if is_record(lost) => lost.stream.clone(),
            Some(id) if is_of_firing => timer::stream_of(&lost.stream, id),
            _ => return Ok(None),
        };
        let blocked = |reason: &str| Some(Blocked(format!("left out: {reason}")));
        if self.blocked.contains(&stream) {
            return Ok(if is_cancellation(lost) {
                blocked("the scheduling of its timer was left out")
            } else {
                Some(Unwanted("left out: the scheduling of its timer was left out"))
            });
        }
        let known = member.read_stream(&stream).collect().await?.pop().map(|last| last.kind);
        let kind = Some(&*lost.kind).filter(|_| is_record(lost));
        Ok(match (kind, known.as_deref()) {
            (Some(SCHEDULED), None) if !self.ended.contains(&stream) => {
                fix_due_time(lost);
                None
            }
            (None, None) | (Some(CANCELLED), Some(SCHEDULED)) => None,
            (Some(_), None) => Some(Unwanted("left out: the timer has ended")),
            (Some(SCHEDULED), Some(_)) => blocked("its stream has another timer with this id"),
            (Some(CANCELLED), Some(FIRED)) => blocked("the timer has fired in the meantime"),
            (Some(CANCELLED), Some(_)) => blocked("the timer has ended in the meantime"),
            (_, Some(_)) => {
                Some(Unwanted("left out: the remaining regions decide about its timer"))
            }
        })
    }
}

fn fix_due_time(record: &mut Event) {
    let pairs = record.metadata.iter().map(|(key, value)| (&**key, &**value));
    let due_ms = timer::due_ms(pairs, record.stamp).unwrap_or_default();
    record.metadata.remove(AFTER_KEY);
    record.metadata.insert(AT_KEY.to_owned(), due_ms.to_string());
}

pub(super) fn is_record(event: &Event) -> bool {
    timer::parts(&event.stream).is_some()
}

pub(super) fn is_cancellation(event: &Event) -> bool {
    is_record(event) && event.kind == CANCELLED
}

/// Returns true if a region has made this append to fire timers.
pub(super) fn is_firing(events: &[Event]) -> bool {
    events.last().is_some_and(|last| is_record(last) && last.kind == FIRED)
}

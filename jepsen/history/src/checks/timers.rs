//! Law of timers: in the surviving history, each timer fires once and not early, or is cancelled. Its client is told which.
//!
//! Source: docs/develop/timers.md; ADR 0055.
//!
//! Clients write an event of their own with each scheduling and cancellation. The checker reads only these events and
//! the fired ones, never the store's records.
//!
//! It cannot see: a timer that fires late, or one that is stuck while a lost region is not removed.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{Dot, TimerState};
use anabranch_core::event::category;
use anabranch_core::timer;

use super::deletion::Stored;
use super::{Broken, Verdict};
use crate::evidence::Expectations;

/// Category of the streams with timers.
pub const ALARMS: &str = "alarm";
/// Type of the event that goes with a scheduling. All payloads are `ID DELAY_MS`.
pub const SET: &str = "Set";
/// Type of the scheduled event.
pub const RANG: &str = "Rang";
/// Type of the event that goes with a cancellation.
pub const STOPPED: &str = "Stopped";
/// Type of the event that goes with a cancellation which holds only if the timer waits.
pub const SWEPT: &str = "Swept";

/// Lead from which a stamp does not show the time, and the largest error of a clock that is still trusted.
const FAR_MS: u64 = 50_000;
const SKEW_MS: u64 = 2_000;

/// Experiences of the clients with timers.
#[derive(Debug, Default)]
pub struct Alarms {
    /// Clients that still write, or wait for timers.
    pub busy: BTreeSet<String>,
    /// Refused cancellations: the payload, the event that went with the scheduling, and the state that was told.
    pub told: Vec<(String, Dot, TimerState)>,
    /// True time at which each payload was sent, in Unix milliseconds.
    pub sent_ms: BTreeMap<String, u64>,
    /// True if a region was lost and never removed. It may keep a home, or may have to confirm one.
    pub has_lost_home: bool,
    /// Errors that nothing explains.
    pub errors: Vec<String>,
}

/// Returns true if a timer has its whole delay from the time at which it was sent, although its stamp is far in the future.
/// Such stamps only count up, so they do not tell when it fired.
fn is_due_by_true_time(log: &[Stored], set: &Stored, sent_ms: Option<&u64>, delay_ms: u64) -> bool {
    let record = log
        .iter()
        .find(|one| one.dot.origin == set.dot.origin && one.dot.seq == set.dot.seq.next());
    let due_ms = record.and_then(|record| {
        let metadata = record.event.metadata();
        timer::due_ms(metadata.iter().map(|(key, value)| (&**key, &**value)), record.stamp)
    });
    sent_ms.zip(due_ms).is_some_and(|(sent_ms, due_ms)| {
        set.stamp.unix_ms() > sent_ms + FAR_MS && due_ms + SKEW_MS >= sent_ms + delay_ms
    })
}

fn follows(later: &Stored, earlier: &Stored) -> bool {
    later.held.covers_dot(&earlier.dot)
        || (later.dot.origin == earlier.dot.origin && later.dot.seq > earlier.dot.seq)
}

/// Follows each timer through a log that was never purged.
pub fn check(expectations: &Expectations, log: &[Stored], alarms: &Alarms) -> Verdict {
    let mut verdict = Verdict::new("timers", "a timer fires once and not early, or is cancelled");
    alarms.errors.iter().for_each(|error| verdict.check(false, || error.clone()));
    let mut timers: BTreeMap<&[u8], Vec<&Stored>> = BTreeMap::new();
    for one in log.iter().filter(|one| category(&one.event.stream) == ALARMS) {
        if [SET, RANG, STOPPED].contains(&&*one.event.kind) {
            timers.entry(&one.event.payload).or_default().push(one);
        }
    }
    let sweeps =
        log.iter().filter(|one| category(&one.event.stream) == ALARMS && *one.event.kind == *SWEPT);
    let sweeps = BTreeMap::from_iter(sweeps.map(|one| (&one.event.payload[..], one)));
    let kinds =
        |events: &[&Stored]| Vec::from_iter(events.iter().map(|one| one.event.kind.to_string()));
    for (payload, events) in &timers {
        let sweep = sweeps.get(payload).filter(|sweep| follows(sweep, events[0]));
        verdict.reach("a timer that was cancelled because it waited", sweep.is_some().into());
        let payload = String::from_utf8_lossy(payload);
        let delay_ms = payload.split_once(' ').and_then(|(_, delay)| delay.parse::<u64>().ok());
        let holds = match events[..] {
            [set] => *set.event.kind == *SET && (alarms.has_lost_home || sweep.is_some()),
            [_, end] if sweep.is_some_and(|sweep| follows(end, sweep)) => false,
            [set, end] if *set.event.kind == *SET && *end.event.kind == *RANG => {
                verdict.reach(
                    "a timer that another region has fired",
                    (set.dot.origin != end.dot.origin).into(),
                );
                delay_ms.is_some_and(|delay| {
                    end.stamp.unix_ms() >= set.stamp.unix_ms() + delay
                        || is_due_by_true_time(log, set, alarms.sent_ms.get(&*payload), delay)
                })
            }
            [set, end] => *set.event.kind == *SET && *end.event.kind == *STOPPED,
            _ => false,
        };
        verdict.check(holds, || {
            let stamps = Vec::from_iter(events.iter().map(|one| one.stamp.unix_ms()));
            let words = format!("the timer {payload} ms has {:?}, at {stamps:?}", kinds(events));
            events.iter().fold(Broken::new(words), |broken, one| broken.dot(&one.dot))
        });
    }
    // A lost region can take with it the ending that a client was told of.
    for (payload, set, state) in alarms.told.iter().filter(|_| expectations.forgetful().is_empty())
    {
        let found = kinds(timers.get(payload.as_bytes()).map_or(&[], Vec::as_slice));
        let due = match state {
            TimerState::Fired => RANG,
            TimerState::Cancelled => STOPPED,
            _ => "",
        };
        verdict.reach("a cancellation that came too late", (*state == TimerState::Fired).into());
        verdict.check(found == [SET, due], || {
            Broken::new(format!("the timer {payload} ms was {state:?}, but has {found:?}")).dot(set)
        });
    }
    verdict
}

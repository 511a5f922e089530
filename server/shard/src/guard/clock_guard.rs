//! Keeps wrong clocks from harming other regions: a leader whose wall clock is not trusted does not write.
//!
//! A stamp that is ahead of the time harms other regions: they hold the event back until that time has come.
//! A stamp that is behind harms no one, since new stamps always follow the log's last one. So the guard looks
//! for a clock that is ahead. It has three witnesses:
//!
//! - The *other regions*, as far as they are heard. A clock is trusted if it agrees with a majority of all
//!   clocks whose time is known, itself included.
//! - The clock's own *past*. A clock that others once agreed with, and that has kept pace with the monotonic
//!   clock since then, is trusted against a single other clock of which nothing more is known.
//! - The *monotonic clock* alone, while no region is heard. A clock that jumps ahead is then trusted once it
//!   has kept its new time for as long as the jump was far. A region that is cut off must serve, and a wrong
//!   clock makes other regions wait for as long as it is ahead. This way, neither harm is ever more than
//!   twice the smaller of the two.
//!
//! The guard checks the clock as long as the process runs, also while another node leads. Only an earlier
//! check can show that a clock has jumped.

use std::fmt;
use std::time::Duration;

use anabranch_base::env::Clock;
use anabranch_core::RegionName;
use anabranch_gossip::{ClockAnswer, ClockTrust};

/// Error that the time on the way may add to the difference between two clocks.
pub(crate) const WAY: Duration = Duration::from_secs(1);
/// Longest round trip of an answer that is used. A slower answer says too little about the time.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// Time for which an answer about another region's clock counts.
pub(crate) const FRESH: Duration = Duration::from_secs(5);
/// Longest time until a clock that jumped ahead is trusted, if it has kept pace since the jump. This limit
/// applies where there are no other regions that could be harmed. It also applies where the other regions
/// agree with the clock, but none of their clocks is proven either.
const STEADY: Duration = Duration::from_secs(10);
/// Distance from the log's last stamp, or from an earlier reading, at which a clock counts as far off.
pub(crate) const LEAP: Duration = Duration::from_secs(60);

/// Readings of both clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) unix_ms: u64,
    pub(crate) monotonic: Duration,
}

impl Reading {
    pub(crate) fn of(clock: &dyn Clock) -> Self {
        Self { unix_ms: clock.unix_ms(), monotonic: clock.monotonic() }
    }

    /// Returns wall time minus monotonic time, in milliseconds.
    pub(crate) fn offset_ms(self) -> i64 {
        offset_ms(self.unix_ms, self.monotonic)
    }
}

pub(crate) fn offset_ms(unix_ms: u64, monotonic: Duration) -> i64 {
    let monotonic = i64::try_from(monotonic.as_millis()).unwrap_or(i64::MAX);
    i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(monotonic)
}

pub(crate) fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Time in another region, as it was last told. It is kept as that region's wall clock minus our monotonic
/// clock.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Told {
    region: RegionName,
    offset_ms: i64,
    proven: bool,
    at: Duration,
}

/// Times that the other regions have told.
#[derive(Debug, Default)]
pub(crate) struct Times {
    /// At most one entry for each region, sorted by name.
    told: Vec<Told>,
}

impl Times {
    /// Takes an answer that arrived at `monotonic`.
    pub(crate) fn hear(&mut self, region: &RegionName, answer: ClockAnswer, monotonic: Duration) {
        if answer.round_trip > ROUND_TRIP_MAX {
            return;
        }
        let half_way = ms(answer.round_trip) / 2;
        let offset_ms = offset_ms(answer.unix_ms, monotonic).saturating_add(half_way);
        let told = Told { region: region.clone(), offset_ms, proven: answer.proven, at: monotonic };
        match self.told.binary_search_by(|known| known.region.cmp(region)) {
            Ok(at) => self.told[at] = told,
            Err(at) => self.told.insert(at, told),
        }
    }

    /// Forgets answers that are too old.
    pub(crate) fn expire(&mut self, monotonic: Duration) {
        self.told.retain(|told| monotonic.saturating_sub(told.at) <= FRESH);
    }

    /// Returns the times that count: the proven ones, or all of them if none is proven.
    fn counting(&self) -> Vec<&Told> {
        let proven = self.told.iter().any(|told| told.proven);
        self.told.iter().filter(|told| told.proven || !proven).collect()
    }

    /// Returns the regions whose time is known.
    pub(crate) fn regions(&self) -> impl Iterator<Item = &RegionName> {
        self.told.iter().map(|told| &told.region)
    }
}

/// Difference between this node's clock and that of another region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contradiction {
    /// Other region.
    pub region: RegionName,
    /// Milliseconds by which this node's clock is ahead of the other one. Negative if it is behind.
    pub ahead_ms: i64,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&compared(self.ahead_ms, &self.region))
    }
}

fn compared(ahead_ms: i64, other: impl fmt::Display) -> String {
    let by = Duration::from_millis(ahead_ms.unsigned_abs());
    let which = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("{by:?} {which} {other}'s")
}

/// Reason why this node's wall clock is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClockDoubted {
    /// The clocks of other regions show another time.
    #[error(
        "this node's wall clock is {}, but only {allowed:?} is allowed; check the time services of this \
         node and of those regions. This node does not write until the clocks agree",
        list(.by)
    )]
    Contradicted {
        /// Regions that disagree, with their differences.
        by: Vec<Contradiction>,
        /// Largest difference allowed between two clocks, including the error from the time on the way.
        allowed: Duration,
    },
    /// The clocks of other nodes of this region show another time.
    #[error(
        "this node's wall clock is {}, but only {allowed:?} is allowed; check the time services of these nodes. \
         This node does not write, delete or fire timers until the clocks agree",
        list_nodes(.by)
    )]
    Outvoted {
        /// Nodes that disagree, each with the milliseconds by which this node's clock is ahead.
        by: Vec<(u64, i64)>,
        /// Largest difference allowed between two clocks.
        allowed: Duration,
    },
    /// The clock jumped ahead of the monotonic clock, and no region with a better clock is heard.
    #[error(
        "this node's wall clock jumped ahead by {ahead:?} against its monotonic clock, but only \
         {allowed:?} is allowed, and no other region is heard that could confirm the time; check this \
         node's time service. The node does not write until the clock is back, another region agrees with \
         it, or the new time has lasted as long as the jump; a restart accepts the clock as it is"
    )]
    Jumped {
        /// Length of the jump.
        ahead: Duration,
        /// Longest jump allowed.
        allowed: Duration,
    },
}

impl ClockDoubted {
    /// Returns how far the clock is off at most, and how far it may be off.
    pub fn off_and_allowed(&self) -> (Duration, Duration) {
        match self {
            Self::Contradicted { by, allowed } => {
                let off = by.iter().map(|other| other.ahead_ms.unsigned_abs()).max();
                (Duration::from_millis(off.unwrap_or_default()), *allowed)
            }
            Self::Outvoted { by, allowed } => {
                let off = by.iter().map(|(_, ahead_ms)| ahead_ms.unsigned_abs()).max();
                (Duration::from_millis(off.unwrap_or_default()), *allowed)
            }
            Self::Jumped { ahead, allowed } => (*ahead, *allowed),
        }
    }
}

fn list(by: &[Contradiction]) -> String {
    by.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn list_nodes(by: &[(u64, i64)]) -> String {
    let each = by.iter().map(|(node, ahead_ms)| compared(*ahead_ms, format!("node {node}")));
    each.collect::<Vec<_>>().join(", ")
}

/// Result of a check of this node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Judged {
    trust: ClockTrust,
    /// True if this node may act on its clock. Other regions are also told the time of some clocks that it may not.
    is_believed: bool,
    offset_ms: i64,
    drift_max: Duration,
}

impl Judged {
    /// Returns the result for a leader that has yet to hear the other regions.
    pub(crate) fn while_listening(self) -> Self {
        Self { is_believed: false, ..self }
    }

    /// Returns true if the clock was believed, and has not jumped since.
    pub(crate) fn believes(&self, now: Reading) -> bool {
        self.is_believed && self.trust_at(now) != ClockTrust::Doubted
    }

    /// Returns the result for the clock as it shows `now`. A clock that has jumped since the check is
    /// doubted.
    pub(crate) fn trust_at(&self, now: Reading) -> ClockTrust {
        if now.offset_ms().abs_diff(self.offset_ms) <= ms(self.drift_max).unsigned_abs() {
            self.trust
        } else {
            ClockTrust::Doubted
        }
    }
}

/// Judgement of this node's wall clock, updated with every check.
#[derive(Debug)]
pub(crate) struct ClockGuard {
    drift_max: Duration,
    /// True if there are no other member regions.
    alone: bool,
    /// Offset of the wall clock when it was last trusted.
    believed_ms: i64,
    /// Highest offset that is still trusted. A clock that returns to it does not count as jumping ahead.
    highest_ms: i64,
    /// Lowest offset that the stamps in the log allow.
    log_ms: i64,
    /// True if other regions agreed with `believed_ms` and the clock has kept pace since.
    vouched: bool,
    /// Jump that is not trusted yet: the new offset, and the time at which it was first seen.
    jumped: Option<(i64, Duration)>,
    /// Offset that a majority of all regions agrees on, if it is to be used instead of this node's clock.
    others_ms: Option<i64>,
}

impl ClockGuard {
    pub(crate) fn new(drift_max: Duration, alone: bool, now: Reading) -> Self {
        let offset = now.offset_ms();
        Self {
            drift_max,
            alone,
            believed_ms: offset,
            highest_ms: offset,
            log_ms: i64::MIN,
            vouched: false,
            jumped: None,
            others_ms: None,
        }
    }

    /// Sets if the installation has only this region.
    pub(crate) fn set_alone(&mut self, alone: bool) {
        self.alone = alone;
    }

    /// Judges one reading of both clocks by what other regions told. Call it often, since slow drift is
    /// followed from check to check, for example when a time service slews the clock.
    pub(crate) fn check(&mut self, now: Reading, times: &Times) -> Result<(), ClockDoubted> {
        self.others_ms = None;
        if times.told.is_empty() { self.check_alone(now) } else { self.check_with(now, times) }
    }

    /// Returns what other regions are told about the clock, after [`check`](Self::check) returned `checked`.
    ///
    /// A clock that jumped while no region was heard is called unproven, not doubted, because it may be
    /// right. Else regions whose clocks are all set right at the same moment would fall silent, and never
    /// hear each other.
    pub(crate) fn judged(&self, now: Reading, checked: &Result<(), ClockDoubted>) -> Judged {
        let trust = match checked {
            Ok(()) if self.vouched => ClockTrust::Proven,
            Ok(()) | Err(ClockDoubted::Jumped { .. } | ClockDoubted::Outvoted { .. }) => {
                ClockTrust::Unproven
            }
            Err(ClockDoubted::Contradicted { .. }) => ClockTrust::Doubted,
        };
        Judged {
            trust,
            is_believed: checked.is_ok(),
            offset_ms: now.offset_ms(),
            drift_max: self.drift_max,
        }
    }

    /// Returns the best known time, by which the stamps of other regions are measured.
    ///
    /// Normally this is the time of this node's clock. If no past speaks for that clock, and a majority of
    /// the other regions agrees on a time, their time is used.
    pub(crate) fn time_ms(&self, now: Reading) -> u64 {
        match self.others_ms {
            Some(offset) => u64::try_from(offset + ms(now.monotonic)).unwrap_or_default(),
            None => now.unix_ms,
        }
    }

    fn check_alone(&mut self, now: Reading) -> Result<(), ClockDoubted> {
        let offset = now.offset_ms();
        let drift = ms(self.drift_max);
        let enough = if self.alone { STEADY } else { Duration::MAX };
        if self.has_jumped_ahead(now) && !self.has_lasted(now, enough) {
            return Err(self.jumped_to(offset));
        }
        // The clock was set far back, and neither another clock nor the log speaks for the time that it has left.
        // A right clock may be a little behind the stamps of other clocks.
        let plausible = self.log_ms.saturating_sub(drift)..self.believed_ms - ms(LEAP);
        if !self.vouched && plausible.contains(&offset) {
            self.highest_ms = offset.max(self.log_ms);
        }
        let kept_pace = offset.abs_diff(self.believed_ms) <= drift.unsigned_abs();
        self.believe(offset, self.vouched && kept_pace);
        Ok(())
    }

    fn has_jumped_ahead(&self, now: Reading) -> bool {
        now.offset_ms() > self.highest_ms + ms(self.drift_max)
    }

    fn jumped_to(&self, offset_ms: i64) -> ClockDoubted {
        let ahead = Duration::from_millis(offset_ms.abs_diff(self.highest_ms));
        ClockDoubted::Jumped { ahead, allowed: self.drift_max }
    }

    /// Returns true if the clock has kept its new time since it jumped: for as long as the jump was far, or
    /// for `enough`.
    fn has_lasted(&mut self, now: Reading, enough: Duration) -> bool {
        let offset = now.offset_ms();
        match self.jumped {
            Some((to, since)) if offset.abs_diff(to) <= self.drift_max.as_millis() as u64 => {
                let ahead = Duration::from_millis(offset.abs_diff(self.highest_ms));
                now.monotonic.saturating_sub(since) >= ahead.min(enough)
            }
            _ => {
                self.jumped = Some((offset, now.monotonic));
                false
            }
        }
    }

    /// Notes that the region's log has stamps up to `last_ms`. If the log is right, the time must have come
    /// that far by now. If the log is wrong, a clock that reaches that time does no more harm.
    pub(crate) fn know_log(&mut self, now: Reading, last_ms: u64) {
        self.log_ms = offset_ms(last_ms, now.monotonic);
        self.highest_ms = self.highest_ms.max(self.log_ms);
    }

    /// Notes that another node of the region just stamped an event with `stamped_ms`. If this clock shows
    /// about the same time, it is trusted and vouched for.
    pub(crate) fn follow(&mut self, now: Reading, stamped_ms: u64) {
        let apart = now.unix_ms.abs_diff(stamped_ms);
        if apart <= ms(self.drift_max + WAY).unsigned_abs() {
            self.highest_ms = now.offset_ms();
            self.believe(now.offset_ms(), true);
        }
    }

    fn check_with(&mut self, now: Reading, times: &Times) -> Result<(), ClockDoubted> {
        let offset = now.offset_ms();
        let allowed = self.drift_max + WAY;
        let apart = ms(allowed).unsigned_abs();
        let mut against = times.counting();
        let known = against.len() + 1;
        against.retain(|told| told.offset_ms.abs_diff(offset) > apart);
        if (known - against.len()) * 2 > known {
            let proven = times.told.iter().any(|told| told.proven);
            if !proven && self.has_jumped_ahead(now) && !self.has_lasted(now, STEADY) {
                return Err(self.jumped_to(offset));
            }
            self.highest_ms = offset;
            self.believe(offset, true);
            return Ok(());
        }
        let (other_ms, agreed) = largest_agreement(&against, apart);
        let kept_pace = offset.abs_diff(self.believed_ms) <= ms(self.drift_max).unsigned_abs();
        if agreed * 2 > known {
            // This clock is not trusted now. But if it has a good past, it does not take over the others'
            // time either: they may all have been set wrong.
            self.others_ms = (!(self.vouched && kept_pace)).then_some(other_ms);
        } else {
            let behind = against.iter().all(|told| told.offset_ms > offset);
            // One clock stands against one. If neither has a past that speaks for it, the one that is behind
            // is trusted: even if it is wrong, it harms no one.
            if kept_pace && (self.vouched || behind) {
                self.believe(offset, self.vouched);
                return Ok(());
            }
        }
        let contradiction = |told: &&Told| Contradiction {
            region: told.region.clone(),
            ahead_ms: offset.saturating_sub(told.offset_ms),
        };
        Err(ClockDoubted::Contradicted { by: against.iter().map(contradiction).collect(), allowed })
    }

    fn believe(&mut self, offset_ms: i64, vouched: bool) {
        self.believed_ms = offset_ms;
        self.highest_ms = self.highest_ms.max(offset_ms);
        self.vouched = vouched;
        self.jumped = None;
    }
}

/// Finds the entry that most of `told` agree with, within `apart`. Returns its offset and how many agree.
fn largest_agreement(told: &[&Told], apart: u64) -> (i64, usize) {
    let around = |one: &&Told| {
        let with = told.iter().filter(|other| other.offset_ms.abs_diff(one.offset_ms) <= apart);
        (one.offset_ms, with.count())
    };
    told.iter().map(around).max_by_key(|(_, count)| *count).unwrap_or_default()
}

#[cfg(test)]
mod tests;

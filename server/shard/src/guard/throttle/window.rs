//! Decides how many events of this region another region may lack. Owns no clock.
//!
//! Each region has a *window*. An append may go while every region lacks fewer events than its window. So receipts
//! let appends go, at the rate at which the slowest region takes them in.
//!
//! The age of the events in a receipt steers the window towards a target lag. An early receipt lets up to twice as many
//! events go as it covers, and a late one at least half as many. So a backlog shrinks while the writers go on.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anabranch_core::RegionName;
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);
/// Silence after which a region holds no one up: two heartbeats.
const SILENT: Duration = SECOND;
/// Time that a healthy region may take for a receipt, besides the round trip.
const HANDLING: Duration = Duration::from_millis(100);
/// Longest pause for each event. Clients may always append 100 a second.
const EVENT_EVERY: Duration = Duration::from_millis(10);
/// Events a second for which a new window has room.
const FIRST_RATE: f64 = 2_500.0;
/// Window at which the target is halfway between its bounds.
const MIDDLE_WINDOW: f64 = 2_000.0;
/// Largest number of times of writing that are kept.
const TIMES: u32 = 1_000;

/// News of a member with which there is a session.
#[derive(Debug, Clone)]
pub struct Report {
    pub region: RegionName,
    /// Number of this region's events that it holds.
    pub held: u64,
    pub rtt: Duration,
    /// Time since it was last heard.
    pub silent: Duration,
}

/// The windows of all other regions.
#[derive(Debug)]
pub(super) struct Windows {
    lag_max: Duration,
    /// Events of this region at the last look.
    written: u64,
    /// Events that were let go, and have no outcome yet.
    pending: u64,
    /// Events that got an outcome since the last look.
    landed: u64,
    /// Recent numbers of events, each with the time at which the next event was written.
    times: VecDeque<(u64, Instant)>,
    /// Time from which an append may go although a window is full.
    due: Instant,
    peers: BTreeMap<RegionName, Peer>,
}

#[derive(Debug)]
struct Peer {
    held: u64,
    rtt_min: Duration,
    is_silent: bool,
    standing: Standing,
}

#[derive(Debug, Clone, Copy)]
enum Standing {
    /// It came back with a backlog, and has taken nothing since.
    Returned,
    /// It does not count, unless it falls further behind than it was at its first receipt.
    CatchesUp {
        since: Instant,
        lacked: f64,
    },
    Counts {
        window: f64,
    },
}

impl Windows {
    pub(super) fn new(now: Instant, lag_max: Duration) -> Self {
        let (written, pending, landed, times, peers) = Default::default();
        Self { lag_max, written, pending, landed, times, due: now, peers }
    }

    fn sent(&self) -> u64 {
        self.written + self.pending + self.landed
    }

    /// Returns a region whose window is full.
    pub(super) fn full(&self) -> Option<&RegionName> {
        let mut heard = self.peers.iter().filter(|(_, peer)| !peer.is_silent);
        heard.find(|(_, peer)| peer.is_full(self.sent())).map(|(region, _)| region)
    }

    /// Returns true if no region with a session lacks anything.
    pub(super) fn is_idle(&self) -> bool {
        self.peers.values().all(|peer| peer.held >= self.sent())
    }

    /// Lets an append of any size go, if there is any room. [`land`](Self::land) must follow.
    pub(super) fn try_send(&mut self, now: Instant, events: u32) -> bool {
        if self.full().is_some() && now < self.due {
            return false;
        }
        let sent = self.sent();
        // Passing a full window makes no debt, which would hold writers at the least rate for long.
        for peer in self.peers.values_mut().filter(|peer| peer.is_full(sent)) {
            if let Standing::Counts { window } = &mut peer.standing {
                *window += f64::from(events);
            }
        }
        self.pending += u64::from(events);
        self.due = now + EVENT_EVERY * events;
        true
    }

    /// Notes that an append was written, or has failed.
    pub(super) fn land(&mut self, events: u32) {
        self.pending -= u64::from(events);
        self.landed += u64::from(events);
    }

    /// Takes the number of this region's events, and the news of all regions that may slow it down.
    pub(super) fn look(&mut self, now: Instant, written: u64, reports: Vec<Report>) {
        self.note_written(now, written);
        let mut known = std::mem::take(&mut self.peers);
        for report in reports {
            let held = report.held.min(written);
            let new =
                Peer { held, rtt_min: report.rtt, is_silent: false, standing: Standing::Returned };
            let mut peer = known.remove(&report.region).unwrap_or(new);
            peer.rtt_min = peer.rtt_min.min(report.rtt);
            peer.standing = self.next_standing(now, &peer, held, report.rtt);
            peer.held = held;
            peer.is_silent = report.silent >= SILENT;
            self.peers.insert(report.region, peer);
        }
    }

    fn note_written(&mut self, now: Instant, written: u64) {
        // A renewed region counts its events from 0 again.
        if written < self.written {
            self.times.clear();
            self.peers.clear();
        }
        let kept_for = (self.lag_max + SECOND) * 4;
        while self.times.pop_front_if(|(_, at)| now - *at > kept_for).is_some() {}
        let is_apart = self.times.back().is_none_or(|(_, at)| now - *at >= kept_for / TIMES);
        if written > self.written && is_apart {
            self.times.push_back((self.written, now));
        }
        self.written = written;
        self.landed = 0;
    }

    /// Returns the age in seconds of the first event after `held`.
    fn lag(&self, now: Instant, held: u64) -> f64 {
        match self.times.partition_point(|(before, _)| *before <= held) {
            _ if held >= self.written => 0.0,
            0 => f64::MAX,
            after => (now - self.times[after - 1].1).as_secs_f64(),
        }
    }

    /// Returns the standing of a region that now holds `held` events.
    fn next_standing(&self, now: Instant, peer: &Peer, held: u64, rtt: Duration) -> Standing {
        let lag = self.lag(now, peer.held);
        let taken = held.saturating_sub(peer.held) as f64;
        let lacks = self.sent().saturating_sub(peer.held) as f64;
        // A shorter lag could only be had by leaving the link idle.
        let reachable = (rtt.max(peer.rtt_min * 3 / 2) + HANDLING).as_secs_f64();
        let is_late = lag > self.lag_max.as_secs_f64().max(2.0 * reachable);
        // A high limit is meant to let bursts pass.
        let first = FIRST_RATE * self.target(0.0).max(reachable) * self.target(0.0).max(1.0);
        let window = match peer.standing {
            Standing::Counts { window } if taken > 0.0 => {
                let target = self.target(window).max(reachable);
                // Room that the writers have not used says nothing about the region.
                let proven = lacks * target / lag.max(HANDLING.as_secs_f64());
                if lag > target {
                    let window = if is_late { window.min(lacks) } else { window };
                    (window - taken / 2.0 * (1.0 - target / lag)).max(1.0)
                } else if window <= proven.max(first) {
                    window + taken.min(window) * (1.0 - lag / target)
                } else {
                    window
                }
            }
            Standing::Counts { window } if lacks == 0.0 && now > self.due => window.max(first),
            Standing::Counts { window } => window,
            _ if !is_late => lacks + first,
            Standing::Returned if taken > 0.0 => {
                return Standing::CatchesUp { since: now, lacked: lacks };
            }
            Standing::CatchesUp { since, lacked }
                if taken > 0.0 && lacks - taken > lacked && now - since > SECOND =>
            {
                lacks
            }
            standing => return standing,
        };
        Standing::Counts { window }
    }

    /// Returns the lag to aim at, in seconds. It leaves a margin for jitter. A larger window aims lower, so regions that
    /// write to the same slow one get like shares.
    fn target(&self, window: f64) -> f64 {
        let margin = 0.35 + 0.5 * window / (window + MIDDLE_WINDOW);
        self.lag_max.as_secs_f64() - margin * self.lag_max.min(SECOND).as_secs_f64()
    }
}

impl Peer {
    fn is_full(&self, sent: u64) -> bool {
        let lacks = sent.saturating_sub(self.held) as f64;
        matches!(self.standing, Standing::Counts { window } if lacks >= window)
    }
}

#[cfg(test)]
mod tests;

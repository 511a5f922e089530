//! Votes of this region about the members: [`anabranch_core::atlas::members`] decides them.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::atlas::members::{Decided, Status};
use anabranch_core::order::Finality;
use anabranch_core::region::Region;
use tokio::time::Instant;

use super::wishes::Ballot;
use super::{Lead, Reign};
use crate::apply::order::{Pass, Reach};
use crate::guard::may_write::has_room_for_decisions;

/// Time that a proposal may stay undecided before this region opens a ballot to finish it. The region that
/// proposed it may be lost. Each further ballot waits twice as long, because votes may take long to arrive.
const FINISH_AFTER: Duration = Duration::from_secs(5);
/// Longest random time on top, so that two regions seldom open a ballot at the same moment.
const FINISH_JITTER_MS: u64 = 2_000;
/// Largest number of times that the wait is doubled, up to more than 5 minutes.
const DOUBLED_MAX: u32 = 6;

/// State of the votes in one leadership.
#[derive(Default)]
pub(super) struct Votes {
    /// Time at which this region finishes what is proposed now.
    finish_at: Option<Instant>,
    /// Number of ballots that this region opened to finish it.
    ballots: u32,
}

impl Votes {
    /// Returns true if a proposal has stayed undecided for too long. Call it with the present state.
    fn is_late(&mut self, is_proposed: bool, now: Instant, random: impl Fn() -> u64) -> bool {
        if !is_proposed {
            *self = Self::default();
            return false;
        }
        let jitter = || Duration::from_millis(random() % FINISH_JITTER_MS);
        let wait = FINISH_AFTER * 2_u32.pow(self.ballots.min(DOUBLED_MAX));
        let finish_at = *self.finish_at.get_or_insert_with(|| now + wait + jitter());
        let is_late = finish_at <= now;
        if is_late {
            self.finish_at = None;
            self.ballots += 1;
        }
        is_late
    }
}

fn is_all_final(region: &Region) -> bool {
    let finality = Finality::of(region);
    region.heads().all(|(life, head)| {
        finality.covers(life, head.seq, finality.place_of(life, head.seq, head.stamp))
    })
}

impl Lead {
    /// Follows the global order of a backup to its end, which the restorer's vote names. Returns false if the node stops.
    pub(super) async fn find_end_of_backup(&self) -> bool {
        while self.state.region(|region| region.is_restoring() && !is_all_final(region)) {
            let state = Arc::clone(&self.state);
            match blocking(move || state.follow_order(Reach::Disk)).await {
                Ok(Pass::More) if *self.stop.borrow() => return false,
                Ok(Pass::More) => {}
                Ok(Pass::Done) => break,
                Err(error) => {
                    let position = self.state.order_position();
                    tracing::warn!(%error, position, "cannot read restored events, so those from this global position on count as not final");
                    break;
                }
            }
        }
        true
    }
}

impl Reign {
    /// Logs new changes of the members, and compares clocks with the regions that there are now.
    pub(super) fn follow_changes(&mut self, lead: &mut Lead) {
        lead.state.region(|region| {
            let decided = region.membership().decided();
            let seen = self.changes.replace(decided.len());
            if seen == self.changes {
                return;
            }
            let has_guests = region.membership().statuses().any(|(_, it)| it == Status::Guest);
            lead.watch.set_regions(region.regions(), has_guests);
            for Decided { what, by, alone, .. } in &decided[seen.unwrap_or(decided.len())..] {
                let by = &by.origin.region;
                tracing::info!(region = %lead.region, %by, alone, why = what.why(), "the regions have decided: {what}");
            }
        });
    }

    /// Writes the vote that is due, or opens a ballot that an operator or a lost region needs. Returns false
    /// if there is nothing to write.
    pub(super) fn vote(&mut self, lead: &mut Lead, time_ms: u64) -> bool {
        if self.sequencer.awaits_votes() || !has_room_for_decisions(&lead.log) {
            return false;
        }
        let unix_ms = lead.watch.stamping_ms(time_ms, self.sequencer.last_stamp());
        let state = Arc::clone(&lead.state);
        let command = state.region(|region| {
            if region.is_restoring() {
                let kept = if is_all_final(region) {
                    region.frontier().clone()
                } else {
                    state.order().cut
                };
                return self.sequencer.restore(unix_ms, region, kept);
            }
            let is_proposed = region.membership().is_proposed();
            let is_late = self.votes.is_late(is_proposed, Instant::now(), || lead.seeds.next_u64());
            match self.sequencer.vote(unix_ms, region) {
                Ok(None) => {}
                due => return due,
            }
            match lead.wishes.take().filter(|ballot| ballot.after == region.membership().change()) {
                Some(Ballot { wish: Some(wish), alone: Some(why), .. }) => {
                    self.sequencer.decide_alone(unix_ms, region, wish, why)
                }
                Some(Ballot { wish, .. }) => self.sequencer.call_vote(unix_ms, region, wish),
                None if is_late => self.sequencer.call_vote(unix_ms, region, None),
                None => Ok(None),
            }
        });
        // Without a clock that fits the log, this region writes nothing at all, and says so elsewhere.
        let Ok(Some(command)) = command else { return false };
        self.propose(lead, command);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_that_stays_undecided_is_finished_once_in_a_while() {
        let mut votes = Votes::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(!votes.is_late(true, start, || 1_000));
        assert!(!votes.is_late(true, after(5), || 0), "the random second is not over");
        assert!(votes.is_late(true, after(6), || 0));
        assert!(!votes.is_late(true, after(6), || 0), "the new ballot has its time, too");
        assert!(!votes.is_late(true, after(15), || 0), "it has twice the time");
        assert!(votes.is_late(true, after(16), || 0));
        assert!(!votes.is_late(false, after(30), || 0), "it was decided");
        assert!(!votes.is_late(true, after(31), || 0), "this is another proposal");
        assert!(votes.is_late(true, after(36), || 0), "its first ballot comes soon");
    }
}

//! Notices of a commit: appends without entries.
//!
//! openraft sends one after each commit. It costs both nodes nearly as much as a small entry, and competes with the
//! next append for their cores. But the next entry brings the same news. So while entries follow closely, a notice waits
//! for the next one, and is then dropped. To Raft, that is a lost message.
//!
//! A writer that reads its events from a follower sends nothing while their notice waits. So if the waits save only a few
//! notices, the leader sends the next ones at once for a while.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::AppendRequest;

/// Longest time that a notice waits. Readers of a follower may see an event that much later.
const WAIT: Duration = Duration::from_millis(2);
/// Fewest notices that a series of waits must save to make up for its last wait, which is in vain.
const SAVED_MIN: u32 = 8;
/// Number of commits without a wait, after a series that has saved fewer.
const PAUSE: u32 = 64;

/// Decides which appends to one node are sent at once.
#[derive(Default)]
pub(super) struct Notices {
    /// End of the wait that began with the first notice after the last entries.
    until: Option<Instant>,
    /// True if entries came in time for the last such wait, and `pause` is 0.
    is_worth_waiting: bool,
    /// Number of notices that the current series of waits has saved.
    saved: u32,
    /// Number of commits until the pause ends.
    pause: u32,
    waiting: Option<AppendRequest>,
}

impl Notices {
    /// Returns `request` if it is to be sent now. It takes the place of a notice that waits.
    pub(super) fn pass(&mut self, now: Instant, request: AppendRequest) -> Option<AppendRequest> {
        self.waiting = None;
        if request.entries.is_empty() {
            let until = *self.until.get_or_insert(now + WAIT);
            // If entries are not committed yet, their commit may need the answer to this notice.
            let commits_all = request.leader_commit >= request.prev_log_id;
            if commits_all && self.is_worth_waiting && now < until {
                self.waiting = Some(request);
                return None;
            }
        } else if let Some(until) = self.until.take() {
            self.on_entries(now < until);
        }
        Some(request)
    }

    /// Learns from the first entries after a notice.
    fn on_entries(&mut self, are_in_time: bool) {
        if !self.is_worth_waiting {
            self.saved = 0;
            self.pause = self.pause.saturating_sub(1);
        } else if are_in_time {
            self.saved = self.saved.saturating_add(1);
        } else if self.saved < SAVED_MIN {
            self.pause = PAUSE;
        }
        self.is_worth_waiting = are_in_time && self.pause == 0;
    }

    /// Returns the time at which the notice that waits has to be sent.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.as_ref().and(self.until)
    }

    /// Takes the notice that waits.
    pub(super) fn take(&mut self) -> Option<AppendRequest> {
        self.waiting.take()
    }
}

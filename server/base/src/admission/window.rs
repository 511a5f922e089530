//! The window: a limit on the appends that a leader works on, which follows the time that they take.
//!
//! A longer queue makes no append faster. So the window shrinks while appends are slow, and grows while they are
//! quick. When it is full, it still admits a caller that has less than an equal share of it. A caller that floods
//! then gets the refusals.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Caller;

/// Time that an append should take at most.
const TARGET: Duration = Duration::from_millis(250);
/// Bounds of the window, in bytes. The largest one leaves room in the leader's queue for callers below their share.
const BYTES_MIN: usize = 2 * 1024 * 1024;
const BYTES_MAX: usize = 48 * 1024 * 1024;
/// Bytes that the smallest append counts as.
const APPEND_BYTES: usize = 16 * 1024;

/// Append that is in the window.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    since: Instant,
    bytes: usize,
    /// Bytes of the appends before it.
    ahead: usize,
}

/// Decides which appends are admitted. Owns no clock.
#[derive(Debug)]
pub(super) struct Window {
    limit: usize,
    bytes: usize,
    by_caller: BTreeMap<Caller, usize>,
    /// Time of the last cut. Appends from before it say nothing about the present limit.
    cut: Option<Instant>,
}

impl Default for Window {
    fn default() -> Self {
        Self { limit: BYTES_MAX, bytes: 0, by_caller: BTreeMap::new(), cut: None }
    }
}

impl Window {
    pub(super) fn try_enter(
        &mut self,
        now: Instant,
        caller: &Caller,
        bytes: usize,
    ) -> Option<Entry> {
        let has_its_share =
            self.by_caller.get(caller).is_some_and(|own| *own >= self.limit / self.by_caller.len());
        if self.bytes >= self.limit && has_its_share {
            return None;
        }
        let entry = Entry { since: now, bytes: bytes.max(APPEND_BYTES), ahead: self.bytes };
        self.bytes += entry.bytes;
        *self.by_caller.entry(caller.clone()).or_default() += entry.bytes;
        Some(entry)
    }

    pub(super) fn leave(
        &mut self,
        now: Instant,
        caller: &Caller,
        Entry { since, bytes, ahead }: Entry,
    ) {
        self.bytes -= bytes;
        let own = self.by_caller.get_mut(caller).expect("it has entered");
        *own -= bytes;
        if *own == 0 {
            self.by_caller.remove(caller);
        }
        if self.cut.is_some_and(|cut| since < cut) {
            return;
        }
        if now - since <= TARGET {
            self.limit = (self.limit + bytes / 8).min(BYTES_MAX);
        } else if ahead >= BYTES_MIN {
            // With less ahead of it, the queue was not the reason.
            self.limit = (self.limit.min(ahead) / 4 * 3).max(BYTES_MIN);
            self.cut = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Runs a leader that commits one append each millisecond, for 20 s. Two callers offer a number of appends each
    /// 10 ms. Returns for the second half how many of each were committed, and the longest time that one took.
    fn run(window: &mut Window, now: &mut Instant, offered: [usize; 2]) -> ([usize; 2], Duration) {
        let callers = [1, 2].map(|nth| Caller::Address([10, 0, 0, nth].into()));
        let mut queue = VecDeque::new();
        let mut committed = [0; 2];
        let mut longest = Duration::ZERO;
        for ms in 0..25_000 {
            *now += Duration::from_millis(1);
            for nth in (0..2).filter(|_| ms % 10 == 0 && ms < 20_000) {
                queue.extend((0..offered[nth]).filter_map(|_| {
                    Some((nth, window.try_enter(*now, &callers[nth], 32 * 1024)?))
                }));
            }
            let Some((nth, entry)) = queue.pop_front() else { continue };
            window.leave(*now, &callers[nth], entry);
            if (10_000..20_000).contains(&ms) {
                committed[nth] += 1;
                longest = longest.max(*now - entry.since);
            }
        }
        (committed, longest)
    }

    #[test]
    fn a_flood_keeps_the_leader_busy_the_queue_short_and_others_served() {
        let mut window = Window::default();
        let mut now = Instant::now();
        for (offered, least) in
            [([100, 2], [7_900, 1_950]), ([100, 10], [4_000, 4_000]), ([2, 2], [2_000, 2_000])]
        {
            let (committed, longest) = run(&mut window, &mut now, offered);
            assert!(
                committed[0] >= least[0] && committed[1] >= least[1],
                "{offered:?}: {committed:?}"
            );
            assert!(longest < TARGET * 3 / 2, "{offered:?}: {longest:?}");
        }
        assert!(window.limit > BYTES_MAX / 2 && window.by_caller.is_empty(), "{window:?}");
    }
}

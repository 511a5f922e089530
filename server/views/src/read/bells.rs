//! Watches by name, so that a change wakes only those who wait for that name.

use std::collections::HashMap;

use tokio::sync::watch;

/// Least number of calls between two searches for names that no one waits for.
const SWEEP_AFTER: usize = 256;

/// One watch for each name that someone waits for.
#[derive(Default)]
pub(crate) struct Bells {
    /// Each watch, with the last round in which it rang.
    by_name: HashMap<Box<str>, (watch::Sender<()>, u64)>,
    round: u64,
    until_sweep: usize,
}

impl Bells {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns a watch that changes when `name` rings in a later round.
    pub(crate) fn listen(&mut self, name: &str) -> watch::Receiver<()> {
        self.sweep();
        self.by_name.entry(name.into()).or_default().0.subscribe()
    }

    /// Begins a round, in which each name rings at most once.
    pub(crate) fn begin_round(&mut self) {
        self.round += 1;
        self.sweep();
    }

    pub(crate) fn ring(&mut self, name: &str) {
        if let Some((bell, rang)) = self.by_name.get_mut(name)
            && std::mem::replace(rang, self.round) != self.round
        {
            bell.send_replace(());
        }
    }

    pub(crate) fn ring_all(&self) {
        self.by_name.values().for_each(|(bell, _)| bell.send_replace(()));
    }

    fn sweep(&mut self) {
        if self.until_sweep == 0 {
            self.by_name.retain(|_, (bell, _)| !bell.is_closed());
            self.until_sweep = SWEEP_AFTER + self.by_name.len();
        }
        self.until_sweep -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_no_one_waits_for_are_dropped() {
        let mut bells = Bells::default();
        let kept = bells.listen("kept");
        (0..10 * SWEEP_AFTER).for_each(|nth| drop(bells.listen(&nth.to_string())));
        assert!(bells.by_name.len() < 2 * SWEEP_AFTER);
        bells.begin_round();
        bells.ring("kept");
        assert!(kept.has_changed().unwrap());
    }
}

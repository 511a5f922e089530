//! Tells accepted commands from refused ones, although records before them are lost.
//!
//! A command fits behind a loss if the lost records can have had the events that it follows. A refused command can
//! pass that test too, but the later commands do not continue it, and a saved state does not hold it. So the history
//! is the one that leads to the saved state, and that most commands continue.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anabranch_core::Command;

use super::Found;
use crate::index::Frontier;
use crate::store::snapshot::KEPT;

/// Number of commands by which the true history can be behind another one. A leader has at most four on their way when
/// it learns of a refusal.
const BEHIND_MAX: u64 = 8;
const CANDIDATES_MAX: usize = 64;

/// State after the commands that count as accepted so far.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct History {
    pub(super) frontier: Frontier,
    /// True if records were lost since the last command with events.
    may_skip: bool,
    /// True if records were lost since the last local bundle. They may have raised the stamp.
    lacks_stamp: bool,
}

/// Search for the commands that were refused.
pub(super) struct Search {
    /// Never empty. The best one is first.
    candidates: Vec<Candidate>,
}

/// Result of a [`Search`], as entries of commands with events.
#[derive(Default)]
pub(super) struct Verdict {
    pub(super) refused: BTreeSet<u64>,
    /// Commands on which the histories that are still possible at the end of the log disagree.
    pub(super) disputed: BTreeSet<u64>,
}

/// History that takes some of the fitting commands for refused.
#[derive(Clone, Default)]
struct Candidate {
    /// Entries of all commands with events that it has not accepted.
    refused: BTreeSet<u64>,
    history: History,
    /// Numbers of the commands with events that it has accepted, and of their events.
    commands: u64,
    events: u64,
}

impl History {
    /// Notes that records are lost here.
    pub(super) fn lose(&mut self) {
        (self.may_skip, self.lacks_stamp) = (true, true);
    }

    /// Continues at the end of a snapshot. Its frontier is `None` if its description is damaged.
    pub(super) fn leave_snapshot(&mut self, frontier: Option<&Frontier>) {
        match frontier {
            Some(frontier) => *self = Self { frontier: frontier.clone(), ..Self::default() },
            None => self.lose(),
        }
    }

    /// Moves to a saved state if this history can have led to it. Returns the number of lost events before it.
    pub(super) fn reach(&mut self, saved: &Frontier) -> Option<u64> {
        let skipped = saved.next_position.checked_sub(self.frontier.next_position)?;
        ((skipped == 0 || self.may_skip) && self.frontier.may_lead_to(saved)).then(|| {
            *self = Self { frontier: saved.clone(), ..Self::default() };
            skipped
        })
    }

    /// Moves past a command if it fits. Returns the number of lost events before it.
    pub(super) fn follow(&mut self, entry: u64, command: &Command) -> Option<u64> {
        let next = self.frontier.next_position;
        let skipped = command.position().map_or(0, |position| position.saturating_sub(next));
        if entry >= KEPT {
            // A snapshot has no refused commands.
            self.frontier.next_position = command.position().unwrap_or(next) + command.events();
        } else {
            let mut frontier = self.frontier.clone();
            frontier.next_position += if self.may_skip { skipped } else { 0 };
            frontier.assume_lost_before(command);
            if !frontier.accepts(command) {
                return None;
            }
            frontier.advance(command);
            self.frontier = frontier;
        }
        self.may_skip &= command.position().is_none();
        self.lacks_stamp &= !matches!(command, Command::Local { .. });
        Some(skipped)
    }

    /// Returns true if the command may fit only because records are lost.
    fn doubts(&self, command: &Command) -> bool {
        self.may_skip
            || (self.lacks_stamp && matches!(command, Command::Local { .. }))
            || !self.frontier.knows_all_before(command)
    }
}

impl Search {
    pub(super) fn new() -> Self {
        Self { candidates: vec![Candidate::default()] }
    }

    /// Takes the next thing that the log has.
    pub(super) fn take(&mut self, found: Found<'_>) {
        let histories = self.candidates.iter_mut().map(|candidate| &mut candidate.history);
        match found {
            Found::Command(entry, command) => self.offer(entry, command),
            Found::Loss { .. } => histories.for_each(History::lose),
            Found::EndOfSnapshot(frontier) => {
                histories.for_each(|history| history.leave_snapshot(frontier));
            }
            Found::Saved(frontier) => {
                let mut all = self.candidates.iter_mut();
                if let Some(best) = all.position(|it| it.history.reach(frontier).is_some()) {
                    self.candidates = vec![self.candidates.swap_remove(best)];
                }
            }
        }
    }

    pub(super) fn finish(mut self) -> Verdict {
        let refused = self.candidates.swap_remove(0).refused;
        let others = self.candidates.iter();
        let disputed = others.flat_map(|it| it.refused.symmetric_difference(&refused)).copied();
        Verdict { disputed: disputed.collect(), refused }
    }

    fn offer(&mut self, entry: u64, command: &Command) {
        let has_events = command.position().is_some();
        let mut refusing = Vec::new();
        for candidate in &mut self.candidates {
            let is_in_doubt = has_events && entry < KEPT && candidate.history.doubts(command);
            let before = is_in_doubt.then(|| candidate.clone());
            if candidate.history.follow(entry, command).is_some() {
                candidate.commands += u64::from(has_events);
                candidate.events += command.events();
                refusing.extend(before);
            } else if has_events {
                candidate.refused.insert(entry);
            }
        }
        for mut candidate in refusing {
            candidate.refused.insert(entry);
            self.candidates.push(candidate);
        }
        if self.candidates.len() > 1 {
            self.keep_the_best();
        }
    }

    fn keep_the_best(&mut self) {
        let mut all = std::mem::take(&mut self.candidates);
        all.sort_by_key(|it| Reverse((it.commands, it.history.frontier.next_position, it.events)));
        let least = all[0].commands.saturating_sub(BEHIND_MAX);
        for candidate in all.into_iter().filter(|it| it.commands >= least).take(CANDIDATES_MAX) {
            if self.candidates.iter().all(|better| better.history != candidate.history) {
                self.candidates.push(candidate);
            }
        }
    }
}

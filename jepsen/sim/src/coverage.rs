//! Coverage that many runs must reach before a clean result means anything.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::nemesis::Kind;
use crate::outcome::Outcome;

/// Smallest number of times that each kind of fault must occur.
pub const STRIKES_LEAST: u32 = 20;
/// Smallest number of times that the runs must reach each situation that a law needs.
pub const REACHED_LEAST: u64 = 50;
/// Smallest number of seeds.
pub const SEEDS_LEAST: usize = 100;
/// Smallest total of simulated time.
pub const SIMULATED_LEAST: Duration = Duration::from_secs(15_000);

/// Coverage of the runs so far.
#[derive(Debug, Default, Clone)]
pub struct Coverage {
    /// Number of runs.
    pub seeds: usize,
    /// Simulated time.
    pub simulated: Duration,
    /// Number of client operations.
    pub ops: u64,
    /// Number of times that each kind of fault occurred.
    pub struck: BTreeMap<String, u32>,
    /// Number of facts that were checked, by law.
    pub facts: BTreeMap<String, u64>,
    /// Number of times that the runs reached each situation that a law needs.
    pub reached: BTreeMap<String, u64>,
    /// Number of runs that were made twice.
    pub twice: usize,
}

impl Coverage {
    /// Adds a run.
    pub fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.ops += outcome.ops;
        for (kind, times) in &outcome.struck {
            *self.struck.entry(kind.clone()).or_default() += times;
        }
        for (law, facts) in &outcome.facts {
            *self.facts.entry(law.clone()).or_default() += facts;
        }
        for (what, times) in &outcome.reached {
            *self.reached.entry(what.clone()).or_default() += times;
        }
    }

    /// Describes each kind of fault that occurred fewer than `least` times.
    pub fn rare_faults(&self, least: u32) -> Vec<String> {
        let describe = |kind: Kind| {
            let times = self.struck.get(&kind.slug()).copied().unwrap_or_default();
            let name = kind.name();
            (times < least).then(|| {
                format!("the fault '{name}' occurred {times} times, at least {least} are needed")
            })
        };
        Kind::all().filter_map(describe).collect()
    }

    /// Describes everything that was not reached. Returns an empty list if everything was.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if self.seeds < SEEDS_LEAST {
            missing
                .push(format!("only {} seeds ran, at least {SEEDS_LEAST} are needed", self.seeds));
        }
        if self.simulated < SIMULATED_LEAST {
            let ran = self.simulated.as_secs();
            let must = SIMULATED_LEAST.as_secs();
            missing.push(format!("only {ran} s were simulated, at least {must} s are needed"));
        }
        missing.extend(self.rare_faults(STRIKES_LEAST));
        for (law, facts) in &self.facts {
            if *facts == 0 {
                missing.push(format!("the law '{law}' was not tested"));
            }
        }
        for (what, times) in self.reached.iter().filter(|(_, times)| **times < REACHED_LEAST) {
            missing.push(format!(
                "'{what}' was reached {times} times, at least {REACHED_LEAST} are needed"
            ));
        }
        if self.twice * 10 < self.seeds {
            missing.push(format!(
                "only {} of {} seeds ran twice, at least one in ten is needed",
                self.twice, self.seeds
            ));
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_everything_that_was_not_reached_often_enough() {
        let mut coverage = Coverage {
            seeds: 100,
            simulated: SIMULATED_LEAST,
            ops: 1,
            struck: Kind::all().map(|kind| (kind.slug(), STRIKES_LEAST)).collect(),
            facts: [("durable".to_owned(), 1)].into(),
            reached: [("a hand-over".to_owned(), REACHED_LEAST)].into(),
            twice: 10,
        };
        assert_eq!(coverage.missing(), Vec::<String>::new());
        coverage.struck.insert("pause".to_owned(), STRIKES_LEAST - 1);
        coverage.facts.insert("cursor".to_owned(), 0);
        coverage.twice = 9;
        coverage.reached.insert("a hand-over".to_owned(), REACHED_LEAST - 1);
        assert_eq!(coverage.missing().len(), 4, "{:?}", coverage.missing());
    }
}

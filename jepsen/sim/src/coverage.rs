//! Coverage that many runs must reach before a clean result means anything.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::corpus::Job;
use crate::feature::Feature;
use crate::nemesis::Kind;
use crate::outcome::Outcome;
use crate::run::Draw;

/// Smallest number of times that each kind of fault must occur.
pub const STRIKES_LEAST: u32 = 20;
/// Smallest number of times that the runs must reach each situation that a law needs.
pub const REACHED_LEAST: u64 = 50;
/// Smallest number of seeds.
pub const SEEDS_LEAST: usize = 100;
/// Smallest total of simulated time.
pub const SIMULATED_LEAST: Duration = Duration::from_secs(15_000);

/// Names of two features, or of a feature and a kind of fault.
pub type Pair = (String, String);

/// Things that did not occur in any run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gaps {
    /// Kinds of faults.
    Faults,
    /// Permitted pairs, and situations that were reached too seldom.
    Pairs,
}

/// Returns the pairs of features that a run can have.
pub fn pairs_of_features() -> BTreeSet<Pair> {
    let with_later = |one: Feature| {
        let others = Feature::all().filter(move |other| one < *other && one.can_meet(*other));
        others.map(move |other| (one.name().to_owned(), other.name().to_owned()))
    };
    Feature::all().flat_map(with_later).collect()
}

/// Returns the pairs of a feature and a kind of fault.
pub fn pairs_with_faults() -> BTreeSet<Pair> {
    let with_faults =
        |feature: Feature| Kind::all().map(move |kind| (feature.name().to_owned(), kind.slug()));
    Feature::all().flat_map(with_faults).collect()
}

/// Returns the pairs that meet in a run. The `features` are in their own order.
fn pairs(features: &[String], faults: &[String]) -> Vec<Pair> {
    let with_others = |(at, one): (usize, &String)| {
        let others = features[at + 1..].iter().chain(faults);
        Vec::from_iter(others.map(|other| (one.clone(), other.clone())))
    };
    features.iter().enumerate().flat_map(with_others).collect()
}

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
    /// For each situation, the features and faults that all runs had which reached it.
    pub causes: BTreeMap<String, BTreeSet<String>>,
    /// Pairs that have met in a run.
    pub pairs: BTreeSet<Pair>,
    /// Number of runs that were made twice.
    pub twice: usize,
}

impl Coverage {
    /// Adds a run.
    pub fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.simulated += outcome.simulated;
        self.ops += outcome.ops;
        self.pairs
            .extend(pairs(&outcome.features, &Vec::from_iter(outcome.struck.keys().cloned())));
        for (kind, times) in &outcome.struck {
            *self.struck.entry(kind.clone()).or_default() += times;
        }
        for (law, facts) in &outcome.facts {
            *self.facts.entry(law.clone()).or_default() += facts;
        }
        let present: BTreeSet<String> =
            outcome.features.iter().chain(outcome.struck.keys()).cloned().collect();
        for (what, times) in &outcome.reached {
            *self.reached.entry(what.clone()).or_default() += times;
            if *times > 0 {
                let causes = self.causes.entry(what.clone()).or_insert_with(|| present.clone());
                causes.retain(|name| present.contains(name));
            }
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

    /// Returns the first of `seeds` whose plan would fill one of the gaps, if there are any.
    pub fn seed_to_fill(&self, gaps: Gaps, like: &Job, mut seeds: Range<u64>) -> Option<u64> {
        let unmet = self.unmet_pairs();
        let rare: Vec<&BTreeSet<String>> =
            self.rare_situations().filter_map(|(what, _)| self.causes.get(what)).collect();
        let has_gaps = match gaps {
            Gaps::Faults => !self.rare_faults(1).is_empty(),
            Gaps::Pairs => !unmet.is_empty() || !rare.is_empty(),
        };
        let fills = |seed: &u64| {
            let lasts = Duration::from_secs(like.seconds);
            let Ok(Draw { features, plan, .. }) = Draw::of(*seed, lasts, &like.choice) else {
                return false;
            };
            let features = Vec::from_iter(features.iter().map(|one| one.name().to_owned()));
            let faults = Vec::from_iter(plan.active().map(|(_, fault)| fault.what.kind().slug()));
            match gaps {
                Gaps::Faults => faults.iter().any(|kind| !self.struck.contains_key(kind)),
                Gaps::Pairs => {
                    let is_planned =
                        |name: &String| features.contains(name) || faults.contains(name);
                    pairs(&features, &faults).iter().any(|pair| unmet.contains(pair))
                        || rare.iter().any(|causes| causes.iter().all(is_planned))
                }
            }
        };
        has_gaps.then(|| seeds.find(fills))?
    }

    fn rare_situations(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.reached.iter().filter(|(_, times)| **times < REACHED_LEAST)
    }

    fn unmet_pairs(&self) -> BTreeSet<Pair> {
        &(&pairs_of_features() | &pairs_with_faults()) - &self.pairs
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
        for (one, other) in self.unmet_pairs() {
            missing.push(format!("{one} and {other} never met"));
        }
        for (law, facts) in &self.facts {
            if *facts == 0 {
                missing.push(format!("the law '{law}' was not tested"));
            }
        }
        for (what, times) in self.rare_situations() {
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
            causes: BTreeMap::new(),
            pairs: &pairs_of_features() | &pairs_with_faults(),
            twice: 10,
        };
        assert_eq!(coverage.missing(), Vec::<String>::new());
        coverage.struck.insert("pause".to_owned(), STRIKES_LEAST - 1);
        coverage.facts.insert("cursor".to_owned(), 0);
        coverage.twice = 9;
        coverage.reached.insert("a hand-over".to_owned(), REACHED_LEAST - 1);
        coverage.pairs.remove(&("access".to_owned(), "purging".to_owned()));
        assert_eq!(coverage.missing().len(), 5, "{:?}", coverage.missing());
        assert!(coverage.missing().contains(&"access and purging never met".to_owned()));
    }

    #[test]
    fn a_rare_situation_gets_seeds_that_plan_what_its_runs_had_in_common() {
        let like: Job = "0 24".parse().unwrap();
        let pairs = &pairs_of_features() | &pairs_with_faults();
        let mut coverage = Coverage { pairs, ..Coverage::default() };
        let run = |feature: &str, times| Outcome {
            features: vec![feature.to_owned(), "backups".to_owned()],
            struck: [("pause".to_owned(), 1)].into(),
            reached: [("a restore".to_owned(), times)].into(),
            ..Outcome::default()
        };
        coverage.add(&run("access", 1));
        coverage.add(&run("kafka", 1));
        let plans_both = |seed: &u64| {
            let draw = Draw::of(*seed, Duration::from_secs(24), &like.choice).unwrap();
            draw.features.iter().any(|one| one.name() == "backups")
                && draw.plan.active().any(|(_, one)| one.what.kind().slug() == "pause")
        };
        let seed = (0..1000).find(plans_both).unwrap();
        assert_eq!(coverage.seed_to_fill(Gaps::Pairs, &like, 0..1000), Some(seed));
        coverage.add(&run("access", REACHED_LEAST));
        assert_eq!(coverage.seed_to_fill(Gaps::Pairs, &like, 0..1000), None);
    }

    #[test]
    fn some_seed_plans_each_permitted_pair() {
        let like: Job = "0 24".parse().unwrap();
        let mut coverage = Coverage::default();
        let mut next = 0;
        while let Some(seed) = coverage.seed_to_fill(Gaps::Pairs, &like, next..20_000) {
            let draw = Draw::of(seed, Duration::from_secs(24), &like.choice).unwrap();
            coverage.add(&Outcome {
                features: draw.features.iter().map(|one| one.name().to_owned()).collect(),
                struck: draw.plan.active().map(|(_, one)| (one.what.kind().slug(), 1)).collect(),
                ..Outcome::default()
            });
            next = seed + 1;
        }
        assert_eq!(coverage.unmet_pairs(), BTreeSet::new());
    }
}

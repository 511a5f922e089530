//! Runs that once broke a law. Every simulation with `--corpus` repeats them first.

use std::str::FromStr;

use crate::nemesis::Choice;

/// Corpus in the repository. Each line is a run: the seed, the simulated seconds, and optionally the only
/// features and kinds of faults to use, `plain`, `bare` or `drill`. The text after `#` says what the run found.
const CORPUS: &str = include_str!("../corpus.txt");

/// Run to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// Seed of the run.
    pub seed: u64,
    /// Simulated seconds of work and faults.
    pub seconds: u64,
    /// Choice of features and faults.
    pub choice: Choice,
}

impl FromStr for Job {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let mut number = |what: &str| {
            let word = words.next().ok_or_else(|| format!("the {what} is missing in {line:?}"))?;
            word.parse::<u64>()
                .map_err(|error| format!("the {what} in {line:?} is not a valid number: {error}"))
        };
        let seed = number("seed")?;
        let seconds = number("seconds")?;
        let mut choice = Choice::default();
        for word in words {
            match word {
                "plain" => choice.plain = true,
                "drill" => choice.drill = true,
                "bare" => choice.bare = true,
                name => match name.parse() {
                    Ok(feature) => choice.features.push(feature),
                    Err(_) => choice.only.push(name.parse()?),
                },
            }
        }
        Ok(Self { seed, seconds, choice })
    }
}

/// Returns all runs of the corpus.
///
/// # Errors
/// The first line that is not valid.
pub fn jobs() -> Result<Vec<Job>, String> {
    let lines = CORPUS.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Job::from_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature::Feature;
    use crate::nemesis::Kind;

    #[test]
    fn the_corpus_can_be_read() {
        assert!(!jobs().unwrap().is_empty());
    }

    #[test]
    fn lines_name_seed_seconds_and_kinds() {
        let job: Job = "7 30 kill kafka full-disk # lost a vote".parse().unwrap();
        let choice = Choice {
            only: vec![Kind::Kill, Kind::FullDisk],
            features: vec![Feature::Kafka],
            ..Choice::default()
        };
        assert_eq!(job, Job { seed: 7, seconds: 30, choice });
        assert!("7 30 plain".parse::<Job>().unwrap().choice.plain);
        for wrong in ["7", "x 30", "7 30 flood"] {
            assert!(wrong.parse::<Job>().is_err(), "{wrong}");
        }
    }
}

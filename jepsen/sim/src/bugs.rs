//! Known bugs that can be put back into the code under test. The simulation must find each of them.
//!
//! This needs the feature `planted-bugs`. Without it, the code under test has no switches for bugs.

use std::collections::BTreeMap;

use anyhow::Context as _;

use crate::corpus::Job;

/// Returns the bugs of `bugs.txt`, each with a run that finds it.
///
/// # Errors
/// A line is malformed.
pub fn listed() -> anyhow::Result<BTreeMap<&'static str, Job>> {
    let read = |line: &'static str| {
        let (bug, job) = line.split_once(' ')?;
        Some((bug, job.parse().ok()?))
    };
    let lines = include_str!("../bugs.txt").lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| read(line).with_context(|| format!("read {line:?} in bugs.txt"))).collect()
}

/// Puts bugs back into the code under test, for the rest of the process.
///
/// # Errors
/// One of the names is not a known bug, or this program was built without the feature `planted-bugs`.
#[cfg(feature = "planted-bugs")]
pub fn plant(names: &[String]) -> anyhow::Result<()> {
    let bugs = names.iter().map(|name| name.parse::<anabranch_core::planted::Bug>());
    let bugs: Vec<_> = bugs.collect::<Result<_, _>>().map_err(anyhow::Error::msg)?;
    anabranch_core::planted::plant(&bugs);
    Ok(())
}

/// Refuses all bugs, because this program was built without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
pub fn plant(names: &[String]) -> anyhow::Result<()> {
    anyhow::ensure!(
        names.is_empty(),
        "this program cannot plant {names:?}; run it with `just sim`"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use anabranch_core::planted::Bug;

    #[test]
    fn every_bug_has_a_seed_or_another_check() {
        let listed = super::listed().unwrap();
        let unseen = [Bug::VoteNotSynced, Bug::UnsyncedTailBelieved, Bug::AppendStreamEndAwaited];
        let others = [
            Bug::OF_MEMBERS,
            Bug::OF_GROUPS,
            Bug::OF_UPGRADES,
            Bug::OF_DISASTERS,
            Bug::OF_ARCHIVE,
            &unseen,
        ]
        .concat();
        for bug in Bug::ALL {
            assert_ne!(listed.contains_key(bug.name()), others.contains(bug), "{bug:?}");
        }
        assert_eq!(listed.len() + others.len(), Bug::ALL.len());
    }
}

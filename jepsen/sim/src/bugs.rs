//! Known bugs that can be put back into the code under test. The simulation must find each of them.
//!
//! This needs the feature `planted-bugs`. Without it, the code under test has no switches for bugs.

use std::collections::BTreeMap;

use anyhow::Context as _;

/// Returns the bugs of `bugs.txt`, each with a seed that finds it and the seconds of that run.
///
/// # Errors
/// A line is malformed.
pub fn listed() -> anyhow::Result<BTreeMap<&'static str, (u64, u64)>> {
    let read = |line: &'static str| {
        let mut words = line.split_whitespace();
        Some((words.next()?, (words.next()?.parse().ok()?, words.next()?.parse().ok()?)))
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
        "this program cannot plant {names:?}; build it with `--features planted-bugs`"
    );
    Ok(())
}

/// Returns the names of the known bugs that runs from this seed on can find.
#[cfg(feature = "planted-bugs")]
pub fn all(seed: u64) -> Vec<String> {
    use anabranch_core::planted::Bug;

    let shape = crate::cluster::Shape::draw(seed);
    if shape.has_residency {
        return Bug::OF_RESIDENCY.iter().map(|bug| bug.name().to_owned()).collect();
    }
    if shape.has_conditions {
        return Bug::OF_CONDITIONS.iter().map(|bug| bug.name().to_owned()).collect();
    }
    if shape.reference.is_some() {
        return Bug::OF_PURGING.iter().map(|bug| bug.name().to_owned()).collect();
    }
    let may_lie = (crate::cluster::LEAN_FROM..crate::cluster::DELETING_FROM).contains(&seed);
    let bugs = Bug::ALL
        .iter()
        .filter(|bug| !Bug::OF_UPGRADES.contains(bug) && !Bug::OF_CONDITIONS.contains(bug))
        .filter(|bug| !Bug::OF_MEMBERS.contains(bug) && !Bug::OF_GROUPS.contains(bug))
        .filter(|bug| !Bug::OF_DISASTERS.contains(bug) && !Bug::OF_PURGING.contains(bug))
        .filter(|bug| !Bug::OF_RESIDENCY.contains(bug))
        .filter(|bug| may_lie || !Bug::OF_SIGNATURES.contains(bug))
        .filter(|bug| Bug::OF_DELETION.contains(bug) == shape.deletes)
        .filter(|bug| Bug::OF_KAFKA.contains(bug) == shape.speaks_kafka)
        .filter(|bug| Bug::OF_SHARDS.contains(bug) == shape.shards.is_some())
        .filter(|bug| Bug::OF_ACCESS.contains(bug) == shape.is_guarded);
    bugs.map(|bug| bug.name().to_owned()).collect()
}

/// Returns no names, because this program was built without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
pub fn all(_: u64) -> Vec<String> {
    Vec::new()
}

#[cfg(test)]
mod tests {
    use anabranch_core::planted::Bug;

    #[test]
    fn every_bug_has_a_seed_or_another_check() {
        let listed = super::listed().unwrap();
        let unseen = [Bug::VoteNotSynced, Bug::UnsyncedTailBelieved, Bug::AppendStreamEndAwaited];
        let others =
            [Bug::OF_MEMBERS, Bug::OF_GROUPS, Bug::OF_UPGRADES, Bug::OF_DISASTERS, &unseen]
                .concat();
        for bug in Bug::ALL {
            assert_ne!(listed.contains_key(bug.name()), others.contains(bug), "{bug:?}");
        }
        assert_eq!(listed.len() + others.len(), Bug::ALL.len());
    }
}

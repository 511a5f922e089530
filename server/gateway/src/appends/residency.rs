//! Checks of an append against the residency rules, besides those of the sequencer.

use anabranch_core::refusal::Invalid;
use anabranch_core::residency::Holders;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Refusal, Region, RegionName, groups};
use anabranch_shard::Shard;

use super::validate::HOLDERS_KEY;
use crate::Append;

/// Keeps the payloads of a commit within the holders that they `had` in their copy, which gets the name of a stream.
pub(crate) fn keep_holders(
    region: &Region,
    commit: &mut Submission,
    had: impl Fn(&str) -> Option<Holders>,
) {
    // A node of an earlier release would refuse the commit when it is passed on.
    if region.has_safe_defaults() {
        let events = (0..).zip(&commit.request.events).filter(|(_, one)| !one.is_of_the_store());
        commit
            .earlier_holders
            .extend(events.filter_map(|(nth, one)| Some((nth, had(&one.stream)?))));
    }
}

/// Takes the earlier holders out of the metadata, in which another node has passed them on.
pub(crate) fn take_holders(submission: &mut Submission) -> Result<(), Invalid> {
    for (nth, event) in (0..).zip(&mut submission.request.events) {
        if let Some(text) = event.metadata.remove(HOLDERS_KEY) {
            let wrong = |_| Invalid::of("events.metadata", "has `$holders` without regions");
            submission.earlier_holders.insert(nth, text.parse().map_err(wrong)?);
        }
    }
    Ok(())
}

/// Refuses to carry an append to a region that may not hold its payloads.
pub(crate) fn check_receiver(
    shard: &Shard,
    append: &Append,
    to: &RegionName,
) -> Result<(), Refusal> {
    shard.region(|region| {
        let mut ruled = append.submission.ruled(region.residency());
        let Some((stream, holders)) = ruled.find(|(_, holders)| !holders.contains(to)) else {
            return Ok(());
        };
        let events = &append.submission.request.events;
        let remedy = match events.iter().find_map(|event| groups::name_in(&event.stream)) {
            Some(group) => format!("use `anabranch groups move` to move the group {group}"),
            None => "move its home".to_owned(),
        };
        let problem = format!(
            "the append belongs in {to}, which may not hold the payloads of {stream:.80}; {remedy} to one of {holders}"
        );
        Err(Refusal::NotNow(Invalid::of("home", problem)))
    })
}

/// Refuses a new append that waits for more regions than may hold its payloads.
pub(crate) fn check_holders(shard: &Shard, append: &Append) -> Result<(), Invalid> {
    let Append { submission, regions, .. } = append;
    if *regions <= 1 {
        return Ok(());
    }
    shard.region(|region| {
        let mut left: Vec<_> = region.members().iter().collect();
        for (stream, holders) in submission.ruled(region.residency()) {
            left.retain(|member| holders.contains(member));
            let count = left.len();
            if count < *regions as usize {
                let problem = format!(
                    "is {regions}, but only {count} may hold all payloads; those of {stream:.80} stay in {holders}"
                );
                let short = Invalid::new("regions", problem, count as u64, (*regions).into());
                return region.remembers(&submission.request).then_some(()).ok_or(short);
            }
        }
        Ok(())
    })
}

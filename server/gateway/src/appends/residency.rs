//! Checks of an append against the residency rules, besides those of the sequencer.

use anabranch_core::refusal::Invalid;
use anabranch_core::{Refusal, RegionName, groups};
use anabranch_shard::Shard;

use crate::Append;

/// Refuses to carry an append to a region that may not hold its payloads.
pub(crate) fn check_receiver(
    shard: &Shard,
    append: &Append,
    to: &RegionName,
) -> Result<(), Refusal> {
    shard.state().region(|region| {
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
        Err(Refusal::NotNow(Invalid::new("home", problem, 0, 0)))
    })
}

/// Refuses a new append that waits for more regions than may hold its payloads.
pub(crate) fn check_holders(shard: &Shard, append: &Append) -> Result<(), Invalid> {
    let Append { submission, regions, .. } = append;
    if *regions <= 1 {
        return Ok(());
    }
    shard.state().region(|region| {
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

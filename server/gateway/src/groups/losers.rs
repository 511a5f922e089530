//! Consumer groups get the losers of conflicts too. So a group and a policy that picks winners meet only by someone's choice.

use anabranch_core::conflict::{Declaration, Policy};
use anabranch_core::declared::Declare;
use anabranch_core::groups::Settings;
use anabranch_core::limits::SESSION_WAIT_DEFAULT;
use anabranch_core::{ReadOrder, Region};
use anabranch_shard::Shard;
use tokio::time::Instant;
use tonic::Status;

use crate::refusal::{not_now, of_conflict};

/// Refuses a new group that could get losers.
#[anabranch_base::boxed]
pub(crate) async fn check_group_gets_none(shard: &Shard, group: &Settings) -> Result<(), Status> {
    let failed = |error| of_conflict(error, SESSION_WAIT_DEFAULT);
    let conflicts = shard.conflicts();
    let deciding = if group.category.is_empty() {
        let listing = shard.region(Region::listing);
        if listing.of_category(Declaration::CATEGORY, 0).next().is_none() {
            return Ok(());
        }
        let deadline = Instant::now() + SESSION_WAIT_DEFAULT;
        let known = conflicts.overview_now(ReadOrder::Regional, deadline).await.map_err(failed)?;
        let declared = known.policies.into_iter().map(|known| known.declaration);
        let mut deciding = declared.filter(|one| one.policy != Policy::KeepAll);
        deciding.find(|one| overlaps(group, &one.category)).map(|one| one.category.clone())
    } else {
        let deciding = conflicts.deciding([group.category.as_str()].into()).await;
        deciding.map_err(|error| failed(error.into()))?.pop_first()
    };
    let Some(name) = deciding else { return Ok(()) };
    let problem = format!(
        "is not set, but the group would also get the events that lose under the conflict policy of '{name}'. To accept \
         that, pass `count_losers` or `--count-losers`. To prevent conflicts, give the category a home and the policy keep-all"
    );
    Err(not_now("count_losers", problem))
}

/// Refuses a policy that picks winners, for a category or a pattern, if a group would get its losers.
pub(crate) fn check_no_group(shard: &Shard, name: &str) -> Result<(), Status> {
    let group = shard.region(|region| {
        let mut groups = region.groups().iter();
        groups.find(|(_, group)| overlaps(group.settings(), name)).map(|(group, _)| group.clone())
    });
    let Some(group) = group else { return Ok(()) };
    let problem = format!(
        "would have no effect on the consumer group {group}, which gets the losers too. To accept that, set the policy with \
         `anabranch conflicts policy --groups-count-losers`"
    );
    Err(not_now("policy", problem))
}

/// Returns true if a group may have streams of a category, or of a pattern.
pub(crate) fn overlaps(group: &Settings, name: &str) -> bool {
    let (start, has_category) = match name.strip_suffix('*') {
        Some(start) => (start, group.category.starts_with(start)),
        None => (name, group.category == name),
    };
    let may_meet =
        |prefix: &String| prefix.starts_with(start) || start.starts_with(prefix.as_str());
    (group.category.is_empty() || has_category)
        && (group.stream_prefixes.is_empty() || group.stream_prefixes.iter().any(may_meet))
}

//! Facts that decide whether a check of an append would hold in all regions.

use super::Region;
use crate::aggregate::Definition;
use crate::atlas::members::Status;
use crate::class;
use crate::conflict::Declaration;
use crate::declared::{Declare, names_of};
use crate::id::RegionName;

impl Region {
    /// Returns the regions that accept appends. A parked one does, although no other region hears it.
    pub fn appending(&self) -> impl Iterator<Item = &RegionName> {
        let accepts = |(region, status): &(&RegionName, Status)| {
            matches!(status, Status::Member | Status::Parked) && !self.members.is_standby(region)
        };
        self.members.statuses().filter(accepts).map(|(region, _)| region)
    }

    /// Returns true if a conflict policy is declared for a category, or for a pattern that covers it.
    pub fn has_policy(&self, category: &str) -> bool {
        self.policy_streams(category).next().is_some()
    }

    /// Returns the streams whose declarations may decide the conflict policy of a category. The first one does.
    pub fn policy_streams(&self, category: &str) -> impl Iterator<Item = String> {
        let streams = names_of(category).map(|name| Declaration::stream_of(&name));
        streams.filter(|stream| self.versions.has(stream))
    }

    /// Returns the categories with aggregates for which a policy under this name would decide.
    pub fn aggregates_under_policy(&self, name: &str) -> Vec<String> {
        let has_policy = |name: &str| self.versions.has(&Declaration::stream_of(name));
        let decides = |category: &&str| {
            names_of(category)
                .find(|one| one == name || has_policy(one))
                .is_some_and(|one| one == name)
        };
        let prefix = Definition::stream_of("");
        let defined = self.versions.streams().filter_map(|stream| stream.strip_prefix(&prefix));
        defined.filter(decides).map(str::to_owned).collect()
    }

    /// Returns true if every category has a home or a policy, so that no check is refused for lack of one.
    pub fn protects_all_checks(&self) -> bool {
        self.has_policy(class::EVERY) || self.homes.of_category(class::EVERY).is_some()
    }
}

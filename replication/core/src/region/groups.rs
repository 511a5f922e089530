//! The region that hands out an event of a consumer group. That depends on the members.

use super::Region;
use crate::atlas::members::Members;
use crate::groups::{Dispatch, Group};
use crate::id::RegionName;

impl Group {
    /// Returns the region that hands out and settles the events that `writer` wrote.
    pub fn decider<'a>(&'a self, writer: &'a RegionName, members: &'a Members) -> &'a RegionName {
        if self.settings().is_regional {
            members.heir(writer).unwrap_or(writer)
        } else {
            &self.home().region
        }
    }
}

impl Dispatch {
    /// Begins to hand out what `region` decides. After a change of the members, a new dispatch is needed.
    pub fn new(group: &Group, region: &Region) -> Self {
        let members = region.membership();
        let is_own = |name: &RegionName| {
            region.origin().is_some_and(|own| own.region == *group.decider(name, members))
        };
        let foreign = members.statuses().map(|(name, _)| name.clone()).filter(|name| !is_own(name));
        Self::without(foreign)
    }
}

//! Lookups for retention: the policy of a category, and the timers of a stream.

use super::{Listing, Region};
use crate::declared::names_of;
use crate::names::Categories;
use crate::retention::{RetentionPolicy, Scope};
use crate::timer::{self, ANY};

impl Region {
    /// Returns the policy that applies to all streams of a category: its own, or else that of its longest pattern.
    ///
    /// Earlier releases stored patterns without any effect. So none applies before the upgrade is finalized.
    pub fn retention_of(&self, category: &str) -> RetentionPolicy {
        let names = names_of(category).take(if self.has_safe_defaults() { usize::MAX } else { 1 });
        let mut policies = names.map(|name| self.retention().policy(&Scope::Category(name)));
        policies.find(|policy| policy.has_limit()).unwrap_or_default()
    }

    /// Returns the beginning of each pattern that has a policy.
    pub fn retention_patterns(&self) -> impl Iterator<Item = &str> {
        self.retention().rules().filter_map(|(scope, _)| match scope {
            Scope::Category(name) if let Categories::Beginning(start) = Categories::of(name) => {
                Some(start)
            }
            _ => None,
        })
    }
}

impl Listing {
    /// Returns true if a timer of this stream has not ended.
    pub fn has_waiting_timer(&self, stream: &str) -> bool {
        self.within(&timer::stream_of(stream, "")).any(|(records, head)| {
            head.next_revision == 1
                && timer::parts(&records).is_some_and(|(of, id)| of == stream && id != ANY)
        })
    }
}

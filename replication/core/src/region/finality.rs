//! The events that a log proves to be final. [`order`](crate::order) merges them.

use super::Region;
use crate::context::Context;
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Events that are final under one set of members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Final {
    pub(crate) watermark: Stamp,
    /// Events that a majority of the members is known to hold.
    pub(crate) safe: Context,
}

impl Final {
    /// Nothing becomes final in a region that is not a member. It does not know the places of its own events.
    pub(crate) fn of(region: &Region) -> Self {
        let members = region.membership();
        if !region.is_member() {
            return Self::default();
        }
        let majority = if planted::is(Bug::FinalWithoutMajority) { 1 } else { members.majority() };
        let receipts = || region.peers().filter(|word| members.has(&word.origin.region));
        let safe = region.frontier().iter().filter_map(|(origin, own)| {
            let held = || receipts().map(|word| word.frontier.seq(origin)).chain([own]);
            let safe = held().filter(|seq| held().filter(|other| other >= seq).count() >= majority);
            Some((origin.clone(), safe.max()?))
        });
        Self { watermark: region.watermark(), safe: safe.collect() }
    }
}

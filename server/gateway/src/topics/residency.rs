//! Topics under a residency rule. A region serves only the records whose values it holds.

use std::time::Duration;

use anabranch_core::kafka::Code;
use anabranch_core::region::Region;
use anabranch_core::residency::Holders;
use anabranch_core::{Refusal, RegionName};
use tokio::time::Instant;

use super::Topics;
use super::metadata::Partition;

/// Code for a region that does not hold a topic's values. Clients report it, and do not move their offsets.
pub(super) const NOT_HELD: Code = Code::TopicAuthorizationFailed;
/// Read-only setting that names the holders of a topic.
pub(super) const HOLDERS_SETTING: &str = "anabranch.residency";
/// Pause between two warnings about one partition.
const WARN_EVERY: Duration = Duration::from_secs(600);

/// Returns the first holder that takes appends.
pub(super) fn active_holder(region: &Region, holders: &Holders) -> Option<RegionName> {
    holders.regions().find(|name| region.membership().is_active(name))
}

/// Returns the home for a new topic: `own`, unless a rule excludes it.
pub(super) fn home_for(region: &Region, category: &str, own: &RegionName) -> RegionName {
    let excluded = region.residency().check(category, own).err();
    excluded.and_then(|by| active_holder(region, &by.holders)).unwrap_or_else(|| own.clone())
}

impl Topics {
    /// Refuses unless this region and the home may hold the records of a partition.
    pub(super) fn check_residency(&self, stream: &str) -> Result<(), Refusal> {
        self.region(|region| {
            region.residency().check(stream, self.gateway().identity().region())?;
            if let Some(home) = region.homes().of(stream) {
                region.residency().check(stream, &home.region)?;
            }
            Ok(())
        })
    }

    /// Refuses a fetch at a withheld record. The answer has no room for a message, so the log names the holders.
    pub(super) fn refuse_fetch(
        &self,
        partition: &Partition,
        offset: u64,
        holders: &Holders,
    ) -> Code {
        if self.warned.of(partition).is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned.keep(partition.clone(), Instant::now());
            tracing::warn!(
                ?partition,
                offset,
                %holders,
                "a Kafka consumer stops at a record whose value this region does not hold; run it in one of the holders"
            );
        }
        NOT_HELD
    }
}

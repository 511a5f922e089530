//! Events that release 0.1 has imported. They have their time, in seconds, and their region in ordinary metadata.

use anabranch_client::Event;
use anabranch_core::happened::TIME_KEY;
use anabranch_core::{EventId, Origin};

/// Returns true if release 0.1 may have written to this origin.
pub fn may_be_in(origin: &Origin) -> bool {
    origin.incarnation.is_of_early_founder()
}

/// Returns the time in milliseconds and the region of an event that has all marks of such an import.
pub(super) fn happened(event: &Event) -> Option<(u64, String)> {
    let region = event.metadata.get("region")?;
    let unix_ms = event.metadata.get("time")?.parse::<u64>().ok()?.checked_mul(1_000)?;
    let is_imported = may_be_in(&event.dot.origin)
        && event.id() != EventId::of_dot(&event.dot)
        && !event.metadata.contains_key(TIME_KEY)
        && unix_ms <= event.unix_ms();
    is_imported.then(|| (unix_ms, region.clone()))
}

//! The holders of a resident event, in a read and in a line.

use std::collections::BTreeMap;

use anabranch_core::residency::Holders;
use anabranch_server::gateway::appends::validate::HOLDERS_KEY;
use serde_json::value::RawValue;

use super::tags;

/// Takes the holders out of the metadata that a read with sources gave. A value that is not valid stays, and appends
/// refuse it.
pub fn take_holders(metadata: &mut BTreeMap<String, String>) -> Option<Holders> {
    let holders = metadata.get(HOLDERS_KEY)?.parse().ok()?;
    metadata.remove(HOLDERS_KEY);
    Some(holders)
}

/// Reads the field `holders`. An empty list is refused, because it must not come to mean all regions.
pub(super) fn read(raw: &RawValue) -> Result<Holders, String> {
    let names = tags::read(raw).map_err(|problem| format!("holders: {problem}"))?;
    names.join(",").parse::<Holders>().map_err(|problem| format!("holders: {problem}"))
}

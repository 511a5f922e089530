//! Placeholders: events whose payloads this region does not hold.

use std::collections::BTreeMap;

use anabranch_core::refusal::Withheld;
use anabranch_core::residency::WITHHELD;
use anabranch_proto::v1;
use serde_json::value::to_raw_value;

use super::event::METADATA;
use super::subject::fields;

/// Returns the refusal for a consumer, if the event is a placeholder.
pub(super) fn refusal(event: &v1::RecordedEvent) -> Option<Withheld> {
    if event.r#type != WITHHELD {
        return None;
    }
    let holders = event.metadata.get(WITHHELD)?.parse().ok()?;
    Some(Withheld { stream: event.stream.clone(), holders })
}

/// Copies the holders into the client's metadata, if that is a JSON object.
pub(super) fn mark(metadata: &mut BTreeMap<String, String>) {
    let Some(Ok(holders)) = metadata.get(WITHHELD).map(to_raw_value) else { return };
    let Some(mut all) = fields(metadata, "") else { return };
    all.insert(WITHHELD.to_owned(), &*holders);
    let text = serde_json::to_string(&all).expect("it was JSON");
    metadata.insert(METADATA.to_owned(), text);
}

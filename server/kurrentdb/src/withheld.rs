//! Placeholders: events whose payloads this region does not hold. The protocol cannot ask for them, so they end a read.

use anabranch_core::refusal::Withheld;
use anabranch_core::residency::WITHHELD;
use anabranch_proto::v1;

/// Returns the refusal for a reader, if the event is a placeholder.
pub(super) fn refusal(event: &v1::RecordedEvent) -> Option<Withheld> {
    if event.r#type != WITHHELD {
        return None;
    }
    let holders = event.metadata.get(WITHHELD)?.parse().ok()?;
    Some(Withheld { stream: event.stream.clone(), holders })
}

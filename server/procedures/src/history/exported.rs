//! The line that an export writes for an event.

use anabranch_client::{AppendPart, Event};
use anabranch_core::happened::{REGION_KEY, TIME_KEY};
use anabranch_core::query::drop_condition;

use super::{Entry, Source, old_import, take_holders};

impl Entry {
    /// Converts an event to an entry. An event that was imported keeps the time and region of its first
    /// import.
    pub fn of(event: Event, part: Option<AppendPart>) -> Self {
        let (unix_ms, region) = old_import::happened(&event)
            .unwrap_or_else(|| (event.happened_ms(), event.dot.origin.region.to_string()));
        let id = Some(event.id());
        let Event { dot, stamp, stream, kind, payload, mut metadata, source, .. } = event;
        metadata.remove(TIME_KEY);
        drop_condition(&mut metadata);
        let holders = take_holders(&mut metadata);
        let region = metadata.remove(REGION_KEY).unwrap_or(region);
        let source = source.map(|source| {
            let anabranch_client::Source { context, identity, place } = *source;
            let (index, producer) =
                (part.map(|part| part.index), part.and_then(|part| part.producer));
            Source { dot, stamp, place, context, identity, index, producer }
        });
        Self {
            region,
            unix_ms,
            stream,
            kind,
            payload,
            metadata,
            id,
            holders,
            source,
            is_copy: part.is_some_and(|part| part.is_copy),
            ..Self::default()
        }
    }
}

//! Deletions that leave no marker, in the form in which a read model can follow them.

use anabranch_core::retention::{Record, Scope};
use anabranch_core::{Context, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use serde_json::{Value as Json, json};

use super::deleted::revisions_in;
use super::place::bundle_at;
use super::spec::Tuning;
use super::stream::revisions;
use super::view::View;

/// Type of the event that a reader gets in place of the record of such a deletion.
pub const TRUNCATED: &str = "$truncated";

/// Returns the payload of that event, if `record` is such a record. It names only the streams that are `shown`. Waits for the disk.
pub fn truncation(
    view: &impl View,
    record: &PlacedEvent,
    shown: impl Fn(&str) -> bool,
) -> Result<Option<String>, StoreError> {
    let read = Record::read(&record.event.stream, &record.event.kind, &record.event.payload);
    let Ok(Record::Deleted { not_before, cuts }) = read else { return Ok(None) };
    let category = cuts[0].0.category();
    let mut before_ms = 0;
    let mut streams = Vec::new();
    // A record from a wrong clock has no effect.
    for (scope, cut) in cuts.iter().filter(|_| not_before <= record.stamp()) {
        match scope {
            Scope::Category(_) => before_ms = newest_in(view, cut)?.unix_ms() + 1,
            Scope::Stream(stream) if shown(stream) && !cut.is_empty() => {
                streams.push(of_stream(view, record, stream, cut)?);
            }
            Scope::Stream(_) => {}
        }
    }
    Ok(Some(
        json!({ "category": category, "before_ms": before_ms, "streams": streams }).to_string(),
    ))
}

fn newest_in(view: &impl View, cut: &Context) -> Result<Stamp, StoreError> {
    cut.iter().try_fold(Stamp::ZERO, |newest, (origin, seq)| {
        Ok(bundle_at(view.store(), origin, seq)?.map_or(newest, |last| newest.max(last.stamp)))
    })
}

fn of_stream(
    view: &impl View,
    record: &PlacedEvent,
    stream: &str,
    cut: &Context,
) -> Result<Json, StoreError> {
    let Tuning { batch_events, batch_bytes, .. } = Tuning::DEFAULT;
    let end = view.region(|region| revisions(region, stream));
    let mut next = revisions_in(view, stream, cut, end);
    let mut kept = None;
    while kept.is_none() && next < end {
        let page = view.store().read_applied(
            stream,
            next,
            Direction::Forward,
            batch_events,
            batch_bytes,
        )?;
        next = page.last().map_or(end, |last| last.revision + 1);
        kept = page.into_iter().find(|one| !cut.covers_dot(&one.dot()));
    }
    // An event that comes later in both orders begins the stream anew.
    let is_later =
        |one: &PlacedEvent| one.position > record.position && one.stamp() > record.stamp();
    let before = kept.as_ref().map_or(end, |first| first.revision);
    Ok(json!({ "stream": stream, "before": before, "empty": kept.as_ref().is_none_or(is_later) }))
}

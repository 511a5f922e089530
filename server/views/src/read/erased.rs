//! The store's own events that repeat parts of other events. Once those are deleted, readers do not get these parts.

use anabranch_core::groups::{self, Outcome, Record};
use anabranch_core::{EventRef, EventView, Origin, Region, Seq, rights, timer};
use anabranch_log::store::PlacedEvent;

use super::deleted::is_deleted;
use super::groups::by_dots;
use super::view::View;

/// Returns true if an event holds a timer that has ended, and that a deletion of the timer's stream covers.
pub(super) fn is_spent_timer(
    region: &Region,
    (origin, seq): (&Origin, Seq),
    stream: &str,
    kind: &str,
) -> bool {
    kind == timer::SCHEDULED
        && timer::parts(stream)
            .is_some_and(|(of, _)| region.retention().deleted().has(of, origin, seq))
        && region.stream(stream).is_some_and(|head| head.next_revision > 1)
}

/// Returns true if [`without_erased`] may change an event that is not deleted itself.
pub(super) fn may_quote(event: &EventRef<'_>) -> bool {
    groups::name_in(event.stream).is_some() && failures(event.kind, event.payload).is_some()
}

/// Removes from a change of rights the other operations, if it is deleted. Removes from a record of a consumer group the reasons
/// for which deleted events have failed, because a reason may quote its event.
#[inline]
pub(super) fn without_erased(view: &impl View, mut one: PlacedEvent) -> PlacedEvent {
    if !one.event.is_of_the_store() || view.region(|region| region.retention().deleted().is_empty())
    {
        return one;
    }
    if *one.event.kind == *rights::EVENT_TYPE {
        if view.region(|region| region.is_deleted(&one.event.stream, one.origin(), one.seq())) {
            one.event = rights::once_deleted(one.event);
        }
    } else if let Some(payload) = without_reasons(view, &one.event) {
        one.event.payload = payload;
    }
    one
}

fn without_reasons(view: &impl View, event: &EventView) -> Option<bytes::Bytes> {
    let name = groups::name_in(&event.stream)?;
    let mut settled = failures(&event.kind, &event.payload)?;
    let failed = settled.iter().filter(|(_, outcome)| *outcome != Outcome::Done);
    let failed = failed.map(|(receipt, _)| receipt.dot.clone()).collect();
    // An event that cannot be read may be deleted.
    let is_kept = by_dots(view.store(), failed, |one| !is_deleted(view, &one)).unwrap_or_default();
    for (receipt, outcome) in &mut settled {
        if let Outcome::Retry(reason) | Outcome::Park(reason) = outcome
            && is_kept.get(&receipt.dot) != Some(&true)
        {
            *reason = "".into();
        }
    }
    Some(Record::Settled(settled).event(name).payload)
}

/// Returns the attempts that a record ends, if one of them has failed.
fn failures(kind: &str, payload: &[u8]) -> Option<Vec<(groups::Receipt, Outcome)>> {
    let Record::Settled(settled) = Record::read(kind, payload).ok()? else { return None };
    settled.iter().any(|(_, outcome)| *outcome != Outcome::Done).then_some(settled)
}

//! Of the copies that a retry has written in several regions, a reader gets the first one that it meets.

use anabranch_core::planted::{self, Bug};
use anabranch_core::twins::Twin;
use anabranch_core::{Context, Origin, ReadOrder, Region, Seq};

use super::view::View;

/// Returns true if another copy of the event comes before it in this order.
pub fn is_later_copy(region: &Region, origin: &Origin, seq: Seq, order: ReadOrder) -> bool {
    let copies = region.twins().copies_of(origin, seq).iter();
    let place = |Twin { dot, stamp, .. }: &&Twin| {
        (region.membership().places().of(&dot.origin, dot.seq, *stamp), dot.origin.clone())
    };
    let first = match order {
        ReadOrder::Regional => copies.min_by_key(|twin| twin.position),
        ReadOrder::Global => copies.min_by_key(place),
    };
    first.is_some_and(|first| first.dot.origin != *origin || first.dot.seq != seq)
}

/// Returns true if a reader does not get an event, because another copy comes before it, or is `covered` by the reader's cursor.
#[inline]
pub fn is_left_to_twin(
    view: &impl View,
    (origin, seq): (&Origin, Seq),
    order: ReadOrder,
    covered: Option<&Context>,
) -> bool {
    let twins = view.region(|region| Vec::from_iter(region.twins().of(origin, seq).cloned()));
    if twins.is_empty() || planted::is(Bug::EveryCopyDelivered) {
        return false;
    }
    let covered = covered.filter(|_| !planted::is(Bug::TwinOfCursorIgnored));
    view.region(|region| is_later_copy(region, origin, seq, order))
        || twins.iter().any(|twin| covered.is_some_and(|covered| covered.covers_dot(&twin.dot)))
}

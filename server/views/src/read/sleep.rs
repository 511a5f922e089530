//! The time between the steps of a subscriber that has caught up.

use anabranch_core::{Context, ReadOrder, Stamp};
use tokio::time::{Instant, sleep_until};

use super::error::ReadError;
use super::listen::Listening;
use super::span::Span;
use super::view::View;
use crate::moved::Moved;

/// Waits until a step may find events. Returns false if `until` comes first.
///
/// `awaited` is the place of an event of interest that the node holds, and that is not final yet.
pub(super) async fn sleep<V: View>(
    span: &Span<V>,
    listening: &mut Listening,
    applied: &mut Moved<V::Applied>,
    awaited: Option<Stamp>,
    until: Instant,
) -> Result<bool, ReadError> {
    let reached =
        awaited.and_then(|place| span.iter().find_map(|view| view.listeners().of_place(place)));
    let is_to_all = listening.is_to_all();
    let moved = async {
        let Some(mut reached) = reached else { return applied.changed().await };
        reached.changed().await.or(Ok(()))
    };
    tokio::select! {
        biased;
        () = listening.rung(), if !is_to_all => {}
        moved = moved, if is_to_all || awaited.is_some() => moved.map_err(|_| ReadError::Closed)?,
        () = sleep_until(until) => return Ok(false),
    }
    Ok(true)
}

/// Events that a subscriber has passed in its sleep.
pub(super) struct Passed {
    pub(super) cut: Context,
    /// True if the node holds further events, which are not final yet.
    pub(super) is_blocked: bool,
}

/// Returns the events that a step would cover without delivering one, if that is known without the disk. The last
/// step must have left no event of interest.
pub(super) fn passed(
    span: &Span<impl View>,
    listening: &Listening,
    order: ReadOrder,
) -> Option<Passed> {
    let end = match order {
        ReadOrder::Regional => None,
        ReadOrder::Global => Some(span.one()?.final_cut()),
    };
    let mut rung = Context::new();
    span.iter().for_each(|view| rung.merge(view.listeners().rung().frontier()));
    // Asked last, so that the answer holds for all of `rung`.
    if !listening.is_quiet() {
        return None;
    }
    match end {
        None => Some(Passed { cut: rung, is_blocked: false }),
        Some(cut) => rung.covers(&cut).then(|| Passed { is_blocked: cut != rung, cut }),
    }
}

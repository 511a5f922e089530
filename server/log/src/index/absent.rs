//! Rules out matches among the newest events, without the disk. That settles most conditions of appends.

use anabranch_core::Context;

use super::EventIndex;
use super::place::{Direction, EntryPlace, Wanted};
use super::rows::Rows;
use super::runs::Union;
use super::terms::Probe;

impl EventIndex {
    /// Returns true if no event beyond `covered` matches `all_of`. False proves nothing.
    pub(crate) fn is_absent(&self, all_of: &[&[Wanted<'_>]], covered: &Context) -> bool {
        let hash = self.shared.hash;
        let tail = &self.shared.state.read().tail;
        let Some(start) = covered_end(&tail.rows, covered) else { return false };
        let end = tail.rows.end_position();
        let lacks = |probe: &Probe<'_>| {
            let mut union = Union::new(start..end, Direction::Forward, 1);
            tail.find(*probe, &[], &mut union);
            !matches!(probe, Probe::Accepted(..)) && union.finish(end).open().is_empty()
        };
        let is_absent = |wanted: &Wanted<'_>| match wanted {
            Wanted::Item(item) => Probe::of_item(item, hash).any(|any_of| any_of.iter().all(lacks)),
            _ => Probe::new(*wanted, hash).as_ref().is_some_and(lacks),
        };
        start == end
            || all_of.iter().any(|any_of| !any_of.is_empty() && any_of.iter().all(is_absent))
    }
}

/// Returns a position among the rows before which all events are covered, if there is one.
fn covered_end(rows: &Rows, covered: &Context) -> Option<u64> {
    if !covered.covers(&rows.start.held()) {
        return None;
    }
    let uncovered = rows.bundles.iter().filter_map(|(origin, places)| {
        let last = covered.seq(origin);
        Some(places.get(places.partition_point(|place| place.last <= last))?.entry)
    });
    let Some(entry) = uncovered.min() else { return Some(rows.end_position()) };
    Some(EntryPlace::find(&rows.entries, entry)?.position)
}

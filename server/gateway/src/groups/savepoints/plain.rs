//! Savepoints that do not say which events they were taken for. Everything here may wait for the disk.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::groups::{self, Record, Retrace};
use anabranch_core::region::Region;
use anabranch_core::{Context, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_shard::ShardState;
use anabranch_views::read::revisions;

use super::saved::Selection;

const PAGE_EVENTS: usize = 256;
const PAGE_BYTES: usize = 1024 * 1024;

/// Group that has been at a place.
struct Visitor {
    selection: Selection,
    /// False if it only may have been there: the settlements that would tell are purged.
    is_certain: bool,
}

/// Returns true if a start at `cut` would drop events that the group wants, and that may never have been handled.
///
/// Earlier versions saved the places of groups in this form. So the savepoint counts as one of any group that had been there
/// when it was `saved`. If none had, it is a subscription's, and only a new group may begin there.
pub(super) fn may_pass_over(
    state: &ShardState,
    cut: &Context,
    saved: Stamp,
    wanted: &Selection,
) -> Result<bool, StoreError> {
    if !wanted.waits_in(state, cut, |_| true)? {
        return Ok(false);
    }
    let visitors = visitors(state, cut, saved, &wanted.group)?;
    let mut passes_over = false;
    for Visitor { selection, is_certain } in &visitors {
        if selection.passes_over(state, cut, wanted)? {
            passes_over = true;
        } else if *is_certain {
            return Ok(false);
        }
    }
    Ok(passes_over || state.region(|region| region.groups().named(&wanted.group).is_ok()))
}

/// Returns the groups that had been at `cut` by the time `saved`, also deleted ones. The group `own` may have come later.
fn visitors(
    state: &ShardState,
    cut: &Context,
    saved: Stamp,
    own: &str,
) -> Result<Vec<Visitor>, StoreError> {
    let listing = state.region(Region::listing);
    let streams = Vec::from_iter(listing.within(&groups::stream_of("")));
    let mut all = BTreeMap::<_, (Selection, Retrace<'_>)>::new();
    let mut uncertain = BTreeSet::new();
    // The stream with the starts of a group is listed before those with its settlements.
    for (stream, _) in &streams {
        let Some(name) = groups::name_in(stream) else { continue };
        let mut next = 0;
        let mut has_holes = false;
        let end = state.region(|region| revisions(region, stream));
        while next < end && !all.get(name).is_some_and(|(_, place)| place.is_found()) {
            let store = state.store();
            let page =
                store.read_applied(stream, next, Direction::Forward, PAGE_EVENTS, PAGE_BYTES)?;
            let after = page.last().map_or(end, |last| last.revision + 1);
            has_holes |= after - next > page.len() as u64;
            next = after;
            for one in page.iter().filter(|one| name == own || one.stamp() <= saved) {
                let Ok(record) = Record::read(&one.event.kind, &one.event.payload) else {
                    continue;
                };
                if let Record::Started { settings, .. } = &record {
                    // A name can be used again for other events.
                    let selection = Selection::of(name, settings);
                    if all.get(name).is_none_or(|(known, _)| {
                        one.stamp() <= saved && known.settings() != selection.settings()
                    }) {
                        all.insert(name, (selection, Retrace::new(cut, settings.attempts)));
                    }
                }
                if let Some((_, place)) = all.get_mut(name) {
                    place.take(record);
                }
            }
        }
        if let Some((_, place)) = all.get_mut(name)
            && has_holes
            && !place.is_found()
        {
            let horizon = state.horizon();
            place.take_purged(&horizon);
            uncertain.extend(horizon.covers(cut).then_some(name));
        }
    }
    let found = all.into_iter().filter(|(_, (_, place))| place.is_found());
    let visitor =
        |(name, (selection, _))| Visitor { selection, is_certain: !uncertain.contains(name) };
    Ok(found.map(visitor).collect())
}

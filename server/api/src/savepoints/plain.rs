//! Savepoints that do not say which events they were taken for. Everything here may wait for the disk.

use anabranch_core::Context;
use anabranch_core::groups::{self, Record, Retrace};
use anabranch_core::region::Region;
use anabranch_engine::shard::ShardState;
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_views::read::revisions;

use super::saved::Selection;

const PAGE_EVENTS: usize = 256;
const PAGE_BYTES: usize = 1024 * 1024;

/// Returns true if a reset to `cut` would drop events that wait for the group, and may never have been handled.
///
/// Earlier versions saved the places of groups in this form. So a place is safe if a group for the same events has been there.
pub(super) fn may_pass_over(
    state: &ShardState,
    cut: &Context,
    wanted: &Selection,
) -> Result<bool, StoreError> {
    let alike: Vec<_> = state.region(|region| {
        let all = region.groups().iter().map(|(name, group)| (name, group.settings()));
        all.filter(|(name, settings)| Selection::of(name, settings).settings() == wanted.settings())
            .map(|(name, settings)| (name.clone(), settings.attempts))
            .collect()
    });
    // No events wait for a new group.
    if alike.iter().all(|(name, _)| *name != wanted.group)
        || !wanted.waits_in(state, cut, |_| true)?
    {
        return Ok(false);
    }
    for (name, attempts) in alike {
        if has_been_at(state, &name, Retrace::new(cut, attempts))? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn has_been_at(
    state: &ShardState,
    group: &str,
    mut place: Retrace<'_>,
) -> Result<bool, StoreError> {
    let listing = state.region(Region::listing);
    for stream in listing.names_after(0).filter(|stream| groups::name_in(stream) == Some(group)) {
        let mut next = 0;
        let end = state.region(|region| revisions(region, stream));
        while next < end && !place.is_found() {
            let page = state.store().read_applied(
                stream,
                next,
                Direction::Forward,
                PAGE_EVENTS,
                PAGE_BYTES,
            )?;
            let Some(last) = page.last() else { break };
            next = last.revision + 1;
            let records =
                page.iter().flat_map(|one| Record::read(&one.event.kind, &one.event.payload));
            records.for_each(|record| place.take(record));
        }
    }
    Ok(place.is_found())
}

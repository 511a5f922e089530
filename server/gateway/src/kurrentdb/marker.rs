//! Deletions of whole streams, between this protocol and ours.
//!
//! Our API deletes with a marker in the stream, which takes a revision. KurrentDB's deletion takes none. So this protocol
//! writes a marker only where aggregates or consumer groups need one, and its reads of a stream pass over markers.

use anabranch_core::Event;
use anabranch_core::event::category;
use anabranch_core::groups::Settings;
use anabranch_core::retention::DELETED;
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_views::read::View;

use super::Streams;
use super::settings::deletion;

/// Key of our metadata on the event in `$$STREAM` that stands for a deletion without a marker. `$ce-` links to that event.
pub const DELETES: &str = "kurrentdb-deletes";
/// Largest number of markers in a row that an expected revision may leave out.
const IN_A_ROW_MAX: u64 = 256;

impl Streams {
    /// Returns the event that deletes a whole stream. It must be appended together with `settings`.
    pub(super) fn whole_deletion(&self, stream: &str, settings: &mut Event) -> Event {
        let needs_marker = self.gateway.region(|region| {
            region.has_aggregates(category(stream))
                || region.groups().iter().any(|(_, group)| wants_marker(group.settings(), stream))
        });
        if !needs_marker {
            settings.metadata.insert(DELETES.to_owned(), "true".to_owned());
            return deletion(stream, self.everything());
        }
        Event {
            stream: stream.to_owned(),
            id: None,
            kind: DELETED.to_owned(),
            metadata: Default::default(),
            payload: Default::default(),
        }
    }

    /// Returns the largest number of markers that a read of the stream can meet. Each deletes the earlier ones of its origin.
    pub fn markers_max(&self, stream: &str) -> u64 {
        self.gateway.region(|region| {
            let has_deletions = !region.retention().deleted().is_empty();
            let may_have = has_deletions && !stream.starts_with('$');
            if may_have { region.frontier().iter().count() as u64 } else { 0 }
        })
    }
}

/// Returns true for a group of our API that would get the marker, and for a persistent subscription to `$ce-`.
fn wants_marker(group: &Settings, stream: &str) -> bool {
    let is_of_category = !group.category.is_empty() && group.stream_prefixes.is_empty();
    group.has(stream)
        && (group.foreign.is_empty() || is_of_category)
        && (group.types.is_empty() || group.types.iter().any(|kind| kind == DELETED))
}

/// Returns true if markers follow `revision` up to `last`, and nothing else.
pub(super) fn only_markers_follow(
    view: &impl View,
    stream: &str,
    revision: u64,
    last: u64,
) -> Result<bool, StoreError> {
    let count = last.saturating_sub(revision);
    if !(1..=IN_A_ROW_MAX).contains(&count) {
        return Ok(false);
    }
    let page = view.store().read_applied(
        stream,
        last,
        Direction::Backward,
        count as usize,
        1024 * 1024,
    )?;
    let after = page.iter().filter(|one| one.revision > revision);
    Ok(after.filter(|one| *one.event.kind == *DELETED).count() as u64 == count)
}

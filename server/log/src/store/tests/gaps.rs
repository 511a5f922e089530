//! Reads of a stream whose index lacks a revision.

use super::*;
use Direction::{Backward, Forward};

/// Returns a store in which every stream lacks one revision.
fn lacking(revision: u64) -> Store {
    let mut history = History::with_entries(1, 400);
    for entry in &mut history.entries {
        let Entry::Accepted(command) = entry else { continue };
        let bundles = match Arc::make_mut(command) {
            Command::Local { placed, .. } => std::slice::from_mut(placed),
            Command::Import { bundles, .. } => bundles,
            _ => continue,
        };
        for each in bundles.iter_mut().flat_map(|placed| &mut placed.revisions) {
            *each += u64::from(*each >= revision);
        }
    }
    let store = open(&MemoryDisk::new(1), &history.entries, None).store;
    for (entry, what) in (1..).zip(&history.entries) {
        if let Entry::Accepted(command) = what {
            store.applied(entry, command);
        }
    }
    store
}

#[test]
fn a_read_fails_at_a_gap_in_either_direction() {
    let stream = &History::streams()[0];
    let cases = [
        (2, 0, Forward),
        (2, 2, Forward),
        (0, 0, Forward),
        (2, 3, Backward),
        (2, u64::MAX, Backward),
        (0, 3, Backward),
    ];
    for (gap, from, direction) in cases {
        let error = lacking(gap).read_stream(stream, from, direction, usize::MAX, usize::MAX).err();
        let is_named =
            matches!(error, Some(StoreError::Unindexed { revision, .. }) if revision == gap);
        assert!(is_named, "gap {gap}, {direction:?} from {from}: {error:?}");
    }
}

#[test]
fn a_read_fails_if_its_first_event_was_applied_and_is_missing() {
    let store = lacking(2);
    for (from, direction) in [(2, Backward), (9_999, Backward), (9_999, Forward)] {
        let error = store.read_applied(&History::streams()[0], from, direction, 1, 1).err();
        assert!(matches!(error, Some(StoreError::Unindexed { revision, .. }) if revision == from));
    }
}

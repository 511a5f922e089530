//! Searches by retry keys, compared with a plain scan.

use anabranch_core::event::{EventId, Request, RetryKey};

use super::*;

/// Each event has its position as its tag and as its id.
fn id_of(position: u64) -> EventId {
    EventId(u128::from(position).to_be_bytes())
}

fn with_ids(entries: usize) -> History {
    let mut history = history(3, 0, mixed);
    history.tags = |position| vec![position.to_string()];
    history.requests = |mut events| {
        for event in &mut events {
            let position = event.tags().next().map(|tag| tag.parse().unwrap());
            event.id = position.map(id_of);
        }
        vec![Request { producer: None, events }]
    };
    (0..entries).for_each(|_| history.step());
    history
}

/// Checks that every stored key is found. Returns how many of 1,000 fresh keys the filter rules out.
fn check_keys(store: &Store, history: &History) -> usize {
    for Known { stream, position, .. } in &history.known {
        let key = RetryKey::of_id(stream, id_of(*position));
        assert!(!store.lacks_keys(&[key]), "position {position}");
        let runs = store.places_of_key(stream, key, 0..history.known.len() as u64).unwrap();
        assert!(runs.iter().any(|run| run.contains(position)), "position {position}");
    }
    let fresh = (1_000_000..1_001_000).map(|nth| RetryKey::of_id("long-1", id_of(nth)));
    fresh.filter(|key| store.lacks_keys(&[*key])).count()
}

#[test]
fn stored_keys_are_found_and_the_filter_rules_out_fresh_ones() {
    let history = with_ids(400);
    let node = node(&history);
    check_keys(&node.store, &history);
    tend(&node.store);
    assert!(check_keys(&node.store, &history) > 980);
}

#[test]
fn the_filter_keeps_up_with_new_files_without_other_upkeep() {
    let history = with_ids(400);
    let disk = MemoryDisk::new(1);
    log_of(&disk, &history.entries);
    let node = open(&disk, &history.entries, None);
    node.store.lacks_keys(&[]);
    apply(&node.store, &history, 1);
    assert!(check_keys(&node.store, &history) > 980);
}

#[test]
fn keys_are_found_before_and_after_old_files_are_indexed_again() {
    let history = with_ids(400);
    let disk = node(&history).disk;
    files(&disk, ".sum").iter().for_each(|path| disk.remove(path).unwrap());
    for path in files(&disk, ".idx") {
        disk.set_content(&path, &without_terms(&disk.content(&path).unwrap()));
    }
    let node = reopen(&disk, &history);
    check_keys(&node.store, &history);
    tend(&node.store);
    assert!(check_keys(&node.store, &history) > 980);
}

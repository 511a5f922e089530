//! Tests of index files that are only in the archive.

use std::sync::Arc;

use super::Node;
use crate::archive::{Archive, MemoryArchive};
use crate::disk::Disk;
use crate::index::{Direction, Wanted};
use crate::testing::History;

pub fn in_many_parts(history: &History) -> (Arc<MemoryArchive>, Node) {
    let archive = Arc::default();
    let mut node = Node::new(&archive, history, 1_000);
    while node.publish(0..0, 9) {}
    assert!(node.store.archived_parts().len() > 40, "{}", node.store.archived_parts().len());
    (archive, node)
}

/// Checks the look-ups that appends and recent reads make, with empty caches and without the archive.
fn check_alone(archive: &MemoryArchive, node: &Node, history: &History) {
    archive.set_down(true);
    let store = node.crashed().unwrap().store;
    let end = history.known.len() as u64;
    assert_eq!(store.next_candidate(0, &[Wanted::Kind("Unused")]).unwrap(), end);
    assert!(store.read_stream("new-1", 0, Direction::Forward, 9, 9).unwrap().is_empty());
    for (origin, _) in store.frontier().held().iter() {
        let last = store.last_archived(origin);
        assert_eq!(store.index().bundles_of(origin, last, 1).unwrap()[0].last, last);
    }
    archive.set_down(false);
    node.check(history);
}

#[test]
fn only_few_index_files_stay_on_the_disk_and_they_answer_appends() {
    let history = History::with_entries(1, 300);
    let (archive, giver) = in_many_parts(&history);
    let mut new = Node::new(&archive, &History::new(1), 3_000);
    let reads = archive.reads();
    new.install(&giver);
    assert!(archive.reads() - reads < 16);
    for node in [&giver, &new] {
        assert!(node.index_copies() < 16, "{}", node.index_copies());
        assert!(node.disk.list("snapshot".as_ref()).unwrap().len() < 16);
        check_alone(&archive, node, &history);
    }
    archive.set_down(true);
    let error = giver.crashed().unwrap().store.index().entry_of(0).unwrap_err();
    assert!(error.is_of_archive() && !error.is_damage());
}

#[test]
fn lost_summaries_and_copies_come_back_from_the_archive() {
    let history = History::with_entries(1, 300);
    let (archive, mut node) = in_many_parts(&history);
    let copies = node.index_copies();
    for file in node.files("snapshot", ".sum").iter().chain(&node.files("snapshot", ".idx")) {
        node.disk.remove(file).unwrap();
        node.disk.sync_dir(file.parent().unwrap()).unwrap();
    }
    archive.set_down(true);
    node.restart();
    assert!(node.store.tend_index().unwrap_err().is_of_archive());
    archive.set_down(false);
    while node.store.tend_index().unwrap() {}
    assert_eq!(node.index_copies(), copies);
    check_alone(&archive, &node, &history);
}

#[test]
fn a_summary_answers_until_its_rewritten_parts_can() {
    let history = History::with_entries(1, 300);
    let (archive, mut node) = in_many_parts(&history);
    let before = node.files("snapshot", ".sum");
    node.options.segment_bytes = 2_500;
    node.restart();
    let pending = node.begin(0..99, 0).unwrap();
    node.finish(pending, 0).unwrap();
    node.switch().unwrap();
    assert_eq!(node.files("snapshot", ".sum"), before);
    check_alone(&archive, &node, &history);
    while node.store.tend_index().unwrap() {
        check_alone(&archive, &node, &history);
    }
    assert!(node.files("snapshot", ".sum").iter().all(|name| !before.contains(name)));
}

#[test]
fn a_damaged_index_in_an_object_is_rebuilt_from_its_events() {
    let history = History::with_entries(1, 300);
    let (archive, mut node) = in_many_parts(&history);
    let part = node.store.kept_parts().remove(0);
    let name = part.object.as_ref().unwrap().name();
    let mut content = archive.get(&name).unwrap().unwrap().to_vec();
    content[part.bytes as usize..].fill(7);
    archive.replace(&name, content.into()).unwrap();
    node.restart();
    node.check(&history);
}

#[test]
fn an_install_keeps_no_summary_of_other_events() {
    let (archive, mut node) = in_many_parts(&History::with_entries(2, 250));
    let history = History::with_entries(1, 300);
    let (other, mut giver) = in_many_parts(&history);
    archive.objects().unwrap().append(&mut other.objects().unwrap().clone());
    giver.files("snapshot", ".sum").iter().for_each(|file| giver.disk.remove(file).unwrap());
    giver.disk.sync_dir("snapshot".as_ref()).unwrap();
    giver.restart();
    assert!(!node.files("snapshot", ".sum").is_empty());
    node.install(&giver);
    node.check(&history);
}

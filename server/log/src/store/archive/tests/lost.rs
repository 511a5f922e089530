//! Lost objects, and folders that a region has left.

use anabranch_core::Context;

use super::*;

/// Removes the newest part from the archive, and lets the node notice that.
fn lose_newest(archive: &MemoryArchive, node: &mut Node) -> crate::store::Part {
    let part = node.store.archived_parts().pop().unwrap();
    assert!(!node.store.is_gone(&part).unwrap());
    archive.remove(&part.object_name().unwrap()).unwrap();
    node.archiver.patrol().unwrap();
    assert_eq!(node.store.lost_parts(), std::slice::from_ref(&part));
    assert!(node.store.is_gone(&part).unwrap());
    part
}

#[test]
fn a_node_joins_while_an_object_is_lost_and_all_read_its_replacement() {
    let history = history();
    let (archive, mut node) = moved(&history);
    let copy = node.store.copy_part(node.store.archived_parts().last().unwrap()).unwrap();
    let part = lose_newest(&archive, &mut node);
    let mut new = Node::new(&archive, &History::new(0), 5_000);
    new.install(&node);
    assert_eq!(new.index_copies(), node.index_copies());

    let found = node.look();
    let mut commands = commands_in_copy(copy.into()).unwrap();
    let wrong = [(part.clone(), commands[..1].to_vec())];
    assert!(node.archiver.replace(&found, wrong, Context::new(), 6 << 100, 0).is_err());
    let whole = [(part, std::mem::take(&mut commands))];
    node.archiver.replace(&found, whole, Context::new(), 7 << 100, 0).unwrap();
    for node in [&mut node, &mut new] {
        node.follow();
        node.archiver.patrol().unwrap();
        assert_eq!(node.store.lost_object(), None);
        node.check(&history);
    }
}

#[test]
fn a_shorter_grace_period_counts_once_the_longer_one_has_passed_without_its_writer() {
    let (_archive, mut node) = moved(&history());
    let newest = node.look().newest.unwrap();
    let grace = |own_ms, now_ms| node.archiver.grace(&newest, own_ms, now_ms).unwrap();
    let rounds = [(900, 0), (5, 100), (5, 999), (900, 999), (5, 1_000), (5, 1_899), (5, 1_900)];
    assert_eq!(rounds.map(|(own, now)| grace(own, now)), [900, 900, 900, 900, 900, 900, 5]);
}

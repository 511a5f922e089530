//! The first parts of an incarnation, in a store that takes several calls at a time.

use std::io;
use std::ops::Range;

use anabranch_core::{Command, Context, Incarnation, Origin};
use bytes::Bytes;

use super::*;
use crate::store::{FirstParts, SnapshotWriter};

#[derive(Debug)]
struct Concurrent(Arc<MemoryArchive>);

impl Archive for Concurrent {
    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.0.get(name)
    }
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        self.0.read(name, range)
    }
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        self.0.size(name)
    }
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.0.list(folder)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.0.create(name, bytes)
    }
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.0.replace(name, bytes)
    }
    fn concurrency(&self) -> usize {
        3
    }
}

fn commands_of(node: &Node) -> Vec<Command> {
    let mut commands = node.store.commands(node.applied + 1);
    let pages = std::iter::from_fn(|| commands.next_page(1_000).unwrap());
    pages.flatten().filter(|command| command.events() > 0).collect()
}

/// Returns a node of a short log, and its upload of these commands. The archive fails once.
fn upload(
    archive: &Arc<MemoryArchive>,
    commands: &[Command],
) -> (Node, FirstParts, SnapshotWriter) {
    let mut node = Node::new(archive, &History::with_entries(2, 5), 2_000);
    node.options.archive.as_mut().unwrap().store = Arc::new(Concurrent(archive.clone()));
    node.restart();
    let life = Origin { incarnation: Incarnation(77), ..life() };
    let mut parts = FirstParts::new(node.store.archiver().unwrap(), life, 5);
    let mut writer = node.store.begin_snapshot().unwrap();
    let (early, late) = commands.split_at(commands.len() / 2);
    archive.set_down(true);
    assert!(matches!(parts.push(&mut writer, early), Err(ArchiveError::Unreachable(_))));
    archive.set_down(false);
    parts.push(&mut writer, &[]).unwrap();
    parts.push(&mut writer, late).unwrap();
    (node, parts, writer)
}

#[test]
fn a_node_takes_the_first_parts_by_their_names_while_the_archive_is_down() {
    let giver = Node::new(&Arc::default(), &history(), 5_000);
    let commands = commands_of(&giver);
    let (old, recent) = commands.split_at(commands.len() - 20);
    let archive = Arc::default();
    let (mut node, mut parts, mut writer) = upload(&archive, old);
    let names = parts.finish_for_all(&mut writer, Context::new()).unwrap().unwrap();
    drop(writer);

    archive.set_down(true);
    let last = giver.store.id_of(giver.applied).unwrap().unwrap();
    let install = |node: &Node| {
        let mut writer = node.store.begin_snapshot().unwrap();
        writer.leave_in_archive(names.clone()).unwrap();
        writer.defer_index();
        recent.iter().for_each(|command| writer.push(command).unwrap());
        writer.finish_install(last, giver.store.frontier().stamp, &[])?.commit()
    };
    install(&node).unwrap();
    archive.set_down(false);
    node.applied = giver.applied;
    assert_eq!(node.store.archived_parts().len(), parts_in(&archive).len());
    assert!(parts_in(&archive).len() > 6);
    assert_eq!(commands_of(&node), commands);

    let mut other = Node::new(&archive, &History::new(0), 5_000);
    other.options.archive = None;
    other.restart();
    assert!(matches!(install(&other), Err(StoreError::NoArchive)));
}

#[test]
fn the_age_of_a_segment_is_that_of_its_events_and_needs_no_archive() {
    let history = history();
    let archive = Arc::default();
    let mut node = Node::new(&archive, &history, 5_000);
    let commands = commands_of(&node);
    node.publish(0..0, 3);
    archive.set_down(true);
    let ends = node.store.boundaries();
    assert!(ends.len() > 2);
    for end in ends {
        let before = commands.iter().filter(|it| it.position() < Some(end.frontier.next_position));
        let newest = before.flat_map(Command::bundles).map(|it| it.bundle.stamp()).max();
        assert_eq!(node.store.newest_stamp(&end.frontier.held()).ok(), newest);
    }
}

#[test]
fn discarded_first_parts_leave_no_object() {
    let giver = Node::new(&Arc::default(), &history(), 5_000);
    let archive = Arc::default();
    let (_node, mut parts, mut writer) = upload(&archive, &commands_of(&giver));
    parts.finish_for_all(&mut writer, Context::new()).unwrap();
    assert!(!parts_in(&archive).is_empty());
    parts.discard().unwrap();
    assert_eq!(Vec::from_iter(archive.objects().unwrap().keys()), ["eu/marker"]);
}

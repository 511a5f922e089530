//! Tests of stores whose old history is in an archive.

mod encryption;
mod first;
mod index;
mod lost;
mod model;
mod node;

use std::sync::Arc;

use anabranch_core::codec::{Put, Reader as Decoder};
use anabranch_core::region::bucket_of;
use anabranch_core::retention::Deleted;

pub(in crate::store) use node::Node;
use node::{CACHE_BYTES, life};

use super::{ArchiveError, Obstacle, commands_in_copy};
use crate::archive::{Archive, MemoryArchive};
use crate::index::Direction;
use crate::store::{Compactor, Salvage, StoreError};
use crate::testing::{History, REGIONS, origin};
use crate::{LogOptions, OpenError};

fn history() -> History {
    History::with_entries(1, 300)
}

/// Returns a node that has moved all but its newest segments into a new archive.
fn moved(history: &History) -> (Arc<MemoryArchive>, Node) {
    let archive = Arc::default();
    let mut node = Node::new(&archive, history, 5_000);
    node.move_all();
    (archive, node)
}

fn parts_in(archive: &MemoryArchive) -> Vec<String> {
    archive.objects().unwrap().keys().filter(|name| name.contains("/parts-")).cloned().collect()
}

#[test]
fn nodes_with_different_segments_share_one_compressed_copy() {
    let history = history();
    let archive = Arc::default();
    let mut nodes = [2_000, 5_000, 8_000].map(|bytes| Node::new(&archive, &history, bytes));
    let whole = nodes[0].log.sizes().local;
    for turn in 0..12 {
        nodes[turn % 3].publish(0..0, 1);
        nodes[(turn + 1) % 3].follow();
    }
    nodes[0].move_all();
    for node in &mut nodes {
        node.follow();
        assert!(node.log.sizes().local + node.store.kept_bytes() < whole / 3);
        let before = node.disk.used();
        node.check(&history);
        assert!((1..=CACHE_BYTES).contains(&(node.disk.used() - before)));
        node.restart();
        node.check(&history);
    }
    let archived = nodes[0].store.kept_parts().into_iter().filter(|part| part.is_archived());
    assert_eq!(archived.clone().count(), parts_in(&archive).len());
    assert!(archived.map(|part| part.bytes).sum::<u64>() < whole / 2);
}

#[test]
fn an_idle_node_ends_its_segment_to_follow() {
    let history = history();
    let (archive, leader) = moved(&history);
    let mut node = Node::new(&archive, &history, 1 << 20);
    node.follow();
    assert_eq!(node.store.manifest_id(), leader.store.manifest_id());
    node.restart();
    node.check(&history);
}

#[test]
fn entries_that_are_needed_stay_in_the_log() {
    let history = history();
    let (archive, leader) = moved(&history);
    let mut node = Node::new(&archive, &history, 5_000);
    let newest = node.look().newest.unwrap();
    let obstacle = |needed| node.store.offload(&newest, needed).unwrap().err();
    let first_live = leader.store.first_live();
    assert_eq!([obstacle(first_live - 1), obstacle(first_live)], [Some(Obstacle::Entries), None]);
}

#[test]
fn a_read_downloads_its_pages_and_a_scan_reads_ahead() {
    let history = History::with_entries(1, 3_000);
    let archive = Arc::default();
    let mut node = Node::new(&archive, &history, 1 << 17);
    node.options.archive.as_mut().unwrap().cache_bytes = 1 << 20;
    node.restart();
    node.move_all();
    let part = node.store.kept_parts().remove(0);
    let (reads, used) = (archive.reads(), node.disk.used());
    node.store.read_positions(part.positions().end / 2, Direction::Forward, 1, 1).unwrap();
    assert!(archive.reads() - reads <= 4 && node.disk.used() - used < part.bytes / 8);
    let reads = archive.reads();
    node.check(&history);
    let parts = node.store.kept_parts().len() as u64;
    assert!(
        parts > 2 && archive.reads() - reads < 10 + parts,
        "{} for {parts}",
        archive.reads() - reads
    );
}

#[test]
fn an_archive_that_is_down_stops_only_reads_of_what_is_not_cached() {
    let history = history();
    let (archive, mut node) = moved(&history);
    let read =
        |node: &Node, position| node.store.read_positions(position, Direction::Forward, 1, 1);
    read(&node, 0).unwrap();
    archive.set_down(true);
    assert!(read(&node, 0).is_ok());
    node.restart();
    assert!(read(&node, 0).unwrap_err().is_of_archive());
    assert!(read(&node, history.known.len() as u64 - 1).is_ok());
    assert!(node.store.damage().is_none() && node.store.lost_object().is_none());
    node.options.archive = None;
    assert!(matches!(node.crashed(), Err(StoreError::NoArchive)));
}

#[test]
fn a_missing_or_damaged_object_is_an_error_until_it_is_back() {
    let history = history();
    let (archive, mut node) = moved(&history);
    let name = parts_in(&archive).into_iter().next().unwrap();
    let whole = archive.get(&name).unwrap().unwrap();
    let positions =
        node.store.kept_parts().into_iter().find(|it| it.object.as_ref().unwrap().name() == name);
    let first = positions.unwrap().positions().start;
    let mut flipped = whole.to_vec();
    flipped[100] ^= 1;
    for (content, why) in [
        (None, "missing"),
        (Some(whole.slice(..200)), "damaged"),
        (Some(flipped.into()), "damaged"),
    ] {
        archive.remove(&name).unwrap();
        content.into_iter().for_each(|content| archive.create(&name, content).unwrap());
        node.restart();
        let error = node.store.read_positions(first, Direction::Forward, 1, 1).unwrap_err();
        assert!(error.is_of_archive() && !error.is_damage() && node.store.damage().is_none());
        node.archiver.patrol().unwrap();
        assert!(node.store.lost_object().unwrap().ends_with(why));
        archive.replace(&name, whole.clone()).unwrap();
        node.archiver.patrol().unwrap();
        assert_eq!(node.store.lost_object(), None);
        node.check(&history);
    }
}

#[test]
fn lost_index_files_and_a_damaged_cache_are_rebuilt_from_the_archive() {
    let history = history();
    let (_, mut node) = moved(&history);
    node.files("snapshot", ".idx")
        .iter()
        .take(5)
        .for_each(|file| node.disk.set_content(file, b"damaged"));
    node.restart();
    node.check(&history);
    node.restart();
    node.store.read_positions(0, Direction::Forward, 1, 1).unwrap();
    for file in node.files("log/archive-cache", "") {
        node.disk.set_content(&file, &vec![7; node.disk.content(&file).unwrap().len()]);
    }
    node.check(&history);
    assert_eq!(node.store.lost_object(), None);
}

#[test]
fn a_power_loss_while_a_node_follows_loses_nothing() {
    let history = history();
    let (archive, leader) = moved(&history);
    for failing in 1.. {
        let mut node = Node::new(&archive, &history, 3_000);
        let before = node.disk.sync_count();
        node.disk.fail_sync(failing);
        let _ = node.try_follow();
        if node.disk.sync_count() < before + failing {
            return assert!(failing > 10);
        }
        node.restart();
        node.check(&history);
        node.follow();
        assert_eq!(node.store.manifest_id(), leader.store.manifest_id());
        node.check(&history);
    }
}

#[test]
fn an_empty_mount_point_gets_no_manifest() {
    let history = history();
    let archive = Arc::default();
    let mut node = Node::new(&archive, &history, 5_000);
    for _ in 0..2 {
        node.archiver.check(&life()).unwrap();
        let pending = node.begin(0..0, 1).unwrap();
        let mounted = std::mem::take(&mut *archive.objects().unwrap());
        assert!(matches!(node.archiver.check(&life()), Err(ArchiveError::Vanished { .. })));
        assert!(node.finish(pending, 0).is_err());
        assert!(archive.objects().unwrap().keys().all(|name| !name.contains("manifests")));
        *archive.objects().unwrap() = mounted;
        node.publish(0..0, 1);
    }
    node.check(&history);
}

#[test]
fn a_manifest_that_cannot_be_read_begins_no_branch_until_it_is_emptied() {
    let (archive, mut node) = moved(&history());
    let name = node.store.manifest_id().unwrap().name();
    let whole = archive.get(&name).unwrap().unwrap();
    let mut look = |content: Vec<u8>| {
        archive.replace(&name, content.into()).unwrap();
        node.restart();
        node.archiver.look(&life(), node.applied)
    };
    let mut later = whole[..whole.len() - 4].to_vec();
    later[7] += 1;
    later.extend(crc32c::crc32c(&later).to_le_bytes());
    assert!(matches!(look(later), Err(ArchiveError::Unknown { .. })));
    for damaged in [&whole[..2], &whole[..whole.len() - 1]] {
        assert!(matches!(look(damaged.to_vec()), Err(ArchiveError::Damaged { .. })));
    }
    assert_eq!(look(Vec::new()).unwrap().passed.len(), 1);
}

#[test]
fn objects_that_were_undeleted_for_a_clone_stay() {
    let history = history();
    let archive = Arc::default();
    let mut node = Node::new(&archive, &history, 5_000);
    node.publish(0..0, 1);
    let mut clone = node.crashed().unwrap();
    let needed = archive.objects().unwrap().clone();
    let rewrite = |node: &mut Node| {
        node.publish(0..1, 0);
        let newest = node.look().newest.unwrap();
        node.archiver.sweep(&newest, &[node.reader()], 0, 0)
    };
    rewrite(&mut node).unwrap();
    node.publish(0..0, 1);
    for (name, bytes) in needed {
        archive.create(&name, bytes).unwrap();
    }
    archive.create(&super::sweep::forked(&clone.store.manifest_id().unwrap()), "".into()).unwrap();
    assert!(matches!(rewrite(&mut node), Err(ArchiveError::Forked { .. })));
    clone.restart();
    clone.check(&history);
}

#[test]
fn the_copies_of_the_parts_have_all_archived_events() {
    let (archive, node) = moved(&history());
    let parts = node.store.archived_parts();
    for part in &parts {
        let copy = node.store.copy_part(part).unwrap();
        let mut commands = node.store.commands_within(&part.positions(), node.store.first_live());
        let pages = std::iter::from_fn(|| commands.next_page(1_000).unwrap());
        assert_eq!(commands_in_copy(copy.clone().into()).unwrap(), Vec::from_iter(pages.flatten()));
        assert!(commands_in_copy(copy[..copy.len() - 1].to_vec().into()).is_err());
    }
    let name = parts[0].object.as_ref().unwrap().name();
    let mut flipped = archive.get(&name).unwrap().unwrap().to_vec();
    flipped[100] ^= 1;
    archive.replace(&name, flipped.into()).unwrap();
    assert!(node.store.copy_part(&parts[0]).unwrap_err().is_of_archive());
}

#[test]
fn a_new_node_needs_no_command_of_the_archive() {
    let history = history();
    let (archive, giver) = moved(&history);
    for has_archive in [true, false] {
        let mut node = Node::new(&archive, &History::new(1), 3_000);
        node.options.archive.take_if(|_| !has_archive);
        node.restart();
        let reads = archive.reads();
        node.install(&giver);
        if has_archive {
            assert_eq!(archive.reads() - reads, node.index_copies() as u64);
        }
        assert_eq!(node.store.manifest_id(), giver.store.manifest_id().filter(|_| has_archive));
        assert_eq!(node.store.archived_bytes() > 0, has_archive);
        node.restart();
        node.check(&history);
    }
}

#[test]
fn a_salvage_reads_the_archive_even_if_the_description_is_damaged() {
    let history = history();
    let (_, node) = moved(&history);
    node.disk.flip_bit("snapshot/current".as_ref(), 9);
    let salvage = Salvage::new(Arc::new(node.disk.clone()), "".as_ref(), &node.options, None);
    let mut events = 0;
    let losses = salvage.unwrap().read(&mut |_, command| -> std::io::Result<()> {
        events += command.events();
        Ok(())
    });
    assert_eq!((events, losses.unwrap()), (history.known.len() as u64, Default::default()));
}

#[test]
fn objects_of_format_3_are_read_then_converted_and_then_removed() {
    let history = history();
    let archive = Arc::<MemoryArchive>::default();
    let mut nodes = [5_000; 2].map(|bytes| Node::new(&archive, &history, bytes));
    let old = || archive.list(&format!("eu/{}/shard-0", life().incarnation)).unwrap().len();
    for node in &mut nodes {
        node.move_as_format_3();
        node.restart();
        node.check(&history);
    }
    let without = LogOptions { archive: None, ..nodes[0].options.clone() };
    let opened = crate::Log::open(Arc::new(nodes[0].disk.fork(1)), "log".as_ref(), without);
    assert!(matches!(opened, Err(OpenError::NoArchive)));
    let before = old();
    nodes[0].move_all();
    for (follows, now_ms, left) in
        [(false, 100, before), (true, 200, before), (true, 209, before), (true, 210, 0)]
    {
        if follows {
            nodes[1].follow();
        }
        let readers = nodes.each_ref().map(Node::reader);
        let newest = nodes[0].look().newest.unwrap();
        while nodes[0].archiver.sweep(&newest, &readers, now_ms - 10, now_ms).unwrap() {}
        assert_eq!(old(), left);
        nodes.iter().for_each(|node| node.check(&history));
    }
    assert!(before > 0 && !nodes.iter().any(|node| node.store.has_pointers()));
}

/// Returns a table in which all events of one stream are deleted.
fn deleted(stream: &str) -> Deleted {
    let mut out = vec![3];
    REGIONS.iter().for_each(|region| origin(region).encode(&mut out));
    out.put_varint(1);
    out.put_u16(bucket_of(stream) as u16);
    out.put_varint(1);
    out.put_slice_with_len(stream.as_bytes());
    [0, 3, 9_999, 9_999, 9_999].into_iter().for_each(|number| out.put_varint(number));
    Deleted::decode(&mut Decoder::new(out.into())).unwrap()
}

#[test]
fn compaction_names_the_archived_parts_with_deleted_payloads_and_reads_each_once() {
    let history = history();
    let (archive, mut node) = moved(&history);
    node.options.archive.as_mut().unwrap().cache_bytes = 0;
    node.restart();
    let mut compactor = Compactor::new(node.store.clone());
    let mut round = |stream| {
        compactor.begin(deleted(stream)).unwrap();
        while !compactor.is_done() {
            compactor.step(&|| ()).unwrap();
        }
        compactor.wasteful()
    };
    assert!(round("other-1").is_empty());
    round("cart-1");
    let reads = archive.reads();
    let wasteful = std::iter::repeat_with(|| round("cart-1")).nth(100).unwrap();
    let parts = node.store.kept_parts().into_iter().filter(|part| part.is_archived());
    let has_deleted = |part: &crate::store::Part| {
        part.positions().any(|position| history.known[position as usize].stream == "cart-1")
    };
    assert_eq!(wasteful, parts.filter(has_deleted).map(|it| it.positions().start).collect());
    assert!(!wasteful.is_empty() && archive.reads() == reads);

    let mut new = Node::new(&archive, &History::new(1), 3_000);
    new.install(&node);
    let reads = archive.reads();
    let findings = compactor.hand_over().unwrap();
    let mut compactor = Compactor::take_over(new.store.clone(), findings).unwrap();
    compactor.begin(deleted("cart-1")).unwrap();
    while !compactor.is_done() {
        compactor.step(&|| ()).unwrap();
    }
    assert_eq!((compactor.wasteful(), archive.reads()), (wasteful, reads));
}

/// An archive in which one read waits twice for the test.
#[derive(Debug)]
struct Stalling(Arc<MemoryArchive>, parking_lot::Mutex<Option<Arc<std::sync::Barrier>>>);

impl Archive for Stalling {
    fn read(
        &self,
        name: &str,
        range: std::ops::Range<u64>,
    ) -> std::io::Result<Option<bytes::Bytes>> {
        let barrier = self.1.lock().take();
        if let Some(barrier) = barrier {
            barrier.wait();
            barrier.wait();
        }
        self.0.read(name, range)
    }
    fn get(&self, name: &str) -> std::io::Result<Option<bytes::Bytes>> {
        self.0.get(name)
    }
    fn size(&self, name: &str) -> std::io::Result<Option<u64>> {
        self.0.size(name)
    }
    fn list(&self, folder: &str) -> std::io::Result<Vec<String>> {
        self.0.list(folder)
    }
    fn remove(&self, name: &str) -> std::io::Result<()> {
        self.0.remove(name)
    }
    fn create(&self, name: &str, bytes: bytes::Bytes) -> std::io::Result<()> {
        self.0.create(name, bytes)
    }
    fn replace(&self, name: &str, bytes: bytes::Bytes) -> std::io::Result<()> {
        self.0.replace(name, bytes)
    }
}

#[test]
fn a_read_that_waits_for_the_archive_holds_up_no_switch() {
    let history = history();
    let (archive, mut leader) = index::in_many_parts(&history);
    let mut node = Node::new(&archive, &history, 5_000);
    let stalling = Arc::new(Stalling(archive, None.into()));
    node.options.archive.as_mut().unwrap().store = stalling.clone();
    node.restart();
    node.follow();
    node.restart();
    // The first part is replaced, and a later one is read.
    for (nth, has_index) in [(1, false), (node.store.archived_parts().len() - 1, true)] {
        leader.publish(0..1, 0);
        let part = node.store.kept_parts().remove(nth);
        let position = part.positions().start;
        let copy = node.store.home_of(&part).path(part.entries().start);
        assert_eq!(node.disk.content(&copy).is_some(), has_index);
        let barrier = Arc::new(std::sync::Barrier::new(2));
        *stalling.1.lock() = Some(barrier.clone());
        let store = node.store.clone();
        let reader =
            std::thread::spawn(move || store.read_positions(position, Direction::Forward, 1, 1));
        barrier.wait();
        node.follow();
        barrier.wait();
        assert_eq!(reader.join().unwrap().unwrap()[0].source.position, position);
        assert_eq!(node.store.manifest_id(), leader.store.manifest_id());
    }
}

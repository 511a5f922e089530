//! Tests that the files of a log keep their format.
//!
//! `recorded/1/` is a log folder with its index: segments, tables of offsets, hard state, index files. One
//! test opens a copy and reads everything. Another writes the same log again and compares every byte.
//!
//! A format change needs a new version byte, and a new folder beside the old one (docs/adr/0015-formats.md).
//! `ANABRANCH_RECORD=1 cargo test -p anabranch-log recorded` writes the files that are missing, and no
//! others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::tests::{LOG_ID, apply, read_all_positions, record};
use super::{Direction, Recovery, Store, StoreOptions};
use crate::disk::{Disk, MemoryDisk, OpenMode, RealDisk};
use crate::testing::History;
use crate::{Log, LogOptions};

/// Files by their paths on the log's disk.
type Files = BTreeMap<String, Vec<u8>>;

const FOLDERS: [&str; 2] = ["log", "index"];

fn recorded_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded/1")
}

fn history() -> History {
    History::with_entries(1, 60)
}

fn open(disk: &MemoryDisk) -> (Log, crate::Writer) {
    let sizes = LogOptions { segment_bytes: 4096, reserve_bytes: 0, ..LogOptions::new(LOG_ID) };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (log, writer, opened) = Log::open(disk, Path::new("log"), sizes).unwrap();
    assert_eq!((opened.torn, opened.tables_rebuilt), (None, 0));
    (log, writer)
}

fn store(disk: &MemoryDisk, log: &Log, applied: Option<u64>) -> (Store, Recovery) {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let options = StoreOptions::new(LOG_ID);
    Store::open(disk, Path::new("index"), log.clone(), &options, applied).unwrap()
}

fn read(disk: &dyn Disk) -> Files {
    let names = FOLDERS.into_iter().flat_map(|folder| {
        let names = disk.list(Path::new(folder)).expect("it was recorded").into_iter();
        names.map(move |name| format!("{folder}/{name}"))
    });
    let content = |path: &str| {
        let file = disk.open(Path::new(path), OpenMode::Read).unwrap();
        let mut content = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(0, &mut content).unwrap();
        content
    };
    names.map(|path| (path.clone(), content(&path))).collect()
}

fn write(disk: &dyn Disk, files: &Files) {
    FOLDERS.iter().for_each(|folder| disk.create_dir(Path::new(folder)).unwrap());
    for (path, content) in files {
        let file = disk.open(Path::new(path), OpenMode::CreateNew).unwrap();
        file.write_all_at(0, &[content]).unwrap();
    }
}

/// Writes the log that is recorded, and closes it cleanly.
fn written() -> Files {
    let disk = MemoryDisk::new(1);
    let (log, mut writer) = open(&disk);
    log.save_vote("a vote".into(), Box::new(|done| done.unwrap()));
    for (index, entry) in (1..).zip(&history().entries) {
        log.append(vec![record(index, entry)], Box::new(|done| done.unwrap()));
        while writer.step() {}
    }
    apply(&store(&disk, &log, None).0, &history(), 1);
    drop(log);
    while writer.step() {}
    read(&disk)
}

fn recorded(written: &Files) -> Files {
    let disk = RealDisk::new(recorded_folder());
    if std::env::var_os("ANABRANCH_RECORD").is_some() && disk.list(Path::new("log")).is_err() {
        write(&disk, written);
    }
    read(&disk)
}

#[test]
fn a_log_is_written_byte_for_byte_as_recorded() {
    let written = written();
    assert!(written.len() > 6, "several segments with their tables: {:?}", written.keys());
    for (path, held) in recorded(&written) {
        let file = &written[&path];
        let file = if path.ends_with(".idx") { &crate::index::without_terms(file) } else { file };
        assert!(*file == held, "{path} is written differently than in existing logs");
    }
}

#[test]
fn a_recorded_log_opens_and_shows_everything() {
    let disk = MemoryDisk::new(1);
    write(&disk, &recorded(&written()));
    let (log, _writer) = open(&disk);
    assert_eq!(&log.hard_state().vote[..], b"a vote");
    let (store, recovery) = store(&disk, &log, log.last().map(|last| last.index));
    assert_eq!(recovery.rebuilt, 0, "the index files are used as they are");
    assert!(recovery.loaded > 1);
    let found = read_all_positions(&store, 0, Direction::Forward, usize::MAX);
    assert_eq!(found, history().known);
}

#[test]
fn pointers_and_objects_keep_their_bytes() {
    let archive = Arc::default();
    let mut node = super::archive::tests::Node::new(&archive, &history(), 2_000);
    node.move_as_format_3();
    node.check(&history());
    let object = archive.objects().unwrap().pop_first().unwrap().1.to_vec();
    let pointer = node.disk.content(&crate::segment::path(Path::new("log"), 1)).unwrap();
    check_recorded("object-1", &object);
    check_recorded("pointer-1", &pointer);
}

#[test]
fn manifests_and_parts_in_the_archive_keep_their_bytes() {
    let archive = Arc::default();
    let mut node = super::archive::tests::Node::new(&archive, &history(), 2_000);
    node.move_all();
    node.publish(0..1, 0);
    let object = |name: String| archive.objects().unwrap()[&name].to_vec();
    let part = node.store.kept_parts()[1].object.clone().unwrap();
    check_recorded("archived-manifest-2", &object(node.store.manifest_id().unwrap().name()));
    check_recorded("archived-part-2", &object(part.name()));
}

#[test]
fn manifests_and_parts_keep_their_bytes() {
    let disk = MemoryDisk::new(1);
    let (log, _writer) = open(&disk);
    let (giver, _) = store(&disk, &log, None);
    let mut writer = giver.begin_snapshot().unwrap();
    for entry in &history().entries {
        if let crate::testing::Entry::Accepted(command) = entry {
            writer.push(command).unwrap();
        }
    }
    let last = crate::RecordId { index: 60, term: 1, leader: 1 };
    writer.finish_install(last, anabranch_core::Stamp::ZERO, &[]).unwrap().commit().unwrap();
    let second = giver.shared.folder.path_of(&giver.kept_parts()[1]);
    check_recorded("manifest-2", &disk.content(Path::new("snapshot/current")).unwrap());
    check_recorded("part-1", &disk.content(&second).unwrap());
    let (store, _) = store(&disk, &log, None);
    assert_eq!(
        read_all_positions(&store, 0, Direction::Forward, usize::MAX).len(),
        history().known.len()
    );
}

#[allow(clippy::disallowed_methods)] // The recordings are real files.
pub(super) fn recording(name: &str) -> Vec<u8> {
    std::fs::read(recorded_folder().with_file_name(name)).unwrap()
}

#[allow(clippy::disallowed_methods)] // The recordings are real files.
pub(super) fn check_recorded(name: &str, written: &[u8]) {
    let file = recorded_folder().with_file_name(name);
    if !file.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        std::fs::write(&file, written).unwrap();
    }
    assert!(recording(name) == written, "the bytes of {name} differ from those in existing files");
}

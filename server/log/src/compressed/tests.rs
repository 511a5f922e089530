use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::*;
use crate::disk::{Disk, MemoryDisk};
use crate::store::RewriteError;
use crate::testing::Rng;
use crate::{Log, LogOptions, OpenError, ReadError, Record, RecordKind, Writer, segment};

struct Node {
    disk: MemoryDisk,
    log: Log,
    writer: Writer,
    records: Vec<Record>,
    compressor: Compressor,
}

fn options() -> LogOptions {
    LogOptions {
        segment_bytes: 6_000,
        cache_bytes: 0,
        reserve_bytes: 0,
        ..LogOptions::new([3; 16])
    }
}

fn open(disk: &MemoryDisk) -> Result<Log, OpenError> {
    Ok(Log::open(Arc::new(disk.clone()), Path::new("log"), options())?.0)
}

fn file(first: u64) -> PathBuf {
    segment::path(Path::new("log"), first)
}

/// Returns a payload. Some are empty, and some are larger than a block.
fn text(index: u64) -> Vec<u8> {
    let times = if index % 13 == 5 { 300 } else { index % 7 * 9 };
    format!("text {index} ").repeat(times as usize).into()
}

fn node() -> Node {
    Node::new(options(), text)
}

impl Node {
    /// Returns a log of 60 records, whose next round takes all sealed segments.
    fn new(options: LogOptions, payload: impl Fn(u64) -> Vec<u8>) -> Self {
        let disk = MemoryDisk::new(1);
        let (log, writer, _) =
            Log::open(Arc::new(disk.clone()), Path::new("log"), options).unwrap();
        let compressor = Compressor::new(log.clone());
        let mut node = Self { disk, log, writer, records: Vec::new(), compressor };
        (1..=60).for_each(|index| node.append(1, payload(index)));
        node.round(u64::MAX);
        assert_eq!(node.plain(), node.log.segments().len(), "new segments wait for a round");
        node
    }

    fn append(&mut self, term: u64, payload: Vec<u8>) {
        let index = self.records.len() as u64 + 1;
        let record =
            Record { index, term, leader: 1, kind: RecordKind::Command, payload: payload.into() };
        self.records.push(record.clone());
        self.log.append(vec![record], Box::new(|done| done.unwrap()));
        while self.writer.step() {}
    }

    fn round(&mut self, committed_end: u64) -> Vec<RewriteError> {
        self.compressor.begin(committed_end);
        let mut errors = Vec::new();
        while !self.compressor.is_done() {
            errors.extend(self.compressor.step(700, &|| ()).err());
        }
        errors
    }

    fn plain(&self) -> usize {
        self.log.segments_from(0).filter(|info| !info.is_compressed).count()
    }

    /// Reads every record, now and after power losses.
    fn check(&self) {
        let crashed = (0..4).map(|seed| {
            let disk = self.disk.fork(seed);
            disk.crash();
            open(&disk).unwrap()
        });
        for log in crashed.chain([self.log.clone()]) {
            assert!(log.read(1..u64::MAX, usize::MAX).unwrap() == self.records);
            assert_eq!(
                log.sizes().local,
                log.segments().iter().map(|info| info.bytes).sum::<u64>()
            );
        }
    }
}

#[test]
fn every_read_gives_what_it_gave_before() {
    let mut node = node();
    let before = node.disk.fork(1);
    assert!(node.round(u64::MAX).is_empty() && node.plain() == 1);
    assert!(node.disk.used() < before.used() / 2);
    let before = open(&before).unwrap();
    for first in 1..=60 {
        for (len, bytes) in [(1, 0), (3, 9_000), (60, 0), (60, 500), (60, 1_500), (60, 8_000)] {
            let read = |log: &Log| log.read(first..first + len, bytes).unwrap();
            assert!(read(&node.log) == read(&before), "{len} from {first} in {bytes} bytes");
        }
    }
}

#[test]
fn nothing_is_compressed_if_the_option_is_off() {
    let mut node = Node::new(LogOptions { compress: false, ..options() }, text);
    node.round(u64::MAX);
    assert_eq!(node.plain(), node.log.segments().len());
}

#[test]
fn random_bytes_are_written_once_and_hardly_grow() {
    let mut node = Node::new(options(), |index| {
        let mut rng = Rng(index);
        (0..2_500).map(|_| rng.below(256) as u8).collect()
    });
    let before = node.log.sizes().local;
    node.round(u64::MAX);
    assert!(node.log.sizes().local < before + before / 40);
    let syncs = node.disk.sync_count();
    node.compressor = Compressor::new(node.log.clone());
    node.round(u64::MAX);
    assert_eq!((node.disk.sync_count(), node.plain()), (syncs, 1));
    node.check();
}

#[test]
fn raft_can_cut_all_that_is_not_committed() {
    for committed in 1..40 {
        let mut node = node();
        node.round(committed + 1);
        node.log.truncate_after(Some(committed), Box::new(|done| done.unwrap()));
        while node.writer.step() {}
        node.records.truncate(committed as usize);
        node.check();
        node.append(2, vec![0; 7_000]);
        node.round(u64::MAX);
        assert_eq!(node.plain(), 1);
        node.check();
    }
}

#[test]
fn a_power_loss_after_any_step_or_failed_sync_loses_nothing() {
    for failing in [1, 2, 3, 4, 1_000] {
        let mut node = node();
        node.disk.fail_sync(failing);
        node.compressor.begin(u64::MAX);
        while !node.compressor.is_done() {
            let _ = node.compressor.step(2_000, &|| ());
            node.check();
        }
        node.disk.fail_sync(1_000);
        assert!(node.round(u64::MAX).is_empty() && node.plain() == 1);
    }
}

#[test]
fn a_full_disk_ends_the_round_and_keeps_no_half_file() {
    let mut node = node();
    let used = node.disk.used();
    for free in (0..).step_by(10) {
        node.disk.set_capacity(Some(used + free));
        match node.round(u64::MAX).len() {
            0 => break,
            errors => assert_eq!((errors, node.disk.used()), (1, used)),
        }
    }
    assert_eq!(node.plain(), 1);
    node.check();
}

#[test]
fn a_damaged_segment_is_reported_and_holds_up_no_other() {
    let mut node = node();
    node.disk.flip_bit(&file(1), 800);
    assert_eq!((node.round(u64::MAX).len(), node.plain()), (1, 2));
    assert!(node.log.damage().is_some());
    node.disk.flip_bit(&file(1), 800);
    assert_eq!((node.round(u64::MAX).len(), node.plain()), (0, 1));
}

/// The other records can be read, so a read touches only its own block.
#[test]
fn a_flipped_bit_costs_one_block_or_the_log_does_not_open() {
    let mut node = node();
    node.round(u64::MAX);
    let content = node.disk.content(&file(1)).unwrap();
    let trailer_at = content.len() as u64 - TRAILER_BYTES;
    let [records, _, rows_at] = numbers(&content[trailer_at as usize..]);
    for at in 0..content.len() as u64 {
        let disk = node.disk.fork(1);
        disk.flip_bit(&file(1), at * 8 + at % 8);
        let log = open(&disk);
        assert_eq!(log.is_ok(), (BLOCKS_AT..trailer_at).contains(&at), "byte {at}");
        let Ok(log) = log else { continue };
        let mut lost = Vec::new();
        for record in &node.records[..records as usize] {
            match log.read(record.index..record.index + 1, 0) {
                Ok(read) => assert!(read[0] == *record),
                Err(ReadError::Corrupt { .. }) => lost.push(record.stored_bytes()),
                Err(error) => panic!("byte {at}: {error}"),
            }
        }
        assert_eq!(log.damage().is_some(), at < rows_at, "byte {at}");
        assert!(lost.len() == 1 || lost.iter().sum::<usize>() <= BLOCK_BYTES, "byte {at}");
    }
}

#[test]
fn a_missing_segment_after_a_compressed_one_is_noticed() {
    let mut node = node();
    node.round(u64::MAX);
    for info in node.log.segments_from(0).skip(1) {
        let disk = node.disk.fork(1);
        disk.remove(&file(info.first_index)).unwrap();
        assert!(matches!(open(&disk), Err(OpenError::Hole { .. } | OpenError::Short { .. })));
    }
}

#[test]
fn compacted_bytes_stay_away_although_the_memory_has_them() {
    let mut node = Node::new(LogOptions { cache_bytes: usize::MAX, ..options() }, text);
    let end = node.log.segments()[0].end_index as usize - 1;
    for (nth, word) in [(0, "text 1 "), (4, "text 5 ")] {
        let has = |disk: &MemoryDisk| {
            String::from_utf8_lossy(&expand(disk.content(&file(1)).unwrap()))
                .contains(&word.repeat(5))
        };
        assert!(has(&node.disk));
        node.records[nth].payload.clear();
        node.log.rewrite(1).unwrap().push(&node.records[..end], &|| ()).unwrap().finish().unwrap();
        node.round(u64::MAX);
        assert!(!has(&node.disk) && node.plain() == 1);
    }
}

#[test]
fn readers_see_every_record_while_files_are_replaced() {
    let mut node = node();
    let log = node.log.clone();
    let records = node.records.clone();
    let compressing = std::thread::spawn(move || node.round(u64::MAX));
    while !compressing.is_finished() {
        assert!(log.read(1..u64::MAX, usize::MAX).unwrap() == records);
    }
    assert!(compressing.join().unwrap().is_empty());
}

/// Only reading is compared, because another version of zstd may write other bytes.
#[test]
#[allow(clippy::disallowed_methods)] // The recording is a real file.
fn the_recorded_compressed_segment_is_read() {
    let mut node = node();
    node.round(u64::MAX);
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded/compressed-1");
    if !recorded.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
        std::fs::write(&recorded, node.disk.content(&file(1)).unwrap()).unwrap();
    }
    node.disk.set_content(&file(1), &std::fs::read(recorded).unwrap());
    assert!(open(&node.disk).unwrap().read(1..u64::MAX, usize::MAX).unwrap() == node.records);
}

//! Repairs of damaged segments, with the records of another node.

use std::path::PathBuf;
use std::sync::Arc;

use anabranch_log::compressed::Compressor;
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_log::{Log, OpenError, Record, Repair};

use crate::support::{LOG_ID, append, dir, open, options, read_all, record, try_open};

fn segment(first: u64) -> PathBuf {
    dir().join(format!("{first:020}.seg"))
}

fn records(count: u64) -> Vec<Record> {
    (1..=count).map(|index| record(index, 3 + index / 7, 60)).collect()
}

/// Returns the disk of a log that was killed.
fn disk_with(records: &[Record], compresses: bool) -> MemoryDisk {
    let disk = MemoryDisk::new(1);
    let (log, mut writer, _) = open(&disk);
    records.chunks(2).for_each(|two| append(&log, &mut writer, two.to_vec()));
    if compresses {
        Compressor::new(log.clone()).compress_all().unwrap();
    }
    disk.fork(1)
}

/// Returns the number of records that the other node has sent.
fn complete(mut repair: Repair, whole: &[Record]) -> u64 {
    let mut supplied = 0;
    while let Some(lacking) = repair.lacking() {
        repair.supply(vec![whole[lacking.start as usize - 1].clone()]);
        supplied += 1;
    }
    repair.finish().unwrap();
    supplied
}

/// Opens a log as a node does, and repairs what a read of everything meets.
fn repaired(disk: &MemoryDisk, whole: &[Record]) -> (Log, u64) {
    let mut supplied = 0;
    if let Err(error) = try_open(disk, options()) {
        let OpenError::Corrupt { segment, records, .. } = error else { panic!("{error}") };
        let repair = Repair::of_closed(Arc::new(disk.clone()), dir(), LOG_ID, segment, records.end);
        supplied += complete(repair.unwrap(), whole);
    }
    let (log, ..) = open(disk);
    if log.range().any(|index| log.read(index..index + 1, 0).is_err()) {
        supplied += complete(Repair::of_open(&log, 1).unwrap().unwrap(), whole);
    }
    assert!(log.damage().is_none());
    (log, supplied)
}

#[test]
fn a_flipped_bit_anywhere_is_repaired_and_costs_at_most_its_record() {
    // The first segment is the last one, then sealed, then compressed.
    for (count, compresses) in [(8, false), (30, false), (30, true)] {
        let whole = records(count);
        let disk = disk_with(&whole, compresses);
        let content = disk.content(&segment(1)).unwrap();
        for byte in 0..content.iter().rposition(|byte| *byte != 0).unwrap() as u64 {
            let image = disk.fork(1);
            image.flip_bit(&segment(1), byte * 8 + byte % 8);
            let (log, supplied) = repaired(&image, &whole);
            assert_eq!(read_all(&log), whole, "byte {byte} of {count} records");
            assert!(compresses || supplied <= 1, "byte {byte}: {supplied}");
            image.crash();
            assert_eq!(read_all(&open(&image).0), whole, "byte {byte}, after a crash");
        }
    }
}

#[test]
fn the_active_segment_is_sealed_for_its_repair_and_the_log_goes_on() {
    let whole = records(9);
    let disk = disk_with(&whole[..8], false);
    let (log, mut writer, _) = open(&disk);
    disk.flip_bit(&segment(1), 300 * 8);
    assert!(Repair::of_open(&log, 1).unwrap().is_none());
    log.seal(1);
    while writer.step() {}
    assert_eq!(complete(Repair::of_open(&log, 1).unwrap().unwrap(), &whole), 1);
    assert_eq!(read_all(&open(&disk.fork(1)).0), whole[..8]);
    append(&log, &mut writer, whole[8..].to_vec());
    disk.crash();
    assert_eq!(read_all(&open(&disk).0), whole);
}

#[test]
fn a_file_that_is_gone_comes_back_whole() {
    let whole = records(30);
    let disk = disk_with(&whole, false);
    let (log, ..) = open(&disk);
    disk.remove(&segment(1)).unwrap();
    complete(Repair::of_open(&log, 1).unwrap().unwrap(), &whole);
    assert_eq!(read_all(&open(&disk).0), whole);
}

#[test]
fn a_last_segment_whose_end_is_unknown_is_left_alone() {
    let disk = disk_with(&records(8), false);
    let mut content = disk.content(&segment(1)).unwrap();
    content[..100].fill(0);
    disk.set_content(&segment(1), &content);
    assert!(Repair::of_closed(Arc::new(disk.clone()), dir(), LOG_ID, 1, 9).is_err());
}

#[test]
fn only_a_segment_that_another_one_follows_is_discarded() {
    let whole = records(60);
    let disk = disk_with(&whole, false);
    let firsts = Vec::from_iter(open(&disk).0.segments().iter().map(|it| it.first_index));
    let of = |first| Repair::of_closed(Arc::new(disk.clone()), dir(), LOG_ID, first, 0).unwrap();
    of(*firsts.last().unwrap()).discard().unwrap_err();
    of(firsts[1]).discard().unwrap();
    disk.crash();
    assert_eq!(read_all(&open(&disk).0), whole[firsts[2] as usize - 1..]);
}

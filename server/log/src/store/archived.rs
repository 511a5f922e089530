//! Tests of logs whose old segments are in an archive.

use std::path::Path;
use std::sync::Arc;

use anabranch_core::codec::{Put, Reader};
use anabranch_core::region::bucket_of;
use anabranch_core::retention::Deleted;

use super::tests::{LOG_ID, apply, record};
use super::{Compactor, Moved, Mover, RewriteError, Store, StoreOptions};
use crate::archive::{ArchiveOptions, MemoryArchive};
use crate::disk::MemoryDisk;
use crate::testing::{History, REGIONS, origin};
use crate::{Log, LogOptions, OpenError, ReadError, Record};

const CACHE_BYTES: u64 = 10_000;

pub(super) struct Node {
    pub(super) disk: MemoryDisk,
    options: LogOptions,
    records: Vec<Record>,
    log: Log,
    store: Store,
    mover: Mover,
}

impl Node {
    pub(super) fn new(archive: &Arc<MemoryArchive>, history: &History, segment_bytes: u64) -> Self {
        let archive = Some(ArchiveOptions { store: archive.clone(), cache_bytes: CACHE_BYTES });
        let options = LogOptions {
            segment_bytes,
            cache_bytes: 0,
            reserve_bytes: 0,
            archive,
            ..LogOptions::new(LOG_ID)
        };
        let disk = MemoryDisk::new(1);
        let (log, mut writer, _) =
            Log::open(Arc::new(disk.clone()), Path::new("log"), options.clone()).unwrap();
        let records = (1..)
            .zip(&history.entries)
            .map(|(index, entry)| Record { term: 1 + index / 7, ..record(index, entry) });
        let records: Vec<_> = records.collect();
        log.append(records.clone(), Box::new(|done| done.unwrap()));
        while writer.step() {}
        let (store, _) = Store::open(
            Arc::new(disk.clone()),
            Path::new("index"),
            log.clone(),
            &StoreOptions::new(LOG_ID),
            None,
        )
        .unwrap();
        apply(&store, history, 1);
        store.seal_applied().unwrap();
        Self { disk, options, records, log, mover: Mover::new(store.clone()), store }
    }

    fn step(&mut self, before_ms: u64) -> Result<Moved, RewriteError> {
        self.mover.step(before_ms, &origin("eu"), &Deleted::default())
    }

    pub(super) fn move_all(&mut self) {
        while self.step(u64::MAX).unwrap() != Moved::Nothing {}
        assert!(self.log.is_archived(1));
    }

    fn compress_all(&mut self) {
        self.store.compressor().compress_all().unwrap();
    }

    fn after_power_loss(&self, options: LogOptions) -> Result<Log, OpenError> {
        let disk = self.disk.fork(self.disk.sync_count());
        disk.crash();
        Ok(Log::open(Arc::new(disk), Path::new("log"), options)?.0)
    }

    /// Reads every record, now and after a power loss.
    pub(super) fn check(&self) {
        for log in [&self.log, &self.after_power_loss(self.options.clone()).unwrap()] {
            let mut read = Vec::new();
            while read.len() < self.records.len() {
                read.extend(log.read(read.len() as u64 + 1..u64::MAX, 2_000).unwrap());
            }
            assert!(read == self.records);
            assert!(
                read.iter()
                    .all(|record| log.archived_id(record.index).is_none_or(|id| id == record.id()))
            );
        }
    }
}

fn node(archive: &Arc<MemoryArchive>, seed: u64, segment_bytes: u64) -> Node {
    Node::new(archive, &History::with_entries(seed, 300), segment_bytes)
}

#[test]
fn nodes_with_different_segments_share_one_copy() {
    let archive = Arc::default();
    let mut nodes = [2_000, 5_000, 8_000].map(|bytes| node(&archive, 1, bytes));
    assert_eq!(nodes[0].step(0).unwrap(), Moved::Nothing, "no segment is old enough");
    let whole = nodes[0].disk.used();
    for turn in 0..60 {
        nodes[turn / 2 % 3].step(u64::MAX).unwrap();
    }
    for node in &mut nodes {
        node.move_all();
        let before = node.disk.used();
        node.check();
        assert!(
            before < whole / 2 && (1..=CACHE_BYTES).contains(&(node.disk.used() - before)),
            "{before} of {whole}"
        );
    }
    assert!(
        archive.objects().unwrap().values().map(|object| object.len() as u64).sum::<u64>() < whole
    );
}

#[test]
fn compressed_and_plain_segments_share_one_copy() {
    let archive = Arc::default();
    let mut nodes = [5_000; 2].map(|bytes| node(&archive, 1, bytes));
    nodes[0].compress_all();
    assert!(nodes[0].log.sizes().local < nodes[1].log.sizes().local);
    let [compressed, plain] = nodes.each_mut().map(|node| {
        node.move_all();
        node.check();
        (archive.objects().unwrap().len(), node.log.sizes().archived)
    });
    assert!(compressed == plain && plain.1 > 0);
}

#[test]
fn a_node_keeps_its_own_records_if_the_archive_has_others_or_damaged_ones() {
    let archive = Arc::default();
    let mut first = node(&archive, 1, 5_000);
    first.move_all();
    archive.objects().unwrap().first_entry().unwrap().get_mut().truncate(100);
    assert!(first.log.read(1..3, 0).unwrap_err().to_string().contains("is damaged"));
    for seed in [1, 2] {
        let mut other = node(&archive, seed, 5_000);
        other.move_all();
        other.check();
    }
}

#[test]
fn an_archive_that_is_down_stops_only_reads_of_what_is_not_cached() {
    let archive = Arc::default();
    let mut node = node(&archive, 1, 5_000);
    node.move_all();
    node.log.read(100..102, 0).unwrap();
    archive.set_down(true);
    assert!(node.log.read(100..102, 0).is_ok());
    let log = node.after_power_loss(node.options.clone()).unwrap();
    assert!(matches!(log.read(1..3, 0), Err(ReadError::Archive { .. })));
    assert!(log.read(300..301, 0).is_ok() && log.damage().is_none());
    assert!(matches!(node.after_power_loss(LogOptions::new(LOG_ID)), Err(OpenError::NoArchive)));
}

#[test]
fn a_failed_sync_while_a_segment_moves_loses_nothing() {
    for failing in 1..=5 {
        let mut node = node(&Arc::default(), 1, 5_000);
        node.disk.fail_sync(failing);
        while let Ok(moved) = node.step(u64::MAX) {
            assert_ne!(moved, Moved::Nothing);
        }
        node.check();
        node.disk.fail_sync(1_000);
        node.move_all();
        node.check();
    }
}

#[test]
fn an_empty_mount_point_gets_nothing() {
    for steps in 0..6 {
        let archive = Arc::default();
        let mut node = node(&archive, 1, 5_000);
        node.step(0).unwrap();
        for _ in 0..steps {
            node.step(u64::MAX).unwrap();
        }
        let mounted = std::mem::take(&mut *archive.objects().unwrap());
        assert!(node.step(u64::MAX).unwrap_err().to_string().contains("is it mounted?"));
        assert!(archive.objects().unwrap().is_empty());
        *archive.objects().unwrap() = mounted;
        node.move_all();
        node.check();
    }
}

#[test]
fn an_object_that_vanishes_while_its_segment_moves_is_written_again() {
    let archive = Arc::default();
    let mut node = node(&archive, 1, 8_000);
    assert_eq!(node.step(u64::MAX).unwrap(), Moved::Part);
    archive.objects().unwrap().retain(|name, _| !name.contains("shard-"));
    while let Ok(moved) = node.step(u64::MAX) {
        assert_eq!(moved, Moved::Part);
    }
    node.move_all();
    node.check();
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
    Deleted::decode(&mut Reader::new(out.into())).unwrap()
}

#[test]
fn compaction_counts_and_frees_the_same_in_plain_compressed_and_archived_segments() {
    let forms: [fn(&mut Node); 3] = [|_| (), Node::compress_all, Node::move_all];
    let [plain, compressed, archived] = forms.map(|change| {
        let mut node = node(&Arc::default(), 1, 8_000);
        change(&mut node);
        let mut compactor = Compactor::new(node.store.clone());
        let waste: [u64; 102] = std::array::from_fn(|round| {
            compactor.begin(deleted(if round == 0 { "other-1" } else { "cart-1" })).unwrap();
            while !compactor.is_done() {
                compactor.step(&|| ()).unwrap();
            }
            compactor = Compactor::decode(node.store.clone(), compactor.encode().unwrap())
                .filter(|resumed| resumed.waste() == compactor.waste())
                .unwrap();
            compactor.waste()
        });
        let read = |index| node.log.read(index..index + 1, 0).unwrap();
        (waste, (1..=300).map(read).collect::<Vec<_>>())
    });
    assert!(plain.0[1] > 0 && plain.0[101] == 0);
    assert!(plain == compressed && plain == archived);
}

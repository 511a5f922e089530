mod excerpts;
mod gaps;
mod salvage;
mod search;

use std::path::Path;
use std::sync::Arc;

use anabranch_core::{Command, Seq};

use super::*;
use crate::disk::{Disk, MemoryDisk};
use crate::log::Log;
use crate::options::LogOptions;
use crate::record::{Record, RecordKind};
use crate::testing::{Entry, History, Known, REGIONS, origin};

pub(super) const LOG_ID: [u8; 16] = [3; 16];

struct Node {
    disk: MemoryDisk,
    log: Log,
    store: Store,
    recovery: Recovery,
}

pub(super) fn record(index: u64, entry: &Entry) -> Record {
    let (kind, payload) = match entry {
        Entry::Blank => (RecordKind::Blank, Default::default()),
        Entry::Accepted(command) | Entry::Refused(command) => {
            (RecordKind::Command, command.encode())
        }
    };
    Record { index, term: 1, leader: 1, kind, payload }
}

/// Writes a history into a log with small segments.
fn log_of(disk: &MemoryDisk, entries: &[Entry]) -> Log {
    let log = open_log(disk, entries);
    assert!(log.segments().iter().filter(|segment| segment.sealed).count() > 3);
    log
}

fn open_log(disk: &MemoryDisk, entries: &[Entry]) -> Log {
    let options =
        LogOptions { segment_bytes: 8 * 1024, cache_bytes: 1024, ..LogOptions::new(LOG_ID) };
    let (log, mut writer, _) =
        Log::open(Arc::new(disk.clone()), Path::new("log"), options).unwrap();
    let held = log.last().map_or(0, |last| last.index);
    for (index, entry) in (1..).zip(entries).skip(held as usize) {
        log.append(vec![record(index, entry)], Box::new(|done| done.unwrap()));
        while writer.step() {}
    }
    log
}

fn options(cache_bytes: usize) -> StoreOptions {
    StoreOptions { command_cache_bytes: cache_bytes, index_cache_bytes: 32 * 1024, log_id: LOG_ID }
}

fn open(disk: &MemoryDisk, entries: &[Entry], applied: Option<u64>) -> Node {
    let log = open_log(disk, entries);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (store, recovery) =
        Store::open(shared, Path::new("index"), log.clone(), &options(20_000), applied).unwrap();
    Node { disk: disk.clone(), log, store, recovery }
}

/// Applies the entries from `first` on, and seals from time to time.
pub(super) fn apply(store: &Store, history: &History, first: u64) {
    for (entry, what) in (1..).zip(&history.entries).skip(first as usize - 1) {
        match what {
            Entry::Accepted(command) => {
                store.applied(entry, command);
            }
            Entry::Blank | Entry::Refused(_) => store.passed(entry),
        }
        if entry % 50 == 0 {
            store.seal_applied().unwrap();
        }
    }
    store.seal_applied().unwrap();
}

fn node(history: &History) -> Node {
    let disk = MemoryDisk::new(1);
    log_of(&disk, &history.entries);
    let node = open(&disk, &history.entries, None);
    apply(&node.store, history, 1);
    node
}

fn known(event: &PlacedEvent) -> Known {
    Known {
        position: event.position,
        entry: event.entry(),
        stream: event.event.stream.to_string(),
        revision: event.revision,
        origin: event.origin().clone(),
        seq: event.seq(),
        stamp: event.stamp(),
        payload: event.event.payload.clone(),
    }
}

pub(super) fn read_all_positions(
    store: &Store,
    from: u64,
    direction: Direction,
    max: usize,
) -> Vec<Known> {
    let mut found = Vec::new();
    let mut from = from;
    loop {
        let slices = store.read_positions(from, direction, max, 2_000).unwrap();
        let events: usize = slices.iter().map(BundleSlice::len).sum();
        assert!(events <= max);
        let bytes: usize = slices.iter().map(|slice| slice.bundle().encoded().len()).sum();
        assert!(slices.len() == 1 || bytes <= 2_000, "{bytes} bytes in {} slices", slices.len());
        for slice in &slices {
            match direction {
                Direction::Forward => found.extend(slice.events().map(|event| known(&event))),
                Direction::Backward => {
                    found.extend(slice.events().rev().map(|event| known(&event)));
                }
            }
        }
        let Some(last) = slices.last() else { return found };
        match direction {
            Direction::Forward => from = last.positions().end,
            Direction::Backward if last.positions().start == 0 => return found,
            Direction::Backward => from = last.positions().start - 1,
        }
    }
}

fn read_whole_stream(store: &Store, name: &str, from: u64, direction: Direction) -> Vec<Known> {
    let mut found = Vec::new();
    let mut from = from;
    loop {
        let events = store.read_stream(name, from, direction, 7, 500).unwrap();
        let bytes: usize = events.iter().map(|event| event.event.encoded.len()).sum();
        assert!(events.len() <= 7 && (events.len() <= 1 || bytes <= 500));
        found.extend(events.iter().map(known));
        match (events.last(), direction) {
            (None, _) => return found,
            (Some(last), Direction::Forward) => from = last.revision + 1,
            (Some(last), Direction::Backward) if last.revision == 0 => return found,
            (Some(last), Direction::Backward) => from = last.revision - 1,
        }
    }
}

fn check(store: &Store, history: &History) {
    let all = &history.known;
    for from in [0, 1, all.len() as u64 / 2, all.len() as u64] {
        for max in [1, 3, 1000] {
            let newer = read_all_positions(store, from, Direction::Forward, max);
            assert!(newer == all[from as usize..], "from {from}, {max} at a time");
            let mut older = read_all_positions(store, from, Direction::Backward, max);
            older.reverse();
            assert!(older == all[..(from as usize + 1).min(all.len())], "back from {from}");
        }
    }
    for name in History::streams() {
        let stream: Vec<_> = all.iter().filter(|known| known.stream == name).cloned().collect();
        for from in [0, 3, stream.len() / 2, stream.len()] {
            let newer = read_whole_stream(store, &name, from as u64, Direction::Forward);
            assert!(newer == stream[from..], "{name} from {from}");
            let mut older = read_whole_stream(store, &name, from as u64, Direction::Backward);
            older.reverse();
            assert!(older == stream[..(from + 1).min(stream.len())], "{name} back from {from}");
        }
    }
    check_origins(store, history);
}

fn check_origins(store: &Store, history: &History) {
    for region in REGIONS {
        let origin = origin(region);
        let own = history.bundles.iter().map(|(_, bundle)| bundle);
        let bundles: Vec<_> = own.filter(|bundle| *bundle.origin() == origin).collect();
        let mut from = Seq(2);
        let mut nth = 0;
        nth += usize::from(bundles[0].last() < from);
        loop {
            let read = store.read_origin(&origin, from, 900).unwrap();
            let Some(last) = read.last() else { break };
            from = last.bundle().last().next();
            for slice in &read {
                assert_eq!(
                    slice.bundle().encoded(),
                    bundles[nth].encoded(),
                    "{origin} from {from}"
                );
                assert_eq!(slice.len() as u32, slice.bundle().header().events);
                let first = history.known[slice.source.position as usize].seq;
                assert_eq!(first, slice.bundle().first());
                nth += 1;
            }
        }
        assert_eq!(nth, bundles.len(), "all bundles of {origin}");
    }
}

#[test]
fn a_bundle_is_at_hand_once_it_was_read_and_not_before() {
    let history = History::with_entries(1, 500);
    let before = node(&history);
    let Node { store, .. } =
        open(&before.disk, &history.entries, Some(history.entries.len() as u64));
    let Known { origin, seq, .. } = &history.known[0];
    assert!(store.shared.live.index.bundle_at_hand(origin, *seq).is_none());
    store.index().bundles_of(origin, *seq, 1).unwrap();
    assert_eq!(store.at_hand(origin, *seq), None, "only its place is in memory");
    for Known { origin, seq, .. } in &history.known {
        let read = store.read_origin(origin, *seq, 1).unwrap().pop();
        assert_eq!(store.at_hand(origin, *seq), read);
    }
    assert_eq!(store.at_hand(origin, Seq(u64::MAX)), None);
}

#[test]
fn every_event_is_read_back_in_every_way() {
    for seed in 0..3 {
        let history = History::with_entries(seed, 500);
        let node = node(&history);
        assert!(node.store.index().sealed_end() > 100, "segments were indexed");
        check(&node.store, &history);
    }
}

#[test]
fn a_restart_loads_the_index_and_scans_only_what_is_not_sealed() {
    let history = History::with_entries(10, 500);
    let first = node(&history);
    let sealed = first.log.segments().iter().filter(|segment| segment.sealed).count();
    let again = open(&first.disk, &history.entries, Some(500));
    let scanned = 500 + 1 - first.store.index().sealed_end();
    assert_eq!(again.recovery, Recovery { loaded: sealed, rebuilt: 0, scanned });
    assert_eq!(again.store.frontier(), first.store.frontier());
    check(&again.store, &history);
}

#[test]
fn a_deleted_index_is_rebuilt_from_the_log_and_answers_the_same() {
    let history = History::with_entries(11, 500);
    let first = node(&history);
    let folder = Path::new("index");
    let files = first.disk.list(folder).unwrap();
    for name in &files {
        first.disk.remove(&folder.join(name)).unwrap();
    }
    let again = open(&first.disk, &history.entries, Some(500));
    let indexed = files.iter().filter(|name| name.ends_with(".idx")).count();
    assert_eq!((again.recovery.loaded, again.recovery.rebuilt), (0, indexed));
    assert_eq!(again.store.frontier(), first.store.frontier());
    check(&again.store, &history);
}

#[test]
fn replay_makes_up_for_an_old_or_missing_checkpoint() {
    let history = History::with_entries(12, 500);
    let first = node(&history);
    for applied in [None, Some(1), Some(120), Some(430)] {
        let again = open(&first.disk, &history.entries, applied);
        apply(&again.store, &history, applied.map_or(1, |entry| entry + 1));
        assert_eq!(again.store.frontier(), first.store.frontier());
        check(&again.store, &history);
        // Without the index files, the same checkpoint must be completed from the log alone.
        for name in first.disk.list(Path::new("index")).unwrap() {
            first.disk.remove(&Path::new("index").join(name)).unwrap();
        }
    }
}

#[test]
fn readers_repair_an_index_that_is_damaged_while_in_use() {
    let history = History::with_entries(13, 500);
    let node = node(&history);
    let folder = Path::new("index");
    for name in node.disk.list(folder).unwrap() {
        let path = folder.join(name);
        let good = node.disk.content(&path).unwrap();
        // Damages every block: the part between the header and the directory.
        (400..good.len() as u64 * 8).step_by(97).for_each(|bit| node.disk.flip_bit(&path, bit));
        assert_ne!(node.disk.content(&path).unwrap(), good);
    }
    check(&node.store, &history);
    let again = open(&node.disk, &history.entries, Some(500));
    assert!(again.recovery.loaded > 0, "{:?}", again.recovery);
    check(&again.store, &history);
}

#[test]
fn a_damaged_log_is_an_error_and_not_a_gap() {
    let history = History::with_entries(14, 300);
    let node = node(&history);
    let segment = &node.log.segments()[1];
    let path = format!("log/{:020}.seg", segment.first_index);
    let bits = node.disk.content(Path::new(&path)).unwrap().len() as u64 * 8;
    (bits / 2..bits).step_by(64).for_each(|bit| node.disk.flip_bit(Path::new(&path), bit));
    let again = open(&node.disk, &history.entries, Some(300));
    let mut from = 0;
    let mut failed = false;
    while !failed {
        match again.store.read_positions(from, Direction::Forward, 10, 10_000) {
            Ok(slices) => from = slices.last().expect("the damage comes first").positions().end,
            Err(StoreError::Log(_)) => failed = true,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(from < history.known.len() as u64);
}

#[test]
fn few_files_are_open_however_many_segments_there_are() {
    const FEW: u64 = 110;
    let history = History::with_entries(18, 3_000);
    let first = node(&history);
    let segments = first.log.segments().len() as u64;
    assert!(segments > FEW, "{segments} segments");
    let disk = first.disk.clone();
    disk.kill();
    drop(first);
    disk.set_open_files_max(FEW);
    let node = open(&disk, &history.entries, Some(3_000));
    for stream in History::streams() {
        node.store.read_stream(&stream, 0, Direction::Forward, usize::MAX, usize::MAX).unwrap();
    }
    let read = read_all_positions(&node.store, 0, Direction::Forward, 500);
    assert_eq!(read.len(), history.known.len());
}

#[test]
fn a_read_that_fails_for_too_many_open_files_loses_and_rebuilds_nothing() {
    let history = History::with_entries(19, 3_000);
    let node = node(&history);
    node.disk.set_open_files_max(0);
    let read = || {
        let streams = History::streams();
        let read = |stream: &String| {
            node.store.read_stream(stream, 0, Direction::Forward, usize::MAX, usize::MAX)
        };
        streams.iter().map(read).collect::<Result<Vec<_>, _>>()
    };
    let error = read().expect_err("files have to be opened for it");
    assert!(error.is_out_of_files() && !error.is_damage(), "{error:?}");
    node.disk.set_open_files_max(u64::MAX);
    let writes = node.disk.sync_count();
    read().unwrap();
    assert_eq!(node.disk.sync_count(), writes, "no index file was written");
}

#[test]
fn names_with_the_same_hash_are_told_apart_when_read() {
    let history = History::with_entries(15, 200);
    let disk = MemoryDisk::new(1);
    let log = log_of(&disk, &history.entries);
    disk.create_dir(Path::new("index")).unwrap();
    let index_options = IndexOptions { log_id: LOG_ID, cache_bytes: 32 * 1024 };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let index = EventIndex::with_hash(shared.clone(), Path::new("index"), &index_options, |name| {
        name.len() as u64
    });
    let live = IndexedLog::new(log, index);
    let store = Store::over(shared, Path::new("index"), live, &options(100_000)).unwrap();
    apply(&store, &history, 1);
    check(&store, &history);
}

#[test]
fn an_entry_is_read_by_its_index_and_shared_between_readers() {
    let history = History::with_entries(16, 300);
    let node = node(&history);
    for (entry, what) in (1..).zip(&history.entries) {
        match (what, node.store.read_entry(entry)) {
            (Entry::Accepted(command) | Entry::Refused(command), Ok(read)) => {
                assert_eq!(&read, command);
                let again: Arc<Command> = node.store.read_entry(entry).unwrap();
                assert!(Arc::ptr_eq(&read, &again), "decoded once");
            }
            (Entry::Blank, Err(StoreError::NoCommand { entry: none })) => assert_eq!(none, entry),
            (_, other) => panic!("entry {entry}: {other:?}"),
        }
    }
    assert!(matches!(node.store.read_entry(9_999), Err(StoreError::NoCommand { .. })));
}

#[test]
fn sealing_is_called_for_when_a_segment_is_applied() {
    let history = History::with_entries(17, 3_000);
    let disk = MemoryDisk::new(1);
    log_of(&disk, &history.entries);
    let node = open(&disk, &history.entries, None);
    let mut due = 0;
    for (entry, what) in (1..).zip(&history.entries) {
        let Entry::Accepted(command) = what else { continue };
        if node.store.applied(entry, command) == Sealing::Due {
            due += 1;
            assert!(node.store.seal_applied().unwrap() > 0);
            assert_eq!(node.store.seal_applied().unwrap(), 0, "nothing is left to seal");
        }
    }
    assert!(due > 0);
}

#[test]
fn slices_hold_a_stream_whose_events_are_near_and_far_apart() {
    let mut history = History::new(5);
    history.names = Some(|position| {
        let stream = if matches!(position % 70, 0..6 | 20) { "t-0" } else { "t-1" };
        (stream.into(), "E".into())
    });
    (0..400).for_each(|_| history.step());
    let node = node(&history);
    let stream: Vec<_> = history.known.iter().filter(|one| one.stream == "t-0").cloned().collect();
    for from in [0, 3, 6, 7] {
        let slices = node.store.likely_slices("t-0", from as u64).unwrap();
        let events = slices.iter().flat_map(|slice| slice.events().map(|event| known(&event)));
        assert_eq!(events.take(21).collect::<Vec<_>>(), stream[from..][..21], "from {from}");
    }
}

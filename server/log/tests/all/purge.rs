//! A store with a snapshot: reads, switches, crashes and damage.

mod parts;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use anabranch_core::bundle::{BundleHeader, Tally};
use anabranch_core::codec::{Put, Reader};
use anabranch_core::command::PlacedBundle;
use anabranch_core::region::bucket_of;
use anabranch_core::retention::Deleted;
use anabranch_core::{Bundle, Command, Seq, Stamp};
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_log::index::Direction::{Backward, Forward};
use anabranch_log::index::Wanted;
use anabranch_log::store::{
    Compactor, PreparedSnapshot, SnapshotWriter, Store, StoreError, StoreOptions,
};
use anabranch_log::{Log, Record, RecordId, RecordKind, Writer};
use parking_lot::Mutex;

use crate::support::histories::{Entry, History, Known, REGIONS, origin};
use crate::support::refusing::RefusingDisk;
use crate::support::{self, LOG_ID, Reports, append, options, read_all, record};

const ALL: usize = usize::MAX;

struct Node {
    log: Log,
    writer: Writer,
    store: Store,
}

/// Returns true if the tests purge this bundle.
fn is_garbage(bundle: &Bundle) -> bool {
    bundle.chain().0[0] < 150
}

fn gap(header: BundleHeader, of: &Bundle) -> PlacedBundle {
    PlacedBundle { bundle: Bundle::gap(header, of.chain(), &Tally::default()), revisions: vec![] }
}

fn id(index: u64) -> RecordId {
    RecordId { index, term: 1, leader: 1 }
}

impl Node {
    /// Starts with all entries applied, and completes a purge that a crash has cut short.
    fn open(disk: impl Disk) -> Result<Self, StoreError> {
        let disk = Arc::new(disk);
        let (log, writer, _) = Log::open(disk.clone(), "log".as_ref(), options()).unwrap();
        let options = StoreOptions { index_cache_bytes: 16 * 1024, ..StoreOptions::new(LOG_ID) };
        let (store, _) =
            Store::open(disk, "index".as_ref(), log.clone(), &options, log.durable_index())?;
        let mut node = Self { log, writer, store };
        node.shorten();
        Ok(node)
    }

    fn with(disk: &MemoryDisk, entries: &[Entry]) -> Self {
        let mut node = Self::open(disk.clone()).unwrap();
        node.feed(entries);
        node
    }

    fn feed(&mut self, entries: &[Entry]) {
        for entry in entries {
            let index = self.log.range().end.max(1);
            let (kind, payload) = match entry {
                Entry::Blank => (RecordKind::Blank, Default::default()),
                Entry::Accepted(it) | Entry::Refused(it) => (RecordKind::Command, it.encode()),
            };
            append(
                &self.log,
                &mut self.writer,
                vec![Record { index, term: 1, leader: 1, kind, payload }],
            );
            if let Entry::Accepted(command) = entry {
                self.store.applied(index, command);
            }
            self.store.passed(index);
        }
        while self.store.tend_index().unwrap() {}
    }

    /// Copies the commands of `from` before `end`, with gaps for the garbage.
    fn thin(&self, from: &Store, end: u64) -> Result<(SnapshotWriter, Stamp), StoreError> {
        let mut writer = self.store.begin_snapshot()?;
        let mut commands = from.commands(end);
        let mut promised = Stamp::ZERO;
        while let Some(page) = commands.next_page(1_000)? {
            for command in page {
                if let Command::Close { stamp } = command {
                    promised = stamp;
                }
                let Some(position) = command.position() else { continue };
                let mut bundles = command.bundles().to_vec();
                for placed in bundles.iter_mut().filter(|placed| is_garbage(&placed.bundle)) {
                    *placed = gap(placed.bundle.header().clone(), &placed.bundle);
                }
                writer.push(&Command::Import { position, bundles, digests: vec![] })?;
            }
        }
        Ok((writer, promised))
    }

    fn prepare(&self, segments: usize) -> Result<PreparedSnapshot, StoreError> {
        let end = self.store.boundaries()[segments - 1].entry;
        self.thin(&self.store, end)?.0.finish_purge(end, &["ba".into(), "se".into()])
    }

    fn purge(&mut self, segments: usize) -> Result<(), StoreError> {
        self.prepare(segments)?.commit().map(|_| self.shorten())
    }

    /// Takes the first `entries` of `from` in place of its own up to `last`.
    fn install(&mut self, from: &Store, entries: u64, last: u64) {
        let (writer, stamp) = self.thin(from, entries + 1).unwrap();
        writer.finish_install(id(last), stamp, &["base".into()]).unwrap().commit().unwrap();
        self.shorten();
    }

    fn shorten(&mut self) {
        self.log.purge_before(self.store.first_live(), Box::new(drop));
        while self.writer.step() {}
    }
}

/// Returns the events before `end` that are not purged if the kept part ends at `kept_end`.
fn survivors(history: &History, kept_end: u64, end: u64) -> Vec<&Known> {
    let bundles = history.bundles.iter().map(|(_, bundle)| bundle);
    let garbage =
        bundles.flat_map(|bundle| vec![is_garbage(bundle); bundle.header().events as usize]);
    let events = history.known[..end as usize].iter().zip(garbage);
    events
        .filter(|(known, goes)| !goes || kept_end <= known.position)
        .map(|(known, _)| known)
        .collect()
}

/// Returns the positions of all events, and checks that the gaps fill the rest.
fn replay(store: &Store) -> Result<Vec<u64>, StoreError> {
    let mut found = Vec::new();
    let mut next = 0;
    while next < store.frontier().next_position {
        let slices = store.read_positions(next, Forward, 20, ALL)?;
        assert!(!slices.is_empty());
        for slice in slices {
            assert_eq!(
                std::mem::replace(&mut next, slice.positions().end),
                slice.positions().start
            );
            found.extend(slice.events().map(|event| event.position));
        }
    }
    Ok(found)
}

fn check_replay<'a>(store: &Store, history: &'a History) -> Vec<&'a Known> {
    let left = survivors(history, store.kept_end(), store.frontier().next_position);
    assert!(replay(store).unwrap().iter().eq(left.iter().map(|known| &known.position)));
    left
}

/// Checks every kind of read, from many places.
fn check(store: &Store, history: &History, entries: u64) {
    let all = &history.known[..history.known.partition_point(|known| known.entry <= entries)];
    check_reads(store, all, &check_replay(store, history));
}

/// Does the same, if only `left` of `all` events are not purged.
fn check_reads(store: &Store, all: &[Known], left: &[&Known]) {
    assert_eq!(store.frontier().next_position, all.len() as u64);
    let is_chosen = |known: &&Known| {
        known.position.is_multiple_of(23) || known.position.abs_diff(store.kept_end()) < 3
    };
    for known @ Known { stream, revision, origin, seq, position, .. } in
        all.iter().filter(is_chosen)
    {
        let of_stream = || left.iter().filter(|other| other.stream == *stream);
        let read = |direction| {
            let events = store.read_applied(stream, *revision, direction, ALL, ALL).unwrap();
            events.into_iter().map(|event| event.position)
        };
        let positions = || of_stream().map(|other| other.position);
        assert!(read(Forward).eq(positions().filter(|other| other >= position)));
        assert!(read(Backward).eq(positions().rev().filter(|other| other <= position)));
        let exact = store.read_revision(stream, *revision).unwrap().map(|it| it.event.payload);
        assert_eq!(exact.as_ref(), left.contains(&known).then_some(&known.payload));
        assert!(exact.is_some() || *seq <= store.purged().seq(origin));

        let older = store.read_positions(*position, Backward, ALL, ALL).unwrap();
        assert!(older.iter().rev().flat_map(|slice| slice.positions()).eq(0..=*position));
        assert!(store.read_origin(origin, *seq, 1).unwrap()[0].positions().contains(position));
        let bundles = store.index().bundles_of(origin, *seq, ALL).unwrap();
        let seqs = bundles.iter().flat_map(|place| place.first.0..=place.last.0);
        let end = store.frontier().head(origin).next;
        assert!(seqs.skip_while(|other| *other < seq.0).eq(seq.0..end.0));
        let entry_of = |position| store.index().entry_of(position).unwrap().unwrap();
        assert_eq!(bundles[0].entry, entry_of(*position).entry);
        let time = known.stamp.unix_ms();
        let first = all.iter().find(|other| other.stamp.unix_ms() >= time).unwrap();
        assert_eq!(store.position_at_time(time).unwrap(), entry_of(first.position).position);

        let wanted = [Wanted::Stream(stream)];
        let next = positions().find(|other| other >= position).unwrap_or(all.len() as u64);
        assert_eq!(store.next_candidate(*position, &wanted).unwrap(), next);
        let category = [Wanted::Category(anabranch_core::event::category(stream))];
        for (direction, seqs) in [(Forward, *seq..end), (Backward, Seq(1)..*seq)] {
            let mut found = BTreeSet::new();
            let mut rest = 0..u64::MAX;
            while !rest.is_empty() {
                let some = store.candidates(&[&wanted, &category], rest, direction, 2).unwrap();
                assert!(some.runs.into_iter().flatten().all(|position| found.insert(position)));
                rest = some.rest;
            }
            assert!(found.into_iter().eq(positions()));
            let open =
                store.origin_candidates(&[&wanted], origin, seqs.clone(), direction).unwrap();
            let mut own = of_stream().filter(|other| other.origin == *origin);
            assert!(own.all(|other| open.contains(&other.seq) == seqs.contains(&other.seq)));
        }
    }
}

/// Returns a table in which all events of one stream are deleted.
fn deleted(stream: &str) -> Deleted {
    let mut table = vec![3];
    REGIONS.iter().for_each(|region| origin(region).encode(&mut table));
    table.put_varint(1);
    table.put_u16(bucket_of(stream) as u16);
    table.put_varint(1);
    table.put_slice_with_len(stream.as_bytes());
    [0, 3, 9_999, 9_999, 9_999].into_iter().for_each(|number| table.put_varint(number));
    Deleted::decode(&mut Reader::new(table.into())).unwrap()
}

/// Checks that the snapshot's folder has only files that are in use.
fn check_files(disk: &MemoryDisk, store: &Store) {
    let mut names = BTreeSet::from_iter(disk.list("snapshot".as_ref()).unwrap());
    let summaries = names.extract_if(.., |name| name.ends_with(".sum")).count();
    assert!(names.remove("current") && summaries <= store.index().summaries());
    let parts = store.kept_parts();
    let generations = parts.iter().map(|part| part.generation).chain([store.generation()]);
    assert_eq!(names, generations.map(|it| it.to_string()).collect());
    let count = |ending| -> usize {
        names.iter().map(|name| files(disk, &format!("snapshot/{name}"), ending).len()).sum()
    };
    if !store.is_one_log() {
        assert_eq!(
            [".seg", ".idx", ""].map(count),
            [parts.len(), parts.len(), 2 * parts.len() + 1]
        );
    }
}

fn files(disk: &MemoryDisk, dir: &str, ending: &str) -> Vec<PathBuf> {
    let names = disk.list(dir.as_ref()).unwrap().into_iter().filter(|name| name.ends_with(ending));
    names.map(|name| Path::new(dir).join(name)).collect()
}

#[test]
fn both_parts_read_as_one_after_purges_restarts_and_the_loss_of_the_index() {
    let history = History::with_entries(1, 360);
    let disk = MemoryDisk::new(1);
    let mut node = Node::with(&disk, &[]);
    for (round, entries) in (1..).zip(history.entries.chunks(120)) {
        node.feed(entries);
        let spared = [3, 10, 0][round as usize - 1];
        node.purge(node.store.boundaries().len() - spared).unwrap();
        check(&node.store, &history, round * 120);
        assert_eq!(node.log.before(), Some(id(node.log.range().start - 1)));
        assert_eq!(files(&disk, "log", ".seg").len(), spared + 1);
        assert_eq!(files(&disk, "index", ".idx").len(), spared);
        check_files(&disk, &node.store);
        if round == 2 {
            let index = [files(&disk, "index", ""), files(&disk, "snapshot/2", ".idx")];
            index.iter().flatten().for_each(|path| disk.remove(path).unwrap());
        }
        disk.kill();
        node = Node::with(&disk, &[]);
        check(&node.store, &history, round * 120);
    }
    let first_live = node.store.first_live();
    let (kept_alone, _) = node.thin(&node.store, first_live).unwrap();
    assert_eq!(
        kept_alone.finish_purge(first_live, &[]).unwrap().commit().unwrap().first_live(),
        first_live
    );
    check_replay(&Node::with(&disk.fork(1), &[]).store, &history);
    let newest = history.known.last().unwrap();
    let beyond = node.store.read_revision(&newest.stream, newest.revision + 1);
    assert!(matches!(beyond, Err(StoreError::Unindexed { .. })), "the live part has no holes");
}

#[test]
fn an_install_replaces_any_history_at_any_entry() {
    let history = History::with_entries(2, 120);
    let giver = Node::with(&MemoryDisk::new(1), &history.entries);
    for (own, last) in [(0, 70), (0, 2), (30, 30), (30, 500)] {
        let disk = MemoryDisk::new(1);
        let mut node = Node::with(&disk, &History::with_entries(9, own).entries);
        if own as u64 == last {
            // A later entry stays, so the live part begins in the middle of a segment.
            node.feed(&[Entry::Blank]);
        }
        node.install(&giver.store, 70, last);
        assert_eq!(node.log.range().contains(&last), own as u64 == last);
        check(&node.store, &history, 70);
        node.feed(&history.entries[70..]);
        files(&disk, "index", "").iter().for_each(|path| disk.remove(path).unwrap());
        disk.crash();
        let mut node = Node::with(&disk, &[]);
        check(&node.store, &history, 120);
        node.purge(2).unwrap();
        check_replay(&node.store, &history);
    }
}

#[test]
fn a_crash_at_any_step_leaves_the_old_generation_or_the_new_one() {
    let history = History::with_entries(3, 70);
    let giver = Node::with(&MemoryDisk::new(1), &history.entries);
    let disk = MemoryDisk::new(1);
    let ends = [Node::with(&disk, &history.entries[..45]).store, giver.store.clone()]
        .map(|store| store.frontier());
    let images = Arc::new(Mutex::new(Vec::new()));
    let (taken, source) = (images.clone(), disk.clone());
    let mut node = Node::open(RefusingDisk::new(&disk, move |_| {
        let mut taken = taken.lock();
        let seed = taken.len() as u64;
        taken.push(source.fork(seed));
        Ok(())
    }))
    .unwrap();
    node.purge(2).unwrap();
    node.purge(1).unwrap();
    node.install(&giver.store, 70, 70);
    let mut seen = BTreeSet::new();
    for image in images.lock().iter() {
        image.crash();
        let Node { store, log, .. } = Node::with(image, &[]);
        seen.insert(store.generation());
        assert_eq!(store.frontier(), ends[usize::from(store.generation() == 3)]);
        check_replay(&store, &history);
        if let Some(snapshot) = store.snapshot() {
            assert_eq!(snapshot.base(image).unwrap(), "base");
            assert_eq!(log.range().start, snapshot.first_live());
            check_files(image, &store);
        }
    }
    assert!(seen.into_iter().eq(0..=3));
}

#[test]
fn a_purge_that_fails_at_any_step_can_be_repeated() {
    let history = History::with_entries(3, 45);
    let before = MemoryDisk::new(1);
    Node::with(&before, &history.entries).purge(1).unwrap();
    for step in 0.. {
        let disk = before.fork(step);
        let left = Arc::new(AtomicU64::new(u64::MAX));
        let counted = left.clone();
        let mut node = Node::open(RefusingDisk::new(&disk, move |_| {
            if counted.fetch_sub(1, Relaxed) == 0 {
                Err(ErrorKind::StorageFull.into())
            } else {
                Ok(())
            }
        }))
        .unwrap();
        left.store(step, Relaxed);
        node.purge(1).or_else(|_| node.purge(1)).unwrap();
        if left.swap(u64::MAX, Relaxed) <= step {
            return assert!(step > 20);
        }
        check_replay(&node.store, &history);
        disk.crash();
        let store = Node::with(&disk, &[]).store;
        assert_eq!(store.snapshot(), node.store.snapshot());
        check_replay(&store, &history);
    }
}

#[test]
fn damage_to_a_snapshot_is_reported_and_an_install_repairs_it() {
    let history = History::with_entries(4, 60);
    let whole = MemoryDisk::new(1);
    let mut giver = Node::with(&whole, &history.entries);
    giver.purge(4).unwrap();
    let mut paths = files(&whole, "snapshot/1", ".seg");
    paths.extend(["snapshot/current".into(), "snapshot/1/base".into()]);
    for (path, is_lost) in paths.iter().flat_map(|path| [(path, false), (path, true)]) {
        let disk = whole.fork(1);
        disk.flip_bit(path, disk.content(path).unwrap().len() as u64 * 3);
        if is_lost {
            disk.remove(path).unwrap();
        }
        let read = Node::open(disk.clone()).and_then(|Node { store, .. }| {
            store.snapshot().unwrap().base(&disk)?;
            replay(&store).inspect_err(|_| assert!(store.kept_damage().is_some()))
        });
        assert!(read.is_err_and(|error| error.is_damage()), "{path:?}");

        let shared = Arc::new(disk.clone());
        let (log, writer, _) = Log::open(shared.clone(), "log".as_ref(), options()).unwrap();
        let store =
            Store::open_empty(shared, "index".as_ref(), log.clone(), &StoreOptions::new(LOG_ID))
                .unwrap();
        Node { log, writer, store }.install(&giver.store, 50, 50);
        assert_eq!(files(&disk, "snapshot", "").len(), 2);
        let store = Node::with(&disk, &[]).store;
        assert_eq!(store.frontier(), giver.store.frontier());
        check_replay(&store, &history);
    }
}

#[test]
fn work_that_does_not_fit_the_store_is_refused_and_leaves_no_files() {
    let disk = MemoryDisk::new(1);
    let mut node = Node::with(&disk, &History::with_entries(5, 60).entries);
    let boundaries = node.store.boundaries();
    let (mut short, _) = node.thin(&node.store, boundaries[0].entry).unwrap();
    let first = &node.store.read_positions(0, Forward, 1, 1).unwrap()[0].source.command;
    let position = short.frontier().next_position;
    let again = Command::Import { position, bundles: first.bundles().to_vec(), digests: vec![] };
    assert!(matches!(short.push(&again), Err(StoreError::Discontinuous { .. })));
    assert!(matches!(
        short.finish_purge(boundaries[1].entry, &[]),
        Err(StoreError::Discontinuous { .. })
    ));

    let overtaken = node.prepare(1).unwrap();
    let mut commands = node.store.commands(61);
    assert_eq!(node.store.scans(), 1);
    node.purge(2).unwrap();
    assert!(matches!(overtaken.commit(), Err(StoreError::Superseded)));
    assert!(matches!(commands.next_page(ALL), Err(StoreError::Superseded)));
    assert!(matches!(node.store.commands(2).next_page(ALL), Err(StoreError::Superseded)));
    assert_eq!(files(&disk, "snapshot", "").len(), 2);
}

#[test]
fn gaps_of_billions_of_events_cost_one_read_each() {
    let (_, bundle) = History::with_entries(1, 9).bundles.remove(0);
    let events = u32::MAX;
    let first = gap(BundleHeader { events, ..bundle.header().clone() }, &bundle);
    let header = BundleHeader {
        first: first.bundle.last().next(),
        prev: bundle.chain(),
        ..first.bundle.header().clone()
    };
    let bundles = vec![first, gap(header, &bundle)];
    let store = Node::with(&MemoryDisk::new(1), &[]).store;
    let mut writer = store.begin_snapshot().unwrap();
    writer.push(&Command::Import { position: 0, bundles, digests: vec![] }).unwrap();
    writer.finish_install(id(1), Stamp::ZERO, &[]).unwrap().commit().unwrap();
    assert!(replay(&store).unwrap().is_empty());
    let last = store.read_positions(u64::MAX, Backward, 1, 1).unwrap().remove(0);
    assert_eq!(last.positions(), u64::from(events)..2 * u64::from(events));
    assert!(last.revisions().is_empty() && last.events().next_back().is_none());
}

#[test]
fn reads_compaction_and_compression_go_on_during_switches() {
    let history = History::with_entries(6, 200);
    let disk = MemoryDisk::new(1);
    let mut node = Node::with(&disk, &history.entries);
    let store = node.store.clone();
    let deleted = deleted("cart-1");
    let mut compactor = Compactor::new(store.clone());
    let mut compressor = store.compressor();
    let mut tend = || {
        compactor.begin(deleted.clone()).unwrap();
        while !compactor.is_done() {
            compactor.step(&|| ()).unwrap();
        }
        compressor.compress_all().unwrap();
    };
    let lasting = survivors(&history, u64::MAX, history.known.len() as u64);
    std::thread::scope(|scope| {
        let purges = scope.spawn(|| {
            while !node.store.boundaries().is_empty() {
                node.purge(1).unwrap();
            }
        });
        while !purges.is_finished() {
            let found = replay(&store).unwrap();
            assert!(lasting.iter().all(|known| found.binary_search(&known.position).is_ok()));
            tend();
        }
    });
    (0..102).for_each(|_| tend());
    let plain_bytes = store.kept_parts().iter().map(|part| part.plain_bytes).sum();
    assert!(store.damage().is_none() && store.kept_bytes() < plain_bytes);
    disk.crash();
    let store = Node::with(&disk, &[]).store;
    check_replay(&store, &history);
    let mut events = store.read_stream("cart-1", 0, Forward, ALL, ALL).unwrap();
    events.retain(|event| event.position < store.kept_end());
    assert!(events.len() > 3 && events.iter().all(|event| event.event.is_stub()));
}

#[test]
fn purges_keep_their_order_with_appends_and_cuts_that_wait() {
    for seed in 0..60 {
        let mut random = support::Random(seed);
        let disk = MemoryDisk::new(seed);
        let (log, mut writer, _) = support::open(&disk);
        support::save_vote(&log, &mut writer, "vote");
        let reports = Reports::default();
        let mut first = 0;
        let mut model: Vec<Record> = Vec::new();
        for term in 1..40 {
            let end = first + model.len() as u64;
            match random.below(5) {
                0 => {
                    first += random.below(model.len() as u64 + 3);
                    model.retain(|record| first <= record.index);
                    log.purge_before(first, reports.done(term));
                }
                1 => {
                    model.truncate(random.below(model.len() as u64 + 1) as usize);
                    log.truncate_after(
                        (first + model.len() as u64).checked_sub(1),
                        reports.done(term),
                    );
                }
                _ => {
                    let records: Vec<_> =
                        (end..end + 4).map(|index| record(index, term, 600)).collect();
                    model.extend(records.clone());
                    log.append(records, reports.done(term));
                }
            }
            for _ in 0..random.below(6) {
                writer.step();
            }
            assert!(read_all(&log).ends_with(&model), "seed {seed}");
            let image = disk.fork(term);
            image.crash();
            assert_eq!(support::open(&image).0.hard_state().vote, "vote");
        }
        while writer.step() {}
        assert_eq!(reports.acknowledged().len(), 39);
        assert_eq!(log.sizes().local, log.segments().iter().map(|info| info.bytes).sum::<u64>());
        let records = read_all(&log);
        disk.crash();
        assert_eq!(read_all(&support::open(&disk).0), records, "seed {seed}");
    }
}

//! Purges and compactions that replace only some parts.

use std::io;
use std::ops::Range;

use anabranch_core::{Context, Digest};
use anabranch_log::disk::OpenMode;
use anabranch_log::store::{Part, Salvage, ScrubError};

use super::*;

impl Node {
    /// Prepares a purge of the first `segments`, and of the parts in `ranges`. In these, it adds the bundles whose chain
    /// hash begins below `bound` to `gone`.
    fn prepare_parts(
        &self,
        ranges: &[Range<usize>],
        segments: usize,
        bound: u8,
        gone: &mut BTreeSet<u64>,
    ) -> Result<PreparedSnapshot, StoreError> {
        let store = &self.store;
        let parts = store.kept_parts();
        let of = |range: &Range<usize>| {
            parts[range.start].positions().start..parts[range.end - 1].positions().end
        };
        let mut ranges = Vec::from_iter(ranges.iter().map(|it| (of(it), store.first_live())));
        let mut first_live = store.first_live();
        if let Some(last) = store.boundaries()[..segments].last() {
            first_live = last.entry;
            ranges.push((store.kept_end()..last.frontier.next_position, first_live));
        }
        let mut writer = store.begin_snapshot()?;
        for (positions, end_entry) in ranges {
            writer.keep_until(positions.start)?;
            let mut commands = store.commands_within(&positions, end_entry);
            while let Some(page) = commands.next_page(1_000)? {
                for command in page {
                    let Some(position) = command.position() else { continue };
                    let mut bundles = command.bundles().to_vec();
                    let mut next = position;
                    for placed in &mut bundles {
                        next += placed.events();
                        if placed.bundle.chain().0[0] < bound {
                            gone.extend(next - placed.events()..next);
                            *placed = gap(placed.bundle.header().clone(), &placed.bundle);
                        }
                    }
                    writer.push(&Command::Import { position, bundles, digests: vec![] })?;
                }
            }
        }
        writer.finish_purge(first_live, &["base".into()])
    }

    fn purge_parts(
        &mut self,
        ranges: &[Range<usize>],
        segments: usize,
        bound: u8,
    ) -> BTreeSet<u64> {
        let mut gone = BTreeSet::new();
        self.prepare_parts(ranges, segments, bound, &mut gone).unwrap().commit().unwrap();
        self.shorten();
        while self.store.tend_index().unwrap() {}
        gone
    }

    /// Returns a node whose sealed segments have all become parts, with all their events.
    fn with_parts(disk: &MemoryDisk, history: &History) -> Self {
        let mut node = Self::with(disk, &history.entries);
        node.purge_parts(&[], node.store.boundaries().len(), 0);
        node
    }
}

fn one(range: Range<usize>) -> [Range<usize>; 1] {
    [range]
}

fn left<'a>(history: &'a History, gone: &BTreeSet<u64>) -> Vec<&'a Known> {
    history.known.iter().filter(|known| !gone.contains(&known.position)).collect()
}

fn positions(history: &History, gone: &BTreeSet<u64>) -> Vec<u64> {
    left(history, gone).iter().map(|known| known.position).collect()
}

/// Runs enough rounds to remove every payload of a stream from the sealed segments and the parts.
fn compact(compactor: &mut Compactor, stream: &str) {
    for _ in 0..102 {
        compactor.begin(deleted(stream)).unwrap();
        while !compactor.is_done() {
            compactor.step(&|| ()).unwrap();
        }
    }
    assert_eq!(compactor.waste(), 0);
}

/// Returns the number of events of a stream in the snapshot that have their payload.
fn payloads(store: &Store, stream: &str) -> usize {
    let events = store.read_stream(stream, 0, Forward, ALL, ALL).unwrap();
    events.iter().filter(|one| one.position < store.kept_end() && !one.event.is_stub()).count()
}

fn names(parts: &[Part]) -> Vec<(u64, Range<u64>)> {
    parts.iter().map(|part| (part.generation, part.positions())).collect()
}

fn path_of(disk: &MemoryDisk, generation: u64, nth: usize) -> PathBuf {
    files(disk, &format!("snapshot/{generation}"), ".seg").swap_remove(nth)
}

#[test]
fn all_reads_stay_right_while_random_parts_are_replaced() {
    for seed in 0..3 {
        let history = History::with_entries(seed, 260);
        let mut random = support::Random(seed);
        let disk = MemoryDisk::new(seed);
        let mut node = Node::with(&disk, &history.entries);
        let mut gone = node.purge_parts(&[], node.store.boundaries().len() - 6, 0);
        for round in 0..6 {
            let before = node.store.kept_parts();
            let mut bounds = [0; 4].map(|_| random.below(before.len() as u64 + 1) as usize);
            bounds.sort_unstable();
            let mut ranges = vec![bounds[0]..bounds[1], bounds[2]..bounds[3]];
            ranges.retain(|range| !range.is_empty());
            gone.extend(node.purge_parts(&ranges, round % 2, 60 + 35 * round as u8));
            let after = names(&node.store.kept_parts());
            for (nth, name) in names(&before).iter().enumerate() {
                assert_ne!(after.contains(name), ranges.iter().any(|range| range.contains(&nth)));
            }
            if round % 3 == 1 {
                disk.crash();
                node = Node::open(disk.clone()).unwrap();
            }
            check_files(&disk, &node.store);
            assert_eq!(replay(&node.store).unwrap(), positions(&history, &gone));
            check_reads(&node.store, &history.known, &left(&history, &gone));
        }
    }
}

#[test]
fn a_summary_outlasts_a_purge_of_some_of_its_parts_but_not_of_most() {
    let history = History::with_entries(1, 300);
    let disk = MemoryDisk::new(1);
    let mut node = Node::with_parts(&disk, &history);
    let summaries = || files(&disk, "snapshot", ".sum");
    let before = summaries();
    assert!(!before.is_empty(), "{} parts", node.store.kept_parts().len());
    let mut gone = BTreeSet::new();
    node.prepare_parts(&one(1..4), 0, 255, &mut gone).unwrap().commit().unwrap();
    disk.crash();
    node = Node::open(disk.clone()).unwrap();
    assert_eq!((summaries(), node.store.index().summaries()), (before.clone(), before.len()));
    check_reads(&node.store, &history.known, &left(&history, &gone));

    let all = node.store.kept_parts().len();
    node.prepare_parts(&one(0..all), 0, 255, &mut gone).unwrap().commit().unwrap();
    check_reads(&node.store, &history.known, &left(&history, &gone));
    while node.store.tend_index().unwrap() {}
    assert!(summaries().iter().all(|name| !before.contains(name)));
    assert_eq!(node.store.index().summaries(), summaries().len());
}

#[test]
fn a_crash_at_any_step_of_a_purge_or_a_compaction_leaves_whole_parts() {
    let history = History::with_entries(3, 45);
    let disk = MemoryDisk::new(1);
    drop(Node::with_parts(&disk, &history));
    let images = Arc::new(Mutex::new(Vec::new()));
    let (taken, source) = (images.clone(), disk.clone());
    let mut node = Node::open(RefusingDisk::new(&disk, move |_| {
        let mut taken = taken.lock();
        let seed = taken.len() as u64;
        taken.push(source.fork(seed));
        Ok(())
    }))
    .unwrap();
    let gone = node.purge_parts(&[0..1, 2..4], 0, 128);
    assert!(payloads(&node.store, "cart-1") > 0);
    compact(&mut Compactor::new(node.store.clone()), "cart-1");
    let mut seen = BTreeSet::new();
    for image in images.lock().iter() {
        image.crash();
        let salvaged = salvaged(image, true);
        let store = Node::with(image, &[]).store;
        assert!(salvaged.is_sorted_by(|one, next| one < next), "no event is doubled");
        assert!(positions(&history, &gone).iter().all(|position| salvaged.contains(position)));
        let gone = if store.generation() == 1 { &BTreeSet::new() } else { &gone };
        assert_eq!(replay(&store).unwrap(), positions(&history, gone));
        check_files(image, &store);
        seen.insert((store.generation(), payloads(&store, "cart-1") > 0));
    }
    assert!(seen.into_iter().eq([(1, true), (2, false), (2, true)]));
}

/// Returns the positions of the events that a salvage finds, with a damaged manifest or a whole one.
fn salvaged(disk: &MemoryDisk, without_manifest: bool) -> Vec<u64> {
    let disk = disk.fork(1);
    if without_manifest {
        disk.flip_bit("snapshot/current".as_ref(), 77);
    }
    let salvage = Salvage::new(Arc::new(disk), "".as_ref(), &options(), None).unwrap();
    let mut found = Vec::new();
    let mut take = |_, command: Command| -> io::Result<()> {
        let mut next = command.position().unwrap_or_default();
        for placed in command.bundles() {
            found.extend((next..).take(placed.revisions.len()));
            next += placed.events();
        }
        Ok(())
    };
    salvage.read(&mut take).unwrap();
    found
}

#[test]
fn a_salvage_reads_the_parts_of_all_generations_with_or_without_the_manifest() {
    let history = History::with_entries(4, 80);
    let disk = MemoryDisk::new(1);
    let mut node = Node::with_parts(&disk, &history);
    let gone = node.purge_parts(&[0..1, 3..5], 0, 128);
    // A crash would leave these files behind.
    let _unfinished = node.prepare_parts(&one(1..4), 0, 0, &mut BTreeSet::new()).unwrap();
    for without_manifest in [false, true] {
        assert_eq!(salvaged(&disk, without_manifest), positions(&history, &gone));
    }
}

#[test]
fn compaction_and_a_waiting_purge_do_not_undo_each_other() {
    let history = History::with_entries(6, 120);
    let disk = MemoryDisk::new(1);
    let node = Node::with_parts(&disk, &history);
    let store = &node.store;
    let mut gone = BTreeSet::new();
    let waiting = node.prepare_parts(&one(0..6), 0, 20, &mut gone).unwrap();
    let mut scan = store.commands(store.first_live());
    let mut compactor = Compactor::new(store.clone());
    compact(&mut compactor, "cart-1");
    assert_eq!(payloads(store, "cart-1"), 0);
    let pages = std::iter::from_fn(|| scan.next_page(500).unwrap());
    assert_eq!(pages.flatten().map(|it| it.events()).sum::<u64>(), store.kept_end());

    let compacted = names(&store.kept_parts()[6..]);
    waiting.commit().unwrap();
    assert!(names(&store.kept_parts()).ends_with(&compacted));
    assert!(payloads(store, "cart-1") > 0, "the purge has copied them before they were deleted");
    let mut compactor = Compactor::decode(store.clone(), compactor.encode().unwrap()).unwrap();
    compact(&mut compactor, "cart-1");
    assert_eq!(payloads(store, "cart-1"), 0);
    assert_eq!(replay(store).unwrap(), positions(&history, &gone));
    check_files(&disk, store);
}

#[test]
fn damage_to_a_part_is_known_until_that_part_is_replaced() {
    let history = History::with_entries(4, 80);
    let disk = MemoryDisk::new(1);
    let mut node = Node::with_parts(&disk, &history);
    let path = path_of(&disk, 1, 2);
    let whole = disk.content(&path).unwrap();
    disk.flip_bit(&path, whole.len() as u64 * 4);
    let mut scrub = node.store.scrubber(1, false);
    let steps = std::iter::from_fn(|| (!scrub.is_done()).then(|| scrub.step()));
    let found = Vec::from_iter(steps.filter_map(Result::err));
    assert!(matches!(&found[..], [ScrubError::Snapshot { path: it, .. }] if *it == path));
    assert!(node.store.kept_damage().is_none() && replay(&node.store).is_err());

    node.purge_parts(&one(0..2), 0, 128);
    assert!(node.store.kept_damage().is_some() && node.store.has_part(&path));
    disk.set_content(&path, &whole);
    node.purge_parts(&one(0..node.store.kept_parts().len()), 0, 128);
    assert!(node.store.kept_damage().is_none() && !node.store.has_part(&path));
}

#[test]
fn a_purge_must_begin_and_end_where_parts_do() {
    let disk = MemoryDisk::new(1);
    let store = Node::with_parts(&disk, &History::with_entries(5, 60)).store;
    let second = store.kept_parts()[1].positions();
    let mut writer = store.begin_snapshot().unwrap();
    assert!(matches!(writer.keep_until(second.start + 1), Err(StoreError::Discontinuous { .. })));
    writer.keep_until(second.start).unwrap();
    let page = store.commands_within(&second, store.first_live()).next_page(1).unwrap().unwrap();
    writer.push(&page[0]).unwrap();
    let finished = writer.finish_purge(store.first_live(), &[]);
    assert!(matches!(finished, Err(StoreError::Discontinuous { .. })));
    check_files(&disk, &store);
}

#[test]
fn any_number_of_digests_between_few_events_fits_the_numbers_of_a_part() {
    let (_, bundle) = History::with_entries(1, 9).bundles.remove(0);
    let bundles = vec![gap(BundleHeader { events: 1, ..bundle.header().clone() }, &bundle)];
    let store = Node::with(&MemoryDisk::new(1), &[]).store;
    let mut writer = store.begin_snapshot().unwrap();
    let digests = |position| {
        (0..3_000).map(move |nth| {
            let digests = vec![Digest::new(origin("us"), Stamp(nth), Context::new())];
            Command::Import { position, bundles: vec![], digests }
        })
    };
    let event = Command::Import { position: 0, bundles, digests: vec![] };
    digests(0).chain([event]).chain(digests(1)).for_each(|it| writer.push(&it).unwrap());
    writer.finish_install(id(1), Stamp::ZERO, &[]).unwrap().commit().unwrap();
    let last = store.read_entry(store.kept_entry(store.kept_commands() - 1).unwrap()).unwrap();
    assert_eq!(Some(&*last), digests(1).next_back().as_ref());
    assert!(store.kept_entry(store.kept_commands()).is_none() && replay(&store).is_ok());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the recording is in the repository")]
fn a_snapshot_of_format_3_is_read_until_a_purge_turns_it_into_parts() {
    let history = History::with_entries(7, 120);
    let disk = MemoryDisk::new(1);
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded/format-3");
    for dir in ["log", "snapshot", "snapshot/2"].map(Path::new) {
        disk.create_dir(dir).unwrap();
        let entries = std::fs::read_dir(recorded.join(dir)).unwrap().map(Result::unwrap);
        for file in entries.filter(|entry| entry.path().is_file()) {
            let path = dir.join(file.file_name());
            disk.open(&path, OpenMode::CreateNew).unwrap();
            disk.set_content(&path, &std::fs::read(file.path()).unwrap());
        }
    }
    let mut node = Node::with(&disk, &[]);
    check(&node.store, &history, 120);
    assert_eq!(disk.content("snapshot/current".as_ref()).unwrap()[0], 1);
    let (log, ..) = Log::open(Arc::new(disk.fork(1)), "snapshot/2".as_ref(), options()).unwrap();
    assert_eq!(read_all(&log).len() as u64, node.store.kept_commands() + 1);
    for without_manifest in [false, true] {
        assert_eq!(salvaged(&disk, without_manifest), replay(&node.store).unwrap());
    }
    compact(&mut Compactor::new(node.store.clone()), "cart-1");
    node = Node::with(&disk, &[]);
    assert!(node.store.is_one_log() && payloads(&node.store, "cart-1") == 0);

    assert!(node.prepare_parts(&[], 1, 0, &mut BTreeSet::new()).is_err(), "no part can stay");
    node.purge(1).unwrap();
    assert!(!node.store.is_one_log() && node.store.kept_parts().len() > 1);
    check_files(&disk, &node.store);
    check_replay(&node.store, &history);
}

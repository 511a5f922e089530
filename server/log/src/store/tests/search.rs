//! Terms and summaries, compared with a plain scan.

mod keys;
mod tags;

use anabranch_core::event::category;

use super::*;
use crate::index::without_terms;
use crate::testing::{Names, Rng};
use Direction::{Backward, Forward};

/// Names of all frequencies: in every segment, in a few neighbours, and far apart.
fn mixed(position: u64) -> (String, String) {
    let mut rng = Rng(position);
    let stream = match rng.below(3) {
        _ if position.is_power_of_two() && position <= 256 => {
            return ("rare-1".into(), "Rare".into());
        }
        0 => "long-1".into(),
        1 => format!("short-{}", position / 20),
        _ => format!("c{}-{}", rng.below(40), rng.below(2)),
    };
    (stream, format!("T{}", rng.below(1 << 20).trailing_zeros()))
}

fn history(seed: u64, entries: usize, names: Names) -> History {
    let mut history = History::new(seed);
    history.names = Some(names);
    (0..entries).for_each(|_| history.step());
    history
}

fn tend(store: &Store) {
    while store.tend_index().unwrap() {}
}

fn files(disk: &MemoryDisk, suffix: &str) -> Vec<std::path::PathBuf> {
    let names = disk.list(Path::new("index")).unwrap().into_iter();
    names.filter(|name| name.ends_with(suffix)).map(|name| Path::new("index").join(name)).collect()
}

fn reopen(disk: &MemoryDisk, history: &History) -> Node {
    open(disk, &history.entries, Some(history.entries.len() as u64))
}

/// Returns an index without a log, whose segments end before these entries.
fn indexed(
    history: &History,
    ends: impl IntoIterator<Item = u64>,
    hash: fn(&str) -> u64,
) -> EventIndex {
    let disk = MemoryDisk::new(1);
    disk.create_dir(Path::new("index")).unwrap();
    let options = IndexOptions { log_id: LOG_ID, cache_bytes: 64 * 1024 };
    let index = EventIndex::with_hash(Arc::new(disk), Path::new("index"), &options, hash);
    let mut ends = ends.into_iter().peekable();
    for (entry, what) in (1..).zip(&history.entries) {
        match what {
            Entry::Accepted(command) => index.applied(entry, command),
            _ => index.passed(entry + 1),
        }
        if let Some(end) = ends.next_if(|end| *end < entry) {
            assert!(index.seal(index.sealed_end().max(1), end).unwrap());
            while index.summarize().unwrap() {}
        }
    }
    index
}

fn real(name: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

/// Returns all candidates, rising.
fn search(
    index: &EventIndex,
    all_of: &[&[Wanted]],
    window: Range<u64>,
    direction: Direction,
    limit: usize,
) -> Vec<u64> {
    let mut found = Vec::new();
    let mut rest = window.clone();
    while !rest.is_empty() {
        let some = index.candidates(all_of, rest.clone(), direction, limit).unwrap();
        assert!(
            some.rest != rest && some.runs.len() <= limit && !some.runs.iter().any(Range::is_empty)
        );
        found.extend(some.runs.into_iter().flat_map(|run| direction.order(run)));
        rest = some.rest;
    }
    let found: Vec<_> = direction.order(found.into_iter()).collect();
    assert!(found.is_sorted_by(|a, b| a < b) && found.iter().all(|at| window.contains(at)));
    found
}

/// Checks that random searches miss no event.
fn check_searches(index: &EventIndex, history: &History, seeds: Range<u64>) {
    let end = history.known.len() as u64;
    let names: Vec<_> = (0..end).map(history.names.unwrap()).collect();
    for seed in seeds {
        let mut rng = Rng(seed);
        let chosen = &history.known[rng.below(end) as usize];
        let (stream, kind) = &names[chosen.position as usize];
        let choices = [
            Wanted::Stream(stream),
            Wanted::Category(category(stream)),
            Wanted::Kind(kind),
            Wanted::Kind("Rare"),
            Wanted::Categories(&|name| name.starts_with(category(stream))),
            Wanted::Kinds(&|name| name >= kind.as_str()),
        ];
        let [a, b, c] = [(); 3].map(|()| choices[rng.below(6) as usize]);
        let all_of = [&[a, b][..=rng.below(2) as usize], &[c][..rng.below(2) as usize]];
        let matches = |known: &&Known| {
            let (stream, kind) = &names[known.position as usize];
            let is = |wanted: &Wanted| match wanted {
                Wanted::Stream(name) => stream == name,
                Wanted::Category(name) => category(stream) == *name,
                Wanted::Kind(name) => kind == name,
                Wanted::Categories(accepts) => accepts(category(stream)),
                Wanted::Kinds(accepts) => accepts(kind),
                Wanted::Item(_) | Wanted::Key(_) => unreachable!("not among the choices"),
            };
            all_of.iter().all(|any_of| any_of.is_empty() || any_of.iter().any(is))
        };
        let matches: Vec<_> = history.known.iter().filter(matches).collect();
        let mut around = |at: u64, end| rng.below(at + 1)..at + 1 + rng.below(end);
        let window = around(chosen.position, end);
        let seqs = around(chosen.seq.0, end / 4);
        let seqs = Seq(seqs.start)..Seq(seqs.end);
        for direction in [Forward, Backward] {
            let found =
                search(index, &all_of, window.clone(), direction, [1, 3, 500][seed as usize % 3]);
            let left =
                index.origin_candidates(&all_of, &chosen.origin, seqs.clone(), direction).unwrap();
            for Known { position, origin, seq, .. } in &matches {
                assert_eq!(
                    found.binary_search(position).is_ok(),
                    window.contains(position),
                    "seed {seed}"
                );
                assert!(
                    *origin != chosen.origin || left.contains(seq) == seqs.contains(seq),
                    "seed {seed}"
                );
            }
            let is_of_stream = |position: &u64| names[*position as usize].0 == *stream;
            let places =
                index.stream_places(stream, chosen.revision, direction, usize::MAX).unwrap();
            let all = direction.order(0..end).skip_while(|at| *at != chosen.position);
            let found = places.iter().map(|place| place.position);
            assert!(found.filter(is_of_stream).eq(all.filter(is_of_stream)), "seed {seed}");
        }
    }
}

#[test]
fn searches_miss_nothing_whichever_names_collide() {
    let hashes: [fn(&str) -> u64; 4] =
        [real, |_| 5, |name| real(name) << 59, |name| real(name) | !0 << 24];
    for (seed, hash) in (0..).zip(hashes) {
        let history = history(seed, 400, mixed);
        for entries in [2, 13, 300] {
            let index = indexed(&history, (1..350).step_by(entries).skip(1), hash);
            check_searches(&index, &history, seed * 25..seed * 25 + 25);
        }
    }
}

#[test]
fn names_beyond_the_dictionaries_are_found() {
    let history =
        history(1, 5_000, |position| (format!("u{position}"), format!("T{}", position % 999)));
    // The first segment, the summary and the tail each have too many.
    let index = indexed(&history, (2_000..).step_by(60).take(16), real);
    assert_eq!(index.summaries(), 1);
    check_searches(&index, &history, 0..24);
    for position in (0..history.known.len() as u64).step_by(29) {
        let name = format!("u{position}");
        assert_eq!(
            search(&index, &[&[Wanted::Category(&name)]], 0..u64::MAX, Forward, 9),
            [position]
        );
        if position % 10 == 0 {
            let wanted = [Wanted::Categories(&|other| other == name)];
            assert_eq!(index.next_candidate(position, &wanted).unwrap(), position);
        }
    }
}

#[test]
fn the_cost_of_a_look_up_does_not_follow_the_segments() {
    let history = history(2, 3_100, mixed);
    let [few, many] = [100, 1_000].map(|segments| {
        let index = indexed(&history, (4..).step_by(3).take(segments), real);
        assert_eq!(index.summaries() as u32, (segments / 8).count_ones());
        let middle = index.held_before(1 + segments as u64 / 2 * 3).unwrap().events();
        let young = format!("short-{}", history.known.len() / 20 - 1);
        let mut asked = vec![index.blocks_asked()];
        let mut note = || asked.push(index.blocks_asked());
        for (direction, from) in [(Forward, 0), (Backward, u64::MAX)] {
            for (stream, from) in
                [(&*young, from), ("short-1", from), ("absent", from), ("long-1", middle / 3)]
            {
                index.stream_places(stream, from, direction, 1).unwrap();
                note();
            }
            for rare in [
                Wanted::Stream("rare-1"),
                Wanted::Category("rare"),
                Wanted::Kinds(&|name| name == "Rare"),
            ] {
                let all_of: [&[Wanted]; 2] = [&[Wanted::Kinds(&|_| true)], &[rare]];
                assert_eq!(search(&index, &all_of, 100..u64::MAX, direction, 1), [128, 256]);
                note();
                let seqs = Seq(257)..index.frontier().head(&origin("eu")).next;
                assert!(
                    index
                        .origin_candidates(&[&[rare]], &origin("eu"), seqs, direction)
                        .unwrap()
                        .is_empty()
                );
                note();
            }
        }
        index.position_at_time(history.known[middle as usize].stamp.unix_ms()).unwrap();
        note();
        asked.windows(2).map(|pair| pair[1] - pair[0]).collect::<Vec<_>>()
    });
    assert!(
        few.iter().zip(&many).all(|(few, many)| *many <= few + few / 4 + 6),
        "{few:?} blocks, then {many:?}"
    );
}

#[test]
fn a_start_reads_no_summarized_file_and_a_read_repairs_it() {
    let history = history(3, 500, mixed);
    let disk = node(&history).disk;
    let paths = files(&disk, ".idx");
    let whole = disk.content(&paths[0]);
    disk.set_content(&paths[0], b"");
    let Node { store, recovery, .. } = reopen(&disk, &history);
    assert_eq!((recovery.loaded, recovery.rebuilt), (paths.len(), 0));
    assert_eq!(store.next_candidate(0, &[Wanted::Kind("Rare")]).unwrap(), 1);
    assert!(disk.content(&paths[0]) == whole);
}

#[test]
fn files_without_retry_keys_are_read_and_then_replaced() {
    let history = history(4, 300, mixed);
    let disk = node(&history).disk;
    let old = [(".sum", "summary-1"), (".idx", "terms-1")].map(|(suffix, name)| {
        let path = files(&disk, suffix).remove(0);
        let new = disk.content(&path).unwrap();
        disk.set_content(&path, &super::super::recorded::recording(name));
        (path, new)
    });
    let store = reopen(&disk, &history).store;
    check_searches(&store.shared.live.index, &history, 0..10);
    tend(&store);
    check_searches(&store.shared.live.index, &history, 0..10);
    for (path, new) in old {
        assert!(disk.content(&path).unwrap() == new, "{path:?}");
    }
}

#[test]
fn a_damaged_or_foreign_summary_is_replaced() {
    let other = node(&history(4, 300, |at| (mixed(at).0.to_uppercase(), mixed(at).1))).disk;
    let history = history(4, 300, mixed);
    let disk = node(&history).disk;
    let path = &files(&disk, ".sum")[0];
    let whole = disk.content(path).unwrap();
    super::super::recorded::check_recorded("summary-2", &whole);
    super::super::recorded::check_recorded(
        "terms-2",
        &disk.content(&files(&disk, ".idx")[0]).unwrap(),
    );
    let flipped = (0..whole.len()).rev().step_by(67).map(|at| {
        let mut bad = whole.clone();
        bad[at] ^= 1 << (at % 8);
        bad
    });
    for bad in flipped.chain([other.content(path).unwrap(), whole[..999].to_vec(), Vec::new()]) {
        disk.set_content(path, &bad);
        let store = reopen(&disk, &history).store;
        for Known { stream, revision, .. } in history.known.iter().step_by(19) {
            store.read_applied(stream, *revision, Forward, 1, 1).unwrap();
        }
        let rare = [Wanted::Kinds(&|name| name == "Rare"), Wanted::Categories(&|_| false)];
        assert_eq!(store.next_candidate(129, &rare).unwrap(), 256);
        tend(&store);
        assert!(disk.content(path).unwrap() == whole);
    }
}

#[test]
fn old_files_are_read_and_upgraded_despite_crashes_and_full_disks() {
    let history = history(5, 480, mixed);
    let old = node(&history).disk;
    let contents = |disk: &MemoryDisk| {
        files(disk, "").into_iter().map(|path| (disk.content(&path), path)).collect::<Vec<_>>()
    };
    let upgraded = contents(&old);
    files(&old, ".sum").iter().for_each(|path| old.remove(path).unwrap());
    for path in files(&old, ".idx") {
        old.set_content(&path, &without_terms(&old.content(&path).unwrap()));
    }
    assert!(files(&old, ".idx").len() >= 16, "summaries are merged");
    for step in 0.. {
        let disk = old.fork(step);
        let Node { store, recovery, .. } = reopen(&disk, &history);
        assert_eq!(recovery.rebuilt, 0);
        if step % 2 == 0 {
            disk.set_capacity(Some(disk.used() + step * 500));
        }
        disk.fail_sync(step + 1);
        let end =
            std::iter::repeat_with(|| store.tend_index()).find(|more| !matches!(more, Ok(true)));
        check_searches(&store.shared.live.index, &history, step..step + 1);
        disk.set_capacity(None);
        disk.crash();
        let store = reopen(&disk, &history).store;
        check_searches(&store.shared.live.index, &history, step + 1..step + 2);
        tend(&store);
        assert!(contents(&disk) == upgraded, "step {step}");
        if matches!(end, Some(Ok(_))) {
            break;
        }
    }
}

/// Returns a store whose segments are archived, and whose index files have no terms.
fn with_old_files(archive: &Arc<crate::archive::MemoryArchive>, history: &History) -> Store {
    let mut node = super::super::archive::tests::Node::new(archive, history, 4_000);
    node.move_as_format_3();
    let disk = &node.disk;
    files(disk, ".sum").iter().for_each(|path| disk.remove(path).unwrap());
    for path in files(disk, ".idx") {
        disk.set_content(&path, &without_terms(&disk.content(&path).unwrap()));
    }
    let archive =
        Some(crate::archive::ArchiveOptions { store: archive.clone(), cache_bytes: 0, keys: None });
    let disk = Arc::new(disk.fork(1));
    let (log, ..) = Log::open(
        disk.clone(),
        Path::new("log"),
        LogOptions { archive, ..LogOptions::new(LOG_ID) },
    )
    .unwrap();
    let applied = Some(history.entries.len() as u64);
    Store::open(disk, Path::new("index"), log, &options(0), applied).unwrap().0
}

#[test]
fn old_files_of_archived_segments_need_no_archive() {
    let history = history(6, 300, mixed);
    let archive = Arc::default();
    let store = with_old_files(&archive, &history);
    archive.objects().unwrap().clear();
    tend(&store);
    assert!(store.index().summaries() > 0);
    check_searches(&store.shared.live.index, &history, 0..30);
}

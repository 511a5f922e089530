//! Searches by the items of queries, compared with a plain scan.

use anabranch_core::query::Item;

use super::*;

/// Tags of one event, of neighbours, of events far apart, and of every other event.
fn tags(at: u64) -> Vec<String> {
    let all = [("own", at), ("near", at / 30), ("far", at % 101), ("half", at % 2)];
    all.map(|(name, number)| format!("{name}:{number}")).into()
}

fn tagged(seed: u64, entries: usize) -> History {
    let mut history = history(seed, 0, mixed);
    history.tags = tags;
    (0..entries).for_each(|_| history.step());
    history
}

fn item(tags: &[&str]) -> Item {
    Item { types: Vec::new(), tags: tags.iter().map(|tag| (*tag).to_owned()).collect() }
}

fn cut(events: &[Known]) -> anabranch_core::Context {
    let mut cut = anabranch_core::Context::new();
    events.iter().for_each(|known| cut.advance(&known.origin, known.seq));
    cut
}

fn check_queries(index: &EventIndex, history: &History, seeds: Range<u64>) {
    let end = history.known.len() as u64;
    let events: Vec<_> = (0..end).map(|at| (mixed(at), tags(at))).collect();
    for seed in seeds {
        let mut rng = Rng(seed);
        let items = [(); 3].map(|()| {
            let ((_, kind), mut tags) = events[rng.below(end) as usize].clone();
            tags.retain(|_| rng.below(5) < 2);
            Item { types: [kind, "T3".into()][..rng.below(3) as usize].into(), tags }
        });
        let items = &items[..=rng.below(3) as usize];
        let any_of: Vec<_> = items.iter().map(Wanted::Item).chain([Wanted::Kind("Rare")]).collect();
        let streams = &[Wanted::Stream("long-1")][..rng.below(2) as usize];
        let all_of = [&any_of[..], streams];
        let window = rng.below(end / 2)..end;
        let matches = Vec::from_iter(window.clone().filter(|at| {
            let ((stream, kind), tags) = &events[*at as usize];
            let fits = |item: &Item| {
                (item.types.is_empty() || item.types.contains(kind))
                    && item.tags.iter().all(|tag| tags.contains(tag))
            };
            (kind == "Rare" || items.iter().any(fits)) && (streams.is_empty() || stream == "long-1")
        }));
        for direction in [Forward, Backward] {
            let limit = [1, 3, 500][seed as usize % 3];
            let found = search(index, &all_of, window.clone(), direction, limit);
            assert!(matches.iter().all(|at| found.binary_search(at).is_ok()), "seed {seed}");
        }
        if let Some(last) = matches.last() {
            assert!(
                !index.is_absent(&all_of, &cut(&history.known[..*last as usize])),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn queries_miss_nothing_whichever_tags_collide() {
    let hashes: [fn(&str) -> u64; 4] =
        [real, |_| 5, |name| real(name) << 59, |name| real(name) | !0 << 24];
    for (seed, hash) in (0..).zip(hashes) {
        let history = tagged(seed, 300);
        for entries in [3, 13, 150] {
            let index = indexed(&history, (1..250).step_by(entries).skip(1), hash);
            check_queries(&index, &history, seed * 25..seed * 25 + 25);
        }
    }
}

#[test]
fn a_rare_tag_costs_the_same_in_ten_times_the_segments() {
    let history = tagged(1, 1_300);
    let items = [item(&["half:1", "own:7"]), item(&["own:90", "half:0"]), item(&["absent"])];
    let wanted = items.each_ref().map(Wanted::Item);
    let [few, many] = [40, 400].map(|segments| {
        let index = indexed(&history, (4..).step_by(3).take(segments), real);
        let before = index.blocks_asked();
        for direction in [Forward, Backward] {
            assert_eq!(search(&index, &[&wanted], 0..u64::MAX, direction, 64), [7, 90]);
        }
        assert!(index.is_absent(&[&wanted], &cut(&history.known[..history.known.len() - 20])));
        index.blocks_asked() - before
    });
    assert!(many <= few + few / 2, "{few} blocks, then {many}");
}

#[test]
fn tags_in_old_files_are_found_and_then_indexed_even_from_the_archive() {
    let history = tagged(2, 200);
    let archive = Arc::default();
    let store = with_old_files(&archive, &history);
    let index = &store.shared.live.index;
    tend(&store);
    assert!(index.next_outdated(0).is_some());
    check_queries(index, &history, 0..10);
    tend(&store);
    assert_eq!(search(index, &[&[Wanted::Item(&item(&["own:7"]))]], 0..u64::MAX, Forward, 9), [7]);
}

//! Reads that skip by the index, compared with a scan of all events from the start.

use std::path::Path;

use anabranch_core::ShardId;
use anabranch_core::atlas::members::Change;
use anabranch_log::disk::Disk;

use super::super::testing::settle;
use super::super::{Span, View};
use super::*;

struct History {
    rng: Rng,
    ms: u64,
}

impl History {
    /// Writes and imports at random. Few events have the names that [`specs`] select.
    fn live(&mut self, sites: &[Arc<Site>], steps: usize) {
        let Self { rng, ms } = self;
        for _ in 0..steps {
            *ms += rng.below(3);
            let site = rng.pick(sites);
            let other = rng.pick(sites);
            if rng.below(2) == 0 && !Arc::ptr_eq(site, other) {
                site.import(other, 1 + rng.below(6) as usize);
                continue;
            }
            let events = (0..=rng.below(8)).map(|_| {
                let stream = ["cart-1", "cart-2", "order-1", "plain"].get(rng.below(50) as usize);
                let kind = if rng.below(25) == 0 { "Removed" } else { "Added" };
                let tags = [&["a", "b"][..], &["a"], &["b", "c"]].get(rng.0 as usize % 11).copied();
                tagged(event(stream.unwrap_or(&"other-1"), kind, 20), tags.unwrap_or_default())
            });
            site.append(*ms, vec![events.collect()]);
        }
    }

    fn decide(&mut self, members: &[Arc<Site>], change: Change) {
        members[0].call_vote(self.ms, change);
        for _ in 0..6 {
            members.iter().for_each(|site| site.vote(self.ms));
            self.settle(members);
        }
    }

    fn settle(&mut self, sites: &[Arc<Site>]) {
        settle(sites, self.ms);
        self.ms += 3;
    }
}

/// Returns three regions, of which one was parked and has brought late events. The newest events are not final.
fn history(shard: u16, seed: u64) -> Vec<Arc<Site>> {
    let life = |region| Origin { shard: ShardId(shard), ..origin(region) };
    let marks = [7, 90, u64::MAX];
    let sites = [0, 1, 2].map(|nth| Site::of(life(REGIONS[nth]), &REGIONS, marks[nth]));
    let (away, members) = sites.split_at(1);
    let mut history = History { rng: Rng(seed + u64::from(shard) * 100), ms: 1_000 };
    history.live(&sites, 40);
    history.settle(&sites);
    history.decide(members, Change::Park { life: life(REGIONS[0]), why: String::new() });
    history.live(away, 15);
    history.live(members, 30);
    history.decide(members, Change::admit(life(REGIONS[0])));
    history.settle(&sites);
    history.live(&sites, 30);
    history.ms = 2_000;
    history.settle(&sites);
    history.live(&sites, 15);
    sites.into()
}

async fn frames_over(shards: &[Arc<Site>], spec: &Spec, events: usize) -> Vec<Frame> {
    let span = Span::from_iter(shards.iter().cloned());
    let mut reader = Reader::open(span, spec.clone(), frames_of(events)).await.unwrap();
    let mut frames = Vec::new();
    while let Some(frame) = reader.next().await.unwrap() {
        frames.push(frame);
    }
    frames
}

async fn scan(shards: &[Arc<Site>], order: ReadOrder) -> Vec<Got> {
    got(&frames_over(shards, &Spec { order, ..Spec::of(Target::All) }, 512).await)
}

fn cut_of(events: &[Got]) -> Context {
    let mut cut = Context::new();
    events.iter().for_each(|one| cut.advance(&one.known.dot.origin, one.known.dot.seq));
    cut
}

/// Expects the selected events of `all` beyond `start`, and after each frame a cursor that a scan passes through.
async fn check_forwards(shards: &[Arc<Site>], spec: &Spec, all: &[Got], start: &Context) {
    let is_due = |one: &&Got| matches(spec, &one.known) && !start.covers_dot(&one.known.dot);
    let frames = frames_over(
        shards,
        spec,
        if all.iter().all(|one| matches(spec, &one.known)) { 99 } else { 5 },
    )
    .await;
    assert!(got(&frames).iter().eq(all.iter().filter(is_due)), "{spec:?}");
    let mut sent = 0;
    let mut passed = 0;
    for frame in &frames {
        let cursor = &frame.cursor.as_ref().unwrap().context;
        sent += frame.content.events();
        passed = all.iter().take_while(|one| cursor.covers_dot(&one.known.dot)).count();
        // A walk by revision does not know the events of other streams.
        if spec.order == ReadOrder::Global || !matches!(spec.target, Target::Stream(_)) {
            let mut wanted = cut_of(&all[..passed]);
            wanted.merge(start);
            assert_eq!(*cursor, wanted, "{spec:?}");
            assert_eq!(all[..passed].iter().filter(is_due).count(), sent, "{spec:?}");
        }
    }
    assert_eq!(passed, all.len(), "{spec:?}");
}

#[tokio::test]
async fn events_positions_and_cursors_are_those_of_a_scan() {
    for (seed, shards) in [(0, 1), (1, 1), (2, 1), (3, 2)] {
        let sites: Vec<_> = (0..shards).map(|shard| history(shard, seed)).collect();
        let region = |nth| Vec::from_iter(sites.iter().map(|all| all[nth as usize % 3].clone()));
        let here = region(seed);
        let regional = scan(&here, ReadOrder::Regional).await;
        let global = scan(&here, ReadOrder::Global).await;
        assert!(!global.is_sorted_by_key(|one| one.known.stamp), "some events are late");
        assert!(global.len() < regional.len(), "some events are not final");
        let abroad = scan(&region(seed + 1), ReadOrder::Regional).await;
        let mut rng = Rng(seed);
        // Regional positions count within one shard.
        for spec in specs().iter().filter(|spec| shards == 1 || spec.order == ReadOrder::Global) {
            let all = if spec.order == ReadOrder::Global { &global } else { &regional };
            let mut ways = vec![(From::Start, 0, 0), (From::End, all.len(), all.len())];
            for _ in 0..3 {
                let at = rng.below(all.len() as u64) as usize;
                let ms = all[at].known.stamp.unix_ms();
                let split =
                    |end| all.iter().take_while(|one| one.known.stamp.unix_ms() < end).count();
                ways.push((From::Position(at as u64), at, at + 1));
                ways.push((From::UnixMs(ms), split(ms), split(ms + 1)));
                let context = cut_of(&abroad[..at.min(abroad.len())]).meet(&cut_of(&global));
                let from = From::Cursor(Cursor { order: spec.order, context: context.clone() });
                check_forwards(&here, &Spec { from, ..spec.clone() }, all, &context).await;
            }
            for (from, start, end) in ways {
                let spec = Spec { from, ..spec.clone() };
                check_forwards(&here, &spec, all, &cut_of(&all[..start])).await;
                let spec = Spec { direction: Direction::Backwards, ..spec };
                let older = all[..end].iter().rev().filter(|one| matches(&spec, &one.known));
                assert!(got(&frames_over(&here, &spec, 11).await).iter().eq(older), "{spec:?}");
            }
        }
    }
}

#[tokio::test]
async fn rare_events_are_found_without_reading_the_log_between_them() {
    let sites = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], u64::MAX));
    for ms in 0..150 {
        let mut events = vec![event("other-1", "Common", 20); 20];
        if ms % 45 == 20 {
            events[7] = quiet::rare();
        }
        sites[ms as usize % 2].append(ms, vec![events]);
        sites[0].import(&sites[1], usize::MAX);
    }
    settle(&sites, 200);
    let site = &sites[0];
    let folder = Path::new("log");
    for path in site.disk.list(folder).unwrap().iter().map(|name| folder.join(name)) {
        let bytes = site.disk.content(&path).unwrap_or_default();
        if !bytes.windows(4).any(|text| text == b"Rare") {
            (0..bytes.len() as u64 / 100).for_each(|nth| site.disk.flip_bit(&path, nth * 800));
        }
    }
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        let mut wanted = model(site, order);
        wanted.retain(|one| one.known.kind == "Rare");
        for spec in quiet::of_rare(order) {
            assert_eq!(read(site, &spec, &frames_of(2)).await, wanted, "{spec:?}");
            let back = Spec { direction: Direction::Backwards, from: From::End, ..spec };
            assert!(read(site, &back, &frames_of(2)).await.iter().rev().eq(&wanted), "{back:?}");
        }
    }
    assert!(site.store().read_entry(5).is_err(), "a scan would have failed");
}

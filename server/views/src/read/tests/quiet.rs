//! Subscribers of rare events, while others are written.

use std::pin::pin;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::super::testing::settle;
use super::super::{NameTest, View};
use super::*;

pub(super) fn rare() -> anabranch_core::event::Event {
    tagged(event("rare-1", "Rare", 1), &["common", "rare"])
}

/// Returns each kind of read that selects the events of type `Rare` in `rare-1`.
pub(super) fn of_rare(order: ReadOrder) -> Vec<Spec> {
    let all = Filter::default;
    let prefix = |text: &str| Filter { stream_prefixes: vec![text.into()], ..all() };
    let reads = [
        (Target::Stream("rare-1".into()), all()),
        (Target::Category("rare".into()), all()),
        (Target::All, Filter { types: vec!["Rare".into(), "Absent".into()], ..all() }),
        (Target::All, by_query("rare")),
        (Target::All, by_query("common rare | Absent")),
        (Target::All, by_query("Rare common | absent")),
        (Target::All, prefix("ra")),
        (Target::All, prefix("rare-")),
        (Target::All, Filter { type_test: Some(NameTest::new(|kind| kind == "Rare")), ..all() }),
        (Target::All, Filter { types: vec!["Rare".into()], ..prefix("") }),
    ];
    reads.map(|(target, filter)| Spec { order, filter, ..Spec::of(target) }).into()
}

/// Polls for the next frame after each of some other events, and then waits for it. Returns it, and how often the
/// store was used meanwhile.
async fn beside_others(site: &Site, reader: &mut Reader<Site>, ms: u64) -> (Frame, u64) {
    let mut frame = pin!(next(reader));
    let before = site.store_uses.load(Ordering::Relaxed);
    for _ in 0..10 {
        site.append(ms, vec![vec![tagged(event("other-1", "Common", 1), &["common"])]]);
        assert_eq!(frame.as_mut().now_or_never(), None);
        tokio::task::yield_now().await;
    }
    (frame.await, site.store_uses.load(Ordering::Relaxed) - before)
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_wakes_every_subscriber() {
    for spec in [ReadOrder::Regional, ReadOrder::Global].into_iter().flat_map(of_rare) {
        let site = Site::new("eu", &["eu"], 4);
        let spec = Spec { follow: true, ..spec };
        let mut reader = Reader::open(site.clone(), spec.clone(), Tuning::DEFAULT).await.unwrap();
        assert_eq!(next(&mut reader).await.content, Content::CaughtUp);
        let before = site.store_uses.load(Ordering::Relaxed);
        site.listeners().wake_all(site.finality());
        next(&mut reader).await;
        assert!(site.store_uses.load(Ordering::Relaxed) > before, "{spec:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_reads_nothing_until_its_event_comes_and_its_cursor_moves_on() {
    for spec in [ReadOrder::Regional, ReadOrder::Global].into_iter().flat_map(of_rare) {
        let site = Site::new("eu", &["eu"], 4);
        let spec = Spec { follow: true, ..spec };
        let tuning = Tuning { behind_events: 5, ..Tuning::DEFAULT };
        let mut reader = Reader::open(site.clone(), spec.clone(), tuning).await.unwrap();
        assert_eq!(next(&mut reader).await.content, Content::CaughtUp);
        // A test of names has to see each name once.
        beside_others(&site, &mut reader, 1).await;
        for ms in 2..4 {
            let (beat, uses) = beside_others(&site, &mut reader, ms).await;
            assert_eq!(beat.content, Content::Heartbeat { blocked_by: Vec::new() });
            assert_eq!((beat.cursor.unwrap().context, uses), (site.frontier(), 0), "{spec:?}");
            site.append(ms, vec![vec![rare()]]);
            let written = Instant::now();
            assert_eq!(got(&[next(&mut reader).await]), [model(&site, spec.order).pop().unwrap()]);
            assert_eq!(written.elapsed(), Duration::ZERO, "{spec:?} is woken");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_sleeps_until_its_event_is_final() {
    for spec in of_rare(ReadOrder::Global) {
        let sites = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], 4));
        let site = &sites[0];
        let spec = Spec { follow: true, ..spec };
        let mut reader = Reader::open(site.clone(), spec.clone(), Tuning::DEFAULT).await.unwrap();
        assert_eq!(next(&mut reader).await.content, Content::CaughtUp);
        site.append(1, vec![vec![rare()]]);
        beside_others(site, &mut reader, 2).await;
        let (beat, uses) = beside_others(site, &mut reader, 3).await;
        assert_eq!(beat.content, Content::Heartbeat { blocked_by: vec!["us".into()] });
        assert_eq!(beat.cursor.unwrap().context, Context::new());
        assert!(uses < 10, "{spec:?} takes one step for the heartbeat, and none for each event");
        let mut frame = pin!(next(&mut reader));
        assert_eq!(frame.as_mut().now_or_never(), None);
        settle(&sites, 10);
        let settled = Instant::now();
        assert_eq!(got(&[frame.await]), model(site, spec.order)[..1]);
        assert_eq!(settled.elapsed(), Duration::ZERO, "{spec:?} is woken");
    }
}

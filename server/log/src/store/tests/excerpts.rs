//! Excerpts of large bundles, compared with the whole bundles.

use anabranch_core::Bundle;
use anabranch_core::command::PlacedBundle;
use anabranch_core::event::ProducerTag;
use anabranch_core::id::ProducerId;

use super::*;

fn history() -> History {
    let mut history = History::new(1);
    history.events_max = 90;
    history.names = Some(|at| (format!("cart-{}", at % 3), "Added".into()));
    history.tags = |at| vec![format!("t{at}")];
    // Early bundles have no resident events. Later ones have held and withheld payloads.
    history.holder = |Seq(seq)| ["eu", "us"].get(seq as usize % 5).copied().filter(|_| seq > 300);
    history.requests = |events| {
        let parts = events.chunk_by(|event, _| event.payload.len() % 5 > 0);
        let request = |(events, sequence): (&[_], u64)| anabranch_core::Request {
            producer: Some(ProducerTag { id: ProducerId([1; 16]), epoch: 1, sequence }),
            events: events.to_vec(),
        };
        parts.zip(1..).map(request).collect()
    };
    (0..30).for_each(|_| history.step());
    assert!(history.bundles.iter().any(|(_, bundle)| bundle.has_resident()));
    history
}

/// Returns the producer of an event, and its index in its request.
fn request_of(bundle: &Bundle, seq: Seq) -> (Option<ProducerTag>, u64) {
    let request = bundle.look().into_iter().rfind(|request| request.events[0].seq <= seq).unwrap();
    (request.producer, request.purged + seq.0 - request.events[0].seq.0)
}

/// Reads around every event. Returns the number of times that a large bundle was read whole.
fn check(store: &Store, history: &History) -> usize {
    let mut whole = 0;
    for at in 0..history.known.len() as u64 - 3 {
        let direction = [Direction::Forward, Direction::Backward][at as usize % 2];
        let wanted = at..at + 1 + at % 3;
        let slice = store.read_few(wanted.clone(), direction).unwrap().unwrap();
        assert_eq!(direction.first(&slice.positions()), direction.first(&wanted));
        whole += usize::from(slice.bundle().encoded().len() > 2_000);
        for event in slice.events() {
            assert!(wanted.contains(&event.position));
            assert_eq!(known(&event), history.known[event.position as usize]);
            let holder = (history.holder)(event.seq());
            assert_eq!(event.event.is_withheld(), holder == Some("us"));
            assert!(holder.is_none() || slice.bundle().has_resident());
            let mut all = history.bundles.iter().map(|(_, bundle)| bundle);
            let stored = all.find(|of| of.origin() == event.origin() && of.last() >= event.seq());
            let stored = stored.unwrap();
            assert_eq!(stored.first().plus(slice.source.skipped), slice.bundle().first());
            assert_eq!(request_of(slice.bundle(), event.seq()), request_of(stored, event.seq()));
        }
    }
    whole
}

#[test]
fn large_bundles_are_read_in_parts_also_after_compression_and_a_restart() {
    let history = history();
    let Node { disk, log, store, .. } = node(&history);
    let entries = history.entries.len();
    assert!(check(&store, &history) <= entries);
    let mut compressor = store.compressor();
    for _ in 0..2 {
        compressor.begin(u64::MAX);
        while !compressor.is_done() {
            compressor.step(usize::MAX, &|| ()).unwrap();
        }
    }
    assert!(log.segments()[2].is_compressed);
    let file = disk.content(&crate::segment::path(Path::new("log"), 1)).unwrap();
    let plain = crate::compressed::expand(file);
    assert!(plain.len() as u64 > log.segments()[0].plain_bytes);
    let store = open(&disk.fork(1), &history.entries, Some(entries as u64)).store;
    assert!((1..=entries).contains(&check(&store, &history)));
}

#[test]
fn a_layout_that_does_not_fit_its_record_is_replaced() {
    let history = history();
    let store = node(&history).store;
    let is_large = |(_, bundle): &&(u64, Bundle)| bundle.encoded().len() > 2_000;
    let (entry, bundle) = history.bundles.iter().find(is_large).unwrap().clone();
    let is_first = |one: &&Known| (&one.origin, one.seq) == (bundle.origin(), bundle.first());
    let first = history.known.iter().find(is_first).unwrap();
    let position = first.position;
    // Longer revisions move all events in the record.
    let revisions = vec![999; bundle.header().events as usize];
    let moved = Command::Local { position, placed: PlacedBundle { bundle, revisions } };
    store.shared.live.index.lay_out(entry, &moved);
    for is_excerpt in [false, true] {
        let slice = store.read_few(position..position + 1, Direction::Forward).unwrap().unwrap();
        assert_eq!(slice.bundle().is_piece(), is_excerpt);
        assert_eq!(known(&slice.events().next().unwrap()), *first);
    }
}

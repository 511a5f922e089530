use super::*;
use crate::sample::{at, origin};

/// Memory of requests.
#[derive(Default)]
struct Memory {
    requests: Requests,
}

/// Request with the keys by which it is recognised. A number stands for its content.
#[derive(Clone)]
struct Asked {
    tag: Option<ProducerTag>,
    ids: Vec<(String, EventId)>,
    content: u64,
}

/// Returns the tag of producer number `nth`.
fn producer(nth: u64, sequence: u64) -> ProducerTag {
    let id = (u128::from(nth) << 64 | 7).to_be_bytes();
    ProducerTag { id: ProducerId(id), epoch: 1, sequence }
}

fn tagged(tag: ProducerTag) -> Asked {
    Asked { tag: Some(tag), ids: Vec::new(), content: tag.sequence }
}

fn named(stream: &str, ids: std::ops::Range<u64>) -> Asked {
    let content = ids.start;
    let ids = ids.map(|id| (stream.to_owned(), EventId(u128::from(id).to_be_bytes())));
    Asked { tag: None, ids: ids.collect(), content }
}

impl Memory {
    fn of_bytes(bytes: usize) -> Self {
        let mut memory = Self::default();
        memory.requests.remember_at_most(bytes);
        memory
    }

    fn record(&mut self, asked: &Asked, stamp: Stamp) {
        let mut ids = Ids::default();
        for (stream, id) in &asked.ids {
            ids.add(stream, *id);
        }
        let receipt = Receipt {
            origin: origin("eu"),
            first: Seq(1),
            events: 1,
            content: ContentHash(asked.content),
            position: 0,
            stamp,
            last_revisions: [0].into(),
        };
        self.requests.record(asked.tag, ids, receipt, stamp);
    }

    fn known(&self, asked: &Asked, first_sent: Stamp) -> Known {
        let ids: Vec<_> = asked.ids.iter().map(|(stream, id)| (stream.as_str(), *id)).collect();
        let content = ContentHash(asked.content);
        let key = RequestKey { producer: asked.tag, ids: &ids, content, first_sent };
        self.requests.known(&key)
    }

    fn remembers(&self, asked: &Asked) -> bool {
        matches!(self.known(asked, Stamp::MAX), Known::Done(_))
    }
}

#[test]
fn a_second_is_busy_if_a_remembered_request_is_stamped_in_it() {
    let mut memory = Memory::default();
    let start = Stamp::ZERO.unix_ms();
    for (nth, ms) in (0..).zip([9_000, 1_200, 1_900, 2_000]) {
        let asked = named(&format!("c{nth}-1"), nth..nth + 1);
        memory.record(&asked, Stamp::from_unix_ms(start + ms));
    }
    assert_eq!(memory.requests.busy_seconds(), [1, 2, 9].map(|second| start / 1_000 + second));
}

/// The test uses a tenth of the memory, and a tenth of what a batch job writes in a second and a
/// half.
#[test]
fn a_retry_is_recognised_whatever_others_wrote_in_between() {
    let mut memory = Memory::of_bytes(REMEMBERED_BYTES / 10);
    let by_id = named("order-1", 1..2);
    let by_sequence = tagged(producer(0, 1));
    memory.record(&by_id, at(0));
    memory.record(&by_sequence, at(0));
    for nth in 1..=20 {
        memory.record(&named("order-2", nth * 500..(nth + 1) * 500), at(nth));
    }
    for nth in 1..=10_000 {
        memory.record(&tagged(producer(nth, 1)), at(nth));
    }
    assert!(memory.remembers(&by_id) && memory.remembers(&by_sequence));
}

#[test]
fn a_batch_job_uses_up_its_own_memory() {
    let mut memory = Memory::of_bytes(100 * RECORD_BYTES);
    let others = [
        named("order-1", 1..2),
        named("cart-1", 1..2),
        tagged(producer(1, 1)),
        tagged(producer(2, 1)),
    ];
    others.iter().for_each(|asked| memory.record(asked, at(0)));
    let first = named("row-1", 10..20);
    memory.record(&first, at(1));
    for nth in 2..1_000 {
        memory.record(&named("row-1", nth * 10..(nth + 1) * 10), at(nth));
        memory.record(&tagged(producer(3, nth)), at(nth));
    }
    assert!(
        others.iter().all(|asked| memory.remembers(asked)),
        "requests of clients that write little are remembered"
    );
    let forgotten = memory.known(&first, at(0));
    assert!(matches!(forgotten, Known::Forgotten { .. }), "{forgotten:?}");
    assert!(memory.remembers(&named("row-1", 9_990..10_000)), "the newest are known");
    assert!(memory.remembers(&tagged(producer(3, 999))));
}

#[test]
fn old_requests_make_room_for_new_ones() {
    let mut memory = Memory::of_bytes(100 * (RECORD_BYTES + 8));
    let old_job = |nth: u64| tagged(producer(1, nth));
    (1..=100).for_each(|nth| memory.record(&old_job(nth), at(nth)));
    let day = 24 * 3600 * 1000;
    let new_job = |nth: u64| tagged(producer(2, nth));
    (1..=95).for_each(|nth| memory.record(&new_job(nth), at(day + nth)));
    let remembered =
        |job: &dyn Fn(u64) -> Asked| (1..=100).filter(|nth| memory.remembers(&job(*nth))).count();
    assert_eq!((remembered(&old_job), remembered(&new_job)), (5, 95), "not half for each");
}

#[test]
fn a_forgotten_request_is_never_taken_for_new() {
    let by_id = named("row-1", 1..4);
    let by_sequence = tagged(producer(1, 1));
    for asked in [by_id, by_sequence] {
        let mut memory = Memory::of_bytes(2 * RECORD_BYTES);
        assert_eq!(memory.known(&asked, Stamp::ZERO), Known::New, "nothing was forgotten yet");
        memory.record(&asked, at(5));
        let mut more = asked.clone();
        for nth in 10..20 {
            (more.content, more.tag) =
                (nth, more.tag.map(|tag| ProducerTag { sequence: nth, ..tag }));
            more.ids.iter_mut().for_each(|(_, id)| id.0[0] = nth as u8);
            memory.record(&more, at(nth));
        }
        let known = |first_sent| memory.known(&asked, first_sent);
        assert!(matches!(known(at(5)), Known::Forgotten { until } if until >= at(5)));
        assert!(
            matches!(known(Stamp::ZERO), Known::Forgotten { .. }),
            "the age of the retry is unknown"
        );
        // A request that was first sent so late cannot be forgotten. But a sequence is never new if
        // a higher one was forgotten.
        let late = known(at(30));
        assert_eq!(late == Known::New, asked.tag.is_none(), "{late:?}");
    }
}

#[test]
fn no_sequence_up_to_a_forgotten_one_is_new() {
    let mut memory = Memory::of_bytes(3 * RECORD_BYTES + 100);
    [5, 2, 9, 8, 12].iter().for_each(|nth| memory.record(&tagged(producer(1, *nth)), at(*nth)));
    let known = |sequence, first_sent| memory.known(&tagged(producer(1, sequence)), first_sent);
    for sequence in 1..=5 {
        let known = known(sequence, Stamp::MAX);
        assert!(matches!(known, Known::Forgotten { .. }), "{sequence}: {known:?}");
    }
    for sequence in [6, 7, 10, 11, 13] {
        assert_eq!(known(sequence, Stamp::MAX), Known::New, "{sequence}");
        assert!(matches!(known(sequence, at(2)), Known::Forgotten { .. }), "{sequence}");
    }
    assert!([8, 9, 12].iter().all(|nth| memory.remembers(&tagged(producer(1, *nth)))));
}

#[test]
fn a_forgotten_producer_can_still_send_new_requests() {
    let mut memory = Memory::of_bytes(RECORD_BYTES + 100);
    memory.record(&tagged(producer(1, 1)), at(1));
    memory.record(&tagged(producer(2, 1)), at(2));
    assert!(matches!(memory.known(&tagged(producer(1, 1)), at(1)), Known::Forgotten { .. }));
    assert_eq!(memory.known(&tagged(producer(1, 2)), Stamp::MAX), Known::New);
    assert_eq!(memory.known(&tagged(producer(1, 2)), at(2)), Known::New, "sent after all of it");
}

#[test]
fn a_producer_that_comes_back_does_not_make_forgotten_requests_new() {
    let mut memory = Memory::of_bytes(RECORD_BYTES + 100);
    let first = producer(1, 1);
    let new_life = ProducerTag { epoch: 2, ..producer(1, 1) };
    memory.record(&tagged(first), at(1));
    memory.record(&tagged(new_life), at(2));
    memory.record(&tagged(producer(2, 1)), at(3));
    // Another region accepted this request of the old epoch before it heard of the new one.
    memory.record(&tagged(producer(1, 9)), at(4));
    for (tag, sent) in [(first, at(1)), (new_life, at(2))] {
        let known = memory.known(&tagged(tag), sent);
        assert!(matches!(known, Known::Forgotten { .. }), "{tag:?}: {known:?}");
    }
}

#[test]
fn the_same_id_in_another_stream_is_another_event() {
    let mut memory = Memory::default();
    let mut first = named("cart-1", 1..2);
    memory.record(&first, at(1));
    first.content = 99;
    assert!(matches!(memory.known(&first, Stamp::MAX), Known::IdReused { .. }));
    for stream in ["cart-2", "order-1"] {
        assert_eq!(memory.known(&named(stream, 1..2), Stamp::MAX), Known::New, "{stream}");
    }
}

#[test]
fn the_memory_is_bounded_in_bytes_and_comes_back_from_a_checkpoint() {
    let mut memory = Memory::of_bytes(20_000);
    for nth in 0..500 {
        memory.record(&tagged(producer(nth % 7, nth + 1)), at(nth));
        memory.record(&named(&format!("cart{}-1", nth % 5), nth * 9..nth * 9 + nth % 9), at(nth));
        assert!(memory.requests.bytes <= 20_000, "{}", memory.requests.bytes);
    }
    let mut bytes = Vec::new();
    memory.requests.encode(&mut bytes);
    let mut reader = crate::codec::Reader::new(bytes.into());
    let mut back = Requests::decode(&mut reader, u64::MAX).unwrap();
    back.remember_at_most(20_000);
    assert!(back == memory.requests && reader.is_empty());
    // From here on, both forget the same requests.
    let mut other = Memory { requests: back };
    for nth in 500..600 {
        let asked = tagged(producer(nth % 11, nth + 1));
        memory.record(&asked, at(nth));
        other.record(&asked, at(nth));
        assert!(other.requests == memory.requests, "{nth}");
    }
}

use anabranch_core::Event;
use anabranch_core::event::{ProducerTag, Request};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::session::testing::history;

const ALL: [Compression; 3] = [Compression::Shared, Compression::PerProducer, Compression::Off];

/// Returns a bundle with a request for each pair of a producer and a payload.
fn bundle(requests: &[(Option<u8>, Vec<u8>)]) -> Bytes {
    let request = |(producer, payload): &(Option<u8>, Vec<u8>)| Request {
        producer: producer.map(|id| ProducerTag {
            id: ProducerId([id; 16]),
            epoch: 1,
            sequence: 1,
        }),
        events: vec![Event::bare("user-1".into(), "Noted", payload.clone().into())],
    };
    let header = history("eu", 1, requests.len() as u32)[0].header().clone();
    Bundle::build(header, &Vec::from_iter(requests.iter().map(request))).encoded().clone()
}

fn pack(packer: &mut Packer, bundle: &Bytes) -> Vec<u8> {
    let mut out = Vec::new();
    packer.put_bundle(bundle);
    packer.finish(&mut out);
    out
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    SmallRng::seed_from_u64(seed).random_iter().take(bytes).collect()
}

#[test]
fn packs_come_back_whole_with_more_producers_than_slots() {
    for compression in ALL {
        let mut rng = SmallRng::seed_from_u64(1);
        let (mut packer, mut unpacker) = (Packer::new(compression), Unpacker::default());
        for _ in 0..200 {
            let mut request = || {
                let bytes = [0, 9, 300, 4_096, 70_000][rng.random_range(0..5)];
                let payload = if rng.random() {
                    vec![7; bytes]
                } else {
                    noise(rng.random_range(0..3), bytes)
                };
                (rng.random_ratio(3, 4).then(|| rng.random_range(0..40)), payload)
            };
            let bundle = bundle(&[request(), request(), request()]);
            let (mut out, unknown) = (Vec::new(), Bytes::from("no bundle"));
            packer.put(b"before");
            packer.put_bundle(&bundle);
            packer.put_bundle(&unknown);
            packer.finish(&mut out);
            let plain = [b"before", &bundle[..], &unknown].concat();
            assert!(unpacker.unpack(&out, plain.len()).unwrap() == plain, "{compression:?}");
        }
    }
}

#[test]
fn a_right_guess_is_shorter_only_where_the_setting_allows_it() {
    // Columns: the producers of the secret and of the guess, and the settings under which the guess shows.
    let shared = [Compression::Shared];
    for (victim, guesser, leaking) in [
        (Some(1), Some(2), &shared[..]),
        (None, None, &shared),
        (Some(1), None, &shared),
        (Some(1), Some(1), &ALL[..2]),
    ] {
        for (compression, is_same_bundle) in
            ALL.into_iter().flat_map(|it| [(it, true), (it, false)])
        {
            let sent = |guess| {
                let requests = [(victim, noise(1, 300)), (guesser, noise(guess, 301))];
                let mut packer = Packer::new(compression);
                let bundles = requests.chunks(if is_same_bundle { 2 } else { 1 }).map(bundle);
                bundles.map(|bundle| pack(&mut packer, &bundle).len()).sum::<usize>()
            };
            // The hashes of the bundles differ, and may cost a few bytes more or less.
            let shows = sent(1).abs_diff(sent(2)) > 4;
            assert_eq!(
                shows,
                leaking.contains(&compression),
                "{victim:?} {guesser:?} {compression:?}"
            );
        }
    }
}

#[test]
fn a_producer_that_takes_over_a_slot_learns_nothing_of_the_one_before() {
    let sent = |guess| {
        let mut packer = Packer::new(Compression::PerProducer);
        for producer in 0..SLOTS as u8 {
            pack(&mut packer, &bundle(&[(Some(producer), noise(1, 300))]));
        }
        pack(&mut packer, &bundle(&[(Some(99), noise(guess, 300))])).len()
    };
    assert!(sent(1).abs_diff(sent(2)) <= 4);
}

#[test]
fn a_pack_that_is_too_large_or_damaged_is_refused_without_a_panic() {
    for compression in ALL {
        let large = bundle(&[(Some(1), vec![0; 1 << 20])]);
        let packed = pack(&mut Packer::new(compression), &large);
        assert!(Unpacker::default().unpack(&packed, large.len() - 1).is_err());

        let small = bundle(&[(Some(1), noise(1, 50)), (None, vec![1; 400]), (None, vec![2])]);
        let good = pack(&mut Packer::new(compression), &small);
        let mut rng = SmallRng::seed_from_u64(2);
        let refused = (0..1_000).filter(|_| {
            let mut bad = good.clone();
            let at = rng.random_range(0..bad.len());
            bad[at] = rng.random();
            bad.truncate(rng.random_range(at..=2 * good.len()));
            Unpacker::default().unpack(&bad, 10_000).is_err()
        });
        assert!(refused.count() > 100);
    }
}

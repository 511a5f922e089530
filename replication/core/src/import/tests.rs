use super::*;
use crate::sample::*;

const DRIFT_MAX: Duration = Duration::from_millis(500);
const MUCH: usize = 1 << 20;

fn importer() -> Importer {
    Importer::new(DRIFT_MAX)
}

fn take(importer: &mut Importer, region: &Region) -> Batch {
    importer.take(region, NOW, region.frontier(), MUCH, true)
}

fn whose(batch: &Batch) -> Vec<(String, u64)> {
    let name = |bundle: &Bundle| (bundle.origin().region.to_string(), bundle.first().0);
    batch.bundles.iter().map(name).collect()
}

#[test]
fn bundles_queue_in_order_and_gaps_say_where_to_pull_from() {
    let region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let bundles = [us.one(at(1)), us.one(at(2)), us.one(at(3))];
    let mut offer = |nth: usize| importer.offer(&region, bundles[nth].clone());
    assert_eq!(offer(1), Offered::Gap { from: Seq(1) });
    assert_eq!(offer(0), Offered::Queued);
    assert_eq!(offer(0), Offered::Repeated);
    assert_eq!(offer(2), Offered::Gap { from: Seq(2) });
    assert_eq!(offer(1), Offered::Queued);
    assert_eq!(importer.next_wanted(&region, &origin("us")), Seq(3));
    let bytes: usize = bundles[..2].iter().map(|bundle| bundle.encoded().len()).sum();
    assert_eq!((importer.bytes(), importer.bytes_of(&region, &origin("us"))), (bytes, bytes));
    let batch = take(&mut importer, &region);
    assert_eq!(batch.bundles, bundles[..2]);
    assert_eq!(importer.bytes(), 0);
    // Taken, but not applied yet: the bundle counts as held.
    assert_eq!(importer.offer(&region, bundles[1].clone()), Offered::Repeated);
    assert_eq!(importer.next_wanted(&region, &origin("us")), Seq(3));
}

#[test]
fn a_bundle_that_the_log_holds_is_repeated() {
    let mut region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let first = us.one(at(1));
    let second = us.one(at(2));
    accept(&mut region, &import(0, vec![(first.clone(), &[0])], vec![]));
    assert_eq!(importer.next_wanted(&region, &origin("us")), Seq(2));
    assert_eq!(importer.offer(&region, first), Offered::Repeated);
    assert_eq!(importer.offer(&region, second), Offered::Queued);
}

#[test]
fn a_fork_holds_its_origin_back_for_good() {
    let us = Author::new(origin("us"));
    let other = |stream: &str| us.clone().write(at(1), cut(&[]), &[request(&[stream])]);
    let mut grown = us.clone();
    let first = grown.one(at(1));
    let continued = grown.one(at(2));
    let longer = us.clone().write(at(2), cut(&[]), &[request(&["s-1", "s-1"])]);
    let mut of_another = Author { chain: other("s-2").chain(), ..grown.clone() };
    of_another.last = Seq(1);
    let late = Author { last: Seq(1), chain: first.chain(), ..us.clone() }.one(at(1));
    for fork in [other("s-2"), longer, of_another.one(at(2)), late] {
        let region = born("eu");
        let mut importer = importer();
        assert_eq!(importer.offer(&region, first.clone()), Offered::Queued);
        let held = Held::Fork { origin: origin("us"), at: fork.first() };
        assert_eq!(importer.offer(&region, fork), Offered::Held(held.clone()));
        let after = importer.offer(&region, continued.clone());
        assert_eq!(after, Offered::Held(held.clone()), "no one knows which history is right");
        assert_eq!(importer.held().collect::<Vec<_>>(), [(&origin("us"), &held)]);
    }
}

#[test]
fn a_fork_is_still_reported_if_the_clock_is_ahead_too() {
    let region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let forked = us.clone().one(at(900));
    importer.offer(&region, us.one(at(800)));
    let held = importer.offer(&region, forked);
    assert!(matches!(held, Offered::Held(Held::Fork { .. })), "{held:?}");
    assert!(take(&mut importer, &region).is_empty());
    let held: Vec<_> = importer.held().map(|(_, held)| held.clone()).collect();
    assert!(matches!(held[..], [Held::Fork { .. }]), "{held:?}");
}

#[test]
fn a_bundle_that_breaks_its_origins_promise_is_held() {
    let mut region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let word = digest("us", at(9), &[("us", 1)]);
    accept(&mut region, &import(0, vec![(us.one(at(1)), &[0])], vec![word]));
    let offered = importer.offer(&region, us.clone().one(at(9)));
    assert!(matches!(offered, Offered::Held(Held::Fork { .. })), "{offered:?}");
    let mut importer = self::importer();
    assert_eq!(importer.offer(&region, us.one(at(10))), Offered::Queued);
}

#[test]
fn strangers_and_second_incarnations_are_refused() {
    let mut region = born("eu");
    let mut importer = importer();
    let mut offer =
        |region: &Region, origin: Origin| importer.offer(region, Author::new(origin).one(at(1)));
    for stranger in [origin("mars"), origin("eu"), life("eu", 2)] {
        let held = Held::NotMember { origin: stranger.clone() };
        assert_eq!(offer(&region, stranger), Offered::Held(held));
    }
    let other = Held::NotMember { origin: life("us", 2) };
    assert_eq!(offer(&region, life("us", 1)), Offered::Queued);
    assert_eq!(offer(&region, life("us", 2)), Offered::Held(other.clone()), "one waits here");
    importer = self::importer();
    importer.offer_digest(&region, digest("us", at(1), &[]));
    let second = Author::new(life("us", 2)).one(at(1));
    assert_eq!(
        importer.offer(&region, second.clone()),
        Offered::Held(other.clone()),
        "a digest of one is here"
    );
    accept(&mut region, &import(0, vec![], vec![digest("us", at(1), &[])]));
    importer = self::importer();
    assert_eq!(importer.offer(&region, second), Offered::Held(other), "the log knows one");
    importer.offer_digest(&region, Digest { origin: life("us", 2), ..digest("us", at(9), &[]) });
    assert_eq!(importer.heard().count(), 0);
}

#[test]
fn a_clock_that_is_ahead_holds_its_own_origin_only_and_only_until_then() {
    let region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    importer.offer(&region, us.one(at(501)));
    importer.offer(&region, us.one(at(502)));
    importer.offer(&region, asia.one(at(500)));
    assert_eq!(whose(&take(&mut importer, &region)), [("asia".to_owned(), 1)]);
    let ahead = Duration::from_millis(501);
    let held = Held::Clock { region: name("us"), ahead, drift_max: DRIFT_MAX };
    assert_eq!(importer.held().collect::<Vec<_>>(), [(&origin("us"), &held)]);
    let batch = importer.take(&region, NOW + 1, region.frontier(), MUCH, false);
    assert_eq!(whose(&batch), [("us".to_owned(), 1)], "in time, one by one");
    let batch = importer.take(&region, NOW + 2, region.frontier(), MUCH, false);
    assert_eq!(whose(&batch), [("us".to_owned(), 2)]);
    assert_eq!(importer.held().count(), 0);
}

#[test]
fn bundles_wait_for_their_context_also_across_queues() {
    let region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    let cause = us.one(at(1));
    let effect = asia.write(at(2), cut(&[("us", 1)]), &[request(&["s-1"])]);
    let third = us.write(at(3), cut(&[("asia", 1)]), &[request(&["s-1"])]);
    importer.offer(&region, effect);
    assert!(take(&mut importer, &region).is_empty(), "its cause is not here");
    importer.offer(&region, cause);
    importer.offer(&region, third);
    let order = [("us", 1), ("asia", 1), ("us", 2)].map(|(o, seq)| (o.to_owned(), seq));
    assert_eq!(whose(&take(&mut importer, &region)), order);
}

#[test]
fn a_long_queue_does_not_starve_the_others() {
    let region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    for ms in 1..=3 {
        importer.offer(&region, asia.one(at(ms)));
        importer.offer(&region, us.one(at(ms)));
    }
    // A batch of this size holds one bundle.
    let mut next = || whose(&importer.take(&region, NOW, region.frontier(), 1, false)).remove(0).0;
    assert_eq!([next(), next(), next(), next()], ["asia", "us", "asia", "us"]);
}

#[test]
fn digests_enter_the_log_once_and_only_after_their_events() {
    let region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let word = digest("us", at(5), &[("us", 1)]);
    importer.offer_digest(&region, word.clone());
    assert_eq!(importer.heard().collect::<Vec<_>>(), [&word], "heard at once");
    assert!(take(&mut importer, &region).is_empty(), "its events are not held");
    importer.offer(&region, us.one(at(1)));
    assert_eq!(
        take(&mut importer, &region).digests,
        std::slice::from_ref(&word),
        "with its bundle"
    );
    let held = cut(&[("us", 1)]);
    importer.offer_digest(&region, word);
    assert!(importer.take(&region, NOW, &held, MUCH, true).is_empty(), "nothing new");
    importer.offer_digest(&region, digest("us", at(6), &[("us", 1)]));
    assert!(
        importer.take(&region, NOW, &held, MUCH, false).is_empty(),
        "statements were not asked for"
    );
    assert_eq!(importer.take(&region, NOW, &held, MUCH, true).digests.len(), 1);
}

#[test]
fn a_digest_that_waits_for_its_events_lets_an_earlier_one_pass() {
    let earlier = digest("us", at(5), &[]);
    // An event from before the earlier digest proves it wrong.
    for (event, passes) in [(None, true), (Some(at(4)), false)] {
        let region = born("eu");
        let mut importer = importer();
        importer.offer_digest(&region, digest("us", at(9), &[("us", 2)]));
        importer.offer_digest(&region, earlier.clone());
        if let Some(stamp) = event {
            let waiting =
                Author::new(origin("us")).write(stamp, cut(&[("asia", 1)]), &[request(&["s-1"])]);
            assert_eq!(importer.offer(&region, waiting), Offered::Queued);
        }
        let expected = Vec::from_iter(passes.then(|| earlier.clone()));
        assert_eq!(take(&mut importer, &region).digests, expected);
        assert!(take(&mut importer, &region).is_empty());
    }
}

#[test]
fn late_and_repeated_digests_say_nothing_new() {
    let mut region = born("eu");
    accept(&mut region, &import(0, Vec::new(), vec![digest("asia", at(1), &[])]));
    let mut importer = importer();
    let older = digest("us", at(5), &[("asia", 1)]);
    // The stamp is the same but more events are held: an import does not always raise the stamp.
    let newer = digest("us", at(5), &[("asia", 2)]);
    importer.offer_digest(&region, newer.clone());
    assert_eq!(take(&mut importer, &region).digests, std::slice::from_ref(&newer));
    importer.offer_digest(&region, older);
    importer.offer_digest(&region, digest("us", at(4), &[]));
    assert_eq!(importer.heard().collect::<Vec<_>>(), [&newer]);
    assert!(take(&mut importer, &region).is_empty());
}

#[test]
fn the_digest_of_a_region_that_was_set_back_is_refused() {
    let mut region = born("eu");
    let mut importer = importer();
    let mut us = Author::new(origin("us"));
    let first = us.one(at(1));
    let second = us.one(at(2));
    accept(&mut region, &import(0, vec![(first, &[0]), (second, &[1])], vec![]));
    // This digest is late. It was true when it was sent.
    importer.offer_digest(&region, digest("us", at(1), &[("us", 1)]));
    assert_eq!(importer.held().count(), 0);
    // The region was set back to its first event, and claims that there is no second one up to now.
    importer.offer_digest(&region, digest("us", at(5), &[("us", 1)]));
    let held = Held::Forgetful { origin: origin("us"), says: Seq(1), held: Seq(2) };
    assert_eq!(importer.held().collect::<Vec<_>>(), [(&origin("us"), &held)]);
    let batch = take(&mut importer, &region);
    assert!(batch.digests.iter().all(|digest| digest.stamp < at(5)), "no such promise: {batch:?}");
    // The events that it writes after that do not continue those held here.
    let other =
        Author { chain: us.clone().write(at(6), cut(&[]), &[request(&["s-9"])]).chain(), ..us };
    let fork = other.clone().one(at(7));
    let forked = Held::Fork { origin: origin("us"), at: fork.first() };
    assert_eq!(importer.offer(&region, fork), Offered::Held(forked));
}

#[test]
fn bundles_on_their_way_prove_a_digest_wrong_too() {
    let mut us = Author::new(origin("us"));
    let bundles = [us.one(at(1)), us.one(at(2)), us.one(at(3))];
    let lie = digest("us", at(5), &[("us", 1)]);
    let held = Held::Forgetful { origin: origin("us"), says: Seq(1), held: Seq(2) };
    // The wrong digest arrives before the bundles, or after them. The bundles are queued, or taken
    // but not applied yet.
    for (early, taken) in [(false, false), (false, true), (true, false)] {
        let mut region = born("eu");
        let mut importer = importer();
        accept(&mut region, &import(0, vec![(bundles[0].clone(), &[0])], vec![]));
        if early {
            importer.offer_digest(&region, lie.clone());
        }
        assert_eq!(importer.offer(&region, bundles[1].clone()), Offered::Queued);
        if taken {
            assert_eq!(take(&mut importer, &region).bundles.len(), 1);
        }
        if !early {
            importer.offer_digest(&region, lie.clone());
            assert_eq!(importer.heard().count(), 0, "the wrong digest is dropped");
        }
        let batch = take(&mut importer, &region);
        assert_eq!(batch.digests, [], "no such promise: early {early}, taken {taken}");
        assert_eq!(importer.held().collect::<Vec<_>>(), [(&origin("us"), &held)]);
        // Events that other regions still hold from before it was set back are accepted.
        assert_eq!(importer.offer(&region, bundles[2].clone()), Offered::Queued);
        assert_eq!(whose(&take(&mut importer, &region)), [("us".to_owned(), 3)]);
        // A digest that covers all of them is accepted.
        importer.offer_digest(&region, digest("us", at(6), &[("us", 3)]));
        let all = importer.take(&region, NOW, &cut(&[("us", 3)]), MUCH, true);
        assert_eq!(all.digests.len(), 1);
    }
}

#[test]
fn digests_that_contradict_each_other_are_not_merged() {
    let truth = digest("us", at(3), &[("us", 2)]);
    let lie = digest("us", at(5), &[("us", 1)]);
    let held = Held::Forgetful { origin: origin("us"), says: Seq(1), held: Seq(2) };
    for words in [[&truth, &lie], [&lie, &truth]] {
        let region = born("eu");
        let mut importer = importer();
        words.into_iter().for_each(|word| importer.offer_digest(&region, word.clone()));
        assert_eq!(importer.heard().collect::<Vec<_>>(), [&truth]);
        assert_eq!(importer.held().collect::<Vec<_>>(), [(&origin("us"), &held)]);
    }
    // A late digest of the same log is merged.
    let region = born("eu");
    let mut importer = importer();
    for word in [truth.clone(), digest("us", at(2), &[("us", 1)])] {
        importer.offer_digest(&region, word);
    }
    assert_eq!(importer.heard().collect::<Vec<_>>(), [&truth]);
    assert_eq!(importer.held().count(), 0);
}

#[test]
fn holders_counts_each_region_once() {
    let mut region = born("eu");
    let mut importer = importer();
    let bundle = Author::new(origin("eu")).one(at(1));
    accept(&mut region, &local(0, bundle, &[0]));
    let holders =
        |importer: &Importer, region: &Region| importer.holders(region, &origin("eu"), Seq(1));
    assert_eq!(holders(&importer, &region), 1);
    let word = digest("us", at(5), &[("eu", 1)]);
    importer.offer_digest(&region, word.clone());
    assert_eq!(holders(&importer, &region), 2, "a digest that is not in the log yet");
    accept(&mut region, &import(1, vec![], vec![word]));
    assert_eq!(holders(&importer, &region), 2, "the same digest, in the log");
    importer.offer_digest(&region, digest("asia", at(5), &[("eu", 1)]));
    assert_eq!(holders(&importer, &region), 3);
    assert_eq!(importer.holders(&region, &origin("eu"), Seq(2)), 0);
}

#[test]
fn a_digest_goes_into_the_log_only_once_all_that_it_names_is_known() {
    let mut region = born("eu");
    let mut importer = importer();
    for invented in [cut(&[("mars", 1)]), cut(&[("asia", 1)])] {
        importer.offer_digest(&region, Digest::new(origin("us"), at(1), invented));
        assert_eq!(take(&mut importer, &region).digests, []);
    }
    importer.offer_digest(&region, digest("asia", at(1), &[("asia", 1)]));
    importer.offer_digest(&region, digest("us", at(2), &[("asia", 1)]));
    let digests = take(&mut importer, &region).digests;
    assert_eq!(digests, [digest("us", at(2), &[("asia", 1)])], "nothing invented has stayed");
    accept(&mut region, &import(0, Vec::new(), digests));
    importer.offer_digest(
        &region,
        Digest::new(origin("us"), at(3), [(life("asia", 2), Seq(1))].into_iter().collect()),
    );
    assert_eq!(take(&mut importer, &region).digests, [], "asia has one life");
}

#[test]
fn a_digest_that_is_stamped_too_far_ahead_waits_for_the_clock() {
    let region = born("eu");
    let mut importer = importer();
    importer.offer_digest(&region, digest("us", at(501), &[]));
    assert_eq!(take(&mut importer, &region).digests, []);
    assert_eq!(importer.take(&region, NOW + 1, region.frontier(), MUCH, true).digests.len(), 1);
}

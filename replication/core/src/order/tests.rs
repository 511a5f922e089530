use super::*;
use crate::atlas::members::Late;
use crate::bundle::Bundle;
use crate::digest::Digest;
use crate::sample::*;

fn mergeable(bundle: &Bundle) -> Mergeable<()> {
    let first = bundle.first();
    let last = bundle.last();
    let stamp = bundle.stamp();
    Mergeable { first, last, stamp, chain: bundle.chain(), item: () }
}

fn push(merge: &mut Merge<()>, bundles: &[&Bundle]) {
    bundles.iter().for_each(|bundle| merge.push(bundle.origin(), [mergeable(bundle)]));
}

/// Returns the bundles that the merge delivers until it stops, each as region, first event and
/// position.
fn drain(merge: &mut Merge<()>, finality: &Finality) -> Vec<(String, u64, u64)> {
    std::iter::from_fn(|| merge.next(finality))
        .map(|next| (next.origin.region.to_string(), next.first.0, next.position))
        .collect()
}

fn expected(order: &[(&str, u64, u64)]) -> Vec<(String, u64, u64)> {
    order
        .iter()
        .map(|(region, first, position)| ((*region).to_owned(), *first, *position))
        .collect()
}

/// Returns a region that holds `bundles` and `digests` of others.
fn region_with(bundles: &[&Bundle], digests: Vec<Digest>) -> Region {
    let mut region = born("eu");
    let revisions: Vec<Vec<u64>> = {
        let mut next = 0..;
        let of = |bundle: &&Bundle| next.by_ref().take(bundle.header().events as usize).collect();
        bundles.iter().map(of).collect()
    };
    let placed = bundles.iter().zip(&revisions).map(|(g, r)| ((*g).clone(), &r[..])).collect();
    accept(&mut region, &import(0, placed, digests));
    accept(&mut region, &crate::Command::Close { stamp: at(400) });
    region
}

#[test]
fn bundles_are_ordered_by_stamp_and_then_by_origin() {
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    let bundles = [us.one(at(1)), us.one(at(3)), asia.one(at(3)), us.one(at(4)), asia.one(at(5))];
    let refs: Vec<_> = bundles.iter().collect();
    let words = |stamp| {
        let all = [("us", 3), ("asia", 2)];
        vec![digest("us", stamp, &all), digest("asia", stamp, &all)]
    };
    let finality = Finality::of(&region_with(&refs, words(at(9))));
    let mut merge = Merge::after(Context::new());
    push(&mut merge, &refs);
    let order = [("us", 1, 0), ("asia", 1, 1), ("us", 2, 2), ("us", 3, 3), ("asia", 2, 4)];
    assert_eq!(drain(&mut merge, &finality), expected(&order));
    assert_eq!((merge.position(), merge.cut()), (5, &cut(&[("us", 3), ("asia", 2)])));
}

#[test]
fn ties_go_by_origin_even_if_its_numbers_are_higher() {
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    let bundles = [asia.one(at(1)), asia.one(at(3)), us.one(at(3))];
    let words = vec![digest("us", at(9), &[("us", 1)]), digest("asia", at(9), &[("asia", 2)])];
    let finality = Finality::of(&region_with(&bundles.each_ref(), words));
    let finality = Finality { present: all_held(&finality, finality.watermark), ..finality };
    let mut merge = Merge::after(Context::new());
    push(&mut merge, &bundles.each_ref());
    let order = [("asia", 1, 0), ("asia", 2, 1), ("us", 1, 2)];
    assert_eq!(drain(&mut merge, &finality), expected(&order));
}

/// asia wrote its event after it had seen the second one of us. Both regions were parked.
#[test]
fn late_events_share_a_place_and_keep_causes_before_effects() {
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    let effect = asia.write(at(3), cut(&[("us", 2)]), &[request(&["s-1"])]);
    let bundles = [us.one(at(1)), us.one(at(2)), effect];
    let words = vec![digest("us", at(5), &[("us", 2)]), digest("asia", at(5), &[("asia", 1)])];
    let late = |region: &str, after| {
        let life = origin(region);
        Late {
            life: crate::atlas::members::Life::Named(life),
            after: Seq(after),
            at: at(6),
            change: 2,
        }
    };
    let places = Places::from(vec![late("us", 1), late("asia", 0)]);
    let finality = Finality::of(&region_with(&bundles.each_ref(), words));
    let finality =
        Finality { present: all_held(&finality, finality.watermark), places, ..finality };
    let mut merge = Merge::after(Context::new());
    push(&mut merge, &bundles.each_ref());
    assert_eq!(drain(&mut merge, &finality), expected(&[("us", 1, 0)]), "the others come later");
    let finality = Finality { present: all_held(&finality, at(6)), ..finality };
    assert_eq!(drain(&mut merge, &finality), expected(&[("us", 2, 1), ("asia", 1, 2)]));
}

#[test]
fn nothing_above_the_watermark_is_delivered_and_the_blocking_region_is_named() {
    let mut us = Author::new(origin("us"));
    let bundles = [us.one(at(1)), us.one(at(3))];
    let unknown = Finality::of(&region_with(&bundles.each_ref(), vec![]));
    assert_eq!(unknown.watermark, Stamp::ZERO, "nothing was heard of asia yet");
    assert_eq!(unknown.blocked_by, [name("asia")]);
    let word = digest("asia", at(2), &[("us", 2)]);
    let finality = Finality::of(&region_with(&bundles.each_ref(), vec![word]));
    assert_eq!((finality.watermark, &*finality.blocked_by), (at(2), &[name("asia")][..]));
    let mut merge = Merge::after(Context::new());
    push(&mut merge, &bundles.each_ref());
    assert_eq!(drain(&mut merge, &unknown), []);
    assert_eq!(drain(&mut merge, &finality), expected(&[("us", 1, 0)]));
}

#[test]
fn every_region_that_the_order_waits_for_is_named() {
    let mut region = born("eu");
    accept(&mut region, &local(0, Author::new(origin("eu")).one(at(9)), &[0]));
    let mut hear = |words: Vec<Digest>| {
        accept(&mut region, &import(1, vec![], words));
        Finality::of(&region).blocked_by
    };
    let both = [name("asia"), name("us")];
    assert_eq!(hear(vec![digest("us", at(3), &[]), digest("asia", at(5), &[])]), both);
    assert_eq!(hear(vec![digest("asia", at(9), &[])]), [name("us")], "it can hold the event alone");
    assert_eq!(
        hear(vec![digest("us", at(9), &[])]),
        both,
        "all have promised, but one more has to hold it"
    );
    assert_eq!(hear(vec![digest("us", at(9), &[("eu", 1)])]), []);
}

#[test]
fn a_stable_event_waits_for_a_majority_and_so_do_all_after_it() {
    let mut region = born("eu");
    let ours = Author::new(origin("eu")).one(at(1));
    let theirs = Author::new(origin("us")).one(at(2));
    accept(&mut region, &local(0, ours.clone(), &[0]));
    let deaf = vec![digest("us", at(9), &[("us", 1)]), digest("asia", at(9), &[])];
    accept(&mut region, &import(1, vec![(theirs.clone(), &[1])], deaf));
    accept(&mut region, &crate::Command::Close { stamp: at(9) });
    let finality = Finality::of(&region);
    assert!(finality.covers(&origin("us"), Seq(1), at(2)));
    assert!(!finality.covers(&origin("eu"), Seq(1), at(1)), "only eu is known to hold it");
    let mut merge = Merge::after(Context::new());
    push(&mut merge, &[&ours, &theirs]);
    assert_eq!(drain(&mut merge, &finality), [], "no bundle overtakes another");
    let word = digest("asia", at(9), &[("eu", 1)]);
    accept(&mut region, &import(2, vec![], vec![word]));
    let order = [("eu", 1, 0), ("us", 1, 1)];
    assert_eq!(drain(&mut merge, &Finality::of(&region)), expected(&order));
}

#[test]
fn the_merge_waits_for_bundles_that_the_region_holds_and_the_reader_lacks() {
    let mut us = Author::new(origin("us"));
    let mut asia = Author::new(origin("asia"));
    let bundles = [us.one(at(2)), asia.one(at(1))];
    let all = [("us", 1), ("asia", 1)];
    let words = vec![digest("us", at(9), &all), digest("asia", at(9), &all)];
    let finality = Finality::of(&region_with(&bundles.each_ref(), words));
    let mut merge = Merge::after(Context::new());
    assert_eq!(merge.needs(&finality), [(origin("asia"), Seq(1)), (origin("us"), Seq(1))]);
    push(&mut merge, &[&bundles[0]]);
    assert_eq!(merge.needs(&finality), [(origin("asia"), Seq(1))]);
    assert_eq!(drain(&mut merge, &finality), [], "asia's is earlier");
    push(&mut merge, &[&bundles[1]]);
    assert_eq!(drain(&mut merge, &finality), expected(&[("asia", 1, 0), ("us", 1, 1)]));
    assert_eq!(merge.needs(&finality), []);
}

#[test]
fn a_cursor_within_a_bundle_resumes_within_it() {
    let mut us = Author::new(origin("us"));
    let bundle = us.write(at(1), cut(&[]), &[request(&["s-1", "s-1", "s-1"])]);
    let word = digest("asia", at(9), &[("us", 3)]);
    let finality = Finality::of(&region_with(&[&bundle], vec![word]));
    let mut merge = Merge::after(cut(&[("us", 2)]));
    assert_eq!(merge.needs(&finality), [(origin("us"), Seq(3))]);
    push(&mut merge, &[&bundle]);
    assert_eq!(drain(&mut merge, &finality), expected(&[("us", 3, 2)]));
    assert_eq!(merge.position(), 3);
}

#[test]
#[should_panic(expected = "does not continue at 1")]
fn a_gap_in_the_readers_bundles_is_a_bug() {
    let mut us = Author::new(origin("us"));
    us.one(at(1));
    push(&mut Merge::after(Context::new()), &[&us.one(at(2))]);
}

#[test]
fn marks_come_at_the_same_bundles_for_every_reader() {
    let step = 300;
    let next = |nth: u64| Next {
        origin: origin("us"),
        position: nth * step,
        place: at(nth),
        first: Seq(nth * step + 1),
        bundle: Mergeable {
            first: Seq(nth * step + 1),
            last: Seq((nth + 1) * step),
            stamp: at(nth),
            chain: Chain([nth as u8; 16]),
            item: (),
        },
    };
    let cut_after = |nth: u64| cut(&[("us", (nth + 1) * step)]);
    let mut hash = OrderHash::default();
    let marks: Vec<_> = (0..8).filter_map(|n| hash.add(&next(n), &cut_after(n))).collect();
    assert_eq!(marks.iter().map(|mark| mark.position).collect::<Vec<_>>(), [1200, 2100]);
    let mut resumed = OrderHash::after(&marks[0]);
    let later: Vec<_> = (4..8).filter_map(|n| resumed.add(&next(n), &cut_after(n))).collect();
    assert_eq!(later, marks[1..]);
    assert_eq!(resumed, hash);
    let mut other = OrderHash::default();
    let mut changed = next(0);
    changed.bundle.chain = Chain([77; 16]);
    other.add(&changed, &cut_after(0));
    (1..8).for_each(|n| drop(other.add(&next(n), &cut_after(n))));
    assert_ne!(other.chain(), hash.chain(), "one different bundle anywhere changes the hash");
}

fn all_held(finality: &Finality, watermark: Stamp) -> Final {
    Final { watermark, safe: finality.frontier.clone() }
}

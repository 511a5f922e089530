//! In these tests eu imports, us writes, and asia relays.

mod witnessed;

use std::time::Duration;

use super::*;
use crate::command::Command;
use crate::context::Context;
use crate::import::Offered;
use crate::retention::Deleted;
use crate::sample::*;
use crate::signing::{Insecure, Secret};

struct Eu {
    region: Region,
    importer: Importer,
}

fn importer() -> Importer {
    Importer::new(Duration::from_millis(500)).checking(Arc::new(Insecure))
}

fn word(of: &str, ms: u64) -> Digest {
    signer(of).digest(digest(of, at(ms), &[]), Chain::START)
}

fn forged(origin_of: &str, via: &str) -> Held {
    Held::Forged { origin: origin(origin_of), via: name(via) }
}

fn unsigned() -> Offered {
    Offered::Held(Held::Unsigned { origin: origin("us"), via: name("asia") })
}

/// Returns a signed history of us. Each bundle has one event, with this payload.
fn history(payloads: &[&str]) -> Vec<Bundle> {
    let mut author = Author::new(origin("us"));
    let write = |(payload, ms): (&&str, u64)| {
        let request = crate::Request { producer: None, events: vec![event("s-1", payload)] };
        signer("us").bundle(author.write(at(ms), Context::new(), &[request]))
    };
    payloads.iter().zip(10..).map(write).collect()
}

fn compacted(bundle: &Bundle) -> Bundle {
    bundle.compacted(&Deleted::of_one_stream("s-1", &cut(&[("us", 9)])).into(), &|| {}).unwrap().0
}

impl Eu {
    /// Returns a region that has the key of us in its log, and a new leader.
    fn knowing_us() -> Self {
        let mut eu = Self { region: signing("eu"), importer: importer() };
        eu.hear("us", word("us", 1)).unwrap();
        assert!(eu.importer.has_new_key(&eu.region));
        eu.write();
        assert!(!eu.importer.has_new_key(&eu.region));
        Self { importer: importer(), ..eu }
    }

    fn hear(&mut self, via: &str, digest: Digest) -> Result<bool, Held> {
        let checked = self.importer.check_digest(&self.region, &name(via), digest)?;
        Ok(checked.map(|digest| self.importer.offer_digest(&self.region, digest)).is_some())
    }

    fn offer(&mut self, via: &str, bundle: &Bundle) -> Offered {
        self.importer.offer_from(&self.region, &name(via), bundle.clone())
    }

    fn offer_head(&mut self, head: &SignedHead) -> Result<bool, Held> {
        self.importer.offer_head(&self.region, &name("asia"), head)
    }

    fn write(&mut self) {
        let batch = self.importer.take(&self.region, NOW, self.region.frontier(), 1 << 20, true);
        let mut sequencer =
            crate::sequencer::Sequencer::new(&self.region, Duration::from_secs(1)).unwrap();
        let command = sequencer.import(&self.region, batch.bundles, batch.digests).command;
        accept(&mut self.region, &command);
    }

    fn held(&self) -> Vec<Held> {
        self.importer.held().map(|(_, held)| held.clone()).collect()
    }
}

#[test]
fn a_relay_passes_on_events_but_cannot_alter_them() {
    let mut eu = Eu::knowing_us();
    let [true_one, other] = [history(&["true"]).remove(0), history(&["false"]).remove(0)];
    let copied = other.clone().with_signature(true_one.signed_head().map(|head| head.signature));
    for lie in [copied, signer("asia").bundle(other.clone())] {
        assert_eq!(eu.offer("asia", &lie), Offered::Held(forged("us", "asia")));
    }
    assert_eq!(eu.offer("asia", &other.with_signature(None)), unsigned());
    assert_eq!(eu.offer("asia", &true_one), Offered::Queued);
    assert_eq!(eu.held(), [], "the lies have not cut us off");
    eu.write();
    assert_eq!(eu.region.signed_heads().collect::<Vec<_>>(), [&true_one.signed_head().unwrap()]);
}

#[test]
fn compacted_events_come_from_their_own_region_or_on_the_word_of_an_operator() {
    let bundles = history(&["a", "b"]);
    let mut eu = Eu::knowing_us();
    assert_eq!(eu.offer("asia", &compacted(&bundles[0])), unsigned());
    assert_eq!(eu.offer("asia", &signer("us").bundle(compacted(&bundles[0]))), Offered::Queued);
    assert_eq!(eu.offer("asia", &compacted(&bundles[1])), unsigned());
    eu.importer.vouch(&name("us"), &name("asia"));
    assert_eq!(eu.offer("asia", &compacted(&bundles[1])), Offered::Queued);
    assert_eq!(
        compacted(&bundles[1]).signed_head(),
        bundles[1].signed_head(),
        "it gives the same state"
    );
}

#[test]
fn a_relay_cannot_speak_for_another_region() {
    let mut eu = Eu::knowing_us();
    let altered = Digest { stamp: at(400), ..word("us", 2) };
    let own_key = signer("asia").digest(digest("us", at(400), &[]), Chain::START);
    for lie in [altered, own_key] {
        assert_eq!(eu.hear("asia", lie), Err(forged("us", "asia")));
    }
    assert_eq!(eu.hear("asia", digest("us", at(400), &[])), Ok(false));
    assert_eq!(eu.hear("asia", word("us", 3)), Ok(true));
    eu.write();
    assert_eq!(eu.region.promised(&origin("us")), at(3));
    assert_eq!(eu.region.signed_digest(&origin("us")), Some(&word("us", 3)), "it can be passed on");
}

#[test]
fn events_that_are_lost_with_their_region_do_not_hide_what_it_promised_before() {
    let mut eu = Eu::knowing_us();
    let last = signer("us").digest(digest("us", at(20), &[("us", 1)]), history(&["a"])[0].chain());
    eu.hear("us", last).unwrap();
    for ms in [3, 5] {
        assert_eq!(eu.hear("asia", word("us", ms)), Ok(true));
        eu.write();
        assert_eq!(eu.region.signed_digest(&origin("us")), Some(&word("us", ms)));
        assert_eq!(eu.hear("asia", word("us", ms)), Ok(false), "it is checked only once");
    }
    let altered = Digest { stamp: at(9), ..word("us", 2) };
    assert_eq!(eu.hear("asia", altered), Err(forged("us", "asia")));
}

#[test]
fn a_key_is_not_learnt_from_a_relayed_digest_and_only_once() {
    let mut eu = Eu { region: signing("eu"), importer: importer() };
    let own_key = signer("asia").digest(digest("us", at(1), &[]), Chain::START);
    eu.hear("asia", own_key.clone()).unwrap();
    eu.write();
    assert_eq!(eu.region.key_of(&origin("us")), None);
    eu.hear("us", word("us", 1)).unwrap();
    assert_eq!(eu.hear("us", own_key), Err(forged("us", "us")));
    eu.write();
    assert_eq!(eu.region.key_of(&origin("us")), Some(signer("us").key()));
}

#[test]
fn only_its_own_signature_proves_that_a_region_has_lost_events() {
    let mut eu = Eu::knowing_us();
    let lost = Author::new(origin("eu")).one(at(1));
    let head = |by| signer(by).bundle(lost.clone()).signed_head().unwrap();
    assert_eq!(eu.offer_head(&head("asia")), Err(forged("eu", "asia")));
    assert_eq!(
        eu.offer_head(&SignedHead { last: Seq(2), ..head("eu") }),
        Err(forged("eu", "asia"))
    );
    assert_eq!(eu.offer_head(&head("eu")), Ok(true));
    accept(&mut eu.region, &local(0, lost.clone(), &[0]));
    assert_eq!(eu.offer_head(&head("eu")), Ok(false));
}

#[test]
fn a_receipt_counts_only_for_events_that_are_proven_to_exist() {
    let mut eu = Eu::knowing_us();
    let receipt = |of| signer("asia").digest(digest("asia", at(5), &[(of, 2)]), Chain::START);
    let holders = |eu: &Eu, of| eu.importer.holders(&eu.region, &origin(of), Seq(2));
    for of in ["eu", "us"] {
        eu.hear("asia", receipt(of)).unwrap();
        assert_eq!(holders(&eu, of), 0);
    }
    eu.offer_head(&history(&["a", "b"])[1].signed_head().unwrap()).unwrap();
    eu.hear("asia", receipt("us")).unwrap();
    assert_eq!(holders(&eu, "us"), 1);
}

#[test]
fn a_renewed_log_checks_the_events_of_its_earlier_life_and_signs_for_no_other() {
    let mut eu = Eu { region: signing("eu"), importer: importer() };
    accept(&mut eu.region, &Command::Renew { incarnation: crate::Incarnation::of_guest(1) });
    let forgotten = Author::new(origin("eu")).one(at(1));
    assert_eq!(
        eu.offer("asia", &signer("asia").bundle(forgotten.clone())),
        Offered::Held(forged("eu", "asia"))
    );
    assert_eq!(eu.offer("asia", &signer("eu").bundle(forgotten)), Offered::Queued);
    assert!(eu.region.signs_for(&origin("eu")) && !eu.region.signs_for(&life("eu", 2)));
}

#[test]
fn the_key_of_a_guest_is_known_before_its_admission() {
    let mut eu = Eu::knowing_us();
    eu.hear("africa", word("africa", 1)).unwrap();
    assert_eq!(
        eu.hear("asia", Digest { stamp: at(400), ..word("africa", 1) }),
        Err(forged("africa", "asia"))
    );
}

#[test]
fn two_histories_are_noticed_as_soon_as_another_region_names_its_own() {
    let ours = history(&["a", "b", "c"]);
    let theirs = history(&["a", "other", "c"]);
    for (nth, last) in [(1, Seq(2)), (2, Seq(3))] {
        let mut eu = Eu::knowing_us();
        ours.iter().for_each(|bundle| drop(eu.offer("us", bundle)));
        eu.write();
        let head = theirs[nth].signed_head().unwrap();
        assert_eq!(eu.offer_head(&theirs[0].signed_head().unwrap()), Ok(false));
        assert_eq!(
            eu.offer_head(&SignedHead { chain: Chain::START, ..head.clone() }),
            Err(forged("us", "asia"))
        );
        assert_eq!(eu.held(), [], "asia cannot accuse us without proof");
        eu.offer_head(&head).unwrap();
        assert_eq!(
            eu.held(),
            [Held::TwoHistories { origin: origin("us"), at: last, via: name("asia") }]
        );
    }
}

#[test]
fn a_promise_about_another_history_is_not_taken() {
    let mut eu = Eu::knowing_us();
    eu.offer("us", &history(&["a"])[0]);
    let other = history(&["other"])[0].chain();
    eu.hear("us", signer("us").digest(digest("us", at(99), &[("us", 1)]), other)).unwrap();
    eu.write();
    assert_eq!(eu.region.promised(&origin("us")), at(10));
    assert!(matches!(eu.held()[..], [Held::TwoHistories { .. }]));
}

#[test]
fn a_fork_that_was_lifted_lets_the_true_history_continue() {
    let mut eu = Eu::knowing_us();
    let ours = history(&["a", "b"]);
    eu.offer("us", &ours[0]);
    eu.offer("us", &history(&["other", "b"])[1]);
    assert!(matches!(eu.offer("us", &ours[1]), Offered::Held(Held::Fork { .. })));
    assert!(!eu.importer.lift(&name("asia")) && eu.importer.lift(&name("us")));
    assert_eq!(eu.offer("us", &ours[1]), Offered::Queued);
}

#[test]
fn logs_of_earlier_versions_take_no_signatures_and_their_old_events_need_none() {
    let bundles = history(&["a", "b"]);
    let mut old = Eu { region: born("eu"), importer: importer() };
    old.hear("us", word("us", 1)).unwrap();
    old.offer("us", &bundles[0]);
    old.write();
    assert_eq!((old.region.key_of(&origin("us")), old.region.signed_heads().count()), (None, 0));

    let mut us = born("us");
    accept(&mut us, &local(0, bundles[0].clone().with_signature(None), &[0]));
    accept(&mut us, &Command::Sign { secret: Secret([1; 32]) });
    let updated = us.signer(&Insecure, &origin("us")).unwrap();
    accept(&mut us, &Command::Sign { secret: Secret([2; 32]) });
    assert_eq!(us.signer(&Insecure, &origin("us")).unwrap().key(), updated.key());
    let mut eu = Eu { region: signing("eu"), importer: importer() };
    eu.hear("us", updated.digest(us.digest().unwrap(), bundles[0].chain())).unwrap();
    assert_eq!(eu.offer("asia", &bundles[0].clone().with_signature(None)), Offered::Queued);
    assert_eq!(eu.offer("asia", &bundles[1].clone().with_signature(None)), unsigned());
}

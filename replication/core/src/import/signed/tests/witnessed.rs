//! Here eu has never talked to us.

use super::*;
use crate::Incarnation;
use crate::import::Testimony;

/// Returns the testimony of a member that takes the key of `owner` for that of `log`.
fn says(log: Origin, owner: Option<&str>) -> Option<Testimony> {
    let keys = [(log, owner.map(|owner| signer(owner).key()))].into();
    let testimony = Testimony { keys, members: vec![name("asia"), name("africa")] };
    Some(Testimony::decode(testimony.encode()).unwrap())
}

fn truth() -> Option<Testimony> {
    says(origin("us"), Some("us"))
}

/// Returns eu after these answers. The first one is that of asia.
fn told<const N: usize>(answers: [Option<Testimony>; N]) -> Eu {
    told_to(Witnesses::default(), answers)
}

fn told_to<const N: usize>(mut witnesses: Witnesses, answers: [Option<Testimony>; N]) -> Eu {
    for (witness, answer) in ["asia", "africa", "arctic"].into_iter().zip(answers) {
        witnesses.hear(name(witness), answer);
    }
    let mut eu = Eu { region: signing("eu"), importer: importer() };
    eu.importer.hear_witnesses(witnesses);
    eu
}

fn forgery() -> Bundle {
    signer("asia").bundle(history(&["false"]).remove(0))
}

#[test]
fn nothing_is_taken_from_a_relay_before_the_witnesses_answer() {
    let mut eu = told([]);
    let unknown = Held::KeyUnknown { origin: origin("us") };
    assert_eq!(eu.offer("asia", &forgery()), Offered::Held(unknown));
    assert_eq!(eu.hear("asia", word("us", 400)), Ok(false));
    let boast = signer("asia").digest(digest("asia", at(5), &[("us", 9)]), Chain::START);
    assert!(eu.importer.needs_witnesses(&eu.region, &name("asia"), &boast));
    eu.hear("asia", boast).unwrap();
    assert_eq!(eu.importer.heard().count(), 0);
}

#[test]
fn one_witness_is_not_enough_while_a_neighbour_is_silent() {
    let awaiting = || Witnesses::awaiting(vec![name("asia"), name("arctic")]);
    let held = Held::KeyUnconfirmed { origin: origin("us"), via: name("asia") };
    for lie in [says(origin("us"), Some("asia")), says(origin("us"), None), None] {
        // A witness that knows nothing does not count as a second one.
        let mut eu = told_to(awaiting(), [lie, Some(Testimony::default())]);
        assert_eq!(eu.offer("asia", &forgery()), Offered::Held(held.clone()));
        assert_eq!(eu.importer.held().count(), 1);
        assert_eq!(eu.offer("us", &history(&["true"])[0]), Offered::Queued);
        assert_eq!(eu.importer.held().count(), 0);
    }
    let mut eu = told_to(awaiting(), [truth(), truth()]);
    assert_eq!(eu.offer("asia", &history(&["true"])[0]), Offered::Queued);
}

#[test]
fn one_honest_witness_exposes_a_relay_that_keeps_the_key_back() {
    for liar in [truth(), says(origin("us"), None), Some(Testimony::default()), None] {
        let mut eu = told([liar, truth()]);
        assert_eq!(eu.offer("asia", &forgery()), Offered::Held(forged("us", "asia")));
        assert_eq!(eu.offer("asia", &forgery().with_signature(None)), unsigned());
        let altered = Digest { stamp: at(400), ..word("us", 2) };
        assert_eq!(eu.hear("asia", altered), Err(forged("us", "asia")));
        assert_eq!(eu.offer("asia", &history(&["true"])[0]), Offered::Queued);
    }
}

#[test]
fn a_dispute_is_settled_by_the_owner_a_majority_or_an_operator() {
    let lie = || says(origin("us"), Some("asia"));
    let mut by_owner = told([lie(), truth()]);
    let disputed = Offered::Held(Held::KeyDisputed { origin: origin("us") });
    assert_eq!(by_owner.offer("asia", &forgery()), disputed);
    by_owner.hear("us", word("us", 1)).unwrap();
    let mut by_operator = told([lie(), truth()]);
    by_operator.importer.vouch(&name("us"), &name("africa"));
    for mut eu in [by_owner, told([lie(), truth(), truth()]), by_operator] {
        assert!(matches!(eu.offer("asia", &forgery()), Offered::Held(_)));
        assert_eq!(eu.offer("africa", &history(&["true"])[0]), Offered::Queued);
    }
}

#[test]
fn a_relay_cannot_invent_the_log_of_a_founder_or_a_restorer() {
    let restorer = Origin { incarnation: Incarnation::of_restorer(1), ..origin("us") };
    for invented in [life("us", 99), restorer] {
        let mut eu = told([says(invented.clone(), Some("asia")), truth()]);
        accept(&mut eu.region, &Command::Renew { incarnation: Incarnation::of_guest(1) });
        let bundle = signer("asia").bundle(Author::new(invented.clone()).one(at(1)));
        assert_eq!(
            eu.offer("asia", &bundle),
            Offered::Held(Held::KeyDisputed { origin: invented })
        );
        assert_eq!(eu.offer("us", &history(&["true"])[0]), Offered::Queued);
    }
}

#[test]
fn a_guest_does_not_take_the_log_of_a_founder_that_has_started_with_empty_disks() {
    let stray = life("us", 99);
    let bundle = signer("us").bundle(Author::new(stray.clone()).one(at(1)));
    let word = Digest::new(stray.clone(), at(1), [(stray.clone(), Seq(1))].into_iter().collect());
    let mut eu = told([]);
    accept(&mut eu.region, &Command::Renew { incarnation: Incarnation::of_guest(1) });
    let mut witnesses = Witnesses::default();
    for answer in [None, Some(("asia", truth())), Some(("us", says(stray.clone(), Some("us"))))] {
        answer.into_iter().for_each(|(witness, says)| witnesses.hear(name(witness), says));
        eu.importer.hear_witnesses(witnesses.clone());
        assert!(eu.importer.needs_witnesses(&eu.region, &name("us"), &word));
        eu.hear("us", word.clone()).unwrap();
        assert_eq!(eu.importer.heard().count(), 0);
        assert_eq!(
            eu.offer("us", &bundle),
            Offered::Held(Held::NotMember { origin: stray.clone() })
        );
    }
    witnesses.hear(name("africa"), truth());
    eu.importer.hear_witnesses(witnesses);
    assert_eq!(eu.offer("asia", &history(&["true"])[0]), Offered::Queued);
}

#[test]
fn compacted_events_need_a_second_member_if_there_is_one() {
    let bundles = [compacted(&history(&["true"])[0])];
    let mut eu = told([truth(), truth()]);
    assert_eq!(eu.offer("asia", &bundles[0]), unsigned());
    assert!(eu.importer.needs_confirmation(&eu.region, &name("asia"), &bundles[0]));
    eu.importer.confirm(&bundles);
    assert_eq!(eu.offer("asia", &compacted(&history(&["false"])[0])), unsigned());
    assert_eq!(eu.offer("asia", &bundles[0]), Offered::Queued);

    let alone = || truth().map(|one| Testimony { members: vec![name("asia")], ..one });
    assert_eq!(told([alone(), truth()]).offer("asia", &bundles[0]), unsigned());
    assert_eq!(told([alone()]).offer("asia", &bundles[0]), Offered::Queued);
}

#[test]
fn a_key_of_witnesses_goes_into_the_log_and_is_passed_on() {
    let mut eu = told([truth()]);
    assert_eq!(eu.hear("asia", word("us", 1)), Ok(true));
    eu.write();
    let testimony = Testimony::of(&eu.region, &Insecure);
    assert_eq!(testimony.keys[&origin("us")], Some(signer("us").key()));
}

#[test]
fn events_of_earlier_versions_are_relayed_as_before() {
    let bundle = history(&["a"]).remove(0).with_signature(None);
    for answer in [None, says(origin("us"), None)] {
        assert_eq!(told([answer]).offer("asia", &bundle), Offered::Queued);
    }
}

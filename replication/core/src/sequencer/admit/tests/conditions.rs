//! Conditions by query.

use super::*;
use crate::id::Seq;
use crate::query::{CONDITION_KEY, Condition, Item, Query, Within, tag_key};
use crate::refusal::ConditionFailed;
use crate::retention::DELETED;
use crate::sequencer::{Finding, Guarded};

/// Reads an item such as `A B #x`.
fn item(text: &str) -> Item {
    let words = text.split_whitespace().map(str::to_owned);
    let (tags, types) = words.partition(|word| word.starts_with('#'));
    Item { types, tags }
}

fn marked(stream: &str, text: &str) -> Event {
    let Item { mut types, tags } = item(text);
    let metadata = tags.iter().map(|tag| (tag_key(tag), String::new())).collect();
    Event { kind: types.remove(0), metadata, ..event(stream, "x") }
}

fn unless(text: &str, after: &[(&str, u64)]) -> Condition {
    let query = Query { items: text.split_terminator('|').map(item).collect() };
    Condition { query, after: cut(after), ..Condition::default() }
}

fn guarded(event: Event, condition: Condition) -> Submission {
    Submission { condition: Some(Box::new(condition)), ..event.into() }
}

fn failed_at(verdict: &Verdict) -> Option<u64> {
    match verdict {
        Verdict::Sequenced { .. } => None,
        Verdict::Refused(refusal) => Some(refusal.condition_failed().unwrap().event.seq.0),
        other => panic!("{other:?}"),
    }
}

impl Lone {
    /// Appends under a condition that no event matches, and says how it was checked or why not.
    fn checks(&mut self, stream: &str, within: Within, strict: bool) -> String {
        let after = self.region.frontier().clone();
        let condition = Condition { after, within, strict, ..unless("#none", &[]) };
        let text = condition.stored().text();
        match self.ask(guarded(event(stream, "x"), condition)) {
            Verdict::Sequenced { .. } => {
                let requests = self.on_their_way.last().unwrap().command.bundles()[0].bundle.look();
                let is_stored =
                    requests[0].events[0].metadata().any(|pair| pair == (CONDITION_KEY, &*text));
                if is_stored { "regional".into() } else { "strict".into() }
            }
            Verdict::Refused(Refusal::NotNow(wrong)) => wrong.field,
            Verdict::Refused(Refusal::NotHome { home, .. }) => format!("ask {}", home.region),
            Verdict::Refused(Refusal::HomeUnconfirmed { category, .. }) => {
                format!("await {category}")
            }
            other => panic!("{other:?}"),
        }
    }

    fn confirm_all(&mut self) {
        self.settle();
        self.confirm(&["us", "asia"], self.region.position());
    }
}

#[test]
fn a_condition_sees_its_own_bundle_and_appends_and_imports_on_their_way() {
    let events = [("a-1", "A #x"), ("$a", "C #z"), ("a-1", "B #y"), ("b-1", "B #x #y")];
    let events = events.map(|(stream, text)| marked(stream, text)).to_vec();
    let request = Request { producer: None, events };
    let before = Submission { request, ..event("a-1", "").into() };
    for (query, covered, within, wanted) in [
        ("#x", 0, Within::All, Some(1)),
        ("#x", 1, Within::All, Some(4)),
        ("#x", 4, Within::All, None),
        ("#x #y", 0, Within::All, Some(4)),
        ("A #y|#z|C", 0, Within::All, None),
        ("#z|A B #y", 0, Within::All, Some(3)),
        ("", 1, Within::All, Some(3)),
        ("B", 0, Within::Category("b".into()), Some(4)),
        ("B #x", 0, Within::Stream("a-1".into()), None),
    ] {
        let asked = |region| {
            let within = within.clone();
            guarded(event("c-1", "x"), Condition { within, ..unless(query, &[(region, covered)]) })
        };
        let mut eu = Lone::new();
        let batch = vec![before.clone(), asked("eu")];
        let (_, verdicts) = eu.sequencer.sequence(NOW, &eu.region, batch).unwrap();
        assert_eq!(failed_at(&verdicts[1]), wanted, "{query} in one bundle");

        let mut eu = Lone::new();
        eu.ask(before.clone());
        assert_eq!(failed_at(&eu.ask(asked("eu"))), wanted, "{query} behind an append");

        let mut eu = Lone::new();
        let requests = std::slice::from_ref(&before.request);
        eu.import(Author::new(origin("us")).write(at(0), Context::new(), requests));
        assert_eq!(failed_at(&eu.ask(asked("us"))), wanted, "{query} behind an import");
    }
}

#[test]
fn a_type_that_begins_with_a_dollar_fails_a_condition() {
    let claim = || guarded(marked("a-1", "$Custom #x"), unless("#x", &[]));
    let mut eu = Lone::new();
    let (_, verdicts) = eu.sequencer.sequence(NOW, &eu.region, vec![claim(), claim()]).unwrap();
    assert_eq!(Vec::from_iter(verdicts.iter().map(failed_at)), [None, Some(1)]);
    assert_eq!(failed_at(&eu.ask(claim())), Some(1), "behind an append");
}

#[test]
fn a_deletion_on_its_way_fails_the_conditions_that_have_read_its_stream() {
    let asked = || guarded(event("c-1", "x"), unless("#x", &[]));
    let behind_deletion = |guarded: Option<Guarded>| {
        let mut eu = Lone::new();
        eu.ask(marked("a-1", DELETED).into());
        let searched = [(asked(), guarded.map(Finding::Guards).map(Box::new))];
        eu.sequencer.sequence_searched(NOW, &eu.region, searched).unwrap().1.remove(0)
    };
    let only = |stream: &str| Some(Guarded::Streams([stream.to_owned()].into()));
    assert_eq!(behind_deletion(None), Verdict::Unsearched(Box::new(asked())));
    assert_eq!(failed_at(&behind_deletion(only("a-1"))), Some(1));
    assert_eq!(failed_at(&behind_deletion(only("a-2"))), None);
    assert_eq!(failed_at(&behind_deletion(Some(Guarded::All))), Some(1));
}

#[test]
fn a_condition_never_passes_over_events_that_have_left_the_memory() {
    let mut eu = Lone::new();
    let seat = |after| guarded(marked("seat-1", "Taken #x"), unless("#x", &[("eu", after)]));
    eu.append(marked("seat-1", "Taken #x"));
    assert_eq!(eu.ask(seat(0)), Verdict::Unsearched(Box::new(seat(0))));
    assert_eq!(failed_at(&eu.ask(seat(1))), None);
    eu.settle();
    assert_eq!(failed_at(&eu.ask(seat(1))), Some(2), "applied events stay while conditions come");
    let crowd = |eu: &mut Lone| {
        for _ in 0..5 {
            eu.verdict(vec![event("other-1", ""); 500]);
            eu.settle();
        }
    };
    crowd(&mut eu);
    assert_eq!(eu.ask(seat(1)), Verdict::Unsearched(Box::new(seat(1))));
    crowd(&mut eu);
    assert_eq!(failed_at(&eu.ask(seat(2502))), None, "the memory has grown with the delay");
}

#[test]
fn a_retry_is_recognised_although_its_own_event_fails_its_condition() {
    let mut eu = Lone::new();
    let rival = guarded(marked("seat-1", "Taken #x"), unless("#x", &[]));
    let mut first = rival.clone();
    first.request.producer = Some(tag(1, 1));
    assert!(is_sequenced(&eu.ask(first.clone())));
    assert!(matches!(eu.ask(first.clone()), Verdict::Joined { .. }));
    eu.settle();
    let event = Dot { origin: origin("eu"), seq: Seq(1) };
    let found = ConditionFailed { event, stream: "seat-1".into(), kind: "Taken".into() };
    let searched = [first, rival].map(|one| (one, Some(Box::new(Finding::Failure(found.clone())))));
    let mut next = Sequencer::new(&eu.region, DRIFT_MAX).unwrap();
    let (_, verdicts) = next.sequence_searched(NOW, &eu.region, searched).unwrap();
    assert!(matches!(verdicts[0], Verdict::Repeated(_)), "{verdicts:?}");
    assert_eq!(verdicts[1], Verdict::Refused(found.into()));
}

#[test]
fn a_condition_is_strict_in_its_one_home_regional_without_one_and_else_refused() {
    let accounts = || Within::Category("account".into());
    let moved = || Within::Stream("account-2".into());
    let mut eu = Lone::new();
    assert_eq!(eu.checks("account-1", accounts(), false), "regional");
    assert_eq!(eu.checks("account-1", accounts(), true), "condition.strict");
    eu.append(declared("eu"));
    assert_eq!(eu.checks("account-1", accounts(), false), "await account");
    eu.confirm_all();
    assert_eq!(eu.checks("account-1", accounts(), false), "strict");
    assert_eq!(eu.checks("cart-1", accounts(), true), "strict");
    assert_eq!(eu.checks("cart-1", Within::All, false), "regional");
    assert_eq!(eu.checks("account-1", Within::All, false), "condition.within");
    eu.append(Change::Declared { category: "*".into(), home: name("eu"), epoch: 1 }.event());
    assert_eq!(eu.checks("account-1", Within::All, false), "await *");
    eu.confirm_all();
    assert_eq!(eu.checks("account-1", Within::All, true), "strict");

    // The hand-over counts while it is on its way.
    eu.verdict(vec![released(Some("account-2"), "us", 2)]);
    for within in [Within::All, accounts(), moved()] {
        assert_eq!(eu.checks("account-1", within, false), "condition.within");
    }
    assert_eq!(eu.checks("account-2", moved(), false), "ask us");
    assert_eq!(eu.checks("cart-1", Within::Category("cart".into()), true), "strict");
}

#[test]
fn a_hand_over_sends_the_next_condition_of_its_own_bundle_to_the_new_home() {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm_all();
    let within = Within::Category("account".into());
    let asked = guarded(event("cart-1", "x"), Condition { within, ..unless("#x", &[("eu", 1)]) });
    let batch = vec![asked.clone(), released(None, "us", 2).into(), asked];
    let (_, verdicts) = eu.sequencer.sequence(NOW, &eu.region, batch).unwrap();
    assert!(is_sequenced(&verdicts[0]), "{verdicts:?}");
    assert!(matches!(verdicts[2], Verdict::Refused(Refusal::NotHome { .. })), "{verdicts:?}");
}

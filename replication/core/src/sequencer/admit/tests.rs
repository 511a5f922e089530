mod conditions;
mod residency;
mod standby;
mod timers;

use std::time::Duration;

use super::*;
use crate::aggregate::{Action, Operation, Operations};
use crate::declared::Declare;
use crate::event::{Event, Request};
use crate::rights::Counter;
use crate::sample::*;
use crate::sequencer::{Expectation, Ticketed, Verdict};
use crate::{Bundle, Context};

const DRIFT_MAX: Duration = Duration::from_millis(500);

/// Region in which this node is the leader.
struct Lone {
    region: Region,
    sequencer: Sequencer,
    on_their_way: Vec<Ticketed>,
}

impl Lone {
    fn new() -> Self {
        let region = born("eu");
        let sequencer = Sequencer::new(&region, DRIFT_MAX).unwrap();
        Self { region, sequencer, on_their_way: Vec::new() }
    }

    fn ask(&mut self, submission: Submission) -> Verdict {
        let asked = self.sequencer.sequence(NOW, &self.region, vec![submission]);
        let (ticketed, mut verdicts) = asked.unwrap();
        self.on_their_way.extend(ticketed);
        verdicts.remove(0)
    }

    fn verdict(&mut self, events: Vec<Event>) -> Verdict {
        let request = Request { producer: None, events };
        self.ask(Submission::from(request))
    }

    fn strict(&mut self, stream: &str, expected: Expected) -> Verdict {
        let expectations = vec![Expectation { stream: stream.into(), expected }];
        self.ask(Submission {
            request: request(&[stream]),
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: Default::default(),
        })
    }

    /// Puts another region's bundle on its way into the log.
    fn import(&mut self, bundle: Bundle) {
        let ticketed = self.sequencer.import(&self.region, vec![bundle], Vec::new());
        self.on_their_way.push(ticketed);
    }

    /// Applies the commands on their way.
    fn settle(&mut self) {
        for Ticketed { ticket, command, .. } in self.on_their_way.drain(..) {
            accept(&mut self.region, &command);
            self.sequencer.applied(ticket);
        }
    }

    /// Appends an event and applies it at once.
    fn append(&mut self, event: Event) {
        let verdict = self.verdict(vec![event]);
        assert!(is_sequenced(&verdict), "{verdict:?}");
        self.settle();
    }

    /// Takes in digests by which other regions confirm this region's first `seq` events.
    fn confirm(&mut self, by: &[&str], seq: u64) {
        let words = by.iter().map(|region| digest(region, at(0), &[("eu", seq)]));
        let ticketed = self.sequencer.import(&self.region, Vec::new(), words.collect());
        self.on_their_way.push(ticketed);
        self.settle();
    }
}

fn declared(home: &str) -> Event {
    again(home, 1)
}

fn again(home: &str, epoch: u32) -> Event {
    Change::Declared { category: "account".into(), home: name(home), epoch }.event()
}

fn released(stream: Option<&str>, to: &str, epoch: u32) -> Event {
    let category = "account".into();
    let stream = stream.map(str::to_owned);
    Change::Released { from: None, category, stream, to: name(to), epoch }.event()
}

fn ended(epoch: u32) -> Event {
    Change::Ended { category: "account".into(), epoch }.event()
}

fn right(action: Action) -> Event {
    let operations = vec![Operation { field: "left".into(), key: None, action }];
    let payload = Operations { operations, observed: None }.to_json();
    Event { kind: rights::EVENT_TYPE.into(), ..event("stock-1", &payload) }
}

fn is_sequenced(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Sequenced { .. })
}

#[test]
fn a_declared_home_is_strict_once_everybody_is_known_to_know() {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    let first = eu.verdict(vec![event("account-1", "x")]);
    assert!(is_sequenced(&first), "without an expectation the home appends: {first:?}");
    let waits = |waits_for: &[&str]| {
        Verdict::Refused(Refusal::HomeUnconfirmed {
            category: "account".into(),
            waits_for: waits_for.iter().map(|region| name(region)).collect(),
        })
    };
    assert_eq!(eu.strict("account-2", Expected::NoStream), waits(&["asia", "us"]));
    assert!(eu.region.awaits_confirmation());
    eu.confirm(&["us"], 1);
    assert_eq!(eu.strict("account-2", Expected::NoStream), waits(&["asia"]));
    assert!(is_sequenced(&eu.strict("account-2", Expected::Any)));
    assert_eq!(
        eu.verdict(vec![released(None, "us", 2)]),
        waits(&["asia"]),
        "a home can only be handed over once all regions have confirmed it"
    );
    eu.confirm(&["asia"], 1);
    assert!(!eu.region.awaits_confirmation());
    assert!(is_sequenced(&eu.strict("account-3", Expected::NoStream)));
    assert!(is_sequenced(&eu.strict("cart-1", Expected::NoStream)), "others stay as they are");
}

#[test]
fn a_home_ends_and_an_expectation_is_the_regions_own_again() {
    let mut eu = Lone::new();
    let is_class = |verdict: Verdict, said: &str| match verdict {
        Verdict::Refused(Refusal::Class(why)) => assert!(why.to_string().contains(said), "{why}"),
        other => panic!("{other:?}"),
    };
    is_class(eu.verdict(vec![ended(1)]), "not homed");
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    eu.append(released(Some("account-1"), "us", 2));
    is_class(eu.verdict(vec![ended(3)]), "account-1 has a home of its own, us; move it back first");
    let back = Request { producer: None, events: vec![released(Some("account-1"), "eu", 3)] };
    let held = eu.region.frontier().clone();
    eu.import(Author::new(origin("us")).write(at(100), held, &[back]));
    eu.settle();
    is_class(
        eu.verdict(vec![ended(3)]),
        "account is at epoch 3 of its homes, so the next is 4, not 3",
    );

    // All of these are on their way at the same time.
    assert!(is_sequenced(&eu.verdict(vec![ended(4)])));
    assert!(is_sequenced(&eu.strict("account-1", Expected::NoStream)), "no other region is asked");
    is_class(eu.verdict(vec![ended(5)]), "not homed");
    is_class(
        eu.verdict(vec![declared("us")]),
        "account is at epoch 4 of its homes, so the next is 5, not 1",
    );
    assert!(is_sequenced(&eu.verdict(vec![again("us", 5)])));
    let us = Home { region: name("us"), epoch: 5 };
    for stream in ["account-1", "account-2"] {
        let there = Verdict::Refused(Refusal::NotHome { stream: stream.into(), home: us.clone() });
        assert_eq!(eu.verdict(vec![event(stream, "x")]), there);
    }
    eu.settle();
    assert!(!eu.region.awaits_confirmation(), "it is not the home");
}

#[test]
fn a_home_that_would_wait_for_a_region_that_is_not_heard_is_refused_with_its_name() {
    let mut eu = Lone::new();
    let refused = |eu: &mut Lone, event: Event| match eu.verdict(vec![event]) {
        Verdict::Refused(Refusal::Class(refused @ ClassRefused::Silent { .. })) => {
            refused.to_string()
        }
        other => panic!("{other:?}"),
    };
    eu.sequencer.set_silent(vec![name("us")]);
    let said = refused(&mut eu, declared("eu"));
    assert!(
        said.starts_with("account cannot get eu as its home now: it would wait for us"),
        "{said}"
    );
    eu.sequencer.set_silent(Vec::new());
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    eu.sequencer.set_silent(vec![name("us")]);
    let said = refused(&mut eu, released(Some("account-1"), "us", 2));
    assert!(said.starts_with("account-1 cannot get us as its home now"), "{said}");
    assert!(
        is_sequenced(&eu.verdict(vec![released(Some("account-1"), "asia", 2)])),
        "asia is heard"
    );
}

#[test]
fn a_home_that_some_region_never_confirms_can_be_taken_back() {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm(&["us"], 1);
    eu.sequencer.set_silent(vec![name("asia")]);
    eu.append(ended(2));
    assert!(
        is_sequenced(&eu.strict("account-1", Expected::NoStream)),
        "it is this region's own again"
    );
}

#[test]
fn a_home_that_is_declared_after_an_end_waits_for_all_again() {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    eu.append(ended(2));
    eu.append(again("eu", 3));
    assert!(eu.region.awaits_confirmation());
    let strict = eu.strict("account-1", Expected::NoStream);
    assert!(matches!(strict, Verdict::Refused(Refusal::HomeUnconfirmed { .. })), "{strict:?}");
    eu.confirm(&["us", "asia"], 3);
    assert!(is_sequenced(&eu.strict("account-1", Expected::NoStream)));
}

#[test]
fn what_is_released_is_appended_to_no_more_also_while_the_release_is_on_its_way() {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    assert!(is_sequenced(&eu.verdict(vec![released(Some("account-1"), "us", 2)])));
    let us = Home { region: name("us"), epoch: 2 };
    let not_home = |stream: &str| {
        Verdict::Refused(Refusal::NotHome { stream: stream.into(), home: us.clone() })
    };
    assert_eq!(eu.verdict(vec![event("account-1", "x")]), not_home("account-1"));
    assert_eq!(eu.strict("account-1", Expected::NoStream), not_home("account-1"));
    assert!(is_sequenced(&eu.verdict(vec![event("account-2", "x")])));
    assert_eq!(eu.verdict(vec![released(Some("account-1"), "asia", 3)]), not_home("account-1"));
    assert!(is_sequenced(&eu.verdict(vec![released(None, "us", 2)])));
    assert_eq!(eu.verdict(vec![event("account-2", "x")]), not_home("account-2"));
    assert!(is_sequenced(&eu.verdict(vec![event("cart-1", "x")])));
}

#[test]
fn a_new_home_appends_once_it_holds_the_release() {
    let mut eu = Lone::new();
    let mut us = Author::new(origin("us"));
    let to_us = Request { producer: None, events: vec![declared("us")] };
    let bundle = us.write(at(1), Context::new(), &[to_us]);
    eu.import(bundle);
    let home = Home { region: name("us"), epoch: 1 };
    let not_home = Verdict::Refused(Refusal::NotHome { stream: "account-1".into(), home });
    assert_eq!(eu.strict("account-1", Expected::NoStream), not_home, "the import is on its way");
    eu.settle();
    assert_eq!(eu.verdict(vec![event("account-1", "x")]), not_home);
    let to_eu = Request { producer: None, events: vec![released(None, "eu", 2)] };
    let bundle = us.write(at(2), Context::new(), &[to_eu]);
    eu.import(bundle);
    assert!(is_sequenced(&eu.strict("account-1", Expected::NoStream)), "after it in the log");
    eu.settle();
    assert!(
        is_sequenced(&eu.strict("account-2", Expected::NoStream)),
        "no region has to confirm it again"
    );
}

#[test]
fn streams_of_different_homes_are_not_appended_to_at_once() {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    eu.append(released(Some("account-2"), "us", 2));
    eu.append(released(Some("account-3"), "asia", 2));
    let pair = |first: (&str, &str), second: (&str, &str)| {
        Verdict::Refused(Refusal::HomesDiffer {
            first: (first.0.into(), name(first.1)),
            second: (second.0.into(), name(second.1)),
        })
    };
    let both =
        |eu: &mut Lone, one: &str, two: &str| eu.verdict(vec![event(one, "x"), event(two, "x")]);
    let found = both(&mut eu, "account-1", "account-2");
    assert_eq!(found, pair(("account-1", "eu"), ("account-2", "us")));
    let found = both(&mut eu, "account-2", "account-3");
    assert_eq!(found, pair(("account-2", "us"), ("account-3", "asia")));
    assert!(is_sequenced(&both(&mut eu, "account-1", "cart-1")), "any region writes the other");
    assert!(matches!(
        both(&mut eu, "cart-1", "account-2"),
        Verdict::Refused(Refusal::NotHome { .. })
    ));
    let looks = Expectation { stream: "account-2".into(), expected: Expected::Exists };
    let verdict = eu.ask(Submission {
        request: request(&["account-1"]),
        expectations: vec![looks],
        condition: None,
        first_sent: None,
        regional_checks: false,
        searched_to: None,
        earlier_holders: Default::default(),
    });
    assert_eq!(verdict, pair(("account-1", "eu"), ("account-2", "us")));
}

#[test]
fn a_change_of_class_that_makes_no_sense_is_refused_with_its_reason() {
    let mut eu = Lone::new();
    let refused = |eu: &mut Lone, events: Vec<Event>| match eu.verdict(events) {
        Verdict::Refused(Refusal::Class(refused)) => refused.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(refused(&mut eu, vec![declared("mars")]).contains("asia, eu, us"));
    assert!(refused(&mut eu, vec![released(None, "us", 2)]).contains("no home to move"));
    assert!(refused(&mut eu, vec![declared("eu"), event("a", "x")]).contains("only event"));
    assert!(refused(&mut eu, vec![event("$class-account", "{}")]).contains("Happened"));
    assert!(is_sequenced(&eu.verdict(vec![declared("eu")])));
    let again = refused(&mut eu, vec![declared("us")]);
    assert!(again.contains("homed already, in eu"), "even while it is on its way: {again}");
    eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    let epoch = refused(&mut eu, vec![released(None, "us", 7)]);
    assert!(epoch.contains("epoch 1 of its homes, so the next is 2, not 7"), "{epoch}");
}

#[test]
fn nobody_spends_more_than_the_rights_of_the_region() {
    let mut eu = Lone::new();
    let counter = Counter { stream: "stock-1".into(), field: "left".into() };
    let short = |wanted, held| {
        Verdict::Refused(Refusal::RightsShort {
            counter: counter.clone(),
            wanted,
            held,
            asked: Vec::new(),
        })
    };
    assert_eq!(eu.verdict(vec![right(Action::Spend(1))]), short(1, 0));
    assert!(is_sequenced(&eu.verdict(vec![right(Action::Earn(5))])));
    assert!(is_sequenced(&eu.verdict(vec![right(Action::Spend(3))])), "earned on its way");
    assert_eq!(eu.verdict(vec![right(Action::Spend(3))]), short(3, 2));
    let both = vec![right(Action::Spend(1)), right(Action::Spend(2))];
    assert_eq!(eu.verdict(both), short(2, 1), "one after the other");
    let pass = |amount, to| right(Action::Pass { amount, to: name(to) });
    assert_eq!(eu.verdict(vec![pass(3, "us")]), short(3, 2));
    assert!(is_sequenced(&eu.verdict(vec![pass(9, "eu")])), "passing to itself needs no rights");
    let nowhere = eu.verdict(vec![pass(1, "mars")]);
    assert!(
        matches!(&nowhere, Verdict::Refused(Refusal::Class(ClassRefused::NoMember { .. }))),
        "{nowhere:?}"
    );
    assert!(is_sequenced(&eu.verdict(vec![pass(2, "us")])));
    assert_eq!(eu.verdict(vec![right(Action::Spend(1))]), short(1, 0));
    let bad = Event { kind: rights::EVENT_TYPE.into(), ..event("stock-1", "{}") };
    assert!(matches!(eu.verdict(vec![bad]), Verdict::Refused(Refusal::BadRights(_))));
}

#[test]
fn what_another_region_passes_on_is_held_with_its_event() {
    let mut eu = Lone::new();
    let mut us = Author::new(origin("us"));
    let events = [Action::Earn(9), Action::Pass { amount: 4, to: name("eu") }, Action::Spend(1)];
    let events = events.into_iter().map(right).collect();
    let bundle = us.write(at(1), Context::new(), &[Request { producer: None, events }]);
    eu.import(bundle);
    assert!(is_sequenced(&eu.verdict(vec![right(Action::Spend(3))])), "passed on, on its way");
    eu.settle();
    let counter = Counter { stream: "stock-1".into(), field: "left".into() };
    assert_eq!(eu.region.rights().of(&name("eu"), &counter), 1);
    let restored = Region::decode_checkpoint(eu.region.encode_checkpoint());
    assert_eq!(restored.as_ref().map(Region::rights), Ok(eu.region.rights()));
}

#[test]
fn versions_of_declarations_go_up_by_one_so_that_there_is_always_a_next() {
    let policy = |category: &str, version: u32| {
        let policy = crate::conflict::Policy::KeepAll;
        let declaration =
            crate::conflict::Declaration { category: category.into(), version, policy };
        let payload = declaration.to_json().to_string().into();
        let stream = crate::conflict::Declaration::stream_of(category);
        let kind = "ConflictPolicyDeclared";
        Event { kind: kind.into(), payload, ..event(&stream, "") }
    };
    let mut eu = Lone::new();
    let highest = eu.verdict(vec![policy("cart", u32::MAX)]);
    assert!(
        matches!(highest, Verdict::Refused(Refusal::VersionLeaps { version: u32::MAX, .. })),
        "{highest:?}"
    );
    // A file that has changed before can start with its own version.
    eu.append(policy("cart", 7));
    let leap = |version, next| {
        Verdict::Refused(Refusal::VersionLeaps { stream: "$conflicts-cart".into(), version, next })
    };
    assert_eq!(eu.verdict(vec![policy("cart", 9)]), leap(9, 8));
    assert_eq!(eu.verdict(vec![policy("cart", 8), policy("cart", 10)]), leap(10, 9));
    assert!(is_sequenced(&eu.verdict(vec![policy("cart", 8), policy("cart", 9)])));
    eu.settle();
    // Meanwhile, another region declared the next versions. One region had skipped versions before
    // this rule existed.
    let mut us = Author::new(origin("us"));
    let declared = |version| Request { producer: None, events: vec![policy("cart", version)] };
    eu.import(us.write(at(400), Context::new(), &[declared(9), declared(10)]));
    eu.settle();
    assert_eq!(eu.verdict(vec![policy("cart", 12)]), leap(12, 11));
    eu.import(us.write(at(401), Context::new(), &[declared(u32::MAX)]));
    eu.settle();
    eu.append(policy("cart", u32::MAX));
    let restored = Region::decode_checkpoint(eu.region.encode_checkpoint()).unwrap();
    assert!(restored == eu.region);
}

#[test]
fn each_prepare_gets_one_decision_in_its_own_region() {
    use crate::prepared::{ABORTED, COMMITTED, PREPARED};

    let mut lone = Lone::new();
    for (stream, kind, revision, wanted) in [
        ("$prepared-a/us", PREPARED, None, "NotHome"),
        ("$prepared-a", PREPARED, None, "Invalid"),
        ("$prepared-a/eu", PREPARED, None, "Sequenced"),
        ("$prepared-a/eu", PREPARED, None, "NotNow"),
        ("$prepared-a/eu", COMMITTED, None, "Invalid"),
        ("$prepared-a/eu", COMMITTED, Some(0), "Sequenced"),
        ("$prepared-a/eu", ABORTED, Some(1), "Invalid"),
        ("$prepared-a/eu", PREPARED, None, "Sequenced"),
        ("$prepared-a/eu", ABORTED, Some(0), "WrongRevision"),
    ] {
        let expected = revision.map_or(Expected::Any, Expected::Revision);
        let expectations = vec![Expectation { stream: stream.into(), expected }];
        let verdict = lone.ask(Submission {
            expectations,
            ..Event::bare(stream.into(), kind, Default::default()).into()
        });
        assert!(
            format!("{verdict:?}").trim_start_matches("Refused(").starts_with(wanted),
            "{kind} {revision:?}: {verdict:?}"
        );
    }
}

#[test]
fn a_pattern_gives_a_home_to_the_categories_without_one() {
    let declare = |category: &str, home| {
        Change::Declared { category: category.into(), home: name(home), epoch: 1 }.event()
    };
    let mut eu = Lone::new();
    eu.append(declare("account", "eu"));
    eu.append(declare("*", "eu"));
    eu.append(declare("sho*", "us"));
    let home =
        |region: &Region, stream| region.homes().of(stream).map(|home| home.region.to_string());
    let restarted = Region::decode_checkpoint(eu.region.encode_checkpoint()).unwrap();
    for (stream, expected) in
        [("1f0c-77", Some("eu")), ("shop-1", Some("us")), ("sh-op", Some("eu")), ("$group-a", None)]
    {
        assert_eq!(home(&restarted, stream).as_deref(), expected, "{stream}");
    }
    let narrower = eu.verdict(vec![declare("shop", "eu")]);
    assert!(
        matches!(narrower, Verdict::Refused(Refusal::NotHome { .. })),
        "us must stop first: {narrower:?}"
    );

    let is_unconfirmed =
        |verdict| matches!(verdict, Verdict::Refused(Refusal::HomeUnconfirmed { .. }));
    assert!(is_unconfirmed(eu.strict("cart-1", Expected::NoStream)));
    eu.confirm(&["us", "asia"], 3);
    eu.sequencer.set_silent(vec![name("asia")]);
    assert!(matches!(
        eu.verdict(vec![ended(2)]),
        Verdict::Refused(Refusal::Class(ClassRefused::Silent { .. }))
    ));
    eu.sequencer.set_silent(Vec::new());
    eu.append(ended(2));
    assert!(
        is_unconfirmed(eu.strict("account-1", Expected::NoStream)),
        "a rival home may still append"
    );
    assert!(eu.region.awaits_confirmation());
    assert!(is_sequenced(&eu.strict("cart-1", Expected::NoStream)));
    eu.confirm(&["us", "asia"], 4);
    assert!(is_sequenced(&eu.strict("account-1", Expected::NoStream)));
    assert!(!eu.region.awaits_confirmation());
}

use super::*;
use crate::event::SaltSeed;
use crate::refusal::{TimerState, WrongRevision};
use crate::timer::{self, AT_KEY, FIRED};

fn asked(id: &str, action: (&str, &str)) -> Event {
    let metadata = [("$timer", id), ("$type", "Expired"), action];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    Event { metadata, ..Event::bare("account-1".into(), "", "".into()) }
        .into_timer_record()
        .unwrap()
}

fn schedule(id: &str) -> Event {
    asked(id, ("$after", "0"))
}

fn cancel(id: &str) -> Event {
    asked(id, ("$cancel", ""))
}

fn fire(id: &str, due_ms: u64) -> Vec<Event> {
    let record = schedule(id);
    vec![
        record.scheduled().unwrap(),
        timer::ending(&record.stream, FIRED, (AT_KEY, due_ms.to_string())),
    ]
}

fn at_home() -> Lone {
    let mut eu = Lone::new();
    eu.append(declared("eu"));
    eu.confirm(&["us", "asia"], 1);
    eu
}

impl Lone {
    #[track_caller]
    pub(super) fn refusal(&mut self, events: Vec<Event>) -> Refusal {
        match self.verdict(events) {
            Verdict::Refused(refusal) => refusal,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the revision of the timer that the events are refused for.
    #[track_caller]
    fn timer_revision(&mut self, events: Vec<Event>) -> Option<u64> {
        match self.refusal(events) {
            Refusal::WrongRevision { found, .. } => match &found[..] {
                [WrongRevision { expectation, actual }]
                    if timer::parts(&expectation.stream).is_some() =>
                {
                    *actual
                }
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_timer_ends_once_also_while_its_ending_is_on_its_way() {
    let mut eu = at_home();
    assert_eq!(eu.timer_revision(vec![cancel("a")]), None);
    assert!(is_sequenced(&eu.verdict(vec![schedule("a"), schedule("b")])));
    assert_eq!(eu.timer_revision(vec![schedule("a")]), Some(0));
    assert!(eu.refusal(vec![cancel("a"), cancel("a")]).to_string().contains("twice"));
    assert!(eu.refusal(fire("a", NOW + 1)).retryable(), "it is not due");
    assert!(is_sequenced(&eu.verdict(fire("a", NOW))));
    assert!(is_sequenced(&eu.verdict(vec![cancel("b")])));
    for _ in 0..2 {
        assert_eq!(eu.timer_revision(vec![event("account-1", "sold"), cancel("a")]), Some(1));
        assert_eq!(eu.timer_revision(fire("b", NOW)), Some(1));
        assert_eq!(eu.timer_revision(vec![schedule("b")]), Some(1));
        eu.settle();
    }
}

#[test]
fn a_timer_needs_a_confirmed_home_and_an_open_stream() {
    let mut eu = Lone::new();
    assert!(eu.refusal(vec![schedule("a")]).to_string().contains("homes declare account eu"));
    assert_eq!(eu.refusal(vec![cancel("a")]).timer_state(), Some(TimerState::Unknown));
    eu.append(declared("eu"));
    assert!(matches!(eu.refusal(vec![schedule("a")]), Refusal::HomeUnconfirmed { .. }));
    eu.confirm(&["us", "asia"], 1);
    eu.append(Event::bare("account-1".into(), TOMBSTONED, "".into()));
    assert!(matches!(eu.refusal(vec![schedule("a")]), Refusal::Tombstoned { .. }));
}

#[test]
fn a_timer_moves_with_its_stream() {
    let mut eu = at_home();
    eu.append(schedule("a"));
    assert!(eu.region.fires_timers_of("account-1"));
    assert!(is_sequenced(&eu.verdict(vec![released(Some("account-1"), "us", 2)])));
    for events in [fire("a", NOW), vec![cancel("a")], vec![schedule("b")]] {
        assert!(
            matches!(eu.refusal(events), Refusal::NotHome { home, .. } if home.region == name("us"))
        );
    }
    eu.settle();
    assert!(!eu.region.fires_timers_of("account-1") && eu.region.fires_timers_of("account-2"));
}

#[test]
fn the_last_home_keeps_the_timers_once_all_regions_know_of_its_end() {
    let mut eu = at_home();
    eu.append(schedule("a"));
    eu.append(ended(2));
    assert!(eu.region.fires_timers_of("account-1"));
    assert!(matches!(eu.refusal(fire("a", NOW)), Refusal::HomeUnconfirmed { .. }));
    eu.confirm(&["us", "asia"], 3);
    assert!(eu.refusal(vec![schedule("b")]).to_string().contains("has no home"));
    assert!(is_sequenced(&eu.verdict(fire("a", NOW))));

    let mut eu = Lone::new();
    let changes =
        [declared("us"), ended(2)].map(|one| Request { producer: None, events: vec![one] });
    eu.import(Author::new(origin("us")).write(at(0), Context::new(), &changes));
    eu.settle();
    assert!(!eu.region.fires_timers_of("account-1"));
    assert!(
        matches!(eu.refusal(vec![cancel("a")]), Refusal::NotHome { home, .. } if home.region == name("us"))
    );
}

#[test]
fn a_scheduled_payload_is_resident_like_its_event() {
    let mut eu = at_home();
    eu.sequencer.set_salt_seed(SaltSeed([7; 32]));
    eu.append(Rule { category: "account".into(), holders: "eu".parse().ok() }.event());
    assert!(is_sequenced(&eu.verdict(vec![schedule("a")])));
    let bundle = &eu.on_their_way[0].command.bundles()[0].bundle;
    assert_eq!(bundle.look()[0].events[0].holders(), "eu".parse().ok());
}

#[test]
fn a_cancellation_of_any_timer_ends_those_that_wait_and_its_copy_ends_none() {
    let any = |id| asked(timer::ANY, ("$cancel", id));
    let ended = |eu: &mut Lone, events| {
        assert!(is_sequenced(&eu.verdict(events)));
        let bundle = &eu.on_their_way.iter().last().unwrap().command.bundles()[0].bundle;
        let requests = bundle.look();
        let events = requests.iter().flat_map(|request| &request.events);
        assert!(events.clone().all(|event| event.metadata().all(|(key, _)| key != "$cancel")));
        let ids = events.filter(|event| event.kind == timer::CANCELLED);
        let ids = ids.map(|event| timer::parts(event.stream).unwrap().1);
        Vec::from_iter(ids.filter(|id| *id != timer::ANY)).join(" ")
    };
    assert_eq!(ended(&mut Lone::new(), vec![any("*")]), "", "the stream has no home");
    let eu = &mut at_home();
    ["a", "b", "c", "d"].into_iter().for_each(|id| eu.append(schedule(id)));
    assert_eq!(ended(eu, vec![any("a"), any("a"), any("unknown")]), "a");
    assert_eq!(ended(eu, vec![any("a"), schedule("e")]), "");
    let copy = Event { metadata: Default::default(), ..any("*") };
    assert_eq!(ended(eu, vec![copy]), "");
    assert_eq!(ended(eu, vec![cancel("b"), schedule("f"), any("*")]), "c d e b");
    assert_eq!(eu.timer_revision(fire("e", NOW)), Some(1));
    assert_eq!(ended(eu, vec![any("*")]), "f");
    let many = (0..=timer::CANCELLED_MAX).map(|nth| schedule(&nth.to_string())).collect();
    assert_eq!(ended(eu, many), "");
    assert!(eu.refusal(vec![any("*")]).to_string().contains("more than 1000 timers"));
}

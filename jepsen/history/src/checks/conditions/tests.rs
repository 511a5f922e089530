use anabranch_core::codec::SliceReader;
use anabranch_core::context::LastStamp;
use anabranch_core::query::{Item, tag_key};
use anabranch_core::retention::TOMBSTONED;
use anabranch_core::{
    Cursor, Event, Incarnation, Origin, ReadOrder, RegionName, Request, RequestRef, Seq, ShardId,
    Stamp,
};
use bytes::Bytes;

use super::*;
use crate::evidence::{ListedConflict, ListedRun};

/// A history in which `eu` and `us` each take the one seat at the same time, and a third claim is refused.
struct Race {
    log: Vec<Stored>,
    decisions: Decisions,
    breaches: Vec<(Dot, Dot)>,
}

fn dot(region: &str, seq: u64) -> Dot {
    let region = RegionName::new(region).unwrap();
    Dot { origin: Origin { region, incarnation: Incarnation(1), shard: ShardId(0) }, seq: Seq(seq) }
}

fn query(tag: &str) -> Query {
    Query { items: vec![Item { types: vec![], tags: vec![tag.to_owned()] }] }
}

impl Race {
    fn new() -> Self {
        let [eu, us] = [dot("eu", 1), dot("us", 1)];
        let breaches = vec![(eu.clone(), us.clone()), (us.clone(), eu.clone())];
        let mut race = Self { log: vec![], decisions: Decisions::default(), breaches };
        race.claim(Outcome::Acknowledged(eu.clone()));
        race.claim(Outcome::Acknowledged(us.clone()));
        race.log[1].held = Context::new();
        race.claim(Outcome::Failed(eu.clone()));
        let events = vec![eu, us];
        let reading = Reading { query: query("a"), to: race.held(), events, ..Reading::default() };
        race.decisions.readings.push(reading);
        race
    }

    fn held(&self) -> Context {
        let mut held = Context::new();
        self.log.iter().for_each(|one| held.advance(&one.dot.origin, one.dot.seq));
        held
    }

    fn store(&mut self, dot: Dot, kind: &str, payload: String) {
        let mut event = Event::bare("seat-1".into(), kind, payload.into());
        event.metadata.extend((kind != TOMBSTONED).then(|| (tag_key("a"), String::new())));
        let mut bytes = Vec::new();
        Request { producer: None, events: vec![event] }.encode(&mut bytes);
        let bytes = Bytes::from(bytes);
        let request = RequestRef::decode(&mut SliceReader::new(&bytes), dot.seq).unwrap();
        let event = request.events[0].view(&bytes);
        let held = self.held();
        let stamp = Stamp::ZERO;
        self.log.push(Stored { dot, stamp, held, event, is_deleted: false, is_closed: false });
    }

    fn claim(&mut self, outcome: Outcome) {
        if let Outcome::Acknowledged(dot) = &outcome {
            self.store(dot.clone(), "Taken", label(self.decisions.attempts.len(), 0));
        }
        let tags = ["a".to_owned()].into();
        self.decisions.attempts.push(Attempt {
            region: "eu".into(),
            known: self.held(),
            events: vec![Tagged { stream: "seat-1".into(), kind: "Taken".into(), tags }],
            condition: Some(Condition { query: query("a"), ..Condition::default() }),
            outcome,
            retry_failed: None,
        });
    }

    fn claim_after_deletion(&mut self, outcome: Outcome) {
        self.store(dot("eu", 2), TOMBSTONED, String::new());
        self.claim(outcome);
    }

    fn condition(&mut self, attempt: usize) -> &mut Condition {
        self.decisions.attempts[attempt].condition.as_mut().unwrap()
    }
}

fn violations(change: impl FnOnce(&mut Race)) -> String {
    let mut race = Race::new();
    change(&mut race);
    let run = |first: Dot| ListedRun { last: first.seq.0, first, events: 1 };
    let breach = |(append, by)| ListedConflict {
        id: String::new(),
        position: 1,
        stream: "seat-1".into(),
        events: run(append),
        against: vec![run(by)],
    };
    let listed = vec![Listed {
        node: "eu-1".into(),
        region: "eu".into(),
        order: Order::Regional,
        conflicts: vec![],
        breaches: race.breaches.into_iter().map(breach).collect(),
    }];
    check(&Evidence { listed, ..Evidence::default() }, &race.log, &race.decisions).words.concat()
}

#[track_caller]
fn finds(words: &str, change: impl FnOnce(&mut Race)) {
    let found = violations(change);
    assert!(found.contains(words), "{found}");
}

#[test]
fn a_listed_breach_and_a_claim_after_a_deletion_are_allowed() {
    assert_eq!(violations(|_| {}), "");
    assert_eq!(
        violations(|race| race.claim_after_deletion(Outcome::Acknowledged(dot("eu", 3)))),
        ""
    );
}

#[test]
fn a_deletion_must_fail_a_writer_who_has_read_its_stream_and_no_writer_without_a_cursor() {
    let after_reading = |outcome| {
        violations(|race| {
            let read = race.held();
            race.claim_after_deletion(outcome);
            race.condition(3).after = read;
        })
    };
    assert_eq!(after_reading(Outcome::Failed(dot("eu", 2))), "");
    assert!(after_reading(Outcome::Acknowledged(dot("eu", 3))).contains("has read"));
    finds("not a cause", |race| race.claim_after_deletion(Outcome::Failed(dot("eu", 2))));
}

#[test]
fn a_deletion_may_fail_a_cursor_that_depends_on_events_and_has_passed_none() {
    let found = violations(|race| {
        let given = race.held();
        race.claim_after_deletion(Outcome::Failed(dot("eu", 2)));
        let condition = race.condition(3);
        condition.within = Within::Stream("seat-1".into());
        condition.after =
            Cursor::start(ReadOrder::Regional).with_given(given.clone(), given).context;
    });
    assert_eq!(found, "");
}

#[test]
fn a_cursor_has_not_passed_an_event_that_took_a_passed_number_after_a_rollback() {
    let with_cursor = |event_stamp, is_held: bool| {
        violations(|race| {
            race.log[0].stamp = Stamp(event_stamp);
            let Dot { origin, seq } = dot("eu", 1);
            let context = Context::from_iter([(origin.clone(), seq)]);
            if is_held {
                race.log[1].held = context.clone();
                race.breaches.clear();
            }
            let cursor = Cursor { order: ReadOrder::Regional, context };
            let cursor = cursor.with_given(Context::new(), Context::new());
            let last = LastStamp { origin, seq, stamp: Stamp(5), term_starts: Vec::new() };
            race.condition(1).after = cursor.with_stamps([last]).context;
        })
    };
    assert!(with_cursor(5, false).contains("before its cursor"));
    assert_eq!([with_cursor(5, true), with_cursor(6, false)], ["", ""]);
    assert!(with_cursor(6, true).contains("was written after"));
}

#[test]
fn wrong_decisions_are_found() {
    finds("was written after", |race| race.claim(Outcome::Acknowledged(dot("eu", 2))));
    finds("is strict", |race| race.condition(0).strict = true);
    finds("before its cursor", |race| race.condition(0).after = race.held());
    finds("not a cause", |race| race.condition(2).after = race.held());
    finds("not a cause", |race| race.condition(2).query = query("b"));
    finds("not a cause", |race| race.claim(Outcome::Failed(dot("eu", 9))));
    finds("not a cause", |race| race.claim_after_deletion(Outcome::Failed(dot("eu", 1))));
    finds("its retry", |race| race.decisions.attempts[0].retry_failed = Some(dot("eu", 1)));
    finds("the log has", |race| race.decisions.attempts[0].outcome = Outcome::Failed(dot("eu", 1)));
}

#[test]
fn wrong_lists_and_reads_are_found() {
    finds("lacks that", |race| race.breaches.truncate(1));
    finds("twice", |race| race.breaches.extend_from_within(..1));
    finds("does not breach", |race| race.condition(0).within = Within::Stream("other".into()));
    finds("missed", |race| race.decisions.readings[0].events.truncate(1));
    finds("again", |race| race.decisions.readings[0].events.extend_from_within(..1));
    finds("no match", |race| race.decisions.readings[0].query = query("b"));
}

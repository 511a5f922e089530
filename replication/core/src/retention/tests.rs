use std::time::Duration;

use super::*;
use crate::recorded::{bytes_of_hex, recorded};
use crate::sample::{Author, NOW, accept, at, born, cut, event, local, origin, tag};
use crate::sequencer::{Sequencer, Submission, Verdict};
use crate::{Command, Event, EventId, Refusal, Region, Request};

fn of_type(stream: &str, kind: &str) -> Event {
    Event { kind: kind.into(), ..event(stream, "") }
}

fn rule(category: &str, most: Option<u64>) -> Event {
    Record::Rule(Scope::Category(category.into()), Rule::new(most, None).unwrap().into()).event()
}

fn truncation(not_before: Stamp, seqs: &[(&str, u64)]) -> Event {
    Record::Deleted { not_before, cuts: vec![(Scope::Stream("cart-1".into()), cut(seqs))] }.event()
}

/// Returns the state after these events. Each is the first of its region, which holds 5 events of asia.
fn after(events: &[(&str, u64, Event)]) -> Retention {
    let mut retention = Retention::default();
    for (region, ms, event) in events {
        let request = Submission::from(event.clone()).request;
        let bundle = Author::new(origin(region)).write(at(*ms), cut(&[("asia", 5)]), &[request]);
        retention.take(&bundle, &bundle.look()[0].events[0], &Context::new());
    }
    retention
}

/// Sequences appends in one command, and applies it. Returns the refusals.
fn append(region: &mut Region, appends: Vec<Vec<Event>>) -> Vec<Refusal> {
    let submission = |events| Submission::from(Request { producer: None, events });
    let mut sequencer = Sequencer::new(region, Duration::from_secs(1)).unwrap();
    let (written, verdicts) =
        sequencer.sequence(NOW, region, appends.into_iter().map(submission).collect()).unwrap();
    written.iter().for_each(|written| accept(region, &written.command));
    verdicts
        .into_iter()
        .filter_map(|verdict| if let Verdict::Refused(why) = verdict { Some(why) } else { None })
        .collect()
}

#[test]
fn a_record_deletes_only_what_its_region_held_and_never_before_its_time() {
    let deleted = |event| after(&[("eu", 10, event)]).deleted().of_stream("cart-1");
    assert_eq!(deleted(truncation(at(10), &[("asia", 9), ("us", 2)])), cut(&[("asia", 5)]));
    assert_eq!(deleted(truncation(at(11), &[("asia", 3)])), cut(&[]));
}

#[test]
fn rules_that_two_regions_set_at_once_end_equal() {
    let earlier = ("us", 1, rule("cart", Some(1)));
    for most in [Some(7), None] {
        let later = ("eu", 2, rule("cart", most));
        for order in [[earlier.clone(), later.clone()], [later, earlier.clone()]] {
            assert_eq!(
                after(&order).rules().find_map(|(_, policy)| policy.rule.max_events).map(u64::from),
                most
            );
        }
    }
}

#[test]
fn a_tombstone_closes_its_stream_in_its_own_append_on_its_way_and_afterwards() {
    let mut region = born("eu");
    let tombstone = || of_type("cart-1", TOMBSTONED);
    let late = || event("cart-1", "late");
    for appends in [
        vec![vec![tombstone(), late()]],
        vec![vec![tombstone()], vec![late()]],
        vec![vec![late()], vec![tombstone()]],
    ] {
        assert_eq!(append(&mut region, appends), [Refusal::Tombstoned { stream: "cart-1".into() }]);
    }
    assert_eq!(region.position(), 2);
}

#[test]
fn bad_requests_are_refused_with_their_reason() {
    let mut region = born("eu");
    let definition = |category| of_type(&format!("$definition-{category}"), "DefinitionDeclared");
    assert_eq!(append(&mut region, vec![vec![definition("cart"), rule("log", Some(1))]]), []);
    let written = |payload| Event { kind: RULE_SET.into(), ..event("$retention-log", payload) };
    for (bad, reason) in [
        (written(r#"{"max_events":0}"#), "max_events: is 0"),
        (written(r#"{"max_age":5}"#), "max_age is unknown"),
        (written(r#"{"stream":"cart-1"}"#), "streams of category log"),
        (rule("log-1", Some(1)), "not a category"),
        (rule("$class", Some(1)), "belong to the store"),
        (of_type("$definition-cart", DELETED), "belong to the store"),
        (rule("cart", Some(1)), "cart has aggregates"),
        (truncation(Stamp::ZERO, &[]), "cart has aggregates"),
        (definition("log"), "clear the policy first"),
    ] {
        let refusals = append(&mut region, vec![vec![bad]]);
        assert!(refusals[0].to_string().contains(reason), "{refusals:?} lacks {reason}");
    }
}

fn compacted_by_second_release() -> Command {
    Command::decode(bytes_of_hex(include_str!("../../recorded/command-compacted.hex"))).unwrap()
}

#[test]
fn a_stub_with_an_id_is_purged_only_if_it_tells_that_its_event_was_not_postdated() {
    let old = compacted_by_second_release();
    let mut region = born("eu");
    accept(&mut region, &old);
    let garbage = crate::purge::Garbage::of(&region);
    let is_garbage = |command: &Command| {
        let mut placed = command.bundles()[0].clone();
        // The first stub of a stream stays for another reason.
        placed.revisions = vec![1; 5];
        garbage.has(&placed, &placed.bundle.look()[0].events[0])
    };
    assert!(!is_garbage(&old));
    for (time, is_purged) in [("7", true), ("4000000000000", false)] {
        let metadata = [("$time".into(), time.into())].into();
        let dated = Event { id: Some(EventId([9; 16])), metadata, ..event("cart-1", "secret") };
        let request = Submission::from(dated).request;
        let mut new = local(0, Author::new(origin("eu")).write(at(1), cut(&[]), &[request]), &[0]);
        assert!(new.compact(&garbage, &|| ()) > 0);
        assert_eq!(is_garbage(&new), is_purged);
    }
}

#[test]
fn a_compacted_command_gives_the_same_state_and_its_bytes_are_recorded() {
    let secret = Event {
        id: Some(EventId([9; 16])),
        metadata: [("secret".into(), "x".into())].into(),
        ..event("cart-1", "secret")
    };
    let events = vec![
        secret,
        event("cart-2", "stays"),
        of_type("cart-1", TOMBSTONED),
        truncation(at(0), &[("eu", 3)]),
        rule("cart", Some(2)),
    ];
    let bundle = Author::new(origin("eu")).write(
        at(1),
        cut(&[]),
        &[Request { producer: Some(tag(1, 1)), events }],
    );
    let mut command = local(0, bundle, &[0, 0, 1, 0, 1]);
    let mut whole = born("eu");
    accept(&mut whole, &command);
    let garbage = crate::purge::Garbage::of(&whole);
    assert!(command.compact(&garbage, &|| ()) > 0);
    assert_eq!(command.compact(&garbage, &|| ()), 0);
    let bytes = recorded("command-compacted-dated", &command.encode());
    assert!(!String::from_utf8_lossy(&bytes).contains("secret"));
    let mut compacted = born("eu");
    accept(&mut compacted, &Command::decode(bytes).unwrap());
    assert!(compacted == whole);
    crate::recorded::check_checkpoints("-retention", &compacted);
    let mut old = born("eu");
    accept(&mut old, &compacted_by_second_release());
    assert!(old == whole);

    let sent = command.bundles()[0].bundle.encoded();
    assert_eq!(Bundle::decode(sent.clone()).unwrap().events()[1].payload, "stays");
    for at in 0..sent.len() {
        let mut flipped = sent.to_vec();
        flipped[at] ^= 1;
        assert!(Bundle::decode(flipped.into()).is_err(), "byte {at}");
    }
}

#[test]
fn the_cut_of_a_category_replaces_the_cuts_that_it_covers_in_any_order() {
    let stream = |name: &str, seq, is_closed| (Scope::Stream(name.into()), seq, is_closed);
    let mut steps = [
        stream("cart", 5, false),
        stream("cart-1", 5, false),
        stream("cart-2", 6, false),
        stream("cart-3", 1, true),
        stream("cart+-1", 1, false),
        stream("carts-1", 1, false),
        (Scope::Category("cart".into()), 5, false),
    ];
    let wanted = std::collections::BTreeSet::from_iter(steps[2..].iter().map(|one| one.0.clone()));
    for _ in 0..steps.len() {
        steps.rotate_left(1);
        let mut deleted = Deleted::default();
        for (scope, seq, is_closed) in &steps {
            deleted.widen(
                scope,
                &cut(&[("eu", *seq)]),
                if *is_closed { End::Tombstoned } else { End::Open },
            );
        }
        assert_eq!(wanted, deleted.beyond(&cut(&[])).map(|one| one.scope).collect());
        assert!(deleted.has("cart-1", &origin("eu"), Seq(5)) && deleted.is_tombstoned("cart-3"));
    }
}

#[test]
fn topics_and_their_compaction_are_recorded_and_merge_in_any_order() {
    let step = |first, last| {
        let mut step = Compacted::starting_at(first);
        step.remove(&origin("asia"), Seq(first), Seq(last));
        Record::Compacted { not_before: at(0), scope: Scope::Stream("cart-1".into()), step }.event()
    };
    recorded("records-compacted", &step(4, 9).payload);
    let mut events = [
        ("eu", 1, step(1, 2)),
        ("us", 2, step(4, 9)),
        ("sa", 3, truncation(at(0), &[("asia", 1)])),
    ];
    let mut retention = after(&events);
    events.reverse();
    assert_eq!(after(&events), retention);
    let is_gone = |seq: &u64| retention.deleted().has("cart-1", &origin("asia"), Seq(*seq));
    assert_eq!(Vec::from_iter((1..9).filter(is_gone)), [1, 2, 4, 5], "only what was held");

    let changed = Topic::default().with([("retention.ms".into(), "7".into())].into());
    for (ms, topic) in [(1, changed), (2, Topic { announced: 1, ..Topic::default() })] {
        let dot = Dot { origin: origin("eu"), seq: Seq(ms) };
        retention.take_topic("cart", at(ms), dot, &topic.payload());
    }
    assert_eq!(retention.topic("cart").settings.retention_ms, Some(7));
    let mut bytes = Vec::new();
    retention.encode(&mut bytes);
    let bytes = recorded("retention-topics", &bytes);
    assert_eq!(Retention::decode(&mut Reader::new(bytes)).unwrap(), retention);
}

#[test]
fn an_expiry_is_only_for_categories_and_comes_back_from_a_checkpoint() {
    let policy = RetentionPolicy::new(Rule::new(Some(3), None).unwrap(), Some(500)).unwrap();
    let read = |scope| {
        let event = Record::Rule(scope, policy).event();
        Record::read(&event.stream, &event.kind, &event.payload)
    };
    let carts = Scope::Category("cart".into());
    assert_eq!(read(carts.clone()), Ok(Record::Rule(carts.clone(), policy)));
    assert_eq!(read(Scope::Stream("cart-1".into())).unwrap_err().field, "max_idle_ms");

    let region = "eu".parse().unwrap();
    let origin = Origin { region, incarnation: crate::Incarnation(1), shard: crate::ShardId(0) };
    let mut retention = Retention::default();
    Arc::make_mut(&mut retention.rules)
        .merge(carts, (Stamp(7), Dot { origin, seq: Seq(1) }, policy));
    let mut bytes = Vec::new();
    retention.encode(&mut bytes);
    assert_eq!(Retention::decode(&mut Reader::new(bytes.into())).unwrap(), retention);
}

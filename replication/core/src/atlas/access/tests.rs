use super::*;
use crate::event::Event;
use crate::groups::Groups;
use crate::sample::origin;

fn rule(text: &str) -> Rule {
    let (verb, streams) = text.split_once(' ').unwrap_or((text, ""));
    Rule::parse(verb, streams).unwrap()
}

fn of_role(text: &str, removed: bool) -> Change {
    Change { holder: Holder::Role("clerks".into()), setting: Setting::Rule(rule(text)), removed }
}

/// Returns all texts of up to `letters` letters, from few enough letters that they often match.
fn texts(letters: usize) -> Vec<String> {
    let Some(fewer) = letters.checked_sub(1) else { return vec![String::new()] };
    texts(fewer)
        .iter()
        .flat_map(|rest| ['a', 'b', '-', '$'].map(|first| format!("{first}{rest}")))
        .chain([String::new()])
        .collect()
}

#[test]
fn sets_cover_and_meet_each_other_exactly_if_their_streams_say_so() {
    let streams = texts(4);
    let sets = texts(3).into_iter().flat_map(|text| {
        [Streams::Prefix, Streams::Category, Streams::Stream].map(|kind| kind(text.clone()))
    });
    let sets = sets
        .map(|set| (streams.iter().filter(|stream| set.has(stream)).collect::<BTreeSet<_>>(), set));
    let sets: Vec<_> = sets.filter(|(streams, _)| !streams.is_empty()).collect();
    for (of_one, one) in &sets {
        for (of_other, other) in &sets {
            assert_eq!(one.covers(other), of_one.is_superset(of_other), "{one:?} covers {other:?}");
            assert_eq!(one.meets(other), !of_one.is_disjoint(of_other), "{one:?} meets {other:?}");
        }
    }
}

#[test]
fn a_rule_allows_its_verb_on_its_streams_and_nothing_else() {
    for (has, wanted, is_allowed) in [
        ("read orders", "read orders-1", true),
        ("read orders-*", "read orders", true),
        ("read orders", "read orders2-1", false),
        ("read orders", "append orders-1", false),
        ("read orders-1", "read orders-10", false),
        ("read orders-eu*", "read orders", false),
        ("read *", "read $audit-eu", false),
        ("read $audit", "read $audit-eu", true),
        ("append orders-1", "read $schema-orders", true),
        ("append orders", "read $schema-wages", false),
        ("declare *", "declare $audit", false),
        ("operate", "read orders-1", false),
        ("administer", "operate", true),
    ] {
        let permissions = Permissions(vec![(String::new(), rule(has))]);
        assert_eq!(permissions.rule_for(&rule(wanted)).is_some(), is_allowed, "{has}: {wanted}");
        assert!(!permissions.allow(Verb::Read, STREAM), "{has}");
    }
}

#[test]
fn changes_give_the_same_settings_in_any_order_and_after_a_checkpoint() {
    let mut changes = [
        (1, "eu", of_role("read orders", false)),
        (3, "eu", of_role("read orders", true)),
        (4, "eu", of_role("append orders", true)),
        (4, "us", of_role("append orders", false)),
    ];
    for _ in 0..changes.len() {
        changes.rotate_left(1);
        let mut access = Access::default();
        for (stamp, region, change) in changes.clone() {
            access.take(Stamp(stamp), Dot { origin: origin(region), seq: Seq(stamp) }, change);
        }
        assert_eq!(
            access.permissions(&["clerks".to_owned()]).0,
            [("clerks".to_owned(), rule("append orders"))]
        );
        assert!(access.permissions(&["clerk".to_owned()]).is_empty());
        assert_eq!(access.began, Some(Stamp(1)));
        let mut bytes = Vec::new();
        access.encode(&mut bytes);
        assert_eq!(Access::decode(&mut Reader::new(bytes.into())), Ok(access));
    }
}

#[test]
fn recorded_changes_are_read_as_they_were_meant() {
    for (holder, setting, meaning) in [
        ("user", r#"{"password":"$argon2id$x"}"#, Some("password")),
        ("user", r#"{"role":"clerks"}"#, Some("role clerks")),
        ("user", r#"{"quota":["events-per-second",5]}"#, Some("quota events-per-second 5")),
        ("role", r#"{"rule":{"verb":"read","streams":{"category":"a"}}}"#, Some("read a")),
        ("role", r#"{"rule":{"verb":"delete","streams":{"stream":"a-1"}}}"#, Some("delete a-1")),
        ("role", r#"{"rule":{"verb":"operate","streams":{"prefix":""}}}"#, Some("operate")),
        ("role", r#"{"rule":{"verb":"administer","streams":{"prefix":"a"}}}"#, None),
        ("role", r#"{"rule":{"verb":"read","streams":{"category":"$access"}}}"#, None),
        ("role", r#"{"role":"clerks"}"#, None),
        ("user", r#"{"role":"two words"}"#, None),
    ] {
        let payload =
            format!(r#"{{"holder":{{"{holder}":"x"}},"setting":{setting},"removed":false}}"#);
        let read = Change::read(payload.as_bytes()).ok();
        assert_eq!(read.map(|change| change.setting.to_string()).as_deref(), meaning, "{payload}");
    }
}

#[test]
fn an_event_of_the_store_needs_the_rule_for_its_effect() {
    for (stream, kind, payload, needed) in [
        ("orders-1", "$resolved", "", "append orders-1"),
        ("orders-1", "$stream-deleted", "", "delete orders-1"),
        ("orders-1", "$stream-tombstoned", "", "delete orders-1"),
        ("$retention-orders", "RetentionSet", "{}", "delete orders"),
        ("$retention-orders", "RetentionSet", r#"{"stream":"orders-1"}"#, "delete orders-1"),
        ("$forgotten-ann", "Any", "", "delete *"),
        ("$class-orders", "Any", "", "declare orders"),
        ("$schema-orders", "Any", "", "declare orders"),
        ("$prepared-a/eu", "TransactionCommitted", "", "administer"),
        ("$group-a", "Any", "", "administer"),
        ("$unknown", "Any", "", "administer"),
    ] {
        let event = Event {
            stream: stream.into(),
            id: None,
            kind: kind.into(),
            metadata: BTreeMap::new(),
            payload: payload.into(),
        };
        let need = Need::of(&Groups::default(), &event).unwrap();
        assert_eq!(need.rules, [rule(needed)], "{kind} in {stream}");
        assert_eq!(need.audit.is_none(), needed.starts_with("append"), "{kind} in {stream}");
    }
}

#[test]
fn a_record_of_a_group_must_be_small_and_in_its_own_stream() {
    use crate::groups::{FILTER_BYTES, Record, Settings};
    let started = |prefixes| {
        let stream_prefixes = vec![String::new(); prefixes];
        let settings = Settings {
            category: "orders".into(),
            types: Vec::new(),
            stream_prefixes,
            is_regional: false,
            is_paused: false,
            foreign: String::new(),
            timeout: Default::default(),
            attempts: 1,
        };
        Record::Started {
            number: 1,
            settings,
            home: crate::sample::name("eu"),
            after: Default::default(),
        }
        .event("billing")
    };
    let rules = |event| Need::of(&Groups::default(), &event).map(|need| need.rules.len()).ok();
    assert_eq!(rules(started(100)), Some(1));
    assert_eq!(rules(started(FILTER_BYTES)), None);
    assert_eq!(rules(crate::Event { stream: "$group-billing/more".into(), ..started(1) }), None);
}

#[test]
fn a_removed_setting_makes_room_for_another() {
    let mut access = Access { live: SETTINGS_MAX - 1, ..Access::default() };
    // The last change is older than the removal, and has no effect.
    for (stamp, removed, has_room) in
        [(1, false, false), (2, false, false), (4, true, true), (3, false, true)]
    {
        let dot = Dot { origin: origin("eu"), seq: Seq(stamp) };
        access.take(Stamp(stamp), dot, of_role("read a", removed));
        assert_eq!(access.has_room_for(&of_role("read b", false)), has_room);
        assert!(access.has_room_for(&of_role("read a", false)));
    }
}

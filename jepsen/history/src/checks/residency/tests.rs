use anabranch_client::Place;
use anabranch_core::residency::{Labels, SaltSeed, placeholder_json};
use anabranch_core::{Bundle, Incarnation, Origin, Request, Seq, ShardId, Stamp};

use super::*;
use crate::checks::testing::header;
use crate::reports::Reports;

/// A history in which `eu` writes one payload that `ch` holds too, and from which `us` is excluded.
#[derive(Default)]
struct Story {
    expectations: Expectations,
    log: Vec<Stored>,
    readings: Readings,
    custody: Custody,
    sightings: Sightings,
    lost_deletions: Vec<Dot>,
}

fn holders() -> Holders {
    "ch,eu".parse().unwrap()
}

fn whole() -> Event {
    let origin =
        Origin { region: "eu".parse().unwrap(), incarnation: Incarnation(1), shard: ShardId(0) };
    Event {
        dot: Dot { origin, seq: Seq(1) },
        own_id: None,
        stream: "user-1".into(),
        kind: MARKED.into(),
        metadata: [(NUMBER.into(), "0".into())].into(),
        payload: marks::payload(0).into(),
        stamp: Stamp::ZERO,
        revision: 0,
        place: Place::Regional(0),
        concurrency: None,
        source: None,
    }
}

fn placeholder() -> Event {
    let payload = placeholder_json(MARKED, &holders()).into();
    let mut event = Event { kind: WITHHELD.into(), payload, ..whole() };
    event.metadata.insert(WITHHELD.into(), holders().to_string());
    event
}

fn stored(label: Holders) -> Stored {
    let Event { dot, stream, kind, metadata, payload, stamp, .. } = whole();
    let header = header(&dot, stamp);
    let mut labels = Labels::new(SaltSeed([1; 32]));
    labels.add(dot.seq, label);
    let events = vec![anabranch_core::Event { stream, id: None, kind, metadata, payload }];
    let bundle = Bundle::build_labelled(header, &[Request { producer: None, events }], &labels);
    let event = bundle.events().remove(0);
    Stored { dot, stamp, held: Context::new(), event, is_deleted: false, is_closed: false }
}

/// Returns the violations of the story after a change.
fn judge(change: impl FnOnce(&mut Story)) -> String {
    let mut story = Story { log: vec![stored(holders())], ..Story::default() };
    let Event { dot, stream, payload, .. } = whole();
    let mut passed = Context::new();
    passed.advance(&dot.origin, dot.seq);
    let needs = passed.clone();
    story.custody.tours.push(Tour {
        category: "user".into(),
        events: vec![whole()],
        passed,
        needs,
    });
    let outcome = Outcome::Written(dot);
    story.custody.sent.push(Sent {
        may_be_forwarded: false,
        transaction: None,
        stream,
        holders: Some(holders()),
        is_encrypted: false,
        outcome,
        copies: None,
    });
    for (region, event) in [("ch", whole()), ("us", placeholder())] {
        story.readings.nodes.push(Shown {
            node: region.into(),
            region: region.into(),
            regional: vec![event],
            ..Shown::default()
        });
    }
    for medium in [Medium::Frames, Medium::Files, Medium::Backups] {
        story.sightings.search("ch", medium, &payload);
    }
    change(&mut story);
    let logs = [("ch".to_owned(), story.log)].into();
    let reports = Reports { logs, lost_deletions: story.lost_deletions, ..Reports::default() };
    check(
        &story.expectations,
        &Oracle::new(&reports),
        reports.log(),
        &story.readings,
        &story.custody,
        &story.sightings,
    )
    .words
    .join("; ")
}

#[track_caller]
fn finds(words: &str, change: impl FnOnce(&mut Story)) {
    let found = judge(change);
    assert!(found.contains(words), "{found:?}");
}

#[test]
fn leaks_wrong_labels_and_a_blind_search_are_found() {
    assert_eq!(judge(|_| ()), "");
    finds("Frames of us", |it| it.sightings.search("us", Medium::Frames, &whole().payload));
    finds("Answers of us", |it| it.readings.nodes[1].regional = vec![whole()]);
    finds("has the label", |it| it.log[0] = stored("eu".parse().unwrap()));
    finds("misses it", |it| it.sightings = Sightings::default());
}

#[test]
fn only_a_copy_that_was_prepared_before_the_rule_may_reach_an_excluded_region() {
    let prepare = |it: &mut Story, is_before_rule: bool| {
        let other = |seq, event| {
            let dot = Dot { seq: Seq(seq), ..whole().dot };
            let requests = [Request { producer: None, events: vec![event] }];
            let event = Bundle::build(header(&dot, Stamp::ZERO), &requests).events().remove(0);
            Stored { dot, event, ..stored(holders()) }
        };
        let rule = other(2, Rule { category: "user".into(), holders: Some(holders()) }.event());
        let stream = prepared::stream_of("t@app", &rule.dot.origin.region);
        let mut prepare =
            other(3, anabranch_core::Event::bare(stream, prepared::PREPARED, Default::default()));
        it.log[0].held.advance(&rule.dot.origin, rule.dot.seq);
        if !is_before_rule {
            prepare.held = it.log[0].held.clone();
        }
        it.log.extend([rule, prepare]);
        it.custody.sent[0].holders = None;
        it.custody.sent[0].transaction = Some("t".into());
        it.sightings.search("us", Medium::Frames, &whole().payload);
    };
    assert_eq!(judge(|it| prepare(it, true)), "");
    finds("Frames of us", |it| prepare(it, false));
}

#[test]
fn a_payload_may_be_lost_only_with_its_one_copy() {
    finds("ch shows", |it| it.readings.nodes[0].regional = vec![placeholder()]);
    let lose = |it: &mut Story, copies| {
        it.readings.nodes[0].regional = vec![placeholder()];
        it.expectations.lost.insert("eu".into());
        it.custody.sent[0].copies = copies;
    };
    assert_eq!(judge(|it| lose(it, None)), "");
    finds("ch shows", |it| lose(it, Some(2)));
    finds("only in one", |it| it.custody.sent[0].copies = Some(1));
    finds("the log has []", |it| it.log.clear());
}

#[test]
fn consumers_that_go_without_a_payload_are_found() {
    finds("has skipped", |it| it.custody.tours[0].events.clear());
    finds("group got", |it| it.custody.delivered.push(placeholder()));
}

#[test]
fn a_lost_deletion_excuses_only_a_reader_whose_cursor_needs_a_lost_event() {
    let skip = |it: &mut Story, needed| {
        it.lost_deletions.push(whole().dot);
        it.custody.tours[0].events.clear();
        it.custody.tours[0].needs.advance(&whole().dot.origin, Seq(needed));
    };
    assert_eq!(judge(|it| skip(it, 2)), "");
    finds("has skipped", |it| skip(it, 1));
}

mod given;
mod indexed;
mod purged;
mod queries;
mod quiet;
mod withheld;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::event::category;
use anabranch_core::query::{Item, Query};
use anabranch_core::{Context, Cursor, Dot, Origin, ReadOrder, Seq};
use tokio::time::timeout;

use super::testing::{Known, REGIONS, Rng, Site, event, global, origin, tagged, world};
use super::{
    Content, Delivered, Direction, Filter, Frame, From, ReadError, Reader, Run, Spec, Target,
    Tuning,
};

/// Limits frames to this many events.
fn frames_of(events: usize) -> Tuning {
    Tuning { batch_events: events, ..Tuning::DEFAULT }
}

async fn frames(site: &Arc<Site>, spec: &Spec, tuning: &Tuning) -> Vec<Frame> {
    let mut reader = Reader::open(site.clone(), spec.clone(), tuning.clone()).await.unwrap();
    let mut frames = Vec::new();
    while let Some(frame) = reader.next().await.unwrap() {
        frames.push(frame);
    }
    frames
}

/// The parts of an event that a read must get right.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Got {
    known: Known,
    global_position: Option<u64>,
}

/// Returns the events of a frame, which may hold them as runs.
fn delivered(frame: &Frame) -> Vec<Delivered> {
    match &frame.content {
        Content::Batch(events) => events.clone(),
        Content::Runs(runs) => {
            let order = frame.cursor.as_ref().expect("runs go forwards").order;
            let place = |at| (order == ReadOrder::Global).then_some(at);
            let of = |run: &Run| -> Vec<Delivered> {
                let regional = run.slice.positions().start == run.position;
                assert!(regional || order == ReadOrder::Global);
                let events = run.slice.events().zip(run.position..);
                events.map(|(event, at)| Delivered { event, global_position: place(at) }).collect()
            };
            runs.iter().flat_map(of).collect()
        }
        _ => Vec::new(),
    }
}

fn got(frames: &[Frame]) -> Vec<Got> {
    let mut all = Vec::new();
    for frame in frames {
        all.extend(delivered(frame).into_iter().map(|delivered| {
            let event = &delivered.event;
            let known = Known {
                dot: event.dot(),
                stream: event.event.stream.to_string(),
                kind: event.event.kind.to_string(),
                tags: event.event.tags().map(str::to_owned).collect(),
                stamp: event.stamp(),
                position: event.position,
                revision: event.revision,
            };
            Got { known, global_position: delivered.global_position }
        }));
    }
    all
}

async fn read(site: &Arc<Site>, spec: &Spec, tuning: &Tuning) -> Vec<Got> {
    got(&frames(site, spec, tuning).await)
}

/// Returns all events in an order, oldest first, from the plain lists.
fn model(site: &Site, order: ReadOrder) -> Vec<Got> {
    match order {
        ReadOrder::Regional => {
            site.known().into_iter().map(|known| Got { known, global_position: None }).collect()
        }
        ReadOrder::Global => (global(site).into_iter().zip(0..))
            .map(|(known, at)| Got { known, global_position: Some(at) })
            .collect(),
    }
}

fn matches(spec: &Spec, known: &Known) -> bool {
    let targeted = match &spec.target {
        Target::Stream(stream) => known.stream == *stream,
        Target::Category(name) => category(&known.stream) == name,
        Target::All => true,
    };
    let Filter { types, stream_prefixes, query, .. } = &spec.filter;
    let typed = types.is_empty() || types.contains(&known.kind);
    let named = stream_prefixes.is_empty()
        || stream_prefixes.iter().any(|prefix| known.stream.starts_with(prefix.as_str()));
    let queried = query.matches(&known.kind, |tag| known.tags.iter().any(|own| own == tag));
    targeted && typed && named && queried
}

/// Reads items such as `Added a | b c`. Types begin with a capital.
fn by_query(text: &str) -> Filter {
    let item = |text: &str| {
        let words = text.split_whitespace().map(str::to_owned);
        let (types, tags) = words.partition(|word| word.starts_with(char::is_uppercase));
        Item { types, tags }
    };
    Filter { query: Query { items: text.split('|').map(item).collect() }, ..Filter::default() }
}

/// Returns reads of many targets and filters in both orders, forwards from the start.
fn specs() -> Vec<Spec> {
    let mut specs = Vec::new();
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        let of = |target| Spec { order, ..Spec::of(target) };
        let removed = Filter { types: vec!["Removed".into()], ..Filter::default() };
        let prefixed =
            Filter { stream_prefixes: vec!["cart".into(), "pl".into()], ..Filter::default() };
        let rare = Filter { types: vec!["Absent".into()], ..Filter::default() };
        specs.push(of(Target::All));
        specs.push(Spec { runs: true, ..of(Target::All) });
        specs.push(of(Target::Category("order".into())));
        specs.push(of(Target::Category("absent".into())));
        specs.push(of(Target::Stream("cart-1".into())));
        specs.push(of(Target::Stream("absent-1".into())));
        specs.push(Spec { filter: removed.clone(), ..of(Target::All) });
        specs.push(Spec { filter: by_query("a b | Removed c"), ..of(Target::All) });
        specs.push(Spec { filter: by_query("a | Removed"), ..of(Target::Stream("cart-1".into())) });
        specs.push(Spec { filter: rare, ..of(Target::All) });
        specs.push(Spec { filter: prefixed, ..of(Target::All) });
        specs.push(Spec { filter: removed, ..of(Target::Stream("cart-2".into())) });
    }
    specs
}

/// Returns the cursors after each event of a batch, made as a client does from the cursor at its end. For
/// every origin: up to its next event in the batch, or as in the cursor if there is none.
fn client_cursors(end: &Cursor, dots: &[Dot]) -> Vec<Cursor> {
    let mut later: BTreeMap<Origin, Seq> = BTreeMap::new();
    let mut cursors = Vec::new();
    for dot in dots.iter().rev() {
        let at = |(origin, seq): (&Origin, Seq)| {
            (origin.clone(), later.get(origin).map_or(seq, |first| Seq(first.0 - 1)))
        };
        let context = end.context.iter().map(at).collect();
        cursors.push(Cursor { order: end.order, context });
        later.insert(dot.origin.clone(), dot.seq);
    }
    cursors.reverse();
    cursors
}

/// Returns all cursors of a read, each with the number of events that were delivered before it.
fn cursors_met(frames: &[Frame]) -> Vec<(usize, Cursor)> {
    let mut met = Vec::new();
    let mut count = 0;
    for frame in frames {
        let events = delivered(frame);
        if events.is_empty() && !matches!(frame.content, Content::Batch(_)) {
            continue;
        }
        let dots: Vec<Dot> = events.iter().map(|delivered| delivered.event.dot()).collect();
        let end = frame.cursor.as_ref().unwrap();
        for (nth, cursor) in client_cursors(end, &dots).into_iter().enumerate() {
            met.push((count + nth + 1, cursor));
        }
        count += events.len();
        met.push((count, end.clone()));
    }
    met
}

#[tokio::test]
async fn a_cursor_taken_at_any_event_resumes_in_any_region_without_a_gap_or_a_repeat() {
    for seed in 0..4 {
        let sites = world(seed, 40);
        let mut rng = Rng(seed);
        for spec in specs() {
            let tuning = frames_of(1 + rng.below(7) as usize);
            let from = rng.pick(&sites);
            let read_there = frames(from, &spec, &tuning).await;
            let delivered = got(&read_there);
            for (count, cursor) in cursors_met(&read_there) {
                let to = rng.pick(&sites);
                let resumed = Spec { from: From::Cursor(cursor.clone()), ..spec.clone() };
                let rest = read(to, &resumed, &frames_of(1 + rng.below(9) as usize)).await;
                let before: Vec<&Dot> =
                    delivered[..count].iter().map(|got| &got.known.dot).collect();
                let expected: Vec<Got> = model(to, spec.order)
                    .into_iter()
                    .filter(|got| matches(&spec, &got.known) && !before.contains(&&got.known.dot))
                    .collect();
                assert_eq!(rest, expected, "seed {seed}, {spec:?}, after {count}: {cursor:?}");
            }
        }
    }
}

#[tokio::test]
async fn the_last_cursor_covers_everything_also_what_the_filter_dropped() {
    let sites = world(3, 60);
    for spec in specs() {
        let frames = frames(&sites[0], &spec, &frames_of(5)).await;
        let last = frames.last().unwrap_or_else(|| panic!("{spec:?} sends where it ended"));
        assert_eq!(last.cursor.as_ref().unwrap().context, sites[0].frontier(), "{spec:?}");
    }
}

/// Compares every kind of beginning, at every place and in both directions, with the model.
#[tokio::test]
async fn reads_begin_at_the_given_place_and_go_in_the_given_direction() {
    for seed in 20..23 {
        let sites = world(seed, 40);
        let mut rng = Rng(seed);
        for spec in specs() {
            let site = rng.pick(&sites);
            let all = model(site, spec.order);
            let at = |got: &Got| got.global_position.unwrap_or(got.known.position);
            let mut ways = vec![From::Start, From::End];
            let places = 0..all.len() as u64 + 2;
            ways.extend(places.filter(|_| rng.below(5) == 0).map(From::Position));
            let times = all.iter().map(|got| got.known.stamp.unix_ms());
            let first = times.clone().min().unwrap();
            let last = times.max().unwrap();
            let times = (first - 2..last + 2).filter(|_| rng.below(3) == 0);
            ways.extend(times.map(From::UnixMs));
            let of_stream = matches!(spec.target, Target::Stream(_));
            if of_stream && spec.order == ReadOrder::Regional {
                ways.extend((0..30).map(From::Revision));
            }
            for from in ways {
                // The place in the whole order, before other targets are left out.
                let place = match &from {
                    From::Start => (0, 0),
                    From::End => (all.len(), all.len()),
                    From::Position(p) => {
                        let split = |end| all.iter().take_while(|got| at(got) < end).count();
                        (split(*p), split(*p + 1))
                    }
                    From::UnixMs(ms) => {
                        let split = |end| {
                            all.iter().take_while(|got| got.known.stamp.unix_ms() < end).count()
                        };
                        (split(*ms), split(*ms + 1))
                    }
                    From::Revision(r) => {
                        let of_target = |got: &&Got| matches!(&spec.target, Target::Stream(s) if *s == got.known.stream);
                        let split = |end| {
                            let of = all.iter().filter(of_target);
                            let found = of.clone().find(|got| got.known.revision >= end);
                            found.map_or(all.len(), |got| got.known.position as usize)
                        };
                        (split(*r), split(*r + 1))
                    }
                    From::Cursor(_) => unreachable!("another test's"),
                };
                let wanted = |got: &&Got| matches(&spec, &got.known);
                let tuning = frames_of(1 + rng.below(8) as usize);
                let forwards = Spec { from: from.clone(), ..spec.clone() };
                let expected: Vec<Got> = all[place.0..].iter().filter(wanted).cloned().collect();
                assert_eq!(read(site, &forwards, &tuning).await, expected, "{forwards:?}");
                let direction = Direction::Backwards;
                let backwards = Spec { direction, ..forwards.clone() };
                let older = all[..place.1].iter().rev();
                let mut expected: Vec<Got> = older.filter(wanted).cloned().collect();
                assert_eq!(read(site, &backwards, &tuning).await, expected, "{backwards:?}");
                let limited = Spec { max_events: Some(3), ..backwards };
                expected.truncate(3);
                assert_eq!(read(site, &limited, &tuning).await, expected, "{limited:?}");
                let limited = Spec { max_events: Some(3), ..forwards.clone() };
                let all = read(site, &forwards, &tuning).await;
                assert_eq!(
                    read(site, &limited, &tuning).await,
                    all[..all.len().min(3)],
                    "{limited:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_cursor_of_a_read_that_began_in_the_middle_does_not_go_back_before_its_beginning() {
    for seed in 40..43 {
        let sites = world(seed, 40);
        let mut rng = Rng(seed);
        for spec in specs() {
            let site = &sites[0];
            let events = model(site, spec.order).len() as u64;
            let from = From::Position(rng.below(events));
            let whole = frames(site, &Spec { from, ..spec.clone() }, &frames_of(4)).await;
            let delivered = got(&whole);
            for (count, cursor) in cursors_met(&whole) {
                let resumed = Spec { from: From::Cursor(cursor), ..spec.clone() };
                let rest = read(site, &resumed, &frames_of(3)).await;
                assert_eq!(rest, delivered[count..], "seed {seed}, {spec:?}, after {count}");
            }
        }
    }
}

#[tokio::test]
async fn the_global_order_is_dense_and_the_same_in_every_region() {
    let sites = world(7, 200);
    let spec = Spec { order: ReadOrder::Global, ..Spec::of(Target::All) };
    let mut seen: Option<Vec<(Dot, u64)>> = None;
    for site in &sites {
        let got = read(site, &spec, &Tuning::DEFAULT).await;
        let order: Vec<_> =
            got.into_iter().map(|got| (got.known.dot, got.global_position.unwrap())).collect();
        assert!(order.iter().map(|(_, at)| *at).eq(0..order.len() as u64), "dense from 0");
        assert_eq!(*seen.get_or_insert_with(|| order.clone()), order);
    }
    assert!(seen.unwrap().len() > 100);
}

#[tokio::test]
async fn a_bundle_too_large_for_a_message_is_read_event_by_event_among_others_that_are_not() {
    let site = Site::new("eu", &["eu"], 4);
    let append = |ms, events| site.append(ms, vec![vec![event("cart-1", "Added", 100); events]]);
    [2, 60, 1, 1].into_iter().zip(1..).for_each(|(events, ms)| append(ms, events));
    let tuning = Tuning { batch_bytes: 1000, ..Tuning::DEFAULT };
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        for from in [From::Start, From::Position(30)] {
            let first = if from == From::Start { 0 } else { 30 };
            let spec = Spec::of(Target::All);
            let spec = Spec { runs: true, order, from, ..spec };
            let frames = frames(&site, &spec, &tuning).await;
            assert_eq!(got(&frames), model(&site, order)[first..]);
            let bytes = |frame: &Frame| match &frame.content {
                Content::Runs(runs) => {
                    runs.iter().map(|run| run.slice.bundle().encoded().len()).sum::<usize>()
                }
                _ => delivered(frame).iter().map(|d| d.event.event.encoded.len()).sum(),
            };
            assert!(frames.iter().all(|frame| bytes(frame) <= 1000), "{order:?}");
            assert!(frames.iter().any(|frame| matches!(frame.content, Content::Runs(_))));
        }
    }
}

#[tokio::test]
async fn short_runs_fit_a_frame_and_each_cursor_continues_after_its_frame() {
    let site = Site::new("eu", &["eu"], 4);
    let append = |ms, events| site.append(ms, vec![vec![event("cart-1", "Added", 1); events]]);
    [2, 20, 1, 7].into_iter().zip(1..).for_each(|(events, ms)| append(ms, events));
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        let mut rest = &model(&site, order)[..];
        let mut from = From::Start;
        while !rest.is_empty() {
            let spec = Spec { runs: true, order, from, ..Spec::of(Target::All) };
            let reader = Reader::open(site.clone(), spec, frames_of(2)).await.unwrap();
            let frame = reader.with_short_runs().next().await.unwrap().unwrap();
            assert!(matches!(frame.content, Content::Runs(_)));
            from = From::Cursor(frame.cursor.clone().unwrap());
            assert_eq!(got(&[frame]), rest.split_off(..6).unwrap(), "{order:?}");
        }
    }
}

const HEARTBEAT: Duration = Duration::from_millis(600);

fn follow(target: Target, order: ReadOrder) -> Spec {
    Spec { order, follow: true, heartbeat: HEARTBEAT, ..Spec::of(target) }
}

async fn next(reader: &mut Reader<Site>) -> Frame {
    let soon = timeout(Duration::from_secs(60), reader.next()).await;
    soon.expect("a frame comes").unwrap().expect("a followed read has no end")
}

#[tokio::test]
async fn a_follower_catches_up_then_gets_what_is_new_and_heartbeats_between() {
    let site = Site::new("eu", &["eu"], 4);
    site.append(1, vec![vec![event("cart-1", "Added", 1)]]);
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        for target in [Target::All, Target::Stream("cart-1".into())] {
            let spec = follow(target, order);
            let mut reader = Reader::open(site.clone(), spec, Tuning::DEFAULT).await.unwrap();
            let mut events = 0;
            loop {
                let frame = next(&mut reader).await;
                match frame.content {
                    Content::Batch(batch) => events += batch.len() as u64,
                    other => break assert_eq!(other, Content::CaughtUp),
                }
            }
            assert_eq!(events, site.frontier().events());
            let began = tokio::time::Instant::now();
            let beat = next(&mut reader).await;
            assert_eq!(beat.content, Content::Heartbeat { blocked_by: Vec::new() });
            assert!(began.elapsed() >= HEARTBEAT);
            let writer = site.clone();
            tokio::spawn(async move {
                writer.append(10, vec![vec![event("cart-1", "Added", 1)]]);
            });
            // The reader was woken. If it only polled, a heartbeat would come first.
            let new = next(&mut reader).await;
            assert!(matches!(&new.content, Content::Batch(batch) if batch.len() == 1), "{new:?}");
            assert_eq!(new.cursor.unwrap().context, site.frontier());
            assert_eq!(new.token.context, site.frontier());
        }
    }
}

#[tokio::test]
async fn a_follower_whose_filter_drops_everything_still_moves_its_cursor() {
    let site = Site::new("eu", &["eu"], 4);
    for target in [Target::All, Target::Category("order".into()), Target::Stream("order-1".into())]
    {
        let filter = Filter { types: vec!["Absent".into()], ..Filter::default() };
        let spec = Spec { filter, ..follow(target, ReadOrder::Regional) };
        let mut reader = Reader::open(site.clone(), spec, Tuning::DEFAULT).await.unwrap();
        assert_eq!(next(&mut reader).await.content, Content::CaughtUp);
        site.append(1, vec![vec![event("cart-1", "Added", 1)]]);
        let beat = next(&mut reader).await;
        assert!(matches!(beat.content, Content::Heartbeat { .. }));
        assert_eq!(beat.cursor.unwrap().context, site.frontier());
    }
}

#[tokio::test]
async fn a_slow_follower_is_told_when_it_falls_behind_and_when_it_has_caught_up() {
    let site = Site::new("eu", &["eu"], 4);
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        for target in [Target::All, Target::Stream("cart-1".into())] {
            let tuning = Tuning { behind_events: 5, batch_events: 4, ..Tuning::DEFAULT };
            let spec = Spec { from: From::End, ..follow(target, order) };
            let mut reader = Reader::open(site.clone(), spec, tuning).await.unwrap();
            assert_eq!(next(&mut reader).await.content, Content::CaughtUp);
            for ms in 0..6 {
                site.append(ms, vec![vec![event("cart-1", "Added", 1)]]);
            }
            let mut contents = Vec::new();
            for _ in 0..4 {
                contents.push(match next(&mut reader).await.content {
                    Content::Batch(batch) => batch.len().to_string(),
                    other => format!("{other:?}"),
                });
            }
            assert_eq!(contents, ["FellBehind", "4", "2", "CaughtUp"]);
        }
    }
}

#[tokio::test]
async fn the_global_order_waits_for_a_silent_region_and_names_it() {
    let sites: Vec<_> = REGIONS.iter().map(|region| Site::new(region, &REGIONS, 4)).collect();
    sites[1].append(5, vec![vec![event("cart-1", "Added", 1)]]);
    sites[0].close(10);
    sites[1].import(&sites[0], 9);
    let spec = follow(Target::All, ReadOrder::Global);
    let mut reader = Reader::open(sites[1].clone(), spec, Tuning::DEFAULT).await.unwrap();
    assert_eq!(next(&mut reader).await.content, Content::CaughtUp);
    let beat = next(&mut reader).await;
    assert_eq!(beat.content, Content::Heartbeat { blocked_by: vec!["us".into()] });
    sites[2].import(&sites[1], 9);
    sites[2].close(12);
    sites[1].import(&sites[2], 9);
    let event = next(&mut reader).await;
    assert!(matches!(&event.content, Content::Batch(batch) if batch[0].global_position == Some(0)));
}

#[tokio::test]
async fn a_read_waits_for_missing_events_and_names_them_at_the_deadline() {
    let eu = Site::new("eu", &["eu", "us"], 4);
    let us = Site::new("us", &["eu", "us"], 4);
    us.append(1, vec![vec![event("cart-1", "Added", 1), event("cart-1", "Added", 1)]]);
    let context: Context = [(origin("us"), Seq(2))].into_iter().collect();
    let order = ReadOrder::Regional;
    let session_wait = Duration::from_millis(300);
    let patient = Duration::from_secs(60);
    let token = Spec { session: context.clone(), session_wait, ..Spec::of(Target::All) };
    let cursor = From::Cursor(Cursor { order, context: context.clone() });
    let cursor = Spec { from: cursor, session_wait, ..Spec::of(Target::All) };
    for spec in [&token, &cursor] {
        let refused = Reader::open(eu.clone(), spec.clone(), Tuning::DEFAULT).await.err().unwrap();
        let ReadError::NotCaughtUp { missing, waited } = refused else { panic!("{refused}") };
        assert_eq!(missing, context);
        assert!(waited >= session_wait);
    }
    let importing = (eu.clone(), us.clone());
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        importing.0.import(&importing.1, 9);
    });
    let patiently = |spec| Spec { session_wait: patient, ..spec };
    let token = patiently(token);
    let cursor = patiently(cursor);
    assert_eq!(read(&eu, &token, &Tuning::DEFAULT).await.len(), 2);
    assert_eq!(read(&eu, &cursor, &Tuning::DEFAULT).await.len(), 0);
}

#[tokio::test]
async fn a_token_holds_every_event_that_the_delivered_revisions_count() {
    let sites = world(11, 200);
    let ways = [(Direction::Forwards, From::Start), (Direction::Backwards, From::End)];
    for site in &sites {
        let known = site.known();
        for order in [ReadOrder::Regional, ReadOrder::Global] {
            for (direction, from) in ways.clone() {
                let spec = Spec { order, direction, from, runs: true, ..Spec::of(Target::All) };
                let of_stream = Spec { target: Target::Stream("cart-1".into()), ..spec.clone() };
                for spec in [spec, of_stream] {
                    for frame in frames(site, &spec, &frames_of(5)).await {
                        check_token(&known, &frame, &spec);
                    }
                }
            }
        }
    }
}

fn check_token(known: &[Known], frame: &Frame, spec: &Spec) {
    for Delivered { event: told, .. } in delivered(frame) {
        let counted = known
            .iter()
            .filter(|one| one.stream == *told.event.stream && one.revision <= told.revision);
        for one in counted {
            assert!(frame.token.context.covers_dot(&one.dot), "{one:?} of {spec:?}");
        }
    }
}

#[tokio::test]
async fn frames_are_bounded_in_bytes_but_one_event_always_fits() {
    let site = Site::new("eu", &["eu"], 4);
    site.append(1, vec![vec![event("a-1", "Big", 900), event("a-1", "Small", 10)]]);
    site.append(2, vec![vec![event("a-1", "Small", 10), event("a-1", "Big", 900)]]);
    for order in [ReadOrder::Regional, ReadOrder::Global] {
        for (direction, from) in
            [(Direction::Forwards, From::Start), (Direction::Backwards, From::End)]
        {
            for target in [Target::All, Target::Stream("a-1".into())] {
                let spec = Spec { order, direction, from: from.clone(), ..Spec::of(target) };
                let tuning = Tuning { batch_bytes: 100, ..Tuning::DEFAULT };
                let sizes: Vec<usize> = (frames(&site, &spec, &tuning).await.iter())
                    .filter_map(|frame| match &frame.content {
                        Content::Batch(batch) if !batch.is_empty() => Some(batch.len()),
                        _ => None,
                    })
                    .collect();
                assert!(sizes.iter().sum::<usize>() == 4 && *sizes.iter().max().unwrap() <= 2);
                assert!(sizes.len() >= 3, "{sizes:?} of {spec:?}");
            }
        }
    }
}

#[test]
fn requests_that_contradict_themselves_are_refused_by_field() {
    let stream = || Target::Stream("a-1".into());
    let cursor = |order| From::Cursor(Cursor::start(order));
    let backwards = Direction::Backwards;
    let global = ReadOrder::Global;
    let cases = [
        (Spec { follow: true, direction: backwards, ..Spec::of(stream()) }, "follow"),
        (
            Spec { from: cursor(ReadOrder::Regional), direction: backwards, ..Spec::of(stream()) },
            "cursor",
        ),
        (Spec { from: cursor(global), ..Spec::of(stream()) }, "cursor"),
        (Spec { from: From::Revision(1), ..Spec::of(Target::All) }, "revision"),
        (Spec { from: From::Revision(1), order: global, ..Spec::of(stream()) }, "revision"),
    ];
    for (spec, expected) in cases {
        let refused = spec.check().unwrap_err();
        assert!(
            matches!(refused, ReadError::Invalid { field, .. } if field == expected),
            "{refused}"
        );
    }
}

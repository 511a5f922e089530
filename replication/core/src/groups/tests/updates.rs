//! Groups that change, and streams with long backlogs.

use super::*;

impl World {
    fn update(&mut self, change: impl FnOnce(&mut Settings)) {
        let group = self.sites[0].group().clone();
        let mut settings = group.settings.clone();
        change(&mut settings);
        let update = group.update_to(settings, None).unwrap();
        self.write(0, &group.changed(Change::Update(update))).unwrap();
        self.commit(0);
    }

    /// Handles events until none comes. Returns their numbers.
    fn handle_all(&mut self) -> Vec<u64> {
        let mut handled = Vec::new();
        for _ in 0..40 {
            for receipt in self.fetch_after(400) {
                handled.push(receipt.dot.seq.0);
                self.write(0, &Record::Settled(vec![(receipt, Outcome::Done)])).unwrap();
            }
        }
        handled
    }
}

#[test]
fn a_backlog_stops_no_other_stream_and_leaves_no_holes() {
    let mut world = World::new(0, false);
    for _ in 0..20 {
        ["order-1", "cart-1"].into_iter().for_each(|stream| world.produce(0, stream));
    }
    world.produce(0, "order-2");
    let [stuck, other] = world.fetch_after(300).try_into().unwrap();
    assert_eq!(other.dot.seq, Seq(42));
    world.write(0, &Record::Settled(vec![(other, Outcome::Done)])).unwrap();
    world.retry_after(0, stuck, 1_000).unwrap();
    assert_eq!(world.handle_all(), Vec::from_iter((2..42).step_by(2)));
    assert_eq!(world.sites[0].group().ranges(), 1);
}

#[test]
fn a_wider_filter_gets_or_skips_the_passed_events_and_repeats_none() {
    for (again_after, wanted) in [(Some(Context::new()), vec![2, 4, 6]), (None, vec![6])] {
        let mut world = World::new(0, false);
        for stream in ["cart-1", "order-1", "cart-2", "order-2", "cart-3"] {
            world.produce(0, stream);
        }
        let [first, held] = world.fetch_after(300).try_into().unwrap();
        let done = |receipt| Record::Settled(vec![(receipt, Outcome::Done)]);
        world.write(0, &done(first.clone())).unwrap();
        world.widen(again_after);
        world.flush();
        assert!(world.write(0, &done(first)).is_err(), "it is settled");
        world.write(0, &done(held)).unwrap();
        assert_eq!(world.handle_all(), wanted);
        assert_eq!(world.sites[0].group().ranges(), 1);
    }
}

#[test]
fn a_paused_group_hands_out_nothing_until_it_is_resumed() {
    let mut world = World::new(0, false);
    world.update(|settings| settings.is_paused = true);
    world.sites[0] = Site::of(&world.sites[0].region, world.sites[0].log.clone());
    world.produce(0, "order-1");
    assert_eq!(world.handle_all(), [0; 0]);
    world.update(|settings| settings.is_paused = false);
    assert_eq!(world.handle_all(), [3]);
}

#[test]
fn regions_agree_on_a_failure_that_is_concurrent_with_a_new_limit() {
    let mut world = World::new(0, true);
    world.produce(1, "order-1");
    world.flush();
    world.fetch(1, 0);
    world.now += Duration::from_secs(1);
    world.fetch(1, 0);
    world.update(|settings| settings.attempts = 1);
    let retry = vec![(world.members[0].held.remove(0), Outcome::Retry("later".into()))];
    let terms = Retries::of(world.sites[1].group(), Duration::ZERO);
    world.append(1, terms.put_into(Record::Settled(retry).event(GROUP))).unwrap();
    world.flush();
    assert_eq!(world.sites[0].group().failing().count(), 1);
    assert_eq!(world.sites[0].group(), world.sites[1].group());
}

#[test]
fn a_silent_member_keeps_its_event_until_the_time_is_up() {
    let mut world = World::new(0, false);
    world.update(|settings| settings.timeout = Duration::from_secs(600));
    world.produce(0, "order-1");
    world.fetch_after(300);
    for (seconds, failing) in [(599, 0), (1, 1)] {
        world.now += Duration::from_secs(seconds);
        world.fetch(0, 1);
        world.flush();
        assert_eq!(world.sites[0].group().failing().count(), failing);
    }
}

#[test]
fn without_a_limit_an_event_that_keeps_crashing_its_member_goes_out_alone() {
    let mut world = World::new(0, false);
    world.update(|settings| settings.attempts = UNLIMITED);
    ["order-1", "order-2"].into_iter().for_each(|stream| world.produce(0, stream));
    for together in [2, 2, 1] {
        assert_eq!(world.fetch_after(1_000).len(), together);
        world.now += Duration::from_secs(3);
        world.fetch(0, 1);
    }
}

#[test]
fn recorded_changes_keep_their_bytes() {
    let dot = Dot { origin: origin("eu"), seq: Seq(9) };
    let mut groups = Groups::default();
    groups.take(GROUP, started(1, false), &dot, at(1), Retries::default());
    let group = groups.named(GROUP).unwrap().clone();
    let settings = Settings { types: Vec::new(), is_paused: true, ..group.settings.clone() };
    let update = group.update_to(settings, Some(cut(&[("eu", 3)]))).unwrap();
    for (time, file, change, gap) in [
        (2, "group-updated", Change::Update(update), None),
        (4, "group-gap", Change::Gap { deleted: at(3), stream: "order-1".into() }, Some("order-1")),
        (5, "group-gap-accepted", Change::AcceptGap, None),
    ] {
        let record = group.changed(change);
        let event = record.event(GROUP);
        assert_eq!(Record::read(&event.kind, &recorded(file, &event.payload)), Ok(record.clone()));
        groups.take(GROUP, record, &dot, at(time), Retries::default());
        assert_eq!(groups.named(GROUP).unwrap().gap(), gap);
    }
    let mut bytes = Vec::new();
    groups.encode(&mut bytes);
    let mut reader = crate::codec::Reader::new(recorded("checkpoint-groups-changed", &bytes));
    assert_eq!(Groups::decode(&mut reader), Ok(groups));
}

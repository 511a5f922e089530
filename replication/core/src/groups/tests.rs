//! A random model of one group: two regions, three members, and leaders that are lost. It runs the real
//! sequencer, region and dispatch, and checks them against a plain ledger.

mod updates;

use std::collections::{BTreeSet, VecDeque};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::bundle::Bundle;
use crate::id::Seq;
use crate::recorded::recorded;
use crate::refusal::Refusal;
use crate::region::Region;
use crate::sample::{accept, at, born, cut, name, origin};
use crate::sequencer::{Sequencer, Ticketed, Verdict};

const GROUP: &str = "billing";
const REGIONS: [&str; 2] = ["eu", "us"];
const ATTEMPTS: u32 = 3;

fn started(number: u32, is_regional: bool) -> Record {
    let settings = Settings {
        category: "order".to_owned(),
        types: vec!["Placed".to_owned()],
        stream_prefixes: Vec::new(),
        is_regional,
        is_paused: false,
        foreign: String::new(),
        timeout: Duration::from_secs(3),
        attempts: ATTEMPTS,
    };
    Record::Started { number, settings, home: name("eu"), after: Context::new() }
}

fn delayed_by(delay: Duration) -> Retries {
    Retries { delay, attempts: None }
}

struct Site {
    region: Region,
    sequencer: Sequencer,
    on_their_way: VecDeque<Ticketed>,
    log: Vec<Bundle>,
    /// Dispatch, with the time at which it began and the number of its homes and filters.
    dispatch: Option<(Dispatch, Duration, u32)>,
}

impl Site {
    /// Starts a new leader. Commands on their way are lost.
    fn of(region: &Region, log: Vec<Bundle>) -> Self {
        let region = Region::decode_checkpoint(region.encode_checkpoint()).unwrap();
        let sequencer = Sequencer::new(&region, Duration::from_secs(1)).unwrap();
        Self { region, sequencer, on_their_way: VecDeque::new(), log, dispatch: None }
    }

    fn group(&self) -> &Group {
        self.region.groups().named(GROUP).unwrap()
    }

    /// Returns the events for the group, with their streams.
    fn orders(&self) -> impl Iterator<Item = (Dot, String)> {
        let events = self
            .log
            .iter()
            .map(|bundle| (bundle.first_dot(), bundle.events()[0].stream.to_string()));
        let group = self.group();
        let is_handled = move |dot: &Dot, stream: &str| {
            group
                .former()
                .iter()
                .any(|former| former.settings.has(stream) && former.has_passed(dot))
        };
        events.filter(move |(dot, stream)| group.settings.has(stream) && !is_handled(dot, stream))
    }
}

#[derive(Default)]
struct Member {
    held: Vec<Receipt>,
    requests: Vec<Request>,
}

/// Fate of an event, according to the records of all regions.
#[derive(Default)]
struct Fate {
    is_done: bool,
    was_parked: bool,
    failures: u32,
    /// End of the delay that a member has chosen, in milliseconds since 1970.
    not_before: u64,
}

struct World {
    rng: SmallRng,
    now: Duration,
    sites: [Site; 2],
    members: [Member; 3],
    fates: BTreeMap<Dot, Fate>,
}

impl World {
    fn new(seed: u64, is_regional: bool) -> Self {
        let sites = REGIONS.map(|region| {
            let mut region = born(region);
            accept(&mut region, &crate::Command::Finalize { format: crate::Format::NEWEST });
            Site::of(&region, Vec::new())
        });
        let rng = SmallRng::seed_from_u64(seed);
        let mut world = Self {
            rng,
            now: Duration::ZERO,
            sites,
            members: Default::default(),
            fates: BTreeMap::new(),
        };
        world.write(0, &started(1, is_regional)).unwrap();
        world.flush();
        world
    }

    fn write(&mut self, site: usize, record: &Record) -> Result<(), Refusal> {
        self.append(site, record.event(GROUP))
    }

    fn unix_ms(&self) -> u64 {
        at(0).unix_ms() + self.now.as_millis() as u64
    }

    fn retry_after(&mut self, site: usize, receipt: Receipt, millis: u64) -> Result<(), Refusal> {
        let record = Record::Settled(vec![(receipt, Outcome::Retry("later".into()))]);
        self.append(site, delayed_by(Duration::from_millis(millis)).put_into(record.event(GROUP)))
    }

    fn append(&mut self, site: usize, event: Event) -> Result<(), Refusal> {
        let unix_ms = self.unix_ms();
        let site = &mut self.sites[site];
        let (command, mut verdicts) =
            site.sequencer.sequence(unix_ms, &site.region, vec![event.into()]).unwrap();
        site.on_their_way.extend(command);
        if let Verdict::Refused(refusal) = verdicts.remove(0) { Err(refusal) } else { Ok(()) }
    }

    fn produce(&mut self, site: usize, stream: &str) {
        let event = Event {
            stream: stream.to_owned(),
            id: None,
            kind: "Placed".to_owned(),
            metadata: BTreeMap::new(),
            payload: Default::default(),
        };
        self.append(site, event).unwrap();
    }

    fn commit(&mut self, nth: usize) {
        let site = &mut self.sites[nth];
        let Some(Ticketed { ticket, command, .. }) = site.on_their_way.pop_front() else { return };
        accept(&mut site.region, &command);
        site.sequencer.applied(ticket);
        site.log.extend(command.bundles().iter().map(|placed| placed.bundle.clone()));
        if let crate::Command::Local { placed, .. } = &command
            && let event = &placed.bundle.events()[0]
            && let Ok(Record::Settled(settled)) = Record::read(&event.kind, &event.payload)
        {
            let delay_ms = event.metadata().first().map_or(0, |(_, ms)| ms.parse().unwrap());
            let not_before =
                if delay_ms == 0 { 0 } else { placed.bundle.stamp().unix_ms() + delay_ms };
            for (receipt, outcome) in settled {
                self.enter(receipt, &outcome, not_before);
            }
        }
    }

    fn enter(&mut self, receipt: Receipt, outcome: &Outcome, not_before: u64) {
        // The leader passes events that are not for the group.
        if receipt.lane == 0 {
            return;
        }
        let fate = self.fates.entry(receipt.dot).or_default();
        assert!(!fate.is_done, "an event is settled after it was done");
        assert_eq!(receipt.attempt, fate.failures + 1, "only the owner settles");
        match outcome {
            Outcome::Done => fate.is_done = true,
            Outcome::Retry(_) if receipt.attempt < ATTEMPTS => {
                fate.failures += 1;
                fate.not_before = not_before;
            }
            Outcome::Retry(_) | Outcome::Park(_) => {
                *fate = Fate { was_parked: true, ..Fate::default() }
            }
        }
    }

    /// Imports the next few bundles of the other region.
    fn import(&mut self, nth: usize, most: usize) {
        let held = self.sites[nth].sequencer.frontier();
        let missing =
            self.sites[1 - nth].log.iter().filter(|bundle| !held.covers_dot(&bundle.first_dot()));
        let missing: Vec<_> = missing.take(most).cloned().collect();
        let site = &mut self.sites[nth];
        if !missing.is_empty() {
            site.on_their_way.push_back(site.sequencer.import(&site.region, missing, Vec::new()));
        }
    }

    fn flush(&mut self) {
        for site in [0, 1, 0] {
            self.import(site, usize::MAX);
            (0..self.sites[site].on_their_way.len()).for_each(|_| self.commit(site));
        }
    }

    fn request(&mut self, nth: usize) -> Request {
        let member = &mut self.members[nth];
        let number = member.requests.len() as u64 + 1;
        let held = member.held.clone();
        let request =
            Request { member: nth as u64, number, held, credits: 2, ..Default::default() };
        member.requests.push(request.clone());
        request
    }

    /// Answers a request as a leader does. All members reach a new dispatch within its grace.
    fn serve(&mut self, nth: usize, request: &Request) -> Vec<Receipt> {
        let group = self.sites[nth].group().clone();
        if !group.settings.is_regional && group.home.region != name(REGIONS[nth]) {
            return Vec::new();
        }
        let era = group.home.epoch + group.former().len() as u32;
        let known = self.sites[nth].dispatch.take().filter(|(.., epoch)| *epoch == era);
        let (mut dispatch, began, epoch) = known.unwrap_or_else(|| {
            let mut dispatch = Dispatch::new(&group, &self.sites[nth].region);
            (0..3).for_each(|member| {
                assert!(dispatch.hear(Duration::ZERO, &group, &self.request(member)))
            });
            (dispatch, self.now, era)
        });
        let now = self.now - began;
        dispatch.set_clock(now, self.unix_ms());
        dispatch.hear(now, &group, request);
        let stamped = |(dot, stream): (Dot, String)| {
            // Lanes must be the same with and without a stamp.
            let stamp = dot.seq.0.is_multiple_of(2).then_some(at(dot.seq.0));
            Found::new(&group.settings, dot, &stream, stamp, 1)
        };
        let wanted = dispatch.wants(now, &group, request.credits);
        for rest in dispatch.drained(9) {
            let own = self.sites[nth].orders().filter(|(_, stream)| **stream == *rest.stream);
            let mut next = Vec::from_iter(own.filter(|(dot, _)| !rest.after.covers_dot(dot)));
            let mut read = self.sites[nth].region.frontier().clone();
            if next.len() > dispatch.lane_events() {
                next.truncate(dispatch.lane_events());
                read = rest.after.clone();
                next.iter().for_each(|(dot, _)| read.advance(&dot.origin, dot.seq));
            }
            dispatch.offer_rest(&group, rest, next.into_iter().map(stamped).collect(), &read);
        }
        if let Some(read) = wanted {
            let new = self.sites[nth].orders().filter(|(dot, _)| !read.covers_dot(dot));
            let found = new.map(stamped).collect();
            dispatch.offer(&group, found, self.sites[nth].region.frontier().clone());
        }
        let taken = dispatch.take(now, &group, request);
        let overdue = dispatch.sweep(now, &group);
        self.sites[nth].dispatch = Some((dispatch, began, epoch));
        if !overdue.is_empty() {
            let _ = self.write(nth, &Record::Settled(overdue));
        }
        taken
    }

    fn fetch(&mut self, site: usize, member: usize) {
        let request = self.request(member);
        for receipt in self.serve(site, &request) {
            self.check_delivery(&self.sites[site], &receipt);
            self.members[member].held.push(Receipt::decode(receipt.encode()).unwrap());
        }
    }

    fn check_delivery(&self, site: &Site, receipt: &Receipt) {
        let fate = self.fates.get(&receipt.dot);
        assert!(fate.is_none_or(|fate| !fate.is_done), "progress goes back");
        assert!(fate.is_none_or(|fate| fate.not_before <= self.unix_ms()), "a delay is cut short");
        if fate.is_some_and(|fate| fate.was_parked) {
            return;
        }
        let mut held = self.members.iter().flat_map(|member| &member.held);
        let attempt =
            |receipt: &Receipt| (receipt.start >> 8, receipt.dot.clone(), receipt.attempt);
        assert!(
            held.all(|other| attempt(other) != attempt(receipt)),
            "two members own {}",
            receipt.dot
        );
        let (_, stream) =
            site.orders().find(|(dot, _)| *dot == receipt.dot).expect("it is for the group");
        for (dot, _) in
            site.orders().take_while(|(dot, _)| *dot != receipt.dot).filter(|(_, of)| *of == stream)
        {
            let is_foreign = site.group().settings.is_regional && dot.origin != receipt.dot.origin;
            let is_settled =
                self.fates.get(&dot).is_some_and(|fate| fate.is_done || fate.was_parked);
            assert!(is_foreign || is_settled, "{} overtakes {dot}", receipt.dot);
        }
    }

    /// Lets a member settle an event. It may not learn the outcome, and try again in any region.
    fn settle(&mut self, site: usize, member: usize) {
        let held = &mut self.members[member].held;
        let nth = self.rng.random_range(0..=held.len());
        let Some(receipt) = held.get(nth).cloned() else { return };
        if self.rng.random_bool(0.4) {
            held.remove(nth);
        }
        let outcome = match self.rng.random_range(0..10) {
            0 => Outcome::Park("bad".into()),
            1 => return drop(self.retry_after(site, receipt, 2_500)),
            2..5 => Outcome::Retry("later".into()),
            _ => Outcome::Done,
        };
        let _ = self.write(site, &Record::Settled(vec![(receipt, outcome)]));
    }

    fn replay(&mut self, site: usize) {
        let start = self.sites[site].group().start;
        let parked = self.sites[site].group().parked().map(|(dot, _)| dot.clone()).collect();
        let _ = self.write(site, &Record::Changed { start, change: Change::Replay(parked) });
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(self.rng.random_range(0..100));
        let site = self.rng.random_range(0..2);
        let member = self.rng.random_range(0..3);
        match self.rng.random_range(0..100) {
            dice @ 0..10 => {
                self.produce(site, ["order-1", "order-2", "order-3", "order-4", "cart-1"][dice % 5])
            }
            10..35 => self.commit(site),
            35..42 => self.import(site, 1 + 3 * member),
            42..64 => self.fetch(site, member),
            64..92 => self.settle(site, member),
            // A request comes late, and its answer is lost.
            92..96 => {
                if let Some(request) = self.members[member].requests.iter().nth_back(1).cloned() {
                    self.serve(site, &request);
                }
            }
            96 => self.replay(site),
            97 => {
                self.sites[site] = Site::of(&self.sites[site].region, self.sites[site].log.clone())
            }
            _ => {
                drop(self.write(
                    site,
                    &self.sites[site].group().hand_over(&name(REGIONS[1 - site]), false),
                ))
            }
        }
    }

    /// One member handles all that is left. The others are gone, with what they hold.
    fn finish(&mut self) {
        for site in [0, 1].repeat(60) {
            self.now += Duration::from_secs(1);
            self.members.iter_mut().for_each(|member| member.held.clear());
            self.flush();
            self.fetch(site, 0);
            for receipt in self.members[0].held.clone() {
                let _ = self.write(site, &Record::Settled(vec![(receipt, Outcome::Done)]));
            }
            if self.sites[site].group().parked().next().is_some() {
                self.replay(site);
            }
        }
        self.flush();
        let done: BTreeSet<_> =
            self.fates.iter().filter(|(_, fate)| fate.is_done).map(|(dot, _)| dot).collect();
        let passed = self.sites[0].group().skip(&Context::new());
        let settings = &self.sites[0].group().settings;
        for bundle in self.sites[0].log.iter().filter(|one| settings.has(&one.events()[0].stream)) {
            let dot = bundle.first_dot();
            assert!(done.contains(&dot), "{dot} is skipped");
            assert!(passed.covers_dot(&dot), "there is a gap before {dot}");
        }
        assert_eq!(self.sites[0].group(), self.sites[1].group());
    }

    /// Adds the category `cart` to the group, unless the leader of its home refuses or is lost.
    fn widen(&mut self, again_after: Option<Context>) {
        for site in [0, 1] {
            let group = self.sites[site].group().clone();
            let settings = Settings { category: String::new(), ..group.settings.clone() };
            let update = group.update_to(settings, again_after.clone()).unwrap();
            let _ = self.write(site, &group.changed(Change::Update(update)));
        }
    }

    /// Returns the next events for a member, after some milliseconds.
    fn fetch_after(&mut self, millis: u64) -> Vec<Receipt> {
        self.flush();
        self.fetch(0, 0);
        self.now += Duration::from_millis(millis);
        self.fetch(0, 0);
        std::mem::take(&mut self.members[0].held)
    }
}

fn run(seed: u64) {
    println!("seed {seed}");
    let mut world = World::new(seed, seed.is_multiple_of(3));
    (0..200).for_each(|_| world.step());
    if seed.is_multiple_of(2) {
        world.widen(Some(Context::new()));
    }
    (0..200).for_each(|_| world.step());
    world.finish();
}

#[test]
fn each_event_is_done_once_in_the_order_of_its_stream() {
    (0..std::env::var("ANABRANCH_SEEDS").map_or(100, |seeds| seeds.parse().unwrap())).for_each(run);
}

#[test]
fn pauses_double_until_the_event_is_parked_and_its_stream_continues() {
    let mut world = World::new(0, false);
    (0..2).for_each(|_| world.produce(0, "order-1"));
    for pause in [300, 250, 500] {
        assert_eq!(world.fetch_after(pause - 1), []);
        let receipt = world.fetch_after(1).remove(0);
        assert!(!world.sites[0].group().has_passed(&receipt.dot));
        world
            .write(
                0,
                &Record::Settled(vec![(receipt, Outcome::Retry(Reason::Said("é".repeat(999))))]),
            )
            .unwrap();
    }
    assert_eq!(world.fetch_after(0)[0].dot.seq, Seq(3));
    let (dot, parked) = world.sites[1].group().parked().next().unwrap();
    assert_eq!(
        (dot.seq, parked.attempts, parked.reason.text().len()),
        (Seq(2), ATTEMPTS, REASON_BYTES)
    );
}

#[test]
fn a_delay_replaces_the_pause_and_outlasts_the_leader() {
    for (millis, is_leader_lost) in [(10, false), (5_000, false), (5_000, true)] {
        let mut world = World::new(0, false);
        (0..2).for_each(|_| world.produce(0, "order-1"));
        let first = world.fetch_after(300).remove(0);
        world.retry_after(0, first.clone(), millis).unwrap();
        world.flush();
        if is_leader_lost {
            world.sites[0] = Site::of(&world.sites[0].region, world.sites[0].log.clone());
        }
        assert_eq!(world.fetch_after(millis - 1), []);
        assert_eq!(world.fetch_after(1), [Receipt { attempt: 2, ..first }]);
    }
}

#[test]
fn other_streams_pass_a_delayed_event_and_a_replay_has_no_delay() {
    let mut world = World::new(0, false);
    world.produce(0, "order-1");
    for millis in [300, 1_000, 1_000] {
        let receipt = world.fetch_after(millis).remove(0);
        let is_last = receipt.attempt == ATTEMPTS;
        world.retry_after(0, receipt, if is_last { 3_600_000 } else { 1_000 }).unwrap();
    }
    world.flush();
    world.replay(0);
    let replayed = world.fetch_after(1_000).remove(0);
    world.retry_after(0, replayed, 3_600_000).unwrap();
    world.produce(0, "order-2");
    let other = world.fetch_after(0);
    assert_eq!(Vec::from_iter(other.iter().map(|one| one.attempt)), [1]);
}

#[test]
fn an_event_that_may_crash_its_member_has_its_last_attempt_alone() {
    let mut world = World::new(0, false);
    ["order-1", "order-2"].into_iter().for_each(|stream| world.produce(0, stream));
    for together in [2, 2, 1] {
        assert_eq!(world.fetch_after(1_000).len(), together);
        world.now += Duration::from_secs(3);
        world.fetch(0, 1);
    }
}

#[test]
fn events_that_did_not_reach_a_member_go_to_the_others_first() {
    let mut world = World::new(0, false);
    world.produce(0, "order-1");
    let lost = world.fetch_after(300);
    assert_eq!(lost.len(), 1);
    (0..2).for_each(|member| world.fetch(0, member));
    assert_eq!(world.members[1].held, lost);
}

#[test]
fn a_stream_goes_on_although_the_member_that_settled_never_asks_again() {
    let mut world = World::new(0, false);
    ["order-1", "order-1"].into_iter().for_each(|stream| world.produce(0, stream));
    let first = world.fetch_after(300).remove(0);
    world.write(0, &Record::Settled(vec![(first, Outcome::Done)])).unwrap();
    world.flush();
    let request = world.request(1);
    let group = world.sites[0].group().clone();
    let (dispatch, ..) = world.sites[0].dispatch.as_mut().unwrap();
    dispatch.hear(world.now, &group, &request);
    assert_eq!(dispatch.take(world.now, &group, &request).len(), 1);
}

/// A scan leaves out deleted events. The node that gets such a receipt finds no event, and settles it.
#[test]
fn a_new_leader_hands_out_the_receipt_of_a_failed_event_that_is_deleted() {
    for later in [None, Some("order-1"), Some("order-2")] {
        for fails_after_scan in [false, true] {
            let mut world = World::new(0, false);
            world.produce(0, "order-1");
            let failed = world.fetch_after(300).remove(0);
            later.iter().for_each(|stream| world.produce(0, stream));
            world.flush();
            let mut log = std::mem::take(&mut world.sites[0].log);
            log.retain(|bundle| bundle.first_dot() != failed.dot);
            world.sites[0] = Site::of(&world.sites[0].region, log);
            if fails_after_scan {
                world.fetch(0, 0);
            }
            let retry = Record::Settled(vec![(failed, Outcome::Retry("no luck".into()))]);
            world.write(0, &retry).unwrap();
            world.commit(0);
            let mut handed_out = 0;
            for _ in 0..5 {
                world.now += Duration::from_millis(300);
                let request = world.request(0);
                for receipt in world.serve(0, &request) {
                    handed_out += 1;
                    world.write(0, &Record::Settled(vec![(receipt, Outcome::Done)])).unwrap();
                    world.commit(0);
                }
            }
            let failing = world.sites[0].group().failing().count();
            let expected = (0, 1 + later.iter().count());
            assert_eq!((failing, handed_out), expected, "{later:?}, {fails_after_scan}");
        }
    }
}

/// Parks the next two events. The dispatch has not seen the second one parked.
fn park_two(world: &mut World, after_millis: u64) {
    for millis in [after_millis, 0] {
        let receipt = world.fetch_after(millis).remove(0);
        world.write(0, &Record::Settled(vec![(receipt, Outcome::Park("bad".into()))])).unwrap();
    }
    world.flush();
}

/// Replays what is parked, and returns the events that a member then handles.
fn handled_after_replay(world: &mut World) -> Vec<Seq> {
    world.replay(0);
    let mut handled = Vec::new();
    for _ in 0..3 {
        for receipt in world.fetch_after(1_000) {
            handled.push(receipt.dot.seq);
            world.write(0, &Record::Settled(vec![(receipt, Outcome::Done)])).unwrap();
        }
    }
    handled
}

#[test]
fn a_replay_keeps_the_order_although_no_request_came_since_the_last_event_was_parked() {
    for earlier_replays in 0..3 {
        let mut world = World::new(0, false);
        ["order-1", "order-1"].into_iter().for_each(|stream| world.produce(0, stream));
        park_two(&mut world, 300);
        for _ in 0..earlier_replays {
            world.replay(0);
            park_two(&mut world, 0);
        }
        assert_eq!(handled_after_replay(&mut world), [Seq(2), Seq(3)], "{earlier_replays}");
    }
}

#[test]
fn a_replay_keeps_the_order_although_an_operator_parked_the_last_event() {
    let mut world = World::new(0, false);
    ["order-1", "order-1"].into_iter().for_each(|stream| world.produce(0, stream));
    let [_, failed] =
        [Outcome::Park("bad".into()), Outcome::Retry("later".into())].map(|outcome| {
            let receipt = world.fetch_after(300).remove(0);
            world.write(0, &Record::Settled(vec![(receipt.clone(), outcome)])).unwrap();
            receipt.dot
        });
    world.flush();
    let group = world.sites[0].group().clone();
    let (dispatch, ..) = world.sites[0].dispatch.as_mut().unwrap();
    let receipt = dispatch.seize(world.now, &group, 9, &failed).unwrap();
    world.write(0, &Record::Settled(vec![(receipt, Outcome::Park("by hand".into()))])).unwrap();
    world.flush();
    assert_eq!(handled_after_replay(&mut world), [Seq(2), Seq(3)]);
}

#[test]
fn a_replay_leaves_a_member_the_event_that_an_earlier_replay_gave_it() {
    let mut world = World::new(0, false);
    ["order-1", "order-1"].into_iter().for_each(|stream| world.produce(0, stream));
    park_two(&mut world, 300);
    world.replay(0);
    world.flush();
    world.fetch(0, 1);
    world.replay(0);
    assert_eq!(world.fetch_after(0), []);
    assert_eq!(world.members[1].held.len(), 1);
}

#[test]
fn a_receipt_ends_with_a_reset_or_a_deletion() {
    let mut world = World::new(0, false);
    world.produce(0, "order-1");
    let done = Record::Settled(vec![(world.fetch_after(300).remove(0), Outcome::Done)]);
    for (record, why) in
        [(started(2, false), Why::Outdated), (Record::Deleted { number: 3 }, Why::Unknown)]
    {
        assert!(matches!(world.write(1, &record), Err(Refusal::NotHome { .. })));
        world.write(0, &record).unwrap();
        world.flush();
        assert!(
            matches!(world.write(0, &done), Err(Refusal::Group(refused)) if refused.why == why)
        );
    }
}

#[test]
fn of_two_creations_the_earlier_one_counts_in_any_order() {
    for order in [[1, 2], [2, 1]] {
        let mut groups = Groups::default();
        for time in order {
            groups.take(
                GROUP,
                started(1, time == 1),
                &Dot { origin: origin("eu"), seq: Seq(time) },
                at(time),
                Retries::default(),
            );
        }
        assert!(groups.named(GROUP).unwrap().settings.is_regional);
    }
}

#[test]
fn a_long_run_of_other_events_is_passed_but_not_an_event_before_it() {
    let world = World::new(0, false);
    let mut group = world.sites[0].group().clone();
    let mut dispatch = Dispatch::new(&group, &world.sites[0].region);
    let dot = Dot { origin: origin("eu"), seq: Seq(5) };
    dispatch.offer(
        &group,
        vec![Found::new(&group.settings, dot.clone(), "order-1", None, 1)],
        cut(&[("eu", 20_000)]),
    );
    let (receipt, outcome) = dispatch.sweep(Duration::from_secs(1), &group).remove(0);
    group.settle(receipt, outcome, at(1), Retries::default());
    assert!(!group.has_passed(&dot));
    assert_eq!(group.skip(&cut(&[("eu", 5)])), cut(&[("eu", 20_000)]));
    assert_eq!(dispatch.sweep(Duration::from_secs(2), &group), []);
}

fn foreign() -> Record {
    let mut record = started(1, false);
    if let Record::Started { settings, .. } = &mut record {
        settings.foreign = "{}".to_owned();
    }
    record
}

#[test]
fn only_a_group_of_another_protocol_hands_out_two_events_of_a_stream_at_once() {
    let world = World::new(0, false);
    for (record, at_once) in [(started(1, false), 1), (foreign(), 2)] {
        let dot = |seq| Dot { origin: origin("eu"), seq: Seq(seq) };
        let mut groups = Groups::default();
        groups.take(GROUP, record, &dot(1), at(1), Retries::default());
        let group = groups.named(GROUP).unwrap();
        let mut dispatch = Dispatch::new(group, &world.sites[0].region);
        let request = Request { member: 1, number: 1, credits: 9, ..Default::default() };
        let now = Duration::from_secs(1);
        dispatch.hear(now, group, &request);
        dispatch.offer(
            group,
            [2, 3]
                .map(|seq| Found::new(&group.settings, dot(seq), "order-1", Some(at(seq)), 1))
                .into(),
            cut(&[("eu", 3)]),
        );
        assert_eq!(dispatch.take(now, group, &request).len(), at_once);
    }
}

#[test]
fn a_postponed_event_holds_up_only_its_stream_and_keeps_its_attempt() {
    let world = World::new(0, false);
    let dot = |seq| Dot { origin: origin("eu"), seq: Seq(seq) };
    let mut groups = Groups::default();
    groups.take(GROUP, started(1, false), &dot(1), at(1), Retries::default());
    let group = groups.named(GROUP).unwrap();
    let mut dispatch = Dispatch::new(group, &world.sites[0].region);
    let found = [(2, "order-1"), (3, "order-1"), (4, "order-2")]
        .map(|(seq, stream)| Found::new(&group.settings, dot(seq), stream, Some(at(seq)), 1));
    dispatch.offer(group, found.into(), cut(&[("eu", 4)]));
    let fetch = |dispatch: &mut Dispatch, second, postponed: &[u64]| {
        let postponed = postponed.iter().map(|seq| (dot(*seq), Duration::from_secs(5))).collect();
        let request =
            Request { member: 1, number: second, held: Vec::new(), credits: 1, postponed };
        dispatch.hear(Duration::from_secs(second), group, &request);
        let taken = dispatch.take(Duration::from_secs(second), group, &request);
        Vec::from_iter(taken.iter().map(|receipt| (receipt.dot.seq.0, receipt.attempt)))
    };
    assert_eq!(fetch(&mut dispatch, 1, &[]), [(2, 1)]);
    assert_eq!(fetch(&mut dispatch, 2, &[2]), [(4, 1)]);
    assert_eq!(fetch(&mut dispatch, 6, &[4]), []);
    assert_eq!(fetch(&mut dispatch, 7, &[]), [(2, 1)]);
    let mut seize = |seq| dispatch.seize(Duration::from_secs(8), group, 2, &dot(seq)).is_some();
    assert_eq!([seize(3), seize(4)], [false, true], "an operator can park a postponed event");
}

#[test]
fn many_receipts_come_back_whatever_their_neighbours_share() {
    let receipt = |(region, start, seq)| Receipt {
        dot: Dot { origin: origin(region), seq: Seq(seq) },
        attempt: 1,
        from: Seq(seq),
        lane: seq,
        start,
    };
    let receipts =
        [("eu", 1, 5), ("eu", 1, 300), ("us", 1, 5), ("us", 2, 5), ("eu", 1, 6)].map(receipt);
    let encoded: Vec<_> = Receipt::encode_all(&receipts).collect();
    assert_eq!(encoded, receipts.each_ref().map(Receipt::encode));
    assert_eq!(Receipt::decode_all(encoded), Ok(receipts.to_vec()));
}

#[test]
fn recorded_records_keep_their_bytes() {
    let dot = Dot { origin: origin("eu"), seq: Seq(9) };
    let mut groups = Groups::default();
    groups.take(GROUP, started(1, false), &dot, at(1), Retries::default());
    let start = groups.named(GROUP).unwrap().start;
    let receipt = Receipt { dot: dot.clone(), attempt: 2, from: Seq(7), lane: 5, start };
    assert_eq!(Receipt::decode(recorded("group-receipt", &receipt.encode())), Ok(receipt.clone()));
    let outcomes = [Outcome::Retry("later".into()), Outcome::Park("bad".into()), Outcome::Done];
    let settled = outcomes.map(|outcome| (receipt.clone(), outcome));
    groups.take(GROUP, Record::Settled(settled[..2].to_vec()), &dot, at(2), Retries::default());
    let mut bytes = Vec::new();
    groups.encode(&mut bytes);
    let mut reader = crate::codec::Reader::new(recorded("checkpoint-8-groups", &bytes));
    assert_eq!(Groups::decode(&mut reader).as_ref(), Ok(&groups));
    let mut delayed = Groups::default();
    delayed.take(GROUP, started(1, false), &dot, at(1), Retries::default());
    let retry = Record::Settled(settled[..1].to_vec());
    let metadata = delayed_by(Duration::from_secs(60)).put_into(retry.event(GROUP)).metadata;
    assert_eq!(metadata, [("delay-ms".to_owned(), "60000".to_owned())].into());
    delayed.take(GROUP, retry, &dot, at(2), Retries::read([("delay-ms", "60000")].into_iter()));
    let mut bytes = Vec::new();
    delayed.encode(&mut bytes);
    let mut reader = crate::codec::Reader::new(recorded("checkpoint-groups-delayed", &bytes));
    assert_eq!(Groups::decode(&mut reader), Ok(delayed));
    for (file, record) in [
        ("group-started", started(1, true)),
        ("group-started-foreign", foreign()),
        ("group-deleted", Record::Deleted { number: 2 }),
        ("group-handed-over", groups.named(GROUP).unwrap().hand_over(&name("us"), true)),
        ("group-replayed", Record::Changed { start, change: Change::Replay([dot].into()) }),
        ("group-dropped", Record::Changed { start, change: Change::Drop(BTreeSet::new()) }),
        ("group-settled", Record::Settled(settled.to_vec())),
    ] {
        let event = record.event(GROUP);
        assert_eq!(Record::read(&event.kind, &recorded(file, &event.payload)), Ok(record));
    }
}

/// `cargo test -p anabranch-core --features planted-bugs --lib planted` runs this. Each bug gets a process.
#[cfg(feature = "planted-bugs")]
#[test]
fn planted_bugs_about_groups_are_found() {
    const PLANT: &str = "ANABRANCH_PLANT";
    if let Ok(name) = std::env::var(PLANT) {
        planted::plant(&[name.parse().unwrap()]);
        pauses_double_until_the_event_is_parked_and_its_stream_continues();
        return each_event_is_done_once_in_the_order_of_its_stream();
    }
    let passes = |bug: &&Bug| {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.arg("planted_bugs_about_groups")
            .env(PLANT, bug.name())
            .output()
            .unwrap()
            .status
            .success()
    };
    let missed: Vec<_> = Bug::OF_GROUPS.iter().filter(passes).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

use super::*;
use crate::aggregate::Definition;
use crate::declared::Declare;
use crate::event::{Event, Request};
use crate::format::Format;
use crate::prepared::{COMMITTED, PREPARED};
use crate::region::Refused;
use crate::retention::DELETED;
use crate::sample::{Author, accept, at, born, local, origin, refuse, request, with_ids};

struct Log {
    region: Region,
    author: Author,
    commands: Vec<Command>,
}

impl Log {
    fn new() -> Self {
        let mut region = born("eu");
        accept(&mut region, &Command::Finalize { format: Format::NEWEST });
        Self { region, author: Author::new(origin("eu")), commands: Vec::new() }
    }

    /// Appends events of different streams.
    fn append(&mut self, request: Request) {
        let streams = Vec::from_iter(request.events.iter().map(|event| &*event.stream));
        let revisions = self.region.next_revisions(&streams);
        let position = self.region.position();
        let bundle = self.author.write(at(position), Context::new(), &[request]);
        self.commands.push(local(position, bundle, &revisions));
        accept(&mut self.region, self.commands.last().unwrap());
    }

    fn write(&mut self, stream: &str, kinds: &[&str]) {
        for kind in kinds {
            let events = vec![Event::bare(stream.into(), kind, "".into())];
            self.append(Request { producer: None, events });
        }
    }

    fn thinned(&self) -> Vec<Command> {
        thin_below(&self.commands, &self.region, self.region.frontier(), |_, _| false)
    }

    /// Returns the revisions of a stream that a purge keeps.
    fn kept(&self, stream: &str) -> Vec<u64> {
        let kept = self.thinned();
        let all = bundles_of(&kept).flat_map(|one| one.revisions.iter().zip(one.bundle.events()));
        all.filter(|(_, event)| *event.stream == *stream).map(|(revision, _)| *revision).collect()
    }
}

#[test]
fn only_the_event_of_a_timer_that_has_ended_is_purged() {
    use crate::timer::{CANCELLED, SCHEDULED};
    let mut log = Log::new();
    log.write("$timer-a-1/waits", &[SCHEDULED]);
    log.write("$timer-a-1/ended", &[SCHEDULED, CANCELLED]);
    assert_eq!([log.kept("$timer-a-1/waits"), log.kept("$timer-a-1/ended")], [[0], [1]]);
}

#[test]
fn garbage_around_a_survivor_becomes_two_gaps_and_later_one() {
    let mut log = Log::new();
    log.write("a-1", &["Happened"; 50]);
    log.append(request(&["a-1", "b-1", "a-2"]));
    log.write("a-1", &["Happened"; 50]);
    log.write("a-1", &[DELETED]);
    log.write("a-2", &[DELETED]);
    let sizes = |log: &[Command]| Vec::from_iter(bundles_of(log).map(PlacedBundle::events));
    log.commands = log.thinned();
    assert_eq!(sizes(&log.commands), [51, 1, 51, 1, 1]);
    assert_eq!(log.thinned(), log.commands);

    for PlacedBundle { bundle, revisions } in bundles_of(&log.commands).take(2) {
        assert!(Bundle::decode(bundle.encoded().clone()).is_err());
        let refused = refuse(&mut born("eu"), &local(0, bundle.clone(), revisions));
        assert!(matches!(refused, Refused::Thinned { .. }));
    }
    log.write("b-1", &[DELETED]);
    assert_eq!(sizes(&log.thinned()), [103, 1, 1, 1]);
}

#[test]
fn only_records_that_nothing_reads_are_spent() {
    let check = |stream: &str, kinds: &[&str], kept: &[u64]| {
        let mut log = Log::new();
        log.write(stream, kinds);
        assert_eq!(log.kept(stream), kept, "{stream}");
    };
    check("$group-a/eu", &["GroupSettled"; 4], &[0, 3]);
    check("$group-a", &["GroupStarted"; 3], &[0, 1, 2]);
    check("$heartbeat-eu", &["Heartbeat"; 4], &[0, 3]);
    check("$audit-eu", &["Refused"; 3], &[0, 1, 2]);
    let rules = [crate::retention::RULE_SET, "EventsDeleted"].repeat(2);
    check("$retention-a", &rules, &[0, 2, 3]);
    check("$kafka.group-a/eu", &["Changed"; 67], &[0, 64, 65, 66]);
    check("$kafka.staged-open/eu", &["BatchStaged"; 3], &[0, 1, 2]);
    let in_doubt = &[PREPARED, COMMITTED].repeat(13)[..25];
    check("$prepared-a/eu", in_doubt, &Vec::from_iter((0..2).chain(8..25)));
}

#[test]
fn stubs_stay_for_aggregates_topics_and_retries() {
    let mut log = Log::new();
    log.write(&Definition::stream_of("cart"), &["Defined"]);
    log.append(with_ids("again-1", &[7]));
    for (stream, kept) in
        [("a-1", &[1][..]), ("cart-1", &[0, 1]), ("a-partitions", &[0, 1]), ("again-1", &[0, 2])]
    {
        log.write(stream, &["Happened", DELETED]);
        assert_eq!(log.kept(stream), kept, "{stream}");
    }
}

#[test]
fn the_state_of_a_snapshot_is_encoded_again_without_its_heads() {
    let mut log = Log::new();
    log.append(with_ids("a-1", &[7]));
    let state = log.region.snapshot_apart().encode().concat();
    let decoded = Region::decode_checkpoint(state.clone().into()).unwrap();
    assert_eq!((decoded.stream_count(), decoded.heads_dropped_until()), (1, 1));
    assert_eq!(decoded.encode_checkpoint(), state);
}

/// A log that counts its reads.
struct Counted<'a> {
    commands: &'a [Command],
    reads: usize,
}

impl Source for Counted<'_> {
    type Error = Infallible;

    fn bundles(&mut self, origin: &Origin, from: Seq) -> Result<Vec<PlacedBundle>, Infallible> {
        self.reads += 1;
        InMemory { commands: self.commands, is_needed: |_: &Bundle, _: &EventRef<'_>| false }
            .bundles(origin, from)
    }

    fn is_needed(&mut self, _: &Bundle, _: &EventRef<'_>) -> Result<bool, Infallible> {
        Ok(false)
    }
}

#[test]
fn gaps_end_at_events_outside_the_range_and_a_search_finds_these() {
    let mut log = Log::new();
    log.write("a-1", &["Happened"; 4]);
    log.write("a-1", &[DELETED]);
    let mut own = Author::new(origin("eu"));
    let mut other = Author::new(origin("us"));
    let mut commands = Vec::new();
    // In the global order, 3,000 events stand before the first own one, and as many between the second and the third.
    let foreign = (1..=6_000).map(|nth| other.one(at(nth + nth / 3_001 * 10)));
    let deleted = [3_001, 3_002, 7_001, 7_002].map(at);
    let deleted = deleted.map(|stamp| own.write(stamp, Context::new(), &[request(&["a-1"])]));
    for (position, bundle) in (0..).zip(foreign.chain(deleted)) {
        commands.push(local(position, bundle, &[1]));
    }
    let before = Context::from_iter([(origin("us"), Seq(6_000))]);
    let mut all = before.clone();
    all.advance(&origin("eu"), Seq(4));
    let mut thinner = Thinner::new(Garbage::of(&log.region), all.clone(), &[before..all]);
    let mut source = Counted { commands: &commands, reads: 0 };
    let mut kept = Vec::new();
    for command in &commands[6_000..] {
        kept.extend(thinner.push(command, &mut source).unwrap());
    }
    kept.extend(thinner.end_range());
    assert_eq!(Vec::from_iter(bundles_of(&kept).map(PlacedBundle::events)), [2, 2]);
    assert_eq!(kept[0].position(), Some(6_000));
    assert!(source.reads < 50, "{} reads", source.reads);
}

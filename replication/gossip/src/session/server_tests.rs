use super::*;
use crate::session::testing::{history, origin};
use anabranch_core::signing::{Signature, SignedHead};
use anabranch_core::{Chain, Digest, NodeId, ShardId, Stamp};

const MS: Duration = Duration::from_millis(1);

fn hello(region: &str) -> Hello {
    Hello {
        version: crate::frame::WIRE_VERSION,
        cluster: "test".into(),
        region: RegionName::new(region).unwrap(),
        node: NodeId(1),
        shard: ShardId(0),
        origin: Some(origin(region)),
    }
}

struct Case {
    server: Server,
    now: Instant,
    /// The whole report as of now, and what was sent of the reports so far.
    report: Report,
    sent: Vec<Report>,
}

fn digest(region: &str, stamp: u64, seq: u64) -> Digest {
    Digest::new(origin(region), Stamp(stamp), [(origin(region), Seq(seq))].into_iter().collect())
}

fn head(region: &str, last: u64) -> SignedHead {
    let signature = Signature { content: Chain::START, bytes: [0; 64] }.into();
    SignedHead { origin: origin(region), last: Seq(last), chain: Chain::START, signature }
}

impl Case {
    /// Returns a session with `us`, after the hellos. It sends blocks of any size to a puller that is
    /// more than 10 events behind.
    fn connected() -> Self {
        let tuning = Tuning { catch_up_events: 10, live_bytes: 1, ..Tuning::DEFAULT };
        let region = RegionName::new("us").unwrap();
        let now = tokio::time::Instant::now().into_std();
        let report = Report {
            clock_unix_ms: 0,
            digests: vec![digest("eu", 1, 0), digest("asia", 1, 1), digest("us", 1, 1)],
            heads: vec![head("asia", 1), head("us", 1)],
        };
        let server = Server::new(hello("eu"), region, tuning);
        let mut case = Self { server, now, report, sent: Vec::new() };
        let actions = case.give(Input::Frame(Frame::Hello(hello("us"))));
        assert_eq!(actions, [Action::Send(Frame::Hello(hello("eu"))), Action::Report]);
        case
    }
    fn want(&mut self, id: u32, region: &str, from: u64) -> Vec<Action> {
        let origin = origin(region);
        self.give(Input::Frame(Frame::Want { id: WantId(id), origin, from: Seq(from) }))
    }
    fn read(&mut self, id: u32, bundles: &[Bundle], held: u64) -> Vec<Action> {
        self.give(Input::Read { id: WantId(id), bundles: bundles.to_vec(), held: Seq(held) })
    }
    fn give(&mut self, input: Input) -> Vec<Action> {
        self.server.handle(self.now, input).unwrap();
        let actions = Vec::from_iter(std::iter::from_fn(|| self.server.poll_action()));
        if actions.contains(&Action::Report) {
            self.sent.extend(self.server.shorten(self.now, self.report.clone()));
        }
        actions
    }
    /// Changes the log after a while, answers all reads with nothing, and returns the report that is sent for that.
    fn change(&mut self, edit: impl FnOnce(&mut Report)) -> Option<Report> {
        edit(&mut self.report);
        self.now += 20 * MS;
        self.sent.clear();
        self.give(Input::Changed);
        while let Some(WantId(id)) = self.server.reading {
            self.read(id, &[], 0);
        }
        self.sent.pop()
    }
    fn elapse(&mut self, by: Duration) -> Vec<Action> {
        self.now += by;
        self.give(Input::Elapsed)
    }
}

fn live(id: u32, bundle: &Bundle) -> Action {
    Action::Send(Frame::Bundle { id: WantId(id), bundle: bundle.encoded().clone() })
}

fn read_live(id: u32, region: &str, from: u64) -> Action {
    let origin = origin(region);
    let from = Seq(from);
    Action::Read(ReadRequest { id: WantId(id), origin, from, max_bytes: 1 })
}

fn read_block(id: u32, region: &str, from: u64) -> Action {
    let origin = origin(region);
    let max_bytes = Tuning::DEFAULT.block_bytes;
    Action::Read(ReadRequest { id: WantId(id), origin, from: Seq(from), max_bytes })
}

fn block(number: u64, id: u32, bundles: &[Bundle]) -> Action {
    Action::SendBlock { number, block: Block { id: WantId(id), bundles: bundles.to_vec() } }
}

#[test]
fn the_tail_is_read_to_its_end_and_again_when_the_log_grew() {
    let mut case = Case::connected();
    let bundles = history("eu", 3, 1);
    assert_eq!(case.want(1, "eu", 1), [read_live(1, "eu", 1)]);
    let sent = case.read(1, &bundles[..2], 2);
    assert_eq!(sent, [live(1, &bundles[0]), live(1, &bundles[1]), read_live(1, "eu", 3)]);
    assert_eq!(case.read(1, &[], 2), []);
    assert_eq!(case.give(Input::Changed), [read_live(1, "eu", 3)]);
    assert_eq!(case.read(1, &bundles[2..], 3), [live(1, &bundles[2]), read_live(1, "eu", 4)]);
}

#[test]
fn a_change_during_a_read_that_found_nothing_is_not_missed() {
    let mut case = Case::connected();
    assert_eq!(case.want(1, "eu", 1), [read_live(1, "eu", 1)]);
    assert_eq!(case.give(Input::Changed), []);
    assert_eq!(case.read(1, &[], 0), [read_live(1, "eu", 1)]);
}

#[test]
fn origins_take_turns() {
    let mut case = Case::connected();
    let eu = history("eu", 2, 1);
    let asia = history("asia", 2, 1);
    case.want(1, "eu", 1);
    assert_eq!(case.want(2, "asia", 1), []);
    assert_eq!(case.read(1, &eu[..1], 2), [live(1, &eu[0]), read_live(2, "asia", 1)]);
    assert_eq!(case.read(2, &asia[..1], 2), [live(2, &asia[0]), read_live(1, "eu", 2)]);
}

#[test]
fn far_behind_goes_in_blocks_and_back_to_the_stream_only_after_the_last_is_acknowledged() {
    let mut case = Case::connected();
    let bundles = history("eu", 60, 1);
    case.want(1, "eu", 1);
    let sent = case.read(1, &bundles[..1], 60);
    assert_eq!(sent, [live(1, &bundles[0]), read_block(1, "eu", 2)]);
    let mut from = 1;
    for number in 0..3 {
        let sent = case.read(1, &bundles[from..from + 10], 60);
        from += 10;
        let sent_block = block(number, 1, &bundles[from - 10..from]);
        let read = from as u64 + 1;
        assert_eq!(sent, [sent_block, read_block(1, "eu", read)]);
    }
    // Four blocks are on their way. No more are sent until the oldest is acknowledged, even if the
    // others are.
    assert_eq!(case.read(1, &bundles[31..41], 60), [block(3, 1, &bundles[31..41])]);
    assert_eq!(case.give(Input::BlockDone(1)), []);
    assert_eq!(case.give(Input::BlockDone(0)), [read_block(1, "eu", 42)]);
    assert_eq!(case.read(1, &[], 41), []);
    case.give(Input::Changed);
    assert_eq!(case.give(Input::BlockDone(2)), [], "block 3 is not acknowledged");
    assert_eq!(case.give(Input::BlockDone(3)), [read_live(1, "eu", 42)]);
}

#[test]
fn a_long_run_without_reaching_the_tail_counts_as_far_behind() {
    let mut case = Case::connected();
    let bundles = history("eu", 4, 2);
    case.server.tuning.catch_up_bytes = bundles[0].encoded().len();
    case.want(1, "eu", 1);
    assert_eq!(case.read(1, &bundles[..1], 8), [live(1, &bundles[0]), read_live(1, "eu", 3)]);
    assert_eq!(case.read(1, &bundles[1..2], 8), [live(1, &bundles[1]), read_block(1, "eu", 5)]);
}

#[test]
fn what_is_no_longer_wanted_is_not_sent() {
    let mut case = Case::connected();
    let bundles = history("eu", 2, 1);
    case.want(1, "eu", 1);
    case.give(Input::Frame(Frame::Unwant { id: WantId(1) }));
    assert_eq!(case.read(1, &bundles, 2), []);
    assert_eq!(case.give(Input::Changed), []);
}

#[test]
fn digests_follow_changes_at_a_distance_and_beat_when_nothing_changes() {
    let mut case = Case::connected();
    case.report.digests[0].stamp.0 += 1;
    assert_eq!(case.give(Input::Changed), [], "one was just sent");
    assert_eq!(case.server.deadline(), Some(case.now + 10 * MS));
    assert_eq!(case.elapse(9 * MS), []);
    assert_eq!(case.elapse(MS), [Action::Report]);
    assert_eq!(case.server.deadline(), Some(case.now + 500 * MS));
    assert_eq!(case.elapse(499 * MS), []);
    assert_eq!(case.elapse(MS), [Action::Report]);
    case.now += 20 * MS;
    assert_eq!(case.give(Input::Changed), [Action::Report], "long enough after the last");
}

#[test]
fn between_heartbeats_a_report_has_only_the_news_that_the_puller_does_not_hear_elsewhere() {
    let mut case = Case::connected();
    assert_eq!(case.sent, [case.report.clone()]);
    assert_eq!(case.change(|_| ()), None);
    assert_eq!(case.change(|it| it.digests[1] = digest("asia", 2, 1)), None);
    let sent =
        case.change(|it| (it.digests[0], it.heads[0]) = (digest("eu", 2, 0), head("asia", 2)));
    let sent = sent.unwrap();
    assert_eq!((sent.digests, sent.heads), (vec![digest("eu", 2, 0)], vec![head("asia", 2)]));

    case.want(1, "asia", 1);
    let sent = case.change(|it| it.digests[1] = digest("asia", 3, 2)).unwrap();
    assert_eq!((sent.digests, sent.heads), (case.report.digests[..2].to_vec(), vec![]));
    assert_eq!(case.change(|_| ()), None);
    assert_eq!(
        case.server.deadline(),
        Some(case.now + 480 * MS),
        "silence does not delay the heartbeat"
    );
    case.elapse(480 * MS);
    assert_eq!(case.sent, [case.report.clone()]);
}

#[test]
fn own_bundles_delay_reports_but_not_for_long() {
    let mut case = Case::connected();
    case.want(1, "eu", 1);
    case.read(1, &[], 0);
    let bundles = history("eu", 26, 1);
    let mut reported = Vec::new();
    for (bundle, seq) in bundles.iter().zip(1..) {
        case.now += 4 * MS;
        case.report.digests[0] = digest("eu", bundle.stamp().0, seq);
        case.sent.clear();
        case.give(Input::Changed);
        case.read(1, std::slice::from_ref(bundle), seq);
        case.read(1, &[], seq);
        case.give(Input::Changed);
        case.read(1, &[], seq);
        reported.extend(case.sent.pop().map(|_| seq));
    }
    assert_eq!(reported, [25]);
    assert_eq!(case.elapse(10 * MS), [Action::Report]);
    assert_eq!(case.sent[0].digests, case.report.digests[..1]);
}

#[test]
fn digests_let_history_go_first_but_not_for_long() {
    let mut case = Case::connected();
    case.want(1, "eu", 1);
    case.now += 20 * MS;
    assert_eq!(case.give(Input::Changed), [], "a read is under way");
    assert_eq!(case.server.deadline(), Some(case.now + 40 * MS));
    assert_eq!(case.elapse(40 * MS), [Action::Report]);
    case.give(Input::Changed);
    case.now += 20 * MS;
    case.read(1, &[], 0);
    assert_eq!(case.read(1, &[], 0), [Action::Report]);
}

#[test]
fn a_puller_that_breaks_the_rules_is_refused() {
    let refused =
        |input| Case::connected().server.handle(Case::connected().now, input).unwrap_err();
    let mut other_shard = origin("eu");
    other_shard.shard = ShardId(1);
    let want = Frame::Want { id: WantId(1), origin: other_shard, from: Seq(1) };
    assert!(matches!(refused(Input::Frame(want)), SessionError::Shard { .. }));
    let history = Frame::Bundle { id: WantId(1), bundle: Default::default() };
    assert!(matches!(refused(Input::Frame(history)), SessionError::OutOfPlace { .. }));

    let mut case = Case::connected();
    (0..WANTS_MAX as u32).for_each(|id| drop(case.want(id, "eu", 1)));
    let id = WantId(WANTS_MAX as u32);
    let origin = origin("eu");
    let one_more = Input::Frame(Frame::Want { id, origin, from: Seq(1) });
    let refused = case.server.handle(case.now, one_more).unwrap_err();
    assert!(matches!(refused, SessionError::TooManyWants { .. }), "{refused}");
}

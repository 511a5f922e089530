use std::time::Duration;

use super::group::{self, Answer, By, Group, Join, Member, Offset, Offsets, Pending};
use super::transaction::{self, Producer, Sequences, Transaction};
use super::*;

const SESSION: u64 = 10_000;
const REBALANCE: u64 = 60_000;

/// Group with its clock, and with what was last stored of it.
#[derive(Default)]
struct Table {
    group: Group,
    now_ms: u64,
    stored: String,
}

fn by(member: &str, generation: i32) -> By {
    By { member: member.to_owned(), generation, instance: None }
}

fn offsets(next: i64, asked_ms: u64) -> Offsets {
    [("t".to_owned(), [(0, Offset { next, asked_ms, ..Offset::default() })].into())].into()
}

fn join(id: &str, is_new: bool, since: Option<i32>, protocols: &[&str]) -> group::Request {
    let protocols =
        protocols.iter().map(|name| ((*name).to_owned(), format!("{id} {name}"))).collect();
    let member = Member {
        session_ms: SESSION as u32,
        rebalance_ms: REBALANCE as u32,
        protocols,
        ..Member::default()
    };
    group::Request::Join(Join {
        id: id.to_owned(),
        is_new,
        since,
        kind: "consumer".to_owned(),
        member,
    })
}

impl Table {
    /// Returns a group whose members `a` and `b` have their parts in generation 1.
    fn stable() -> Self {
        let mut table = Self::default();
        assert_eq!(table.join("a", true, None), Ok(Answer::Wait(0)));
        assert_eq!(table.join("b", true, None), Ok(Answer::Wait(0)));
        table.now_ms += 1_000;
        assert_eq!(table.joined("b", 0), (1, 0));
        assert_eq!(table.joined("a", 0), (1, 2));
        assert_eq!(table.sync("b", 1), Ok(Answer::Wait(1)));
        assert_eq!(table.sync("a", 1), Ok(Answer::Assigned("a by a".to_owned())));
        assert_eq!(table.sync("b", 1), Ok(Answer::Assigned("b by a".to_owned())));
        table
    }

    fn ask(&mut self, request: group::Request) -> Result<Answer, Code> {
        let answer = self.group.handle(Duration::from_millis(self.now_ms), request);
        if self.group.take_change() {
            self.stored = serde_json::to_string(&self.group).unwrap();
        }
        answer
    }
    fn change_leader(&mut self) {
        self.group = serde_json::from_str(&self.stored).unwrap();
        self.now_ms = 0;
    }

    fn join(&mut self, id: &str, is_new: bool, since: Option<i32>) -> Result<Answer, Code> {
        self.ask(join(id, is_new, since, &["range"]))
    }
    /// Returns the generation that a member has joined, and the number of subscriptions that it gets.
    fn joined(&mut self, id: &str, since: i32) -> (i32, usize) {
        match self.join(id, true, Some(since)) {
            Ok(Answer::Joined { generation, members, .. }) => (generation, members.len()),
            other => panic!("{id}: {other:?}"),
        }
    }
    fn sync(&mut self, id: &str, generation: i32) -> Result<Answer, Code> {
        let parts = ["a", "b"].map(|member| (member.to_owned(), format!("{member} by {id}")));
        self.ask(group::Request::Sync(by(id, generation), parts.into()))
    }
    fn beat(&mut self, id: &str, generation: i32) -> Result<Answer, Code> {
        self.ask(group::Request::Heartbeat(by(id, generation)))
    }
    fn commit(&mut self, by: By, next: i64, asked_ms: u64) -> Result<Answer, Code> {
        self.ask(group::Request::Commit(by, offsets(next, asked_ms)))
    }
    /// Returns the committed offset, and the number of pending transactions.
    fn progress(&mut self) -> (Option<i64>, usize) {
        let Ok(Answer::Progress { offsets, pending, .. }) = self.ask(group::Request::Progress)
        else {
            panic!()
        };
        (offsets.get("t").map(|topic| topic[&0].next), pending.len())
    }
}

#[test]
fn a_single_member_starts_sooner_than_several() {
    for (ids, wait_ms) in [(&["a"][..], 300), (&["a", "b"], 1_000)] {
        let mut table = Table::default();
        for id in ids {
            assert_eq!(table.join(id, true, None), Ok(Answer::Wait(0)));
        }
        table.now_ms = wait_ms - 1;
        assert_eq!(table.join("a", true, Some(0)), Ok(Answer::Wait(0)));
        table.now_ms = wait_ms;
        assert_eq!(table.joined("a", 0), (1, ids.len()));
    }
}

#[test]
fn a_new_leader_goes_on_without_a_rebalance() {
    let mut table = Table::stable();
    table.change_leader();
    table.now_ms += SESSION;
    assert_eq!(table.beat("b", 1), Ok(Answer::Done));
    assert_eq!(table.sync("b", 1), Ok(Answer::Assigned("b by a".to_owned())));
}

#[test]
fn a_repeated_join_starts_a_rebalance_only_from_the_leader_or_with_another_subscription() {
    let mut table = Table::stable();
    let again = table.join("b", false, None);
    assert!(matches!(again, Ok(Answer::Joined { generation: 1, .. })), "{again:?}");
    assert_eq!(table.beat("a", 1), Ok(Answer::Done));
    assert_eq!(table.sync("b", 1), Ok(Answer::Assigned("b by a".to_owned())));
    for request in [join("a", false, None, &["range"]), join("b", false, None, &["x", "range"])] {
        assert_eq!(Table::stable().ask(request), Ok(Answer::Wait(1)));
    }
}

#[test]
fn a_rebalance_survives_a_new_leader_and_waits_for_every_member() {
    let mut table = Table::stable();
    assert_eq!(table.join("c", true, None), Ok(Answer::Wait(1)));
    assert_eq!(table.join("a", false, None), Ok(Answer::Wait(1)));
    table.change_leader();
    assert_eq!(table.beat("b", 1), Err(Code::RebalanceInProgress));
    assert_eq!(
        table.commit(by("b", 1), 5, 0),
        Ok(Answer::Done),
        "it commits before it gives its partitions up"
    );
    assert_eq!(table.join("c", true, Some(1)), Ok(Answer::Wait(1)));
    assert_eq!(table.join("a", false, Some(1)), Ok(Answer::Wait(1)));
    assert_eq!(table.joined("b", 1), (2, 0));
    table.change_leader();
    assert_eq!(table.joined("a", 1), (2, 3));
    assert_eq!(table.commit(by("b", 1), 6, 1), Err(Code::IllegalGeneration));
    assert_eq!(table.commit(by("b", 2), 6, 1), Err(Code::RebalanceInProgress));
}

#[test]
fn a_silent_member_is_removed_for_good() {
    let mut table = Table::stable();
    table.now_ms += SESSION;
    assert_eq!(table.beat("b", 1), Ok(Answer::Done));
    table.now_ms += 1;
    assert_eq!(table.beat("b", 1), Err(Code::RebalanceInProgress));
    table.change_leader();
    assert_eq!(table.commit(by("a", 1), 5, 0), Err(Code::UnknownMemberId));
    assert_eq!(table.join("a", false, None), Err(Code::UnknownMemberId));
    assert_eq!(table.joined("b", 1), (2, 1));
}

#[test]
fn a_member_that_lives_but_does_not_join_is_left_out() {
    let mut table = Table::stable();
    for _ in 0..REBALANCE / SESSION {
        assert_eq!(table.join("a", false, Some(1)), Ok(Answer::Wait(1)));
        assert_eq!(table.beat("b", 1), Err(Code::RebalanceInProgress));
        table.now_ms += SESSION;
    }
    assert_eq!(table.joined("a", 1), (2, 1));
    assert_eq!(table.beat("b", 1), Err(Code::UnknownMemberId));
}

#[test]
fn the_protocol_is_one_that_all_members_know() {
    let mut table = Table::default();
    table.ask(join("a", true, None, &["sticky", "range"])).unwrap();
    table.ask(join("b", true, None, &["range", "robin"])).unwrap();
    assert_eq!(
        table.ask(join("c", true, None, &["sticky", "robin"])),
        Err(Code::InconsistentGroupProtocol)
    );
    table.now_ms += 1_000;
    let Ok(Answer::Joined { protocol, members, .. }) =
        table.ask(join("a", true, Some(0), &["sticky", "range"]))
    else {
        panic!()
    };
    assert_eq!((&*protocol, &*members["a"], members.len()), ("range", "a range", 2));
}

/// Returns the first request of a process with the instance id `pod`.
fn start(id: &str, asked_ms: u64, since: Option<i32>, topic: &str) -> group::Request {
    let group::Request::Join(mut join) = join(id, true, since, &["range"]) else { panic!() };
    join.member.instance = Some(group::Instance { name: "pod".to_owned(), asked_ms });
    join.member.topics.insert(topic.to_owned());
    group::Request::Join(join)
}

/// Returns a group in generation 1, whose static leader `a` has not assigned the parts yet.
fn with_static_leader() -> Table {
    let mut table = Table::default();
    table.ask(start("a", 0, None, "t")).unwrap();
    table.join("b", true, None).unwrap();
    table.now_ms += 1_000;
    assert_eq!(table.joined("b", 0), (1, 0));
    table
}

#[test]
fn a_static_member_takes_the_place_of_its_predecessor_and_fences_it() {
    let mut table = with_static_leader();
    table.sync("a", 1).unwrap();
    for _repeated in 0..2 {
        let answer = table.ask(start("next", 90_000, None, "t"));
        let Ok(Answer::Joined { generation: 1, is_assigned: true, leader, instances, .. }) = answer
        else {
            panic!("{answer:?}")
        };
        assert_eq!((&*leader, &*instances["next"]), ("next", "pod"));
        table.change_leader();
    }
    for late in [start("a", 89_000, None, "t"), start("a", 0, Some(0), "t")] {
        assert_eq!(table.ask(late), Err(Code::CoordinatorLoadInProgress));
    }
    assert_eq!(table.sync("next", 1), Ok(Answer::Assigned("a by a".to_owned())));
    assert_eq!(table.beat("b", 1), Ok(Answer::Done));
    let old = By { instance: Some("pod".to_owned()), ..by("a", 1) };
    assert_eq!(table.commit(old, 5, 0), Err(Code::FencedInstanceId));
}

#[test]
fn a_static_member_causes_a_rebalance_if_the_old_part_cannot_be_its_own() {
    for (is_assigned, topic) in [(false, "t"), (true, "other")] {
        let mut table = with_static_leader();
        if is_assigned {
            table.sync("a", 1).unwrap();
        }
        assert_eq!(table.ask(start("next", 1, None, topic)), Ok(Answer::Wait(1)));
        assert_eq!(table.joined("b", 1), (2, 0), "nobody waits for the predecessor");
        assert_eq!(Vec::from_iter(table.group.members().keys()), ["b", "next"]);
    }
}

#[test]
fn a_group_has_a_largest_size() {
    let mut table = Table::default();
    for nth in 0..group::MEMBERS_MAX {
        table.join(&nth.to_string(), true, None).unwrap();
    }
    assert_eq!(table.join("more", true, None), Err(Code::GroupMaxSizeReached));
}

#[test]
fn a_home_that_takes_over_repeats_no_generation() {
    let mut table = Table::stable();
    table.group.take_over(0);
    table.ask(group::Request::Leave("b".to_owned())).unwrap();
    assert_eq!(table.joined("a", 1), (65_538, 1));
    table.group.take_over(200_000);
    assert_eq!(table.joined("a", 65_538), (200_001, 1));
}

#[test]
fn a_commit_goes_back_only_on_purpose() {
    let mut table = Table::stable();
    table.commit(by("a", 1), 9, 100).unwrap();
    table.commit(by("a", 1), 5, 99).unwrap();
    assert_eq!(table.progress().0, Some(9));
    table.commit(by("a", 1), 5, 101).unwrap();
    assert_eq!(
        table.commit(by("", -1), 0, 102),
        Err(Code::UnknownMemberId),
        "a tool must wait until the members are gone"
    );
    assert_eq!(table.ask(group::Request::Delete), Err(Code::NonEmptyGroup));
    table.change_leader();
    assert_eq!(table.progress().0, Some(5));
    table.now_ms += SESSION + 1;
    table.commit(by("", -1), 0, 103).unwrap();
    assert_eq!((table.progress().0, table.group.state()), (Some(0), "Empty"));
    table.ask(group::Request::Delete).unwrap();
    assert_eq!((table.progress().0, table.group.state()), (None, "Dead"));
}

#[test]
fn offsets_of_a_transaction_count_only_if_they_are_kept() {
    let mut table = Table::stable();
    let pend = |generation, ticket: &str, next| {
        group::Request::Pend(
            by("a", generation),
            ticket.to_owned(),
            Pending { id: "x".to_owned(), offsets: offsets(next, 0) },
        )
    };
    assert_eq!(table.ask(pend(0, "0", 3)), Err(Code::IllegalGeneration));
    table.ask(pend(1, "1", 4)).unwrap();
    table.ask(pend(1, "2", 5)).unwrap();
    table.change_leader();
    assert_eq!(table.progress(), (None, 2));
    table.ask(group::Request::Keep("1".to_owned())).unwrap();
    table.ask(group::Request::Discard("2".to_owned())).unwrap();
    table.ask(group::Request::Keep("2".to_owned())).unwrap();
    table.change_leader();
    assert_eq!(table.progress(), (Some(4), 0));
}

const FIRST: Producer = Producer { id: 7, epoch: 0 };
const SECOND: Producer = Producer { id: 7, epoch: 1 };

fn init(user: &str, nonce: i64, known: Option<Producer>) -> transaction::Request {
    transaction::Request::Init { user: user.to_owned(), nonce, timeout_ms: 1_000, known }
}

fn stage(state: &mut Transaction, by: Producer, first: i32) -> Result<bool, Code> {
    let request =
        transaction::Request::Stage(by, vec![("t-0".to_owned(), Sequences::of(first, 10))]);
    let transaction::Answer::Staged(outcomes) = state.handle(100, request)? else { panic!() };
    outcomes[0]
}

/// Returns an id whose first producer has opened a transaction at 100 ms, and has staged one batch.
fn open() -> Transaction {
    let mut state = Transaction::default();
    assert_eq!(state.handle(0, init("ada", 7, None)), Ok(transaction::Answer::Producer(FIRST)));
    state.handle(100, transaction::Request::Add(FIRST, Some("g".to_owned()))).unwrap();
    assert_eq!(stage(&mut state, FIRST, 0), Ok(true));
    state
}

#[test]
fn batches_are_staged_once_and_in_order() {
    let mut state = open();
    assert_eq!(stage(&mut state, FIRST, 20), Err(Code::OutOfOrderSequenceNumber));
    assert_eq!(stage(&mut state, FIRST, 10), Ok(true));
    assert_eq!(stage(&mut state, FIRST, 0), Ok(false));
    state.handle(100, transaction::Request::Commit(FIRST)).unwrap();
    assert_eq!(state.commit().unwrap().staged, 0..2);

    let last = Sequences::of(i32::MAX - 1, 5);
    assert_eq!(last.next, 3);
    assert!(last.is_before(3) && !Sequences::of(3, 1).is_before(last.first));
}

#[test]
fn a_repeated_end_gets_the_first_outcome() {
    let mut state = open();
    state.handle(150, transaction::Request::Commit(FIRST)).unwrap();
    state.copied(1);
    state.finish();
    assert_eq!(
        state.handle(100, transaction::Request::Add(FIRST, None)),
        Err(Code::ConcurrentTransactions),
        "a late copy opens nothing"
    );
    assert_eq!(
        state.handle(200, transaction::Request::Commit(FIRST)),
        Ok(transaction::Answer::Over)
    );
    assert_eq!(state.handle(200, transaction::Request::Abort(FIRST)), Err(Code::InvalidTxnState));
    assert_eq!(state.commit(), None);

    state.handle(300, transaction::Request::Add(FIRST, None)).unwrap();
    assert_eq!(
        state.handle(200, transaction::Request::Commit(FIRST)),
        Err(Code::ConcurrentTransactions),
        "it is late, and meant the first one"
    );
    state.handle(300, transaction::Request::Abort(FIRST)).unwrap();
    assert_eq!(state.handle(300, transaction::Request::Commit(FIRST)), Err(Code::InvalidTxnState));
}

#[test]
fn a_new_producer_fences_the_old_one_and_drops_its_batches() {
    let mut state = open();
    assert_eq!(
        state.handle(100, init("bob", 8, None)),
        Err(Code::TransactionalIdAuthorizationFailed)
    );
    assert_eq!(
        state.handle(99, init("ada", 6, None)),
        Err(Code::ConcurrentTransactions),
        "it was overtaken"
    );
    for _repeated in 0..2 {
        assert_eq!(
            state.handle(100, init("ada", 8, None)),
            Ok(transaction::Answer::Producer(SECOND))
        );
    }
    assert_eq!(stage(&mut state, FIRST, 10), Err(Code::InvalidProducerEpoch));
    assert_eq!(
        state.handle(100, transaction::Request::Commit(FIRST)),
        Err(Code::InvalidProducerEpoch)
    );
    assert_eq!(state.handle(100, init("ada", 9, Some(FIRST))), Err(Code::InvalidProducerEpoch));
    assert_eq!(stage(&mut state, SECOND, 0), Err(Code::InvalidTxnState));
    state.handle(100, transaction::Request::Add(SECOND, None)).unwrap();
    assert_eq!(stage(&mut state, SECOND, 0), Ok(true));
    state.handle(100, transaction::Request::Commit(SECOND)).unwrap();
    let commit = state.commit().unwrap();
    assert_eq!((commit.staged, commit.groups.len()), (1..2, 0));
}

#[test]
fn a_transaction_cannot_commit_after_its_time_out() {
    let mut late = open();
    let commit = transaction::Request::Commit(FIRST);
    assert_eq!(late.handle(1_100, commit.clone()), Err(Code::InvalidProducerEpoch));
    assert_eq!(late.commit(), None);

    let mut in_time = open();
    in_time.handle(1_099, commit).unwrap();
    in_time.expire(1_000_000);
    let ticket = in_time.commit().unwrap().ticket;

    let mut state = open();
    let expire = |ticket: &str| transaction::Request::Expire(ticket.to_owned());
    assert!(
        Transaction::default().handle(0, expire(&ticket)).is_err(),
        "a region that does not know the id cannot tell"
    );
    assert_eq!(state.handle(200, expire("another")), Ok(transaction::Answer::Over));
    assert_eq!(state.handle(1_099, expire(&ticket)), Ok(transaction::Answer::Open(ticket.clone())));
    assert_eq!(state.handle(1_100, expire(&ticket)), Ok(transaction::Answer::Over));
    assert_eq!(
        state.handle(1_100, transaction::Request::Commit(FIRST)),
        Err(Code::InvalidProducerEpoch)
    );
    assert!(
        state.handle(1_100, init("ada", 8, Some(FIRST))).is_ok(),
        "its producer may begin again"
    );
}

/// Returns an id whose second transaction has staged ten records.
fn placed(nonce: i64) -> (Transaction, Producer) {
    let mut state = Transaction::default();
    let by = Producer { id: nonce, epoch: 0 };
    let place =
        |first| transaction::Request::Place(by, vec![("t-0".to_owned(), Sequences::of(first, 10))]);
    let (add, abort) = (transaction::Request::Add(by, None), transaction::Request::Abort(by));
    for request in [init("ada", nonce, None), add.clone(), place(0), abort, add, place(10)] {
        state.handle(100, request).unwrap();
    }
    (state, by)
}

#[test]
fn a_promised_end_is_reached_only_after_its_transactions_and_also_after_an_abort() {
    let ((first, by), (second, _)) = (placed(1), placed(2));
    let mut open = [first, second];
    assert_eq!(promise::end_after("t-1", 5, &open), 5);
    assert_eq!(promise::end_after("t-0", 5, &open[..1]), 15);
    assert_eq!(promise::end_after("t-0", 5, &open), 25);
    let promised = promise::Promise::default().with("t-0", 15, &open[..1]);
    assert_eq!(promised.limit("t-0", &open[1..]), None, "a later transaction holds up nobody");
    let promised = promised.with("t-0", 25, &open);
    // This is the stored format.
    let stored = r#"{"end":25,"covered":{"1.2":15,"2.2":25}}"#;
    assert_eq!(serde_json::to_string(&promised).unwrap(), stored);
    let due = |open: &[Transaction]| (promised.limit("t-0", open), promised.holes("t-0", 5, open));
    assert_eq!(due(&open), (Some(14), 0));
    open[0].handle(100, transaction::Request::Abort(by)).unwrap();
    assert_eq!(due(&open), (Some(24), 0));
    open[1].expire(1_100);
    assert_eq!(due(&open), (None, 20));
    assert_eq!(promised.holes("t-0", 30, &open), 0);
}

#[test]
fn stored_states_stay_readable() {
    let mut table = Table::stable();
    table.commit(by("a", 1), 9, 100).unwrap();
    table
        .ask(group::Request::Pend(
            by("a", 1),
            "7.1".to_owned(),
            Pending { id: "x".to_owned(), offsets: offsets(12, 101) },
        ))
        .unwrap();
    let group = concat!(
        r#"{"generation":1,"skip":0,"is_rebalancing":false,"is_assigned":true,"kind":"consumer","protocol":"range","leader":"a","members":{"#,
        r#""a":{"client":"","host":"","session_ms":10000,"rebalance_ms":60000,"topics":[],"protocols":[["range","a range"]],"assignment":"a by a"},"#,
        r#""b":{"client":"","host":"","session_ms":10000,"rebalance_ms":60000,"topics":[],"protocols":[["range","b range"]],"assignment":"b by a"}},"#,
        r#""offsets":{"t":{"0":{"next":9,"metadata":"","asked_ms":100}}},"#,
        r#""pending":{"7.1":{"id":"x","offsets":{"t":{"0":{"next":12,"metadata":"","asked_ms":101}}}}}}"#,
    );
    assert_eq!(table.stored, group);
    let transaction = concat!(
        r#"{"born_in":"","user":"ada","producer":{"id":7,"epoch":0},"former":null,"nonce":7,"timeout_ms":1000,"number":1,"#,
        r#""status":"Open","changed_ms":100,"sequences":{"t-0":10},"groups":["g"],"staged":{"start":0,"end":1},"served":[]}"#,
    );
    assert_eq!(serde_json::from_str::<Transaction>(transaction).unwrap(), open());
}

#[test]
fn each_topic_has_a_category_of_its_own() {
    assert_eq!(category_of("card-payments.v2").unwrap(), "card~payments.v2");
    assert_eq!(topic_of("card~payments.v2"), "card-payments.v2");
    for wrong in ["", "a~b", "$access", "a*", &"x".repeat(250)] {
        assert!(category_of(wrong).is_err(), "{wrong}");
    }
    assert!(has_topic("a~b") && !has_topic("$kafka.group"));
}

#[test]
fn a_clock_that_was_an_hour_ahead_blocks_nothing() {
    let mut state = open();
    state.handle(150, transaction::Request::Abort(FIRST)).unwrap();
    state.handle(3_600_000, transaction::Request::Add(FIRST, None)).unwrap();
    state.handle(3_600_000, transaction::Request::Abort(FIRST)).unwrap();
    state.correct_time(200);
    assert!(state.handle(200, transaction::Request::Add(FIRST, None)).is_ok());

    let mut table = Table::stable();
    table.commit(by("a", 1), 9, 3_600_000).unwrap();
    table.commit(by("a", 1), 5, 200).unwrap();
    assert_eq!(table.progress().0, Some(5));
}

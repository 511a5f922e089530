use anabranch_core::ProducerId;
use anabranch_core::class::Home;
use anabranch_core::event::ProducerTag;
use anabranch_core::refusal::Refusal;
use tonic::Code;

use super::*;

const PATIENCE: Duration = Duration::from_secs(3);

fn retry_key() -> RetryKey {
    let tag = ProducerTag { id: ProducerId([1; 16]), epoch: 1, sequence: 5 };
    RetryKey { region: "us".into(), tag, first_sent: None }
}

fn policy(now: Instant) -> Policy {
    Policy {
        deadline: Some(now + Duration::from_secs(10)),
        region_patience: PATIENCE,
        may_move: false,
        move_in_doubt: false,
        waits_for_room: true,
    }
}

fn retry(policy: Policy, now: Instant) -> AppendRetry {
    AppendRetry::new(now, 3, policy, retry_key(), None)
}

fn no_answer() -> Failure {
    Failure::NoAnswer(Status::unavailable("gone"))
}
fn not_sent() -> Failure {
    Failure::NotSent(Status::unavailable("refused connection"))
}
fn wrong_revision() -> AppendError {
    AppendError::Refused(Refusal::WrongRevision { found: vec![], more: 0 })
}
fn refused() -> Failure {
    Failure::Final(wrong_revision())
}
fn overloaded(ms: u64) -> Failure {
    let after = Duration::from_millis(ms);
    let error = Refusal::too_many("appends", after).into();
    Failure::Later { error, after }
}

fn tried(step: Step<AppendError>) -> (Whom, Duration) {
    match step {
        Step::Try { whom, after } => (whom, after),
        Step::Stop(error) => panic!("gave up: {error}"),
    }
}
fn stopped(step: Step<AppendError>) -> AppendError {
    match step {
        Step::Stop(error) => error,
        Step::Try { whom, after } => panic!("tries {whom:?} after {after:?}"),
    }
}

#[test]
fn a_refusal_counts_only_if_every_earlier_attempt_was_answered() {
    let now = Instant::now();
    let mut certain = retry(policy(now), now);
    tried(certain.handle(now, 0.0, not_sent()));
    let error = stopped(certain.handle(now, 0.0, refused()));
    assert!(matches!(error.refusal(), Some(Refusal::WrongRevision { .. })), "{error}");

    let mut doubtful = retry(policy(now), now);
    tried(doubtful.handle(now, 0.0, no_answer()));
    let error = stopped(doubtful.handle(now, 0.0, refused()));
    let AppendError::Unknown { retry_key: named, doubt: Doubt::RefusedLater { refusal }, .. } =
        error
    else {
        panic!("{error}");
    };
    assert!(matches!(refusal.refusal(), Some(Refusal::WrongRevision { .. })));
    assert_eq!(named, retry_key());

    let earlier = Some(Status::unknown("an earlier call"));
    let mut repeats = AppendRetry::new(now, 3, policy(now), retry_key(), earlier);
    assert!(stopped(repeats.handle(now, 0.0, refused())).is_unknown());
}

#[test]
fn at_the_deadline_the_outcome_is_unknown_only_after_an_unanswered_attempt() {
    let now = Instant::now();
    let end = now + Duration::from_secs(10);
    let leaderless = || Failure::Unable { why: "no leader".into() };
    for (failures, unknown) in [
        (vec![not_sent(), leaderless(), not_sent()], false),
        (vec![overloaded(10), overloaded(10)], false),
        (vec![no_answer()], true),
        (vec![no_answer(), not_sent(), leaderless(), overloaded(5)], true),
    ] {
        let mut retry = retry(policy(now), now);
        let last = failures.len() - 1;
        for (at, failure) in failures.into_iter().enumerate() {
            let step = retry.handle(if at == last { end } else { now }, 0.0, failure);
            if at < last {
                tried(step);
                continue;
            }
            let error = stopped(step);
            assert_eq!(error.is_unknown(), unknown, "{error}");
            assert_eq!(error.is_refused(), !unknown, "{error}");
        }
    }
}

#[test]
fn no_attempt_is_made_without_time_for_an_answer() {
    let now = Instant::now();
    let refused_with_left = |left: Duration| {
        let late = now + Duration::from_secs(10) - Duration::from_millis(10) - left;
        retry(policy(now), now).handle(late, 0.0, overloaded(10))
    };
    assert!(stopped(refused_with_left(ATTEMPT_MIN)).is_refused());
    tried(refused_with_left(ATTEMPT_MIN + Duration::from_millis(1)));
}

#[test]
fn redirects_are_followed_at_once_but_not_in_circles() {
    let now = Instant::now();
    let mut retry = retry(policy(now), now);
    let redirect = || Failure::NotLeader { leader: "b:1".into() };
    for _ in 0..REDIRECTS_MAX {
        let step = tried(retry.handle(now, 0.0, redirect()));
        assert_eq!(step, (Whom::Leader("b:1".into()), Duration::ZERO));
    }
    assert_eq!(tried(retry.handle(now, 0.0, redirect())).0, Whom::Next);
}

#[test]
fn a_node_that_names_a_time_is_asked_again_then() {
    let now = Instant::now();
    let mut retry = retry(policy(now), now);
    let (whom, after) = tried(retry.handle(now, 0.0, overloaded(300)));
    assert_eq!((whom, after), (Whom::Same, Duration::from_millis(300)));
    let beyond = stopped(retry.handle(now, 0.0, overloaded(11_000)));
    assert!(
        matches!(beyond.refusal(), Some(Refusal::Overloaded { .. })),
        "waiting would miss the deadline"
    );
}

#[test]
fn an_unreachable_home_is_tried_for_a_while_and_never_through_another_region() {
    let now = Instant::now();
    let homeless = || Failure::Homeless {
        error: AppendError::Refused(Refusal::HomeUnreachable {
            stream: "bed-1".into(),
            home: Home { region: "us".parse().unwrap(), epoch: 1 },
            region: "eu".parse().unwrap(),
            why: "there is no session".into(),
        }),
    };
    let mut alone = retry(policy(now), now);
    let (whom, after) = tried(alone.handle(now, 0.0, homeless()));
    assert_eq!((whom, after), (Whom::Same, BACKOFF_MIN / 2));
    let early = now + PATIENCE - Duration::from_millis(1);
    assert_eq!(tried(alone.handle(early, 0.0, homeless())), (Whom::Same, BACKOFF_MIN));
    let error = stopped(alone.handle(now + PATIENCE, 0.0, homeless()));
    assert!(
        matches!(error.refusal(), Some(Refusal::HomeUnreachable { .. })),
        "long before the deadline: {error}"
    );

    // The answer in between shows that the region works.
    let mut well = retry(policy(now), now);
    tried(well.handle(now, 0.0, homeless()));
    tried(well.handle(now, 0.0, overloaded(10)));
    tried(well.handle(now + PATIENCE, 0.0, homeless()));

    let mut doubtful = retry(policy(now), now);
    tried(doubtful.handle(now, 0.0, no_answer()));
    tried(doubtful.handle(now, 0.0, homeless()));
    assert!(stopped(doubtful.handle(now + PATIENCE, 0.0, homeless())).is_unknown());

    let moving = Policy { may_move: true, ..policy(now) };
    let mut moving = retry(moving, now);
    assert_eq!(tried(moving.handle(now, 0.0, homeless())).0, Whom::Same);
    assert_eq!(tried(moving.handle(early, 0.0, homeless())).0, Whom::Same);
    let (whom, _) = tried(moving.handle(now + PATIENCE, 0.0, no_answer()));
    assert_eq!(whom, Whom::Next);
    assert!(!moving.is_stranded(), "the refusals have shown that the region works");

    let mut fast = retry(Policy { waits_for_room: false, ..policy(now) }, now);
    assert!(stopped(fast.handle(now, 0.0, homeless())).is_refused());
}

#[test]
fn an_append_in_doubt_tells_that_its_region_has_failed_unless_the_region_is_excused() {
    let now = Instant::now();
    let mut retry = retry(Policy { may_move: true, ..policy(now) }, now);
    retry.excuse();
    tried(retry.handle(now + PATIENCE, 0.0, no_answer()));
    assert!(!retry.is_stranded());
    assert_eq!(tried(retry.handle(now + PATIENCE, 0.0, no_answer())).0, Whom::Next);
    assert!(retry.is_stranded());
}

#[test]
fn a_read_stays_while_a_home_moves_and_leaves_a_silent_region_at_once() {
    let now = Instant::now();
    let mut retry = ReadRetry::new(now, 3, Policy { may_move: true, ..policy(now) });
    let home = Home { region: "eu".parse().unwrap(), epoch: 2 };
    let moving = Refusal::NotHome { stream: "bed-1".into(), home };
    let moving = ReadFailure::of(anabranch_proto::convert::refusal_status(moving));
    let step = retry.handle(now + PATIENCE, 0.0, "us", moving);
    assert!(matches!(step, Step::Try { whom: Whom::Same, .. }), "{step:?}");
    let silent = ReadFailure::Silent(Status::deadline_exceeded(""));
    let step = retry.handle(now + PATIENCE, 0.0, "us", silent);
    assert!(matches!(step, Step::Try { whom: Whom::NextRegion, .. }), "{step:?}");
}

#[test]
fn a_region_that_accepts_no_appends_is_left_at_once() {
    let now = Instant::now();
    let inactive = || {
        let why = anabranch_core::refusal::Inactive::Standby;
        Failure::Inactive { error: Refusal::Inactive { region: "us".parse().unwrap(), why }.into() }
    };
    let mut moving = retry(Policy { may_move: true, ..policy(now) }, now);
    assert_eq!(tried(moving.handle(now, 0.0, inactive())).0, Whom::NextRegion);
    moving.entered_region(now, 1, "asia");
    let (whom, after) = tried(moving.handle(now, 0.0, inactive()));
    assert_eq!((whom, after), (Whom::NextRegion, BACKOFF_MIN), "the waits start again");
    moving.entered_region(now, 3, "us");
    tried(moving.handle(now, 0.0, no_answer()));
    assert_eq!(
        tried(moving.handle(now, 0.0, inactive())).0,
        Whom::Same,
        "not after an unanswered attempt"
    );
}

#[test]
fn a_region_that_is_behind_the_session_is_retried_or_replaced_by_another() {
    let now = Instant::now();
    let behind = || {
        let region = "us".into();
        let missing = Context::new();
        let waited = Duration::ZERO;
        Failure::Behind { error: AppendError::NotCaughtUp { region, missing, waited } }
    };
    let mut alone = retry(policy(now), now);
    tried(alone.handle(now, 0.0, behind()));
    assert_ne!(tried(alone.handle(now + PATIENCE, 0.0, behind())).0, Whom::NextRegion);
    let end = Duration::from_secs(10);
    let error = stopped(alone.handle(now + end, 0.0, behind()));
    assert!(error.is_refused() && error.retryable(), "{error}");
    assert!(matches!(error, AppendError::NotCaughtUp { waited, .. } if waited == end), "{error}");

    let mut moving = retry(Policy { may_move: true, ..policy(now) }, now);
    tried(moving.handle(now, 0.0, behind()));
    assert_eq!(tried(moving.handle(now + PATIENCE, 0.0, behind())).0, Whom::NextRegion);
}

#[test]
fn waits_grow_to_a_bound_and_are_spread() {
    let mut low = Backoff::default();
    let mut high = Backoff::default();
    let waits: Vec<_> = (0..10).map(|_| (low.next(0.0), high.next(0.999))).collect();
    assert_eq!(waits[0].0, BACKOFF_MIN / 2);
    assert!(waits.windows(2).all(|pair| pair[0].0 <= pair[1].0));
    assert!(waits.iter().all(|(low, high)| low < high && *high <= BACKOFF_MAX));
    assert_eq!(waits[9].0, BACKOFF_MAX / 2);
}

#[test]
fn another_region_is_tried_only_where_nothing_can_be_written_twice() {
    let now = Instant::now();
    let late = now + PATIENCE;
    let moves = |may_move, move_in_doubt, failure: fn() -> Failure| {
        let policy = Policy { may_move, move_in_doubt, ..policy(now) };
        let mut retry = retry(policy, now);
        tried(retry.handle(now, 0.0, failure()));
        tried(retry.handle(late, 0.0, failure())).0 == Whom::NextRegion
    };
    assert!(
        moves(true, false, not_sent),
        "it was never sent, so the first region cannot have written it"
    );
    assert!(!moves(true, false, no_answer), "the first region may have written it");
    assert!(moves(true, true, no_answer), "the caller allowed it");
    assert!(!moves(false, true, not_sent), "there is no other region");
}

#[test]
fn a_region_where_no_node_takes_a_connection_is_left_at_once() {
    let now = Instant::now();
    let mut retry = retry(Policy { may_move: true, ..policy(now) }, now);
    assert_eq!(tried(retry.handle(now, 0.0, not_sent())).0, Whom::Next);
    assert_eq!(tried(retry.handle(now, 0.0, not_sent())).0, Whom::Next);
    assert_eq!(tried(retry.handle(now, 0.0, not_sent())).0, Whom::NextRegion);
    retry.entered_region(now, 1, "eu");
    let error = stopped(retry.handle(now + Duration::from_secs(11), 0.0, no_answer()));
    assert!(matches!(error, AppendError::Unknown { retry_key, .. } if retry_key.region == "eu"));
}

#[test]
fn retries_end_when_no_node_would_change_its_answer() {
    let now = Instant::now();
    let misfit = || Failure::Misfit(Status::unknown("no common protocol"));
    let mut certain = retry(policy(now), now);
    tried(certain.handle(now, 0.0, misfit()));
    tried(certain.handle(now, 0.0, misfit()));
    let error = stopped(certain.handle(now, 0.0, misfit()));
    assert!(matches!(error, AppendError::Unavailable { .. }), "{error}");

    let mut doubtful = retry(policy(now), now);
    tried(doubtful.handle(now, 0.0, no_answer()));
    tried(doubtful.handle(now, 0.0, misfit()));
    tried(doubtful.handle(now, 0.0, misfit()));
    assert!(stopped(doubtful.handle(now, 0.0, misfit())).is_unknown());

    let mut another = retry(policy(now), now);
    for _ in 0..2 {
        tried(another.handle(now, 0.0, misfit()));
    }
    tried(another.handle(now, 0.0, not_sent()));
    tried(another.handle(now, 0.0, misfit()));
    let moving = Policy { may_move: true, ..policy(now) };
    let mut moving = AppendRetry::new(now, 1, moving, retry_key(), None);
    assert_eq!(tried(moving.handle(now, 0.0, misfit())).0, Whom::NextRegion);

    let damaged = || ReadFailure::Damaged(Status::data_loss("record 3"));
    let mut reading = ReadRetry::new(now, 2, Policy { deadline: None, ..policy(now) });
    assert!(matches!(
        reading.handle(now, 0.0, "us", damaged()),
        Step::Try { whom: Whom::Next, .. }
    ));
    let step = reading.handle(now, 0.0, "us", damaged());
    let Step::Stop(ReadError::Refused { code: Code::DataLoss, .. }) = step else {
        panic!("{step:?}");
    };
}

#[test]
fn errors_tell_if_events_were_written_and_if_a_retry_helps() {
    let unknown = || AppendError::Unknown {
        retry_key: retry_key(),
        waited: PATIENCE,
        doubt: Doubt::NoAnswer { attempts: 1, last: Box::new(Status::unavailable("")) },
    };
    let rejected = AppendError::Rejected { code: Code::PermissionDenied, message: "no".into() };
    let busy = Refusal::too_many("appends", PATIENCE);
    let home = Home { region: "us".parse().unwrap(), epoch: 2 };
    let nobody = AppendError::Unavailable { waited: PATIENCE, last: "no leader".into() };
    // Fields: error, refused, unknown, retryable.
    let table = [
        (wrong_revision(), true, false, false),
        (AppendError::invalid("events", "is empty"), true, false, false),
        (Refusal::Fenced { epoch: 2 }.into(), true, false, false),
        (AppendError::Forgotten { until_unix_ms: 9 }, false, true, false),
        (rejected, true, false, false),
        (busy.into(), true, false, true),
        (nobody, true, false, true),
        (Refusal::NotHome { stream: "a".into(), home }.into(), true, false, true),
        (unknown(), false, true, true),
    ];
    for (error, refused, unknown, retryable) in table {
        let said = (error.is_refused(), error.is_unknown(), error.retryable());
        assert_eq!(said, (refused, unknown, retryable), "{error}");
    }
}

#[test]
fn a_read_names_the_events_that_no_region_has() {
    let now = Instant::now();
    let mut retry = ReadRetry::new(now, 2, policy(now));
    let behind = || ReadFailure::NotCaughtUp { missing: Context::new() };
    assert!(matches!(retry.handle(now, 0.0, "us", behind()), Step::Try { whom: Whom::Next, .. }));
    let end = now + Duration::from_secs(10);
    let broken = ReadFailure::Broken(Status::unavailable("gone"));
    let step = retry.handle(end, 0.0, "eu", broken);
    let Step::Stop(ReadError::NotCaughtUp { region, .. }) = step else { panic!("{step:?}") };
    assert_eq!(region, "us");
    let mut patient = ReadRetry::new(now, 2, Policy { deadline: None, ..policy(now) });
    let broken = ReadFailure::Broken(Status::unavailable("gone"));
    assert!(matches!(patient.handle(end, 0.0, "us", broken), Step::Try { .. }), "for ever");
}

#[test]
fn an_append_that_fails_fast_waits_for_room_only_if_it_is_in_doubt() {
    let now = Instant::now();
    let fast = || retry(Policy { waits_for_room: false, ..policy(now) }, now);
    assert!(stopped(fast().handle(now, 0.0, overloaded(100))).is_refused());
    let mut doubtful = fast();
    tried(doubtful.handle(now, 0.0, no_answer()));
    tried(doubtful.handle(now, 0.0, overloaded(100)));
}

#[test]
fn the_reason_of_a_node_is_reported_unless_all_nodes_are_down_by_then() {
    let now = Instant::now();
    let said = || anabranch_proto::convert::refusal_status(Refusal::no_leader("cut off"));
    let down = || Status::unavailable("refused connection");
    for (nodes_down, wanted) in [(0, "cut off"), (2, "cut off"), (3, "refused connection")] {
        let mut append = retry(policy(now), now);
        let mut read = ReadRetry::new(now, 3, policy(now));
        append.handle(now, 0.0, Failure::of(said(), &retry_key()));
        read.handle(now, 0.0, "us", ReadFailure::of(said()));
        for _ in 0..nodes_down {
            append.handle(now, 0.0, not_sent());
            read.handle(now, 0.0, "us", ReadFailure::NotSent(down()));
        }
        for error in [append.give_up(now).to_string(), read.give_up(now, down()).to_string()] {
            assert!(error.ends_with(wanted), "{error}");
        }
    }
}

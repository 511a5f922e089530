use anabranch_core::EventId;
use anabranch_core::aggregate::BadOperation;
use anabranch_core::sequencer::ClassRefused;
use anabranch_core::{Dot, Incarnation, Origin, ShardId};

use super::*;

const CONTRACT: &str = include_str!("../../../anabranch/v1/events.proto");
const SOURCE: &str = include_str!("../../../../replication/core/src/refusal.rs");

fn failed_by(name: &str) -> ConditionFailed {
    let region = RegionName::new("eu").unwrap();
    let origin = Origin { region, incarnation: Incarnation(7), shard: ShardId(0) };
    ConditionFailed { event: Dot { origin, seq: Seq(5) }, stream: name.into(), kind: name.into() }
}

fn withheld(stream: &str) -> Withheld {
    Withheld { stream: stream.into(), holders: "ch,eu".parse().unwrap() }
}

/// Returns the detail of a status.
fn detail(status: &Status) -> Reason {
    refusal_of(status).unwrap().reason.unwrap()
}

/// One refusal of each kind.
fn one_of_each() -> Vec<Refusal> {
    let region = |name: &str| RegionName::new(name).unwrap();
    let home = || Home { region: region("us"), epoch: 2 };
    let why = || "in words".to_owned();
    let wrong = || Invalid::new("events[1].type", "has 9 bytes, at most 8 are allowed", 8, 9);
    let expectation = Expectation { stream: "cart-1".into(), expected: Expected::Revision(3) };
    let waited = Duration::from_millis(40);
    vec![
        Refusal::Invalid(wrong()),
        Refusal::NotNow(wrong()),
        failed_by("seat-1").into(),
        withheld("chart-1").into(),
        TimerState::Fired.refusal("$timer-seat-7/hold-1"),
        Refusal::NotLoggedIn(why()),
        Refusal::Denied(why()),
        Refusal::IdReused { id: EventId([1; 16]) },
        Refusal::SequenceReused { sequence: 7 },
        Refusal::Fenced { epoch: 3 },
        Refusal::WrongRevision {
            found: vec![WrongRevision { expectation, actual: None }],
            more: 2,
        },
        Refusal::Tombstoned { stream: "cart-1".into() },
        Refusal::NotHome { stream: "bed-1".into(), home: home() },
        Refusal::HomeUnreachable {
            stream: "bed-1".into(),
            home: home(),
            region: region("eu"),
            why: why(),
        },
        Refusal::HomesDiffer {
            first: ("bed-1".into(), region("eu")),
            second: ("bed-2".into(), region("us")),
        },
        Refusal::HomeUnconfirmed { category: "bed".into(), waits_for: vec![region("asia")] },
        Refusal::Class(ClassRefused::NotAlone),
        Refusal::RightsShort {
            counter: Counter { stream: "stock-1".into(), field: "left".into() },
            wanted: 9,
            held: 5,
            asked: vec![region("us"), region("asia")],
        },
        Refusal::BadRights(BadOperation::Form { nth: 0, problem: "is not an object".into() }),
        Refusal::VersionLeaps { stream: "$conflicts-cart".into(), version: 9, next: 8 },
        Refusal::NotCaughtUp { missing: Context::new(), waited },
        WriteLost {
            first: Dot {
                origin: Origin {
                    region: RegionName::new("eu").unwrap(),
                    incarnation: Incarnation(7),
                    shard: ShardId(0),
                },
                seq: Seq(5),
            },
            last: Seq(9),
        }
        .into(),
        Refusal::Group(anabranch_core::groups::Why::Unknown.of("billing", None)),
        Refusal::Inactive { region: RegionName::new("us").unwrap(), why: Inactive::Standby },
        Refusal::NotLeader { leader: "eu-2:4000".into() },
        Refusal::no_leader("the region has no leader"),
        Refusal::NotMember { node: 3 },
        Refusal::queue_full("waiting", waited),
        Refusal::DiskFull,
        Refusal::FilesShort,
        Refusal::ClockWrong { off: waited, allowed: waited / 2, why: why() },
        Refusal::Forgetful { region: region("us"), theirs: 9, ours: 7, why: why() },
    ]
}

/// Returns the word that a text begins with: of what `Debug` shows, the name of the variant.
fn first_word(text: &str) -> String {
    text.trim_start().chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Writes `NotLeader` as `not_leader`.
fn snake(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

#[test]
fn the_contract_lists_every_refusal_with_its_code_and_detail() {
    let (_, variants) = SOURCE.split_once("pub enum Refusal {\n").unwrap();
    let (variants, _) = variants.split_once("\n}\n").unwrap();
    let is_variant = |line: &&str| {
        line.strip_prefix("    ").is_some_and(|rest| rest.starts_with(char::is_uppercase))
    };
    let declared: Vec<_> = variants.lines().filter(is_variant).map(first_word).collect();
    let name = |refusal: &Refusal| first_word(&format!("{refusal:?}"));
    let refusals = one_of_each();
    assert_eq!(refusals.iter().map(name).collect::<Vec<_>>(), declared, "one of each is tested");
    let contract: Vec<_> = CONTRACT
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    for refusal in refusals {
        let refused = name(&refusal);
        let status = refusal_status(refusal);
        let reason = refusal_of(&status).unwrap().reason.unwrap();
        let code = snake(&format!("{:?}", status.code())).to_uppercase();
        let detail = snake(&first_word(&format!("{reason:?}")));
        let line = format!("// {refused} {code} {detail} ");
        assert!(contract.iter().any(|known| known.starts_with(&line)), "events.proto lists {line}");
    }
}

#[test]
fn a_refusal_that_is_read_and_passed_on_says_the_same() {
    for refusal in one_of_each() {
        let status = refusal_status(refusal);
        let reason = refusal_of(&status).unwrap().reason.unwrap();
        let read = read_refusal(&status, reason).unwrap_or_else(|| panic!("{status:?}"));
        let passed = refusal_status(read);
        assert_eq!(passed.code(), status.code(), "{status:?}");
        assert_eq!(passed.message(), status.message(), "{status:?}");
        assert_eq!(passed.details(), status.details(), "{status:?}");
    }
}

#[test]
fn what_may_have_been_written_is_never_read_as_a_refusal() {
    let status = Status::unavailable("gone");
    for reason in [
        Reason::Unknown(refusal::Unknown::default()),
        Reason::RegionsShort(refusal::RegionsShort::default()),
        Reason::Forgotten(refusal::Forgotten::default()),
    ] {
        assert_eq!(read_refusal(&status, reason), None);
    }
}

#[test]
fn of_hundreds_of_wrong_revisions_as_many_are_told_as_fit() {
    let wrong = |nth: usize| WrongRevision {
        expectation: Expectation { stream: format!("{nth:0>200}"), expected: Expected::Exists },
        actual: None,
    };
    let found: Vec<_> = (0..500).map(wrong).collect();
    let status = refusal_status(Refusal::WrongRevision { found, more: 0 });
    assert!(status.details().len() < 6 * 1024, "{}", status.details().len());
    let Some(Reason::WrongRevisions(told)) = refusal_of(&status).unwrap().reason else {
        panic!("{status:?}")
    };
    assert_eq!(told.found.len() + told.more as usize, 500);
    assert!(told.found.len() > 10);
}

#[test]
fn a_refusal_comes_back_as_its_variant_whatever_its_names() {
    use TimerState::{Cancelled, Dropped, Fired, Unknown, Waiting};
    let mut refusals = vec![
        Refusal::queue_full("waiting", Duration::from_millis(40)),
        Refusal::too_many("appends waiting", Duration::from_millis(40)),
    ];
    for name in ["seat-1", "a\" in b, eu/1/0:1\\", "é; ask one of their holders: us"] {
        refusals.extend([failed_by(name).into(), withheld(name).into()]);
        let timer = format!("$timer-{name}/hold-1");
        refusals.extend([Unknown, Waiting, Fired, Cancelled, Dropped].map(|it| it.refusal(&timer)));
    }
    for refusal in refusals {
        let status = refusal_status(refusal.clone());
        assert_eq!(status.message(), refusal.to_string());
        assert_eq!(read_refusal(&status, detail(&status)), Some(refusal));
    }
}

#[test]
fn the_fields_of_a_refusal_count_and_not_its_text() {
    let status = refusal_status(withheld("chart-1").into());
    let Reason::Invalid(wrong) = detail(&status) else { panic!("{status:?}") };
    let read = |wrong| read_refusal(&status, Reason::Invalid(wrong)).unwrap();
    let reworded = refusal::Invalid { problem: "other words".into(), ..wrong.clone() };
    assert_eq!(read(reworded), Refusal::Withheld(withheld("chart-1")));
    assert!(matches!(read(refusal::Invalid { withheld: None, ..wrong }), Refusal::NotNow(_)));
}

/// Nodes and clients of the last release expect exactly this.
#[test]
fn conditions_residency_and_timers_keep_their_form_on_the_wire() {
    let sent = |refusal: Refusal| {
        let status = refusal_status(refusal);
        assert_eq!(status.code(), Code::FailedPrecondition);
        (status.message().to_owned(), detail(&status))
    };
    let invalid = |field: &str, problem: &str, withheld| {
        let message = format!("{field}: {problem}");
        let (field, problem) = (field.to_owned(), problem.to_owned());
        (
            message,
            Reason::Invalid(refusal::Invalid { field, problem, limit: 0, actual: 0, withheld }),
        )
    };

    let message = "condition: an event matches the query, and the cursor does not cover it: \
                   \"a-1\" in a-1, eu/00000000000000000000000000000007/0:5";
    let event = Some((&failed_by("a-1").event).into());
    let failed = refusal::ConditionFailed { event, stream: "a-1".into(), r#type: "a-1".into() };
    assert_eq!(sent(failed_by("a-1").into()), (message.into(), Reason::ConditionFailed(failed)));

    let text = "this region does not hold the payloads of chart-1; ask one of their holders: ch,eu";
    let holders = vec!["ch".to_owned(), "eu".to_owned()];
    let fields = Some(refusal::Withheld { stream: "chart-1".into(), holders });
    assert_eq!(sent(withheld("chart-1").into()), invalid("residency", text, fields));

    let fired = TimerState::Fired.refusal("$timer-seat-7/hold-1");
    let text = "the timer hold-1 of seat-7 has already fired";
    assert_eq!(sent(fired), invalid("timer.fired", text, None));
}

use super::*;
use crate::region::{Outcome, Refused};
use crate::sample::*;

const DRIFT_MAX: Duration = Duration::from_millis(500);

fn leading(region: &Region) -> Sequencer {
    Sequencer::new(region, DRIFT_MAX).unwrap()
}

fn plain(request: Request) -> Submission {
    Submission::from(request)
}

fn expecting(stream: &str, expected: Expected) -> Expectation {
    Expectation { stream: stream.into(), expected }
}

/// Sequences one submission.
fn ask(
    sequencer: &mut Sequencer,
    region: &Region,
    submission: Submission,
) -> (Option<Ticketed>, Verdict) {
    let (ticketed, mut verdicts) = sequencer.sequence(NOW, region, vec![submission]).unwrap();
    assert_eq!(verdicts.len(), 1, "each submission gets one verdict");
    (ticketed, verdicts.remove(0))
}

fn sequenced(sequencer: &mut Sequencer, region: &Region, request: Request) -> Ticketed {
    let (ticketed, verdict) = ask(sequencer, region, plain(request));
    assert!(matches!(verdict, Verdict::Sequenced { .. }), "{verdict:?}");
    ticketed.unwrap()
}

fn last_revisions(verdict: &Verdict) -> &[u64] {
    match verdict {
        Verdict::Sequenced { receipt, .. } => &receipt.last_revisions,
        other => panic!("{other:?}"),
    }
}

#[test]
fn nothing_is_sequenced_before_genesis() {
    assert!(Sequencer::new(&Region::new(), DRIFT_MAX).is_none());
}

#[test]
fn commands_written_ahead_of_each_other_are_all_accepted() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let us = Author::new(origin("us")).write(at(90), cut(&[]), &[request(&["a", "b", "a"])]);
    let word = digest("us", at(95), &[("us", 3)]);
    let commands = [
        sequenced(&mut sequencer, &region, request(&["a", "b", "a"])),
        sequencer.import(&region, vec![us], vec![word]),
        sequencer.close(NOW).unwrap(),
        sequenced(&mut sequencer, &region, request(&["a", "c"])),
    ];
    assert_eq!(sequencer.on_their_way(), 4);
    for Ticketed { command, .. } in &commands {
        accept(&mut region, command);
    }
    // The commands are applied, but the sequencer was not told. Its numbers are absolute, so this
    // makes no difference.
    let (after, verdict) = ask(&mut sequencer, &region, plain(request(&["a", "b"])));
    assert_eq!(last_revisions(&verdict), [5, 2]);
    sequencer.applied(commands[2].ticket);
    assert_eq!(sequencer.on_their_way(), 2);
    accept(&mut region, &after.unwrap().command);
    sequencer.applied(Ticket(5));
    let last = sequenced(&mut sequencer, &region, request(&["a", "c"]));
    accept(&mut region, &last.command);
    assert_eq!(region.frontier(), sequencer.frontier());
    assert_eq!(region.last_stamp(), sequencer.last_stamp());
    assert!(region.last_stamp() > at(90), "an effect is stamped after its cause");
}

#[test]
fn what_a_command_changed_is_forgotten_once_it_has_landed() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let first = sequenced(&mut sequencer, &region, request(&["a", "b", "a"]));
    let second = sequenced(&mut sequencer, &region, request(&["c", "a"]));
    let third = sequenced(&mut sequencer, &region, request(&["c"]));
    let mut foreseen = |landed: &Ticketed| {
        accept(&mut region, &landed.command);
        sequencer.applied(landed.ticket);
        let is_foreseen = |stream: &&str| sequencer.overlay.revisions.next(stream).is_some();
        ["a", "b", "c"].into_iter().filter(is_foreseen).collect::<Vec<_>>()
    };
    // A change that a later command makes again stays predicted until that command is applied.
    assert_eq!(foreseen(&first), ["a", "c"]);
    assert_eq!(foreseen(&second), ["c"]);
    assert_eq!(foreseen(&third), [""; 0]);
}

#[test]
fn expectations_see_what_is_on_its_way() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let create = || Submission {
        request: request(&["cart-1"]),
        expectations: vec![expecting("cart-1", Expected::NoStream)],
        condition: None,
        first_sent: None,
        regional_checks: false,
        searched_to: None,
        earlier_holders: Default::default(),
    };
    let batch = vec![create(), create()];
    let (ticketed, verdicts) = sequencer.sequence(NOW, &region, batch).unwrap();
    assert!(matches!(verdicts[0], Verdict::Sequenced { .. }));
    assert!(
        matches!(verdicts[1], Verdict::Refused(Refusal::WrongRevision { .. })),
        "within one command"
    );
    let (none, verdict) = ask(&mut sequencer, &region, create());
    assert!(
        matches!(verdict, Verdict::Refused(Refusal::WrongRevision { .. })) && none.is_none(),
        "across commands"
    );
    accept(&mut region, &ticketed.unwrap().command);
    sequencer.applied(Ticket(1));
    let (none, verdict) = ask(&mut sequencer, &region, create());
    assert!(
        matches!(verdict, Verdict::Refused(Refusal::WrongRevision { .. })) && none.is_none(),
        "against the log"
    );
    assert_eq!(sequencer.on_their_way(), 0, "a refused request enters no command");
}

#[test]
fn every_expectation_that_fails_is_reported_and_only_those() {
    let region = born("eu");
    let mut sequencer = leading(&region);
    sequenced(&mut sequencer, &region, request(&["one", "two", "two"]));
    let fails = [
        (expecting("one", Expected::NoStream), Some(0)),
        (expecting("none", Expected::Exists), None),
        (expecting("two", Expected::Revision(0)), Some(1)),
        (expecting("two", Expected::Revision(2)), Some(1)),
        (expecting("none", Expected::Revision(0)), None),
        (expecting("none", Expected::Revision(u64::MAX)), None),
    ];
    let holds = [
        expecting("none", Expected::NoStream),
        expecting("none", Expected::Any),
        expecting("one", Expected::Exists),
        expecting("two", Expected::Revision(1)),
    ];
    let failing = fails.iter().map(|(expectation, _)| expectation.clone());
    let expectations = holds.iter().cloned().chain(failing).collect();
    let (none, verdict) = ask(
        &mut sequencer,
        &region,
        Submission {
            request: request(&["x"]),
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: Default::default(),
        },
    );
    let wrong = |(expectation, actual)| WrongRevision { expectation, actual };
    assert_eq!(
        verdict,
        Verdict::Refused(Refusal::WrongRevision { found: fails.map(wrong).into(), more: 0 })
    );
    assert!(none.is_none());
    let fine = Submission {
        request: request(&["x"]),
        expectations: holds.into(),
        condition: None,
        first_sent: None,
        regional_checks: false,
        searched_to: None,
        earlier_holders: Default::default(),
    };
    assert!(matches!(ask(&mut sequencer, &region, fine).1, Verdict::Sequenced { .. }));
}

#[test]
fn a_retry_joins_its_first_and_later_repeats_it() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    for asked in [tagged("s-1", tag(1, 1)), with_ids("s-1", &[1, 2])] {
        let (ticketed, first) = ask(&mut sequencer, &region, plain(asked.clone()));
        let Verdict::Sequenced { ticket, receipt } = first else { panic!("{first:?}") };
        let (none, again) = ask(&mut sequencer, &region, plain(asked.clone()));
        assert_eq!(again, Verdict::Joined { ticket, receipt: Arc::clone(&receipt) });
        assert!(none.is_none());
        accept(&mut region, &ticketed.unwrap().command);
        sequencer.applied(ticket);
        // A retry succeeds even if its expectations no longer hold.
        let expectations = vec![expecting("s-1", Expected::NoStream)];
        let retry = Submission {
            request: asked,
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: Default::default(),
        };
        assert_eq!(ask(&mut sequencer, &region, retry).1, Verdict::Repeated(receipt));
    }
}

#[test]
fn a_receipt_names_each_stream_once_whatever_shares_its_command() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let cases: [(&[&str], &[u64]); 4] = [
        (&["a", "b", "a", "a", "c", "b"], &[2, 1, 0]),
        (&["c", "d", "a", "c", "d"], &[2, 1, 3]),
        (&["d", "b", "d"], &[3, 2]),
        (&["e", "b", "a", "e", "b"], &[1, 4, 4]),
    ];
    let asked =
        |nth: usize| plain(Request { producer: Some(tag(1, nth as u64)), ..request(cases[nth].0) });
    let mut on_their_way = Vec::new();
    for first in [0, 2] {
        let (ticketed, verdicts) =
            sequencer.sequence(NOW, &region, vec![asked(first), asked(first + 1)]).unwrap();
        assert!(
            verdicts.iter().map(last_revisions).eq([cases[first].1, cases[first + 1].1]),
            "{verdicts:?}"
        );
        on_their_way.extend(ticketed);
    }
    for landed in on_their_way {
        accept(&mut region, &landed.command);
        sequencer.applied(landed.ticket);
    }
    for (nth, (_, expected)) in cases.into_iter().enumerate() {
        let verdict = ask(&mut sequencer, &region, asked(nth)).1;
        let Verdict::Repeated(applied) = verdict else { panic!("{verdict:?}") };
        assert_eq!(*applied.last_revisions, *expected);
    }
}

#[test]
fn a_retry_joins_an_import_that_is_on_its_way() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let requests = [request(&["s-1"]), tagged("s-1", tag(2, 1)), with_ids("s-1", &[1, 2])];
    let bundle = Author::new(origin("us")).write(at(1), cut(&[]), &requests);
    let Ticketed { ticket, command, .. } = sequencer.import(&region, vec![bundle], vec![]);
    let mut joined = Vec::new();
    for asked in &requests[1..] {
        let (none, verdict) = ask(&mut sequencer, &region, plain(asked.clone()));
        assert!(none.is_none(), "{verdict:?}");
        let Verdict::Joined { ticket: of, receipt } = verdict else { panic!("{verdict:?}") };
        assert_eq!((of, &receipt.origin), (ticket, &origin("us")));
        joined.push(receipt);
    }
    let zombie = ask(&mut sequencer, &region, plain(tagged("s-1", tag(1, 9)))).1;
    assert_eq!(zombie, Verdict::Refused(Refusal::Fenced { epoch: 2 }));
    accept(&mut region, &command);
    sequencer.applied(ticket);
    for (asked, receipt) in requests[1..].iter().zip(joined) {
        let verdict = ask(&mut sequencer, &region, plain(asked.clone())).1;
        assert_eq!(verdict, Verdict::Repeated(receipt), "the promised receipt is the applied one");
    }
}

#[test]
fn an_import_of_a_request_that_is_known_here_does_not_take_its_place() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let asked = tagged("s-1", tag(1, 1));
    let first = sequenced(&mut sequencer, &region, asked.clone());
    let bundle = Author::new(origin("us")).write(at(300), cut(&[]), std::slice::from_ref(&asked));
    let second = sequencer.import(&region, vec![bundle], vec![]);
    let verdict = ask(&mut sequencer, &region, plain(asked.clone())).1;
    assert!(matches!(verdict, Verdict::Joined { ticket, .. } if ticket == first.ticket));
    accept(&mut region, &first.command);
    sequencer.applied(first.ticket);
    accept(&mut region, &second.command);
    sequencer.applied(second.ticket);
    let verdict = ask(&mut sequencer, &region, plain(asked)).1;
    assert!(matches!(verdict, Verdict::Repeated(r) if r.origin == origin("eu")));
}

#[test]
fn zombies_and_reused_ids_are_not_written_on_the_way_and_after() {
    let mut region = born("eu");
    let mut sequencer = leading(&region);
    let Ticketed { command, ticket, .. } = {
        let batch = vec![plain(tagged("s-1", tag(3, 1))), plain(with_ids("s-1", &[1, 2]))];
        sequencer.sequence(NOW, &region, batch).unwrap().0.unwrap()
    };
    for told in [false, true] {
        let zombie = ask(&mut sequencer, &region, plain(tagged("s-1", tag(2, 1)))).1;
        assert_eq!(zombie, Verdict::Refused(Refusal::Fenced { epoch: 3 }));
        let other = ask(&mut sequencer, &region, plain(tagged("s-2", tag(3, 1)))).1;
        assert_eq!(other, Verdict::Refused(Refusal::SequenceReused { sequence: 1 }));
        for ids in [&[1][..], &[1, 3], &[3, 1], &[1, 2, 3]] {
            let (none, verdict) = ask(&mut sequencer, &region, plain(with_ids("s-1", ids)));
            assert!(matches!(verdict, Verdict::Overlaps(_)), "{ids:?}: {verdict:?}");
            assert!(none.is_none());
        }
        let mut partly = with_ids("s-1", &[1, 3]);
        partly.events[1].id = None;
        let verdict = ask(&mut sequencer, &region, plain(partly)).1;
        assert!(matches!(verdict, Verdict::Refused(Refusal::IdReused { .. })), "{verdict:?}");
        if !told {
            accept(&mut region, &command);
            sequencer.applied(ticket);
        }
    }
}

#[test]
fn a_retry_of_what_may_be_forgotten_is_refused_and_a_younger_one_is_new() {
    let mut region = born("eu");
    region.remember_at_most(1_000);
    let mut sequencer = leading(&region);
    let batch = (1..10).map(|id| plain(with_ids("s-1", &[id]))).collect();
    let (ticketed, _) = sequencer.sequence(NOW, &region, batch).unwrap();
    accept(&mut region, &ticketed.unwrap().command);
    sequencer.applied(Ticket(1));
    // Clocks differ and messages take time. So a retry that says "95 s ago" may be 99 s old.
    let mut retry = |seconds| {
        let first_sent = Some(Duration::from_secs(seconds));
        let retry = Submission { first_sent, ..plain(with_ids("s-1", &[1])) };
        sequencer.sequence(NOW + 99_000, &region, vec![retry]).unwrap().1.remove(0)
    };
    for seconds in [u64::MAX, 99, 95] {
        assert_eq!(retry(seconds), Verdict::Forgotten { until: at(0) }, "after {seconds} s");
    }
    assert!(matches!(retry(93), Verdict::Sequenced { .. }));
}

#[test]
fn what_a_lost_leader_had_on_its_way_is_refused_whole() {
    let mut region = born("eu");
    let mut lost = leading(&region);
    let bundle = Author::new(origin("us")).one(at(1));
    let half = sequenced(&mut lost, &region, request(&["s-1"]));
    let stale = [
        sequenced(&mut lost, &region, request(&["s-1", "s-2"])),
        lost.import(&region, vec![bundle], vec![]),
        sequenced(&mut lost, &region, request(&["s-3"])),
    ];
    accept(&mut region, &half.command);
    let mut next = leading(&region);
    let new = sequenced(&mut next, &region, request(&["s-2"]));
    accept(&mut region, &new.command);
    let refused = stale.map(|ticketed| refuse(&mut region, &ticketed.command));
    assert!(matches!(refused[0], Refused::Gap { .. }), "{refused:?}");
    assert!(matches!(refused[1], Refused::Numbers { what: "position", .. }), "{refused:?}");
    assert!(matches!(refused[2], Refused::Gap { .. }), "{refused:?}");
}

#[test]
fn a_clock_behind_its_log_decides_nothing() {
    let mut region = born("eu");
    accept(&mut region, &Command::Close { stamp: at(501) });
    let mut sequencer = leading(&region);
    assert!(sequencer.sequence(NOW, &region, vec![plain(request(&["s-1"]))]).is_err());
    assert!(sequencer.close(NOW).is_err());
    let (ticketed, _) =
        sequencer.sequence(NOW + 1, &region, vec![plain(request(&["s-1"]))]).unwrap();
    assert_eq!(region.apply(&ticketed.unwrap().command), Outcome::Accepted);
}

#[test]
fn a_search_for_ids_is_repeated_if_a_later_request_is_forgotten() {
    let mut region = born("eu");
    region.remember_at_most(2_000);
    let mut sequencer = leading(&region);
    for id in 0..100 {
        let batch = vec![plain(with_ids("s-1", &[id]))];
        let Ticketed { command, ticket, .. } =
            sequencer.sequence(NOW, &region, batch).unwrap().0.unwrap();
        accept(&mut region, &command);
        sequencer.applied(ticket);
    }
    let searched = |id, end| Submission { searched_to: Some(end), ..plain(with_ids("s-1", &[id])) };
    assert!(matches!(ask(&mut sequencer, &region, searched(3, 2)).1, Verdict::Overlaps(_)));
    let fresh = searched(200, region.position());
    assert!(matches!(ask(&mut sequencer, &region, fresh).1, Verdict::Sequenced { .. }));
}

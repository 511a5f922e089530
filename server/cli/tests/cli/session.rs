//! Tests of sessions that several commands share.

use crate::region::two_linked_regions;
use crate::{done, run, text};

#[test]
fn a_revision_that_was_read_in_one_region_is_another_event_in_the_next_and_refused() {
    let (dir, [eu, us], link) = two_linked_regions();
    let session = dir.path().join("session").display().to_string();
    done(["conflicts", "policy", "order", "keep-all", "--endpoint", &eu.endpoint]);
    link.cut();
    done(["append", "order-1", "PlacedInEu", "--endpoint", &eu.endpoint]);
    done(["append", "order-1", "PlacedInUs", "--endpoint", &us.endpoint]);
    let read = ["read", "--stream", "order-1", "--session", &session, "--endpoint", &us.endpoint];
    let shown = done(read);
    assert!(shown.contains("order-1@0") && shown.contains("PlacedInUs"), "{shown}");
    link.heal();
    let pay = ["append", "order-1", "Paid", "--expect", "0", "--session", &session];
    let refused = run(pay.iter().chain(&["--endpoint", &eu.endpoint]));
    assert_eq!(refused.status.code(), Some(1), "{}", text(&refused.stdout));
    let said = text(&refused.stderr);
    assert!(said.contains("nothing was written: order-1 is at revision 1"), "{said}");
}

#[test]
fn a_session_or_a_cursor_of_another_installation_is_refused_and_one_that_lags_is_not() {
    let (dir, [eu, us], link) = two_linked_regions();
    let (_other_dir, [other, _other_us], _other_link) = two_linked_regions();
    let [session, cursor] =
        ["session", "cursor"].map(|it| dir.path().join(it).display().to_string());
    link.cut();
    done(["append", "order-1", "Placed", "--session", &session, "-e", &eu.endpoint]);
    let subscribe = ["subscribe", "--category", "order", "--limit", "1", "--cursor-file", &cursor];
    done(subscribe.iter().chain(&["-e", &eu.endpoint]));
    let read = ["read", "--all", "--session", &session];
    let lagging = text(&run(read.iter().chain(&["-e", &us.endpoint])).stderr);
    assert!(lagging.contains("does not hold what the session has seen"), "{lagging}");
    for (command, field) in [
        (&read[..], "session_token"),
        (&["append", "order-1", "Paid", "--session", &session], "session_token"),
        (&subscribe, "cursor"),
    ] {
        let said = text(&run(command.iter().chain(&["-e", &other.endpoint])).stderr);
        assert!(said.contains(&format!("{field}.installation: is not this one")), "{said}");
    }
}

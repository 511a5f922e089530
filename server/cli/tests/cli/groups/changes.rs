//! Groups that are changed, reset and deleted, and filters that follow upcasters.

use serde_json::Value;

use super::*;
use crate::lifecycle::{at, refused};

/// Handles all events that a group has, and returns their streams and types.
fn consumed(region: &Region, group: &str) -> Vec<String> {
    let described: Value =
        serde_json::from_str(&at(region, &format!("groups describe {group} --json"))).unwrap();
    let lag = described["lag"]["events"].as_u64().unwrap();
    let lines = if lag == 0 {
        String::new()
    } else {
        at(region, &format!("groups consume {group} --limit {lag} --json"))
    };
    let events = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut events = Vec::from_iter(
        events.map(|one| format!("{} {}", one["stream"], one["type"]).replace('"', "")),
    );
    events.sort();
    events
}

pub fn a_wider_filter_asks_about_the_passed_events(eu: &Region) {
    for group in ["late", "skips"] {
        at(eu, &format!("groups create {group} --category box --type Sent"));
    }
    for (stream, kind) in (1..=4).flat_map(|nth| [(nth, "Lost"), (nth, "Sent")]) {
        at(eu, &format!("append box-{stream} {kind}"));
    }
    assert_eq!([consumed(eu, "late").len(), consumed(eu, "skips").len()], [4, 4]);
    at(eu, "groups update late --add-type Unused --ack-timeout 60 --attempts 3");
    refused(eu, "groups update late --add-type Lost", "--passed deliver");
    at(eu, "groups update late --add-type Lost --passed deliver");
    at(eu, "groups update skips --all-types --passed skip");
    at(eu, "append box-5 Lost");
    assert_eq!(consumed(eu, "late"), Vec::from_iter((1..=5).map(|nth| format!("box-{nth} Lost"))));
    assert_eq!(consumed(eu, "skips"), ["box-5 Lost"]);

    // Only what was passed in between comes again.
    at(eu, "groups update late --type Lost");
    for kind in ["Sent", "Lost"] {
        at(eu, &format!("append box-6 {kind}"));
    }
    assert_eq!(consumed(eu, "late"), ["box-6 Lost"]);
    at(eu, "groups update late --add-type Sent --passed deliver");
    assert_eq!(consumed(eu, "late"), ["box-6 Sent"]);
    assert!(at(eu, "groups create late --category box --type Sent").contains("already"));
    refused(eu, "groups create late --category box --type Other", "groups update");
}

#[test]
fn a_wider_filter_delivers_or_skips_the_passed_events_and_repeats_none() {
    let (_dir, eu) = one_region();
    a_wider_filter_asks_about_the_passed_events(&eu);
}

#[tokio::test]
async fn a_paused_group_stays_so_through_a_reset_and_a_restart() {
    let (_dir, mut eu) = one_region();
    at(&eu, "append sale-1 Placed");
    at(&eu, "groups create billing --category sale");
    at(&eu, "groups pause billing");
    at(&eu, "groups reset billing start");
    eu.kill();
    eu.start();
    let member = client("eu", &eu).group("billing").member();
    assert!(member.fetch(1).await.unwrap().is_empty());
    assert!(at(&eu, "workers").contains("groups resume billing"));
    at(&eu, "groups resume billing");
    assert_eq!(only(&member).await.event.kind, "Placed");
}

#[test]
fn parked_events_are_dropped_only_with_a_flag() {
    let (_dir, eu) = one_region();
    at(&eu, "groups create billing --category sale --attempts 1");
    let park = || {
        at(&eu, "groups consume billing --limit 1 --run false");
        assert!(at(&eu, "groups list").contains("1 parked"));
    };
    at(&eu, "append sale-1 Placed");
    park();
    refused(&eu, "groups savepoint billing now", "--skip-parked");
    refused(&eu, "groups reset billing end", "--drop-parked");
    refused(&eu, "groups delete billing", "--drop-parked");
    refused(&eu, "groups update billing --type Paid", "leaves out the parked event");
    at(&eu, "groups replay billing --all");
    refused(&eu, "groups reset billing end", "--drop-parked");
    refused(&eu, "groups reset billing time:1800000000", "milliseconds");
    at(&eu, "groups reset billing start");
    park();
    at(&eu, "groups savepoint billing now --skip-parked");
    at(&eu, "groups reset billing savepoint:now --drop-parked");
    at(&eu, "append sale-2 Placed");
    park();
    at(&eu, "groups delete billing --drop-parked");
}

#[tokio::test]
async fn the_types_of_a_group_follow_the_upcasters() {
    let (dir, eu) = one_region();
    for (group, kind) in [("old", "Sent"), ("new", "SentV2")] {
        at(&eu, &format!("groups create {group} --category mail --type {kind}"));
    }
    let member = client("eu", &eu).group("new").member();
    assert!(member.fetch(1).await.unwrap().is_empty());
    at(&eu, "append mail-1 Sent --data {}");
    let file = dir.path().join("mail.json");
    std::fs::write(&file, r#"{"upcasters": {"Sent": {"to": "SentV2"}}}"#).unwrap();
    let set = run(["schemas", "set", "mail", file.to_str().unwrap(), "--endpoint", &eu.endpoint]);
    let warning = "warning: the group old gets no events of the type SentV2; run anabranch groups update old --add-type SentV2\n";
    assert_eq!(text(&set.stderr), warning);
    assert!(at(&eu, "workers").contains("--add-type SentV2"));
    at(&eu, "append mail-1 SentV2 --data {}");
    for revision in 0..2 {
        let delivery = only(&member).await;
        assert_eq!((&*delivery.event.kind, delivery.event.revision), ("SentV2", revision));
        member.settle(&[(delivery.receipt, Outcome::Retry("once".into()))]).await.unwrap();
        let again = only(&member).await;
        assert_eq!(again.attempt, 2);
        member.settle(&[(again.receipt, Outcome::Done)]).await.unwrap();
    }
    at(&eu, "groups update old --add-type SentV2");
    assert_eq!(consumed(&eu, "old"), ["mail-1 Sent", "mail-1 SentV2"]);
    assert!(!at(&eu, "workers").contains("--add-type"));
}

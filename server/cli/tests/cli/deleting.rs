//! Deleting with real processes, and the commands of docs/manage-data/deletion-and-retention.md.

use anabranch_client::{Expect, Outcome, Refusal, event};
use anabranch_log::compressed::expand;

use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::shows_what_happens;
use crate::region::{Region, eventually, one_region, three_regions, two_regions, two_regions_down};

/// Returns true if a segment on the disk has the text.
pub fn is_in_log(region: &Region, text: &str) -> bool {
    let files = std::fs::read_dir(region.data().join("shard-0/log"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let mut segments = files.filter(|file| file.extension().is_some_and(|end| end == "seg"));
    // A purge may remove a segment meanwhile.
    let content = |file| expand(std::fs::read(file).unwrap_or_default());
    segments.any(|file| String::from_utf8_lossy(&content(file)).contains(text))
}

#[tokio::test]
async fn the_guide_is_true_and_rules_delete_by_themselves() {
    let (_dir, eu) = one_region();
    assert!(shows_what_happens("docs/manage-data/deletion-and-retention.md", &eu.endpoint) > 8);
    let client = client("eu", &eu);
    client.append("sensor-1", vec![event("Read"); 103]).await.unwrap();
    client.append("tick-1", event("Ticked")).await.unwrap();
    at(&eu, "groups create clock --category tick");
    at(&eu, "retention set --category tick --max-age 1ms --yes");
    eventually("the oldest readings go", || {
        at(&eu, "read --stream sensor-1").lines().count() == 100
    });
    eventually("the tick goes", || !at(&eu, "read --category tick").contains("Ticked"));
    let in_2001 = anabranch_client::From::Time(1_000_000_000_000);
    let refused = client.group("clock").reset(in_2001).await.unwrap_err();
    assert!(refused.to_string().contains("older than what category tick keeps"), "{refused}");
}

#[test]
fn deleted_bytes_leave_the_newest_segment_of_a_quiet_store() {
    let (_dir, mut eu) = one_region();
    eu.stop();
    eu.configure("log = { compact-every = \"100ms\" }");
    eu.start();
    at(&eu, "append gone-1 Noted --data \"secret\"");
    at(&eu, "append kept-1 Noted --data \"public\"");
    at(&eu, "delete gone-1");
    eventually("the bytes are gone", || !is_in_log(&eu, "secret"));
    assert!(at(&eu, "read --all").contains("public"));
}

#[tokio::test]
async fn deleted_bytes_leave_the_disk_and_never_reach_a_region_that_was_away() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    for region in [&mut eu, &mut us] {
        region.stop();
        region.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
        region.start();
    }
    agree(&eu);
    asia.kill();
    eventually("asia is parked", || try_at(&eu, "regions suspend asia").is_ok());
    let in_eu = client("eu", &eu);
    for (stream, text) in [("gone-1", "secret"), ("kept-1", "public")] {
        let append = in_eu.append(stream, event("Noted").payload(text.repeat(20_000)));
        append.await.unwrap();
    }
    eventually("us has the bytes", || is_in_log(&us, "secret"));
    in_eu.delete("gone-1").await.unwrap();
    for region in [&mut eu, &mut us] {
        eventually("the bytes are gone", || !is_in_log(region, "secret"));
        region.kill();
        for derived in ["checkpoints", "shard-0/index"] {
            std::fs::remove_dir_all(region.data().join(derived)).unwrap();
        }
        region.start();
    }
    asia.start();
    eventually("asia returns", || try_at(&eu, "regions resume asia").is_ok());
    agree(&eu);
    assert!(is_in_log(&asia, "public") && !is_in_log(&asia, "secret"));
    let left = client("asia", &asia).read_stream("gone-1").collect().await.unwrap();
    assert_eq!(
        left.iter().map(|event| (event.revision, &*event.kind)).collect::<Vec<_>>(),
        [(1, "$stream-deleted")]
    );
}

#[tokio::test]
async fn a_new_backup_lacks_the_bytes_that_have_left_the_disk() {
    let (dir, mut eu) = one_region();
    eu.stop();
    eu.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
    eu.start();
    let client = client("eu", &eu);
    for (stream, text) in [("gone-1", "secret"), ("kept-1", "public")] {
        client.append(stream, event("Noted").payload(text.repeat(20_000))).await.unwrap();
    }
    client.delete("gone-1").await.unwrap();
    eventually("the bytes are gone", || !is_in_log(&eu, "secret"));
    let backup = dir.path().join("backup").display().to_string();
    crate::done(["backup", "create", "--new", &backup, "--config", &eu.config()]);
    let has = |text| {
        std::process::Command::new("grep").args(["-rq", text, &backup]).status().unwrap().success()
    };
    assert_eq!(["secret", "public"].map(has), [false, true]);
}

#[tokio::test]
async fn compacted_events_of_a_lost_region_come_through_another_one_only_if_an_operator_says_so() {
    let (_dir, [mut asia, mut eu, mut us]) = three_regions();
    us.stop();
    us.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
    us.start();
    at(&eu, "append first-1 Noted");
    agree(&eu);
    assert!(at(&asia, "regions sign").starts_with("asia already signs"));
    asia.kill();
    eventually("asia is parked", || try_at(&eu, "regions suspend asia").is_ok());
    let in_eu = client("eu", &eu);
    for (stream, text) in [("gone-1", "secret"), ("kept-1", "public")] {
        in_eu.append(stream, event("Noted").payload(text.repeat(20_000))).await.unwrap();
    }
    eventually("us has the bytes", || is_in_log(&us, "secret"));
    in_eu.delete("gone-1").await.unwrap();
    eventually("the bytes are gone", || !is_in_log(&us, "secret"));
    eu.kill();
    // It would serve the bundle from its memory.
    us.stop();
    us.start();
    asia.start();
    eventually("asia says what to do", || {
        try_at(&asia, "regions lift eu --dry-run")
            .is_ok_and(|plan| plan.contains("anabranch regions lift eu --from us"))
    });
    assert!(!is_in_log(&asia, "public"));
    assert!(try_at(&asia, "regions lift eu --from mars").is_err());
    assert!(
        at(&asia, "regions lift eu --from us")
            .starts_with("asia no longer holds back events of eu")
    );
    eventually("asia has the events", || is_in_log(&asia, "public"));
}

#[tokio::test]
async fn a_tombstone_of_a_homed_stream_holds_at_once_in_every_region() {
    let (_dir, [eu, us]) = two_regions();
    at(&us, "homes declare deed us --wait");
    agree(&us);
    let in_us = client("us", &us);
    in_us.append("deed-1", event("Signed")).await.unwrap();
    client("eu", &eu).tombstone("deed-1").expect(Expect::Revision(0)).await.unwrap();
    let refused = in_us.append("deed-1", event("Signed")).await.unwrap_err();
    assert_eq!(refused.refusal(), Some(&Refusal::Tombstoned { stream: "deed-1".into() }));
    let refused = in_us.prepare("job", [("deed-1", event("Signed"))]).await.unwrap_err();
    assert!(refused.to_string().contains("deleted for good"), "{refused}");
}

#[tokio::test]
async fn a_group_gets_no_event_that_was_deleted_while_it_waited() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("job-1", vec![event("Queued"); 3]).await.unwrap();
    at(&eu, "groups create workers --category job");
    let member = client.group("workers").member();
    let next = async || {
        for _ in 0..30 {
            if let Some(delivery) = member.fetch(1).await.unwrap().pop() {
                return delivery;
            }
        }
        panic!("the group has stalled");
    };
    let first = next().await;
    client.delete("job-1").await.unwrap();
    member.settle(&[(first.receipt, Outcome::Retry("once more".into()))]).await.unwrap();
    assert_eq!(next().await.event.kind, "$stream-deleted");
}

#[tokio::test]
async fn a_failed_event_that_is_deleted_leaves_the_lag_also_after_a_restart() {
    let (_dir, mut eu) = one_region();
    at(&eu, "groups create billing --category sale");
    at(&eu, "append sale-1 Bad");
    let client = client("eu", &eu);
    let member = client.group("billing").member();
    let mut failed = Vec::new();
    while failed.is_empty() {
        failed = member.fetch(1).await.unwrap();
    }
    let retry = (failed.remove(0).receipt, Outcome::Retry("no luck".into()));
    member.settle(&[retry]).await.unwrap();
    at(&eu, "delete sale-1");
    eu.kill();
    eu.start();
    for _ in 0..30 {
        for delivery in member.fetch(1).await.unwrap() {
            assert_eq!(delivery.event.kind, "$stream-deleted");
            member.settle(&[(delivery.receipt, Outcome::Done)]).await.unwrap();
        }
        let described = at(&eu, "groups describe billing");
        if described.contains("lag: 0 events") && !described.contains("Bad") {
            return;
        }
    }
    panic!("{}", at(&eu, "groups describe billing"));
}

#[tokio::test]
async fn an_import_deletes_nothing_and_keeps_streams_closed() {
    let (dir, old) = one_region();
    let (_dir, new) = one_region();
    for command in [
        "append a-1 Old",
        "delete a-1",
        "append a-1 Newer",
        "append a-2 Old",
        "delete a-2 --tombstone",
        "retention set --category a --max-events 5 --yes",
    ] {
        at(&old, command);
    }
    at(&new, "append a-1 Own");
    let file = dir.path().join("all.ndjson").display().to_string();
    at(&old, &format!("export {file}"));
    let client = client("eu", &new);
    for _ in 0..2 {
        at(&new, &format!("import {file}"));
        let events = client.read_category("a").collect().await.unwrap();
        assert_eq!(
            events.iter().map(|event| &event.kind).collect::<Vec<_>>(),
            ["Own", "Newer", "$stream-tombstoned"]
        );
    }
    assert_eq!(client.retention().await.unwrap(), []);
}

#[test]
fn a_rule_keeps_the_winner_of_a_conflict_as_long_as_the_loser() {
    let (_dir, [mut eu, mut us]) = two_regions_down();
    eu.start();
    at(&eu, "conflicts policy seat first-writer-wins");
    for event in ["seat-1 Ada", "seat-2 Old", "seat-2 New"] {
        at(&eu, &format!("append {event}"));
    }
    eu.stop();
    us.start();
    at(&us, "append seat-1 Eve");
    eu.start();
    agree(&eu);
    at(&us, "retention set --category seat --max-events 1 --yes");
    let has = |region, kind: &str| at(region, "read --category seat").contains(kind);
    for region in [&eu, &us] {
        eventually("the rule applies", || !has(region, "Old"));
        assert!(has(region, "Ada") && has(region, "Eve"));
    }
    at(&eu, "append seat-1 Freed");
    eventually("both go", || !has(&us, "Ada") && !has(&us, "Eve"));
}

/// Defines aggregates with one field.
fn define(region: &Region, category: &str, version: u32, kind: &str) -> Result<String, String> {
    let file = region.data().with_extension("definition.toml");
    let text = format!("category = \"{category}\"\nversion = {version}\nfields.n = \"{kind}\"");
    std::fs::write(&file, text).unwrap();
    try_at(region, &format!("aggregate define {}", file.display()))
}

#[test]
fn idle_streams_expire_with_their_aggregates_but_never_beside_a_bounded_counter() {
    let (_dir, [eu, us]) = two_regions();
    define(&eu, "seats", 1, "bounded-counter").unwrap();
    refused(&eu, "retention set --category seats --max-idle 1s --yes", "has a bounded counter");
    at(&eu, "retention set --category shelf --max-idle 1s --yes");
    assert!(define(&eu, "shelf", 1, "bounded-counter").unwrap_err().contains("expire"));
    define(&eu, "shelf", 1, "pn-counter").unwrap();
    at(&eu, "retention clear --category shelf");

    define(&eu, "cart", 1, "pn-counter").unwrap();
    at(&eu, "aggregate do cart-1 n+=2");
    at(&eu, "aggregate do cart-1 n+=3");
    refused(
        &eu,
        "retention set --category cart --max-idle 1s --max-events 5 --yes",
        "has aggregates",
    );
    at(&eu, "retention set --category cart --max-idle 1s --yes");
    assert_eq!(at(&eu, "retention list"), "rules: 1\ncategory cart: max-idle 1s\n");
    refused(&eu, "delete cart-1 --before 1", "has aggregates");
    for region in [&eu, &us] {
        eventually("the cart expires", || {
            !at(region, "read --category cart").contains("cart-1")
                && try_at(region, "aggregate get cart-1 --json")
                    .is_ok_and(|said| said.contains(r#""n":0"#))
        });
    }
    at(&eu, "retention clear --category cart");
    at(&eu, "aggregate do cart-1 n+=4");
    assert!(at(&eu, "aggregate get cart-1 --json").contains(r#""n":4"#));
}

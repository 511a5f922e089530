//! A marker is written through the features that copy payloads. After its erasure, no answer and no file has it.

use std::path::Path;
use std::time::Duration;

use anabranch_client::{Outcome, event};
use anabranch_log::compressed::expand;

use crate::forgetting::{holds, restart_with_master_key};
use crate::groups::{client, only};
use crate::lifecycle::{agree, at, refused, stored_alone, try_at};
use crate::region::{Region, eventually, one_region, regions_down, two_linked_regions_down};

const MARKER: &str = "ada@example.com";

/// Lets a consumer park the only event of a category, with a reason that quotes it. It begins like a reason of the store.
async fn fail_with_quote(node: &Region, category: &str) {
    at(node, &format!("groups create {category} --category {category}"));
    let member = client("eu", node).group(category).member();
    let delivery = only(&member).await;
    let payload = String::from_utf8_lossy(&delivery.event.payload);
    let reason = format!("its member did not settle it: no mailbox {payload}");
    member.settle(&[(delivery.receipt, Outcome::Park(reason))]).await.unwrap();
}

/// Returns true if a read of all events, or the description of a group, has the marker.
async fn is_answered(node: &Region, group: &str) -> bool {
    let events = client("eu", node).read_all().collect().await.unwrap();
    events.iter().any(|event| format!("{event:?}").contains(MARKER))
        || events.iter().any(|event| String::from_utf8_lossy(&event.payload).contains(MARKER))
        || at(node, &format!("groups describe {group}")).contains(MARKER)
}

#[tokio::test]
async fn a_forgotten_subject_is_in_no_answer_and_no_file() {
    let (_dir, mut eu) = one_region();
    restart_with_master_key(&mut eu);
    at(&eu, "homes declare user eu --wait");
    let named = || event("Named").subject("p-1").payload(MARKER);
    let events = [named(), named().schedule_after("later", Duration::from_secs(3_600))];
    client("eu", &eu).append("user-1", events).await.unwrap();
    fail_with_quote(&eu, "user").await;
    assert!(is_answered(&eu, "user").await);
    at(&eu, "forget p-1");
    assert!(!is_answered(&eu, "user").await);
    eu.stop();
    assert!(!holds(&eu.data(), MARKER.as_bytes()));
}

#[tokio::test]
async fn a_deleted_stream_is_in_no_answer_and_its_timers_never_fire() {
    let (dir, eu) = one_region();
    let definition = dir.path().join("voucher.toml");
    let fields = "[fields]\nfree = 'bounded-counter'\nholder = 'lww-register'";
    std::fs::write(&definition, format!("category = 'voucher'\nversion = 1\n{fields}")).unwrap();
    at(&eu, &format!("aggregate define {}", definition.display()));
    at(&eu, "aggregate do voucher-1 free+=1");
    at(&eu, &format!("aggregate do voucher-1 free-=1 holder=\"{MARKER}\""));
    at(&eu, "homes declare user eu --wait");
    let client = client("eu", &eu);
    let timer = |id, seconds| {
        event("Due")
            .payload(MARKER)
            .metadata("to", MARKER)
            .schedule_after(id, Duration::from_secs(seconds))
    };
    client.append("user-1", event("Named").payload(MARKER)).await.unwrap();
    fail_with_quote(&eu, "user").await;
    client.append("user-1", [timer("fired", 0), timer("waiting", 3_600)]).await.unwrap();
    eventually("one fires", || at(&eu, "read --stream user-1").contains("Due"));
    assert!(is_answered(&eu, "user").await);

    at(&eu, "delete voucher-1 --tombstone");
    at(&eu, "delete user-1");
    assert_eq!(client.timers(None, "").await.unwrap().timers, []);
    eventually("the parked event is dropped", || !at(&eu, "groups describe user").contains(MARKER));
    assert!(!is_answered(&eu, "user").await);
}

#[tokio::test]
async fn a_stream_does_not_expire_while_its_timer_waits() {
    let (_dir, eu) = one_region();
    at(&eu, "homes declare call eu --wait");
    at(&eu, "retention set --category call --max-idle 1s");
    let client = client("eu", &eu);
    let end = event("Ended").schedule_after("end", Duration::from_secs(3_600));
    client.append("call-1", [event("Started"), end]).await.unwrap();
    client.append("call-2", event("Started")).await.unwrap();
    eventually("the other one expires", || !at(&eu, "read --category call").contains("call-2"));
    assert!(at(&eu, "read --stream call-1").contains("Started"));
    client.append("call-1", anabranch_client::cancel_timer("end")).await.unwrap();
    eventually("it expires", || !at(&eu, "read --category call").contains("Started"));
}

/// Lets compaction come round soon.
fn start_compacting(node: &mut Region) {
    node.configure(r#"log = { compact-every = "100ms", purge = false }"#);
    node.start();
}

/// Returns true if a file of a running node has the marker. Files that vanish meanwhile do not count.
fn is_on_disk(path: &Path) -> bool {
    match (std::fs::read_dir(path), std::fs::read(path)) {
        (Ok(entries), _) => entries.flatten().any(|entry| is_on_disk(&entry.path())),
        (_, Ok(bytes)) => String::from_utf8_lossy(&expand(bytes)).contains(MARKER),
        _ => false,
    }
}

fn define(dir: &Path, node: &Region, category: &str, fields: &str) {
    let file = dir.join(format!("{category}.toml"));
    std::fs::write(&file, format!("category = '{category}'\nversion = 1\n[fields]\n{fields}"))
        .unwrap();
    at(node, &format!("aggregate define {}", file.display()));
}

fn is_exported(dir: &Path, node: &Region, name: &str) -> bool {
    let file = dir.join(name);
    at(node, &format!("export {}", file.display()));
    holds(&file, MARKER.as_bytes())
}

#[tokio::test]
async fn deleted_and_expired_streams_leave_all_files() {
    let (dir, [mut eu]) = regions_down(["eu"]);
    start_compacting(&mut eu);
    define(dir.path(), &eu, "voucher", "free = 'bounded-counter'\nholder = 'lww-register'");
    define(dir.path(), &eu, "visit", "guest = 'lww-register'");
    at(&eu, "aggregate do voucher-1 free+=2");
    at(&eu, &format!("aggregate do voucher-1 free-=1 holder=\"{MARKER}\""));
    at(&eu, &format!("aggregate do visit-1 guest=\"{MARKER}\""));
    at(&eu, "homes declare user eu --wait");
    let client = client("eu", &eu);
    let timer = |id, seconds| {
        let due = event("Due").payload(MARKER).metadata("to", MARKER);
        due.schedule_after(id, Duration::from_secs(seconds))
    };
    client.append("user-1", event("Named").payload(MARKER)).await.unwrap();
    fail_with_quote(&eu, "user").await;
    client.append("user-1", [timer("fired", 0), timer("waiting", 3_600)]).await.unwrap();
    client
        .append("user-2", event("Due").schedule_after("stays", Duration::from_secs(3_600)))
        .await
        .unwrap();
    eventually("one fires", || at(&eu, "read --stream user-1").contains("Due"));
    eventually("the states are written", || is_on_disk(&eu.data().join("states")));
    assert!(at(&eu, "groups describe user").contains(MARKER));

    at(&eu, "delete voucher-1");
    at(&eu, "delete user-1");
    at(&eu, "retention set --category visit --max-idle 1s --yes");
    at(&eu, "aggregate do voucher-1 free+=5");
    eventually("the visit expires", || !at(&eu, "read --category visit").contains(MARKER));
    assert!(!is_exported(dir.path(), &eu, "early.ndjson"));
    let voucher =
        || at(&eu, "read --stream voucher-1 --json") + &at(&eu, "aggregate get voucher-1");
    let before = voucher();
    eventually("no file has the marker", || !is_on_disk(&eu.data()));
    assert_eq!(voucher(), before);

    eu.stop();
    for derived in ["checkpoints", "states"] {
        std::fs::remove_dir_all(eu.data().join(derived)).unwrap();
    }
    eu.start();
    assert!(at(&eu, "aggregate get voucher-1").contains('5'));
    assert!(at(&eu, "timers list").contains("stays"));
    refused(&eu, "aggregate do voucher-1 free-=6", "");
    at(&eu, "aggregate do voucher-1 free-=5");
}

#[test]
fn a_deletion_reaches_the_copy_of_a_retry_and_a_tombstone_all_concurrent_events() {
    let (dir, [mut eu, mut us], link) = two_linked_regions_down();
    start_compacting(&mut eu);
    start_compacting(&mut us);
    define(dir.path(), &eu, "note", "by = 'lww-register'\n[on]\nSigned = ['by = $.by']");
    at(&eu, "append room-1 Opened");
    agree(&eu);
    link.cut();
    for region in [&eu, &us] {
        let id = "6f1c1f0e-8a53-4a0b-9d55-3d1f6f7f2a10";
        at(region, &format!("append note-1 Signed --id {id} --data {{\"by\":\"{MARKER}\"}}"));
    }
    at(&us, &format!("append room-1 Booked --data \"{MARKER}\""));
    stored_alone(&eu, "delete note-1");
    stored_alone(&eu, "delete room-1 --tombstone --expect any");
    link.heal();
    agree(&eu);
    for region in [&eu, &us] {
        let room = at(region, "read --stream room-1");
        assert!(room.contains("$stream-tombstoned") && !room.contains("Booked"), "{room}");
        assert!(!try_at(region, "aggregate get note-1").unwrap_or_default().contains(MARKER));
    }
    eventually("no file has the marker", || !is_on_disk(&eu.data()) && !is_on_disk(&us.data()));
    agree(&us);
}

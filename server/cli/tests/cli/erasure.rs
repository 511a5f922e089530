//! A marker is written through the features that copy payloads. After its erasure, no answer has it.

use std::time::Duration;

use anabranch_client::{Outcome, event};

use crate::forgetting::{holds, restart_with_master_key};
use crate::groups::{client, only};
use crate::lifecycle::at;
use crate::region::{Region, eventually, one_region};

const MARKER: &str = "ada@example.com";

/// Lets a consumer park the only event of a category, with a reason that quotes it.
async fn fail_with_quote(node: &Region, category: &str) {
    at(node, &format!("groups create {category} --category {category}"));
    let member = client("eu", node).group(category).member();
    let delivery = only(&member).await;
    let reason = format!("no mailbox {}", String::from_utf8_lossy(&delivery.event.payload));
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

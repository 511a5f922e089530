//! Retries, links, updates and imports that meet purged events, at a real node.

use std::time::{Duration, Instant};

use anabranch_client::{Client, event};

use super::*;
use crate::groups::client;
use crate::lifecycle::{at, refused};

/// Writes garbage until a purge has reached these streams.
async fn purge(client: &Client, streams: &[&str]) {
    let streams = Vec::from_iter(streams.iter().map(ToString::to_string));
    let began = Instant::now();
    while client.deleted_ids(&streams, &mut |_, _, _| {}).await.unwrap().len() < streams.len() {
        assert!(began.elapsed() < Duration::from_secs(60), "nothing is purged");
        client.append("junk-1", vec![event("Noted").payload("x".repeat(40)); 1_000]).await.unwrap();
        client.delete("junk-1").await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn purged_events_come_back_by_no_retry_or_import_and_their_streams_go_on() {
    let (dir, mut eu) = one_region();
    eu.stop();
    eu.configure(
        r#"log = { segment-size = "64KiB", compact-every = "100ms", purge-after = "0s" }"#,
    );
    eu.start();
    let ours = client("eu", &eu);
    let mut theirs = Kurrent::of(&eu);
    let import = |stream: &str, times: std::ops::Range<u64>| {
        let file = dir.path().join("history.ndjson");
        let line = |time| {
            format!(r#"{{"time":{time},"stream":"{stream}","type":"T","data":{time}}}"#) + "\n"
        };
        std::fs::write(&file, String::from_iter(times.map(line))).unwrap();
        format!("import {} --batch 1", file.display())
    };
    for stream in ["cart-1", "cart-2"] {
        for (id, after) in [(0, None), (1, Some(0)), (2, Some(1))] {
            theirs.append_after(stream, after, id).await.unwrap();
        }
        theirs.delete(stream).await.unwrap();
    }
    at(&eu, &import("ship-1", 1..6));
    at(&eu, &import("ship-2", 1..6));
    let future = 4_000_000_000;
    at(&eu, &import("ship-3", future..future + 2));
    ours.delete("ship-3").await.unwrap();
    let export = dir.path().join("export.ndjson");
    at(&eu, &format!("export {}", export.display()));
    ours.truncate("ship-1", 4).await.unwrap();
    ours.delete("ship-2").await.unwrap();
    purge(&ours, &["cart-1", "cart-2", "ship-1", "ship-2"]).await;

    assert_eq!(theirs.append_after("cart-1", None, 0).await, Some(0));
    assert_eq!(theirs.append_after("cart-1", Some(0), 1).await, Some(1));
    assert_eq!(theirs.append_after("cart-1", Some(0), 7).await, None);
    assert_eq!(theirs.append_after("cart-1", None, 8).await, Some(3));
    assert_eq!(theirs.read_from("cart-1", Some(1)).await.unwrap().len(), 1);
    // The node remembers no append with these events, and has only the first id.
    let on = wire::Expectation { any: None, no_stream: Some(Empty {}), ..any("cart-2").unwrap() };
    let again = [0, 1].map(|id| new_event(id, "Again", "{}"));
    assert_eq!(theirs.send(Some(on), again.into()).await.unwrap().appended, None);
    let updated = ours.update("cart-2", |_| vec![event("Added")]).await.unwrap().unwrap();
    assert_eq!(updated.revision_of("cart-2"), Some(3));

    // The line that is left shows which ones are purged.
    assert!(at(&eu, &import("ship-1", 1..7)).starts_with("1 events added, 5 already there"));
    assert_eq!(theirs.data("ship-1").await, ["5", "6"]);
    refused(&eu, &import("ship-2", 1..7), "--purged skip");
    at(&eu, &(import("ship-2", 1..7) + " --purged skip"));
    at(&eu, &(import("ship-2", 8..9) + " --purged add"));
    assert_eq!(theirs.data("ship-2").await, ["6", "8"]);
    at(&eu, &import("ship-3", future..future + 3));
    assert_eq!(theirs.data("ship-3").await, ["4000000002"]);
    assert!(at(&eu, &format!("import {}", export.display())).starts_with("0 events added"));

    theirs.append("links-1", 1, "$>", "2@ship-1").await.unwrap();
    theirs.append("links-1", 2, "$>", "5@ship-1").await.unwrap();
    assert_eq!(theirs.data("links-1").await, ["6"]);
}

//! Cursors that come back with another target or filter, or after a rollback.

use std::fs;
use std::time::Duration;

use anabranch_client::{Cursor, Filter, From, Read, ReadError, event};
use tempfile::TempDir;

use crate::backup::{roll_back, save_disk};
use crate::groups::client;
use crate::lifecycle::{at, refused, try_at};
use crate::region::{Region, eventually, one_region, two_regions};
use crate::{anabranch, run, text};

/// Returns the cursor after the last event, as a program would load it.
async fn cursor_of(read: Read) -> Cursor {
    let mut events = read.events();
    while events.next().await.transpose().unwrap().is_some() {}
    Cursor::decode(events.cursor().unwrap().encode()).unwrap()
}

#[tokio::test]
async fn a_cursor_is_refused_only_if_it_has_passed_over_a_wanted_event() {
    let (dir, eu) = one_region();
    let client = client("eu", &eu);
    for (stream, kind, time) in [("b-1", "A", 1), ("a-2", "B", 9), ("a-1", "A", 1), ("a-1", "A", 5)]
    {
        client.append(stream, event(kind).happened_ms(time)).await.unwrap();
    }
    let all = || client.read_category("a");
    let types = |types: &[&str]| all().filter(Filter::new().types(types.to_vec()));
    let prefixes =
        |list: &[&str]| client.read_all().filter(Filter::new().stream_prefixes(list.to_vec()));
    let mut cases = Vec::new();
    for (first, second, skipped) in [
        (types(&["A"]), types(&["A", "B"]), Some("B in a-2")),
        (types(&["A"]), all(), Some("B in a-2")),
        (client.read_stream("a-1"), all(), Some("B in a-2")),
        (all(), prefixes(&["a-", "b"]), Some("A in b-1")),
        (prefixes(&["a-1"]), prefixes(&["a-"]), Some("B in a-2")),
        (all().filter(Filter::new().since(2)), all(), Some("A in a-1")),
        (all().filter(Filter::new().before(6)), all(), Some("B in a-2")),
        (types(&["A"]), types(&["New", "A"]), None),
        (types(&["A", "B"]), all(), None),
        (prefixes(&["a"]), all(), None),
        (all(), client.read_stream("a-1"), None),
    ] {
        cases.push((cursor_of(first).await, second, skipped));
    }
    client.append("a-1", event("New")).await.unwrap();
    let narrow = cases[0].0.clone();
    cases.push((narrow.clone().unscoped(), all(), None));
    for (nth, (cursor, read, skipped)) in cases.into_iter().enumerate() {
        match (read.from(From::Cursor(cursor)).collect().await, skipped) {
            (Ok(events), None) if events.len() == 1 && events[0].kind == "New" => {}
            (Err(error), Some(words)) if error.to_string().contains(words) => {}
            other => panic!("case {nth}: {other:?}"),
        }
    }

    // This cursor is from the middle of a batch.
    let file = dir.path().join("cursor");
    let subscribe = format!("subscribe --category a --limit 1 --cursor-file {}", file.display());
    at(&eu, &format!("{subscribe} --type A"));
    refused(&eu, &subscribe, "would skip B in a-2");

    client.save("narrow", &narrow).await.unwrap();
    let create = "groups create g --category a --from savepoint:narrow";
    refused(&eu, create, "would skip some");
    at(&eu, &format!("{create} --type A"));
    at(&eu, "groups savepoint g of-group");
    let saved = From::Cursor(client.savepoint("of-group").await.unwrap());
    let error = all().from(saved).collect().await.unwrap_err();
    assert!(error.to_string().contains("would skip B in a-2"), "{error}");

    let after = client.conflicts().category("a").page().await.unwrap().cursor;
    client.conflicts().stream("a-1").after(after.clone()).page().await.unwrap();
    let error = client.conflicts().after(after).page().await.unwrap_err();
    assert!(error.to_string().contains("may skip conflicts"), "{error}");
}

#[tokio::test]
async fn a_cursor_from_before_a_rollback_skips_no_new_event() {
    let (dir, mut eu) = one_region();
    at(&eu, "append a-1 Kept");
    eu.stop();
    save_disk(&eu);
    eu.start();
    (0..3).for_each(|_| drop(at(&eu, "append a-1 Lost")));
    let old = client("eu", &eu);
    let given = cursor_of(old.read_category("a")).await;
    let passed = cursor_of(old.read_category("b")).await;
    let of_conflicts = old.conflicts().page().await.unwrap().cursor;
    let file = dir.path().join("cursor");
    let subscribe = format!("subscribe --category a --cursor-file {} --limit", file.display());
    at(&eu, &format!("{subscribe} 3"));
    roll_back(&mut eu);
    eu.start();
    let new = client("eu", &eu);
    for stream in ["b-1", "a-1", "a-1", "a-1", "a-1"] {
        new.append(stream, event("New")).await.unwrap();
    }

    let of_b = new.read_category("b").from(From::Cursor(passed)).collect().await.unwrap();
    assert_eq!(of_b.len(), 1, "a reader that has got no lost event just continues");
    let after = |cursor: &Cursor| new.read_category("a").from(From::Cursor(cursor.clone()));
    let refusal = after(&given).collect().await;
    let Err(ReadError::WriteLost(lost)) = refusal else { panic!("{refusal:?}") };
    new.save("old", &given).await.unwrap();
    refused(&eu, "groups create g --category a --from savepoint:old", "were lost");
    new.conflicts().after(of_conflicts).page().await.unwrap();

    let session = new.session().token();
    let rest = new.give_up().cursor(&given).send().await.unwrap();
    assert_eq!(rest.lost, [lost]);
    assert_eq!(new.session().token(), session, "the session has only new events");
    let events = after(&rest.cursor.unwrap()).collect().await.unwrap();
    assert_eq!(Vec::from_iter(events.iter().map(|one| &*one.kind)), ["New"; 4]);

    // This cursor is from the middle of a batch.
    refused(&eu, &format!("{subscribe} 1"), "were lost");
    assert!(at(&eu, &format!("give-up --cursor-file {}", file.display())).contains("gave up"));
    assert!(at(&eu, &format!("{subscribe} 1")).contains("a-1@1"));
}

/// Gives a reader an event of eu, rolls eu back while us is down, and replaces the event. Returns the reader's cursor.
async fn replaced_unheard(is_replicated: bool) -> (TempDir, [Region; 2], Cursor) {
    let (dir, [mut eu, mut us]) = two_regions();
    at(&eu, "append a-1 Kept --regions 2 --within 60");
    eu.stop();
    save_disk(&eu);
    if is_replicated {
        eu.start();
        at(&eu, "append a-1 Given --regions 2 --within 60");
        us.stop();
    } else {
        us.stop();
        eu.start();
        at(&eu, "append a-1 Given");
    }
    let given = cursor_of(client("eu", &eu).read_category("a")).await;
    roll_back(&mut eu);
    eu.start();
    at(&eu, "append a-1 New");
    (dir, [eu, us], given)
}

/// Checks that the region neither continues the cursor, nor calls its events lost.
async fn is_only_missing(region: &Region, given: &Cursor) {
    let client = client("any", region);
    let read = client.read_category("a").from(From::Cursor(given.clone()));
    let refusal = read.timeout(Duration::from_secs(3)).collect().await;
    assert!(matches!(refusal, Err(ReadError::NotCaughtUp { .. })), "{refusal:?}");
    assert_eq!(client.give_up().cursor(given).send().await.unwrap().lost, []);
    assert_eq!(client.give_up().cursor(given).missing().send().await.unwrap().lost.len(), 1);
}

#[tokio::test]
async fn a_forked_region_does_not_call_events_lost_that_another_region_holds() {
    let (_dir, [eu, mut us], given) = replaced_unheard(true).await;
    is_only_missing(&eu, &given).await;
    us.spawn(anabranch::<&str>([]));
    eventually("the regions have met", || {
        text(&run(["status", "-e", &eu.endpoint]).stdout).contains("has forked")
    });
    is_only_missing(&eu, &given).await;
}

#[tokio::test]
async fn replaced_events_are_lost_once_all_regions_have_answered() {
    let (_dir, [eu, mut us], given) = replaced_unheard(false).await;
    is_only_missing(&eu, &given).await;
    us.start();
    at(&eu, "append a-1 Heard --regions 2 --within 60");
    for (name, region) in [("eu", &eu), ("us", &us)] {
        let client = client(name, region);
        let refusal = client.read_category("a").from(From::Cursor(given.clone())).collect().await;
        let Err(ReadError::WriteLost(lost)) = refusal else { panic!("{name}: {refusal:?}") };
        assert_eq!(client.give_up().cursor(&given).send().await.unwrap().lost, [lost]);
    }
}

async fn kinds_after(read: Read, cursor: &Cursor) -> Result<Vec<String>, ReadError> {
    let events = read.from(From::Cursor(cursor.clone())).collect().await?;
    Ok(events.iter().map(|one| one.kind.to_string()).collect())
}

#[tokio::test]
async fn a_cursor_of_a_forked_region_skips_no_event_of_the_kept_branch() {
    let (_dir, [mut eu, mut us], _) = replaced_unheard(true).await;
    let equally_long = cursor_of(client("eu", &eu).read_category("a")).await;
    eu.stop();
    eu.start();
    at(&eu, "append b-1 Later");
    at(&eu, "append a-1 Later");
    let forked = client("eu", &eu);
    let longer = cursor_of(forked.read_category("a")).await;
    let only_given = Filter::new().types(vec!["Given"]);
    let passed = cursor_of(forked.read_category("a").filter(only_given.clone())).await;
    eu.stop();

    us.start();
    let kept = client("us", &us);
    let read = kept.read_category("a").filter(only_given);
    assert_eq!(kinds_after(read, &passed).await.unwrap(), ["Given"]);
    is_only_missing(&us, &equally_long).await;
    eventually("eu is removed", || try_at(&us, "regions remove eu --accept-loss test").is_ok());
    // Each start appends an event too.
    for (cursor, events) in [(equally_long, 2), (longer, 5)] {
        let refusal = kinds_after(kept.read_category("a"), &cursor).await;
        let Err(ReadError::WriteLost(lost)) = refusal else { panic!("{refusal:?}") };
        assert_eq!(lost.last.0 + 1 - lost.first.seq.0, events);
        let rest = kept.give_up().cursor(&cursor).send().await.unwrap();
        assert_eq!(rest.lost, [lost]);
        let kinds = kinds_after(kept.read_category("a"), &rest.cursor.unwrap()).await;
        assert_eq!(kinds.unwrap(), ["Given"]);
    }
}

#[tokio::test]
async fn a_forked_region_that_has_begun_a_new_incarnation_still_marks_its_cursors() {
    let (_dir, [mut eu, mut us]) = two_regions();
    eu.stop();
    save_disk(&eu);
    eu.start();
    (0..3).for_each(|_| drop(at(&eu, "append a-1 Kept --regions 2 --within 60")));
    us.stop();
    roll_back(&mut eu);
    eu.start();
    at(&eu, "append a-1 New");
    us.start();
    eventually("eu is renewed", || {
        text(&run(["status", "-e", &eu.endpoint]).stdout).contains("rolled back or rebuilt")
    });
    let cursor = cursor_of(client("eu", &eu).read_category("a")).await;
    is_only_missing(&us, &cursor).await;
    for region in [&eu, &us] {
        eventually("the status advises only the join", || {
            let status = text(&run(["status", "-e", &region.endpoint]).stdout);
            status.contains("join the two branches") && !status.contains("rebuild ")
        });
    }
}

#[tokio::test]
async fn a_cursor_of_the_older_disks_skips_no_event_of_the_newer_ones() {
    let (_dir, mut eu) = one_region();
    at(&eu, "append a-1 Kept");
    eu.stop();
    save_disk(&eu);
    eu.start();
    at(&eu, "append a-1 Newer");
    eu.stop();
    let [copy, newer] = ["copy", "newer"].map(|name| eu.data().with_extension(name));
    fs::rename(eu.data(), &newer).unwrap();
    fs::rename(&copy, eu.data()).unwrap();
    eu.start();
    at(&eu, "append a-1 Older");
    let cursor = cursor_of(client("eu", &eu).read_category("a")).await;
    fs::rename(newer, copy).unwrap();
    roll_back(&mut eu);
    eu.start();

    let client = client("eu", &eu);
    let refusal = kinds_after(client.read_category("a"), &cursor).await;
    assert!(matches!(refusal, Err(ReadError::WriteLost(_))), "{refusal:?}");
    let rest = client.give_up().cursor(&cursor).send().await.unwrap().cursor.unwrap();
    assert_eq!(kinds_after(client.read_category("a"), &rest).await.unwrap(), ["Newer"]);
}

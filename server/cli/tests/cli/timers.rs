//! Scheduled events with real processes.

use std::time::Duration;

use anabranch_client::wire::ListTimersRequest;
use anabranch_client::wire::timers_client::TimersClient;
use anabranch_client::{
    Client, Event, EventId, NewEvent, TimerState, cancel_timer, cancel_timers, event,
};

use crate::anabranch;
use crate::deleting::is_in_log;
use crate::forgetting::restart_with_master_key;
use crate::groups::client;
use crate::lifecycle::{agree, at, refused, try_at};
use crate::page::shows_what_happens;
use crate::region::{Region, eventually, two_regions};

const HOUR: Duration = Duration::from_secs(3_600);

fn later(kind: &str, id: &str) -> NewEvent {
    event(kind).schedule_after(id, HOUR)
}

fn soon(new: NewEvent, id: &str) -> NewEvent {
    new.schedule_after(id, Duration::from_secs(3))
}

fn await_timers(region: &Region, left: usize) {
    eventually("the timers have fired", || at(region, "timers list").lines().count() == left);
}

async fn read(client: &Client, stream: &str) -> Vec<Event> {
    client.read_stream(stream).collect().await.unwrap()
}

async fn state(client: &Client, stream: &str, id: &str) -> Option<TimerState> {
    client.append(stream, cancel_timer(id)).await.unwrap_err().timer_state()
}

#[tokio::test]
async fn the_home_fires_an_event_as_it_was_scheduled_and_tells_a_late_caller() {
    let (_dir, [eu, us]) = two_regions();
    agree(&us);
    refused(&us, "append seat-1 Expired --timer a --delay 1s", "homes declare seat us");
    assert!(shows_what_happens("docs/develop/timers.md", &eu.endpoint) > 3);
    at(&us, "homes declare show eu --wait");
    let in_us = client("us", &us);
    let expired = event("Expired").payload("7").tag("vip").metadata("by", "ada");
    let held = [
        event("Held"),
        expired.schedule_after("a", Duration::from_millis(300)),
        later("Never", "b"),
    ];
    let held = in_us.append("show-1", held).await.unwrap();
    assert_eq!(held.revision_of("show-1"), Some(0));
    eventually("it has fired", || at(&us, "read --stream show-1").lines().count() == 2);
    let fired = &read(&in_us, "show-1").await[1];
    assert_eq!(
        (&*fired.kind, &fired.payload[..], fired.dot.origin.region.as_str()),
        ("Expired", &b"7"[..], "eu")
    );
    assert_eq!(Vec::from_iter(fired.metadata.keys()), ["$tag:vip", "$timer", "by"]);
    assert!(fired.unix_ms() >= held.stamp.unix_ms() + 300);

    let late = in_us.append("show-1", [event("Sold"), cancel_timer("a")]).await.unwrap_err();
    assert_eq!(late.timer_state(), Some(TimerState::Fired));
    let again = in_us.append("show-1", later("Never", "b")).await.unwrap_err();
    assert_eq!(again.timer_state(), Some(TimerState::Waiting));
    in_us.append("show-1", cancel_timer("b")).await.unwrap();
    assert_eq!(state(&in_us, "show-1", "b").await, Some(TimerState::Cancelled));
    assert_eq!(state(&in_us, "show-1", "c").await, Some(TimerState::Unknown));
    assert_eq!(read(&in_us, "show-1").await.len(), 2);

    in_us
        .append("show-2", Vec::from_iter((0..600).map(|nth| later("Later", &nth.to_string()))))
        .await
        .unwrap();
    in_us
        .append("show-3", Vec::from_iter((0..600).map(|nth| later("Later", &nth.to_string()))))
        .await
        .unwrap();
    assert_eq!(
        at(&us, "timers list").lines().filter(|line| line.ends_with("Later")).count(),
        1_200
    );
    assert_eq!(at(&us, "timers list show-3").lines().count(), 600);
    for (stream, new, words) in [
        ("$timer-show-2/0", event("TimerFired"), "only schedule or cancel"),
        ("show-2", later("$stream-deleted", "d"), "cannot be scheduled"),
        ("$class-show", later("HomeEnded", "d"), "can have no timer"),
        ("show-2", later("Later", "no id"), "letters, digits"),
        ("show-2", later("", "d"), "type: is empty"),
        ("show-2", event("Later").schedule_after("d", Duration::MAX), "needs a time or a delay"),
    ] {
        let error = in_us.append(stream, new).await.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn a_timer_keeps_to_schemas_subjects_residency_and_tombstones() {
    let (_dir, mut regions) = two_regions();
    regions.iter_mut().for_each(restart_with_master_key);
    let [eu, us] = &regions;
    agree(us);
    at(eu, "homes declare * eu --wait");
    at(eu, "residency set scan eu --wait=60");
    let in_eu = client("eu", eu);
    let of = |subject| event("Due").subject(subject).payload("a-secret-of-a-person");
    let all = in_eu
        .append("loan-1", [soon(of("kept"), "a"), soon(of("gone"), "b")])
        .and("scan-1", soon(event("Due").payload("a-resident-payload"), "a"))
        .and("closed-1", soon(event("Due"), "a"))
        .and("sum-1", soon(event("Due"), "a"));
    all.await.unwrap();
    in_eu.forget("gone").await.unwrap();
    in_eu.tombstone("closed-1").await.unwrap();
    in_eu.append("$schema-sum", event("SchemaSet").payload(r#"{"types":{}}"#)).await.unwrap();
    let broken = in_eu.append("sum-1", later("Due", "b")).await.unwrap_err().to_string();
    assert!(broken.contains("Due of category sum"), "{broken}");
    await_timers(eu, 0);
    agree(us);

    let loans = read(&in_eu, "loan-1").await;
    assert_eq!(Vec::from_iter(loans.iter().map(|one| &one.payload)), ["a-secret-of-a-person"]);
    assert_eq!(read(&in_eu, "sum-1").await.len(), 1, "it was checked when it was scheduled");
    assert_eq!(state(&in_eu, "loan-1", "b").await, Some(TimerState::Dropped));
    assert_eq!(state(&in_eu, "closed-1", "a").await, Some(TimerState::Cancelled));
    assert!(!is_in_log(eu, "a-secret-of-a-person"));
    assert!(is_in_log(eu, "a-resident-payload") && !is_in_log(us, "a-resident-payload"));
}

#[tokio::test]
async fn the_successor_fires_and_a_recovery_repeats_no_firing() {
    let (_dir, [mut eu, mut us]) = two_regions();
    agree(&us);
    at(&eu, "homes declare seat eu --wait");
    let in_eu = client("eu", &eu);
    let known =
        [event("Again").schedule_after("again", Duration::from_secs(5)), later("Never", "stopped")];
    in_eu.append("seat-1", known).await.unwrap();
    at(&eu, "append order-1 Placed --regions 2");
    us.kill();
    let lost =
        [soon(event("Lost"), "fired"), soon(event("Never"), "undone"), later("Later", "waits")];
    in_eu.append("seat-1", lost).await.unwrap();
    in_eu.append("seat-1", [cancel_timer("stopped"), cancel_timer("undone")]).await.unwrap();
    await_timers(&eu, 1);
    let waiting = at(&eu, "timers list");
    let seen = read(&in_eu, "seat-1").await;
    eu.kill();
    us.start();
    at(&us, "regions remove eu --accept-loss test --fire-timers");
    await_timers(&us, 1);

    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    eventually("the lost events are recovered", || try_at(&us, &recover).is_ok());
    assert!(at(&us, &recover).ends_with("appended: 0\n"));
    assert_eq!(at(&us, "timers list"), waiting);
    let ids = |events: Vec<Event>| {
        let mut ids = Vec::from_iter(events.iter().map(|one| (one.kind.clone(), one.id())));
        ids.sort();
        ids
    };
    assert_eq!(seen.len(), 2);
    assert_eq!(ids(read(&client("us", &us), "seat-1").await), ids(seen));
}

#[tokio::test]
async fn a_recovery_leaves_out_the_appends_that_rest_on_a_cancellation_that_came_too_late() {
    let (_dir, [mut eu, mut us]) = two_regions();
    agree(&us);
    at(&eu, "homes declare lot eu --wait");
    let in_eu = client("eu", &eu);
    let closes = event("Closed").schedule_after("first", Duration::from_secs(8));
    in_eu.append("lot-1", closes).await.unwrap();
    at(&eu, "append order-1 Placed --regions 2");
    us.kill();
    let bid = [event("Bid"), cancel_timer("first"), later("Closed", "second")];
    in_eu.append("lot-1", bid).await.unwrap();
    let bid = [event("Bid"), cancel_timer("second"), soon(event("Closed"), "third")];
    in_eu.append("lot-1", bid).await.unwrap();
    await_timers(&eu, 0);
    eu.kill();
    us.start();
    at(&us, "regions remove eu --accept-loss test --fire-timers");
    await_timers(&us, 0);

    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    eventually("the lost events are listed", || try_at(&us, &recover).is_ok());
    assert!(at(&us, &recover).contains("the timer has fired in the meantime"));
    let events = read(&client("us", &us), "lot-1").await;
    assert_eq!(Vec::from_iter(events.iter().map(|one| &one.kind)), ["Closed"]);
    assert_eq!(at(&us, "timers list"), "");
}

#[test]
fn a_timer_fires_beside_the_imported_event_of_an_earlier_one_with_its_id() {
    let [(dir, [old, _old]), (_dir, [new, _new])] = [two_regions(), two_regions()];
    let file = dir.path().join("history.ndjson");
    let fire = |region: &Region, payload: u8| {
        at(region, &format!("append loan-1 Due --timer t --delay 1ms --data {payload}"));
        await_timers(region, 0);
        agree(region);
    };
    agree(&old);
    at(&old, "homes declare loan eu --wait");
    fire(&old, 1);
    at(&old, &format!("export {}", file.display()));
    agree(&new);
    at(&new, &format!("import {}", file.display()));
    fire(&new, 2);
    assert_eq!(at(&new, "read --stream loan-1").lines().count(), 2);
}

#[tokio::test]
async fn a_retried_cancellation_of_all_timers_spares_later_ones_and_hides_none() {
    let (_dir, [eu, us]) = two_regions();
    agree(&us);
    at(&us, "homes declare show eu --wait");
    let in_us = client("us", &us);
    in_us.append("show-1", [later("Never", "a"), later("Never", "b")]).await.unwrap();
    let closing = [event("Closed").id(EventId([1; 16])), cancel_timers()];
    assert_eq!(
        in_us.append("show-1", closing.clone()).await.unwrap().revision_of("show-1"),
        Some(0)
    );
    assert_eq!(state(&in_us, "show-1", "b").await, Some(TimerState::Cancelled));
    in_us.append("show-1", later("Never", "c")).await.unwrap();
    assert!(in_us.append("show-1", closing).await.unwrap().repeated);

    let first = ListTimersRequest { stream: "show-1".into(), limit: 1, ..Default::default() };
    let mut service = TimersClient::connect(eu.endpoint.clone()).await.unwrap();
    assert_eq!(service.list(first).await.unwrap().into_inner().timers[0].id, "c");
}

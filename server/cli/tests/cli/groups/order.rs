//! A group without options keeps each stream in order, and no stream holds up another.

use super::*;
use crate::lifecycle::at;

#[tokio::test]
async fn a_failing_event_holds_its_stream_for_any_number_of_attempts() {
    let (_dir, eu) = one_region();
    at(&eu, "groups create plans --category plan");
    let client = client("eu", &eu);
    client.append("plan-1", ["Activated", "Cancelled"].map(event)).await.unwrap();
    let member = client.group("plans").member();
    for attempt in 1..=25 {
        let delivery = only(&member).await;
        assert_eq!((&*delivery.event.kind, delivery.attempt), ("Activated", attempt));
        let outcome = delivery.retry_after(Duration::from_millis(1), "down");
        member.settle(&[(delivery.receipt, outcome)]).await.unwrap();
    }
}

#[tokio::test]
async fn a_long_backlog_stops_no_other_stream_and_comes_in_order() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    for _ in 0..70 {
        client.append("job-big", vec![event("Queued"); 1_000]).timeout(SOON).await.unwrap();
    }
    client.append("job-small", event("Queued")).await.unwrap();
    let group = client.group("work");
    group.create().category("job").timeout(SOON).await.unwrap();
    let (stuck, other) = (group.member(), group.member());
    let first = loop {
        if let Some(first) = stuck.fetch(1).await.unwrap().pop() {
            break first;
        }
    };
    let small = only(&other).await;
    assert_eq!((&*first.event.stream, &*small.event.stream), ("job-big", "job-small"));
    other.settle(&[(small.receipt, Outcome::Done)]).await.unwrap();
    // Only the beginning of the backlog waits in memory.
    client.truncate("job-big", 69_990).await.unwrap();
    stuck.settle(&[(first.receipt, Outcome::Done)]).await.unwrap();
    for revision in 69_990..70_000 {
        let next = only(&other).await;
        assert_eq!(next.event.revision, revision);
        other.settle(&[(next.receipt, Outcome::Done)]).await.unwrap();
    }
    lag_falls_to(&group, 0).await;
}

#[tokio::test]
async fn a_deleted_event_does_not_wait_for_its_retry() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("job-1", event("Old")).await.unwrap();
    let group = client.group("work");
    group
        .create()
        .category("job")
        .filter(anabranch_client::Filter::new().types(["Old", "New"]))
        .await
        .unwrap();
    let member = group.member();
    let old = only(&member).await;
    let outcome = old.retry_after(Duration::from_secs(3_600), "later");
    member.settle(&[(old.receipt, outcome)]).await.unwrap();
    client.delete("job-1").await.unwrap();
    client.append("job-1", event("New")).await.unwrap();
    assert_eq!(only(&member).await.event.kind, "New");
    assert_eq!(group.describe(None).await.unwrap().failing, []);
}

#[tokio::test]
async fn replayed_events_come_together() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    for nth in 0..20 {
        client
            .append(format!("job-{nth}"), event("Queued").payload(vec![1; 300_000]))
            .await
            .unwrap();
    }
    let group = client.group("work");
    group.create().category("job").await.unwrap();
    let member = group.member();
    for outcome in [Outcome::Park("bad".into()), Outcome::Done] {
        let (mut events, mut answers) = (0, 0);
        while events < 20 {
            let deliveries = member.fetch(100).await.unwrap();
            (events, answers) =
                (events + deliveries.len(), answers + usize::from(!deliveries.is_empty()));
            let settled =
                Vec::from_iter(deliveries.into_iter().map(|one| (one.receipt, outcome.clone())));
            member.settle(&settled).await.unwrap();
        }
        assert!((2..=6).contains(&answers), "{answers} answers");
        group.replay(&[]).await.unwrap();
    }
}

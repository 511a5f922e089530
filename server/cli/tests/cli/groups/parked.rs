//! Events that count as parked, and their limit.

mod forged;

use anabranch_core::groups::{HELD_MAX, Outcome as Stored, PARKED_MAX, Receipt, Record, Why};

use super::*;

/// Returns a client that waits for large records on a slow machine.
fn client(name: &str, region: &Region) -> Client {
    let builder = Client::builder().region(name, [&region.endpoint]);
    builder.timeout(SOON).attempt_timeout(SOON).build().unwrap()
}

/// Parks the events of `job-1` by receipts that were never handed out. Returns the number of refusals.
async fn park_unseen(client: &Client, events: usize) -> usize {
    for _ in 0..events / HELD_MAX {
        client.append("job-1", vec![event("Queued"); HELD_MAX]).await.unwrap();
    }
    let group = client.group("work");
    group.create().category("job").await.unwrap();
    let member = group.member();
    let mut receipt = Receipt::decode(only(&member).await.receipt).unwrap();
    let mut refusals = 0;
    for chunk in client.read_stream("job-1").collect().await.unwrap().chunks(HELD_MAX) {
        let parks = chunk.iter().map(|one| {
            receipt.dot = one.dot.clone();
            receipt.from = one.dot.seq;
            (receipt.clone().with_stamp(one.stamp).encode(), Outcome::Park("bad".into()))
        });
        let refused = member.settle(&Vec::from_iter(parks)).await.unwrap();
        assert!(refused.iter().all(|one| one.why == Why::Full), "{refused:?}");
        refusals += refused.len();
    }
    refusals
}

async fn parked(group: &Group) -> u64 {
    group.describe(None).await.unwrap().summary.unwrap().parked
}

#[tokio::test]
async fn no_member_parks_beyond_the_limit() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    assert_eq!(park_unseen(&client, PARKED_MAX + HELD_MAX).await, HELD_MAX);
    assert_eq!(parked(&client.group("work")).await, PARKED_MAX as u64);
}

#[tokio::test]
async fn deleted_events_do_not_count_as_parked() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    assert_eq!(park_unseen(&client, PARKED_MAX).await, 0);
    client.append("job-2", event("Fresh")).await.unwrap();
    client.truncate("job-1", PARKED_MAX as u64 - 3).await.unwrap();
    let group = client.group("work");
    assert_eq!(only(&group.member()).await.event.kind, "Fresh");
    assert_eq!(parked(&group).await, 3);

    client.delete("job-1").await.unwrap();
    eventually("a group without members forgets them too", || {
        text(&run(["groups", "list", "--endpoint", &eu.endpoint]).stdout).contains(" 0 parked")
    });
}

#[tokio::test]
async fn an_appended_record_cannot_park_an_event_that_is_not_for_the_group() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("job-1", event("Queued")).await.unwrap();
    let group = client.group("work");
    group.create().category("job").await.unwrap();
    let mut receipt = Receipt::decode(only(&group.member()).await.receipt).unwrap();
    let other = client.append("other-1", event("Queued")).await.unwrap();
    receipt = receipt.with_stamp(other.stamp);
    receipt.dot = other.first;
    for outcome in [Stored::Park, Stored::Retry] {
        let record = Record::Settled(vec![(receipt.clone(), outcome("bad".into()))]).event("work");
        let refused =
            client.append(record.stream, event(record.kind).payload(record.payload)).await;
        assert!(matches!(refused, Err(AppendError::Refused(Refusal::Group(_)))), "{refused:?}");
    }
}

#[tokio::test]
async fn a_member_that_is_gone_uses_an_attempt_once_its_time_is_up() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("job-1", [event("Poison"), event("Fine")]).await.unwrap();
    let group = client.group("work");
    group.create().category("job").attempts(2).timeout(Duration::from_secs(2)).await.unwrap();
    for wanted in [("Poison", 1), ("Poison", 2), ("Fine", 1)] {
        let delivery = only(&group.member()).await;
        assert_eq!((&*delivery.event.kind, delivery.attempt), wanted);
    }
    assert_eq!(parked(&group).await, 1);
}

//! Receipts that the leader has not handed out.

use anabranch_client::wire::FetchRequest;
use anabranch_client::wire::groups_client::GroupsClient;

use super::*;
use crate::backup::{roll_back, save_disk};

/// Returns a group with three events of one stream, and the delivery of the first. Other events lie between them.
async fn first_of_three(client: &Client, timeout: Duration) -> (Group, Delivery) {
    for stream in ["other-1", "job-1"].repeat(3) {
        client.append(stream, event("Queued")).await.unwrap();
    }
    let group = client.group("work");
    group.create().category("job").timeout(timeout).attempts(1_000).await.unwrap();
    let delivery = only(&group.member()).await;
    (group, delivery)
}

/// Returns a receipt that reaches some events further.
async fn stretched(client: &Client, delivery: &Delivery, events: u64) -> Receipt {
    let mut receipt = Receipt::decode(delivery.receipt.clone()).unwrap();
    receipt.dot.seq = receipt.dot.seq.plus(events);
    let all = client.read_all().collect().await.unwrap();
    let reached = all.iter().find(|one| one.dot == receipt.dot).unwrap_or(&delivery.event);
    receipt.with_stamp(reached.stamp)
}

#[tokio::test]
async fn a_receipt_settles_one_event_and_outlives_its_leader() {
    let (_dir, mut eu) = one_region();
    let client = client("eu", &eu);
    let (group, delivery) = first_of_three(&client, SOON).await;
    for (events, outcome) in
        [(3, Outcome::Done), (4, Outcome::Park("bad".into())), (999, Outcome::Done)]
    {
        let receipt = stretched(&client, &delivery, events).await.encode();
        assert_eq!(group.member().settle(&[(receipt.clone(), outcome)]).await.unwrap().len(), 1);
        let mut forged = delivery.clone();
        forged.receipt = receipt;
        client.append("out-1", event("Made")).done(&forged).await.unwrap_err();
    }
    eu.kill();
    eu.start();
    client.append("out-1", event("Made")).done(&delivery).await.unwrap();
    assert_eq!(group.describe(None).await.unwrap().lag_events, 2);
}

#[tokio::test]
async fn a_receipt_from_before_a_rollback_does_not_settle_a_new_event() {
    let (_dir, mut eu) = one_region();
    client("eu", &eu).group("work").create().category("job").await.unwrap();
    eu.stop();
    save_disk(&eu);
    eu.start();
    let old = client("eu", &eu);
    old.append("job-1", event("Lost")).await.unwrap();
    let lost = only(&old.group("work").member()).await;
    roll_back(&mut eu);
    eu.start();
    let client = client("eu", &eu);
    assert_eq!(client.append("job-1", event("New")).await.unwrap().first, lost.event.dot);
    client.append("out-1", event("Made")).done(&lost).await.unwrap_err();
    let member = client.group("work").member();
    assert_eq!(member.settle(&[(lost.receipt, Outcome::Done)]).await.unwrap().len(), 1);
    assert_eq!(only(&member).await.event.kind, "New");
}

#[tokio::test]
async fn a_receipt_from_before_format_4_still_counts() {
    const HASH_OF_STREAM: u64 = 0x2e0b_2cbd_f4a8_b6cc;
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    let (group, delivery) = first_of_three(&client, SOON).await;
    let rest = &delivery.receipt[..delivery.receipt.len() - 8];
    let old = [rest, &HASH_OF_STREAM.to_le_bytes()].concat();
    assert_ne!(old, delivery.receipt);
    assert_eq!(group.member().settle(&[(old.into(), Outcome::Done)]).await.unwrap(), []);
}

#[tokio::test]
async fn the_leader_does_not_settle_a_forged_receipt_that_a_member_claims_to_hold() {
    let (_dir, mut eu) = one_region();
    let client = client("eu", &eu);
    let (group, delivery) = first_of_three(&client, Duration::from_millis(100)).await;
    eu.kill();
    eu.start();
    let channel =
        tonic::transport::Endpoint::from_shared(eu.endpoint.clone()).unwrap().connect_lazy();
    let held = vec![stretched(&client, &delivery, 3).await.encode()];
    let request = FetchRequest { group: "work".into(), number: 1, held, ..Default::default() };
    GroupsClient::new(channel).fetch(request).await.unwrap();
    assert_eq!(only(&group.member()).await.event.dot, delivery.event.dot);
}

#[tokio::test]
async fn forged_receipts_leave_a_bounded_number_of_gaps() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    let (group, delivery) = first_of_three(&client, SOON).await;
    let mut receipt = stretched(&client, &delivery, 0).await;
    for round in 0..=50 {
        let others = client.append("other-1", vec![event("Queued"); 4_000]).await.unwrap();
        receipt = receipt.with_stamp(others.stamp);
        let every_second = (0..2_000).map(|nth| {
            receipt.from = others.first.seq.plus(2 * nth);
            receipt.dot.seq = receipt.from;
            (receipt.clone(), Stored::Done)
        });
        let record = Record::Settled(every_second.collect()).event("work");
        let appended =
            client.append(record.stream, event(record.kind).payload(record.payload)).await;
        assert_eq!(appended.is_ok(), round < 50, "{round}: {appended:?}");
    }
    assert_eq!(group.member().settle(&[(delivery.receipt, Outcome::Done)]).await.unwrap(), []);
}

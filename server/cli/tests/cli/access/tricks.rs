//! A user who times her calls, or makes up their parts.

mod names;

use anabranch_client::wire::events_client::EventsClient;
use anabranch_client::wire::groups_client::GroupsClient;
use anabranch_client::wire::{self, AppendRequest, NewEvent};
use anabranch_core::groups::Receipt;
use anabranch_core::{Seq, SessionToken};
use bytes::Bytes;
use futures_util::stream;
use tokio::sync::oneshot;

use super::*;

#[tokio::test]
async fn a_call_that_was_begun_before_a_revocation_does_not_outlast_it() {
    let (_dir, node) = Node::alone();
    node.user("eve", &["read orders", "append orders", "read other"]).await;
    let eve = node.channel(Some("eve"));
    let root = node.root();
    let now = root.append("orders-1", event("Placed")).await.unwrap().first;

    // This append waits for the events of the revocation: a record and a change for each verb.
    let context = [(now.origin, now.seq.plus(4))].into_iter().collect();
    let append = AppendRequest {
        events: vec![NewEvent {
            stream: "orders-1".into(),
            r#type: "Late".into(),
            ..Default::default()
        }],
        session_token: SessionToken { context }.encode(),
        session_deadline_ms: 60_000,
        ..Default::default()
    };
    let mut events = EventsClient::new(eve.clone());
    let waiting = tokio::spawn(async move { events.append(append).await.map(drop) });

    // This call sends its request only afterwards.
    let (send, sent) = oneshot::channel::<()>();
    let request =
        stream::once(async { sent.await.map(|()| wire::ListStreamsRequest::default()).unwrap() });
    let mut grpc = tonic::client::Grpc::new(eve.clone());
    let withheld = tokio::spawn(async move {
        grpc.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<_, wire::ListStreamsResponse>::default();
        grpc.client_streaming(
            tonic::Request::new(request),
            "/anabranch.v1.Events/ListStreams".try_into().unwrap(),
            codec,
        )
        .await
        .map(drop)
    });
    for _ in 0..20 {
        EventsClient::new(eve.clone())
            .list_streams(wire::ListStreamsRequest::default())
            .await
            .unwrap();
    }

    node.done("access revoke eve read,append orders");
    send.send(()).unwrap();
    for call in [waiting, withheld] {
        assert!(call.await.unwrap().unwrap_err().message().contains("call again"));
    }
}

#[tokio::test]
async fn a_receipt_that_is_made_up_shows_nothing_of_another_stream() {
    let (_dir, node) = Node::alone();
    node.user("eve", &["consume orders"]).await;
    let root = node.root();
    root.append("orders-1", event("Placed")).await.unwrap();
    node.done("groups create mine --category orders --user eve");
    let secret = root.append("wages-1", event("Raised")).await.unwrap();
    let mut groups = GroupsClient::new(node.channel(Some("eve")));
    let fetch = |number| wire::FetchRequest {
        group: "mine".into(),
        number,
        credits: 9,
        ..Default::default()
    };
    let mut receipt = Bytes::new();
    for number in 1.. {
        if let Some(delivery) = groups
            .fetch(fetch(number))
            .await
            .ok()
            .and_then(|answer| answer.into_inner().deliveries.pop())
        {
            receipt = delivery.receipt;
            break;
        }
        assert!(number < 1_000);
    }
    let mut forged = Receipt::decode(receipt).unwrap().with_stamp(secret.stamp);
    forged.dot.seq = Seq(secret.first.seq.0);
    let settlements = vec![wire::Settlement {
        receipt: forged.encode(),
        outcome: wire::settlement::Outcome::Park.into(),
        ..Default::default()
    }];
    let settled = groups
        .settle(wire::SettleRequest { group: "mine".into(), settlements, ..Default::default() })
        .await
        .unwrap();
    assert_eq!(settled.into_inner().refused.len(), 1);
    let described = node.done("groups describe mine --user eve");
    assert!(described.contains("0 parked") && !described.contains("wages"), "{described}");
}

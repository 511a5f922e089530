//! Groups and transactions whose records or events are purged.

use anabranch_client::{Cursor, Delivery, From, Member, Outcome, ReadError, event};
use anabranch_server::config::{Size, Span};

use super::members::shard;
use super::{Client, Node, SOON, TempDir, client, region, start, timeout, until};

async fn purging() -> (TempDir, Node, Client) {
    let (dir, mut configs) = region(1);
    let log = &mut configs[0].log;
    log.segment_size = Size(64 << 10);
    log.compact_every = Span::millis(100);
    log.purge_after = Span::millis(0);
    (dir, start(&configs[0]).await, client(&configs))
}

/// Writes and deletes events, until the horizon has passed the present end of the log.
async fn purge(node: &Node, client: &Client) {
    let shard = shard(node);
    let (end, held) = (shard.last_index(), shard.state().frontier());
    until("the node purges", async || {
        client.append("gone-1", vec![event("Gone").payload(vec![b'.'; 40]); 200]).await.unwrap();
        client.delete("gone-1").await.unwrap();
        shard.first_index() > end && shard.state().horizon().covers(&held)
    })
    .await;
}

async fn next(member: &Member) -> Delivery {
    let found = async {
        loop {
            if let Some(one) = member.fetch(1).await.unwrap().pop() {
                return one;
            }
        }
    };
    timeout(SOON, found).await.expect("an event soon")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purged_transaction_is_neither_written_again_nor_called_aborted() {
    let (_dir, node, client) = purging().await;
    let prepare = async |name| client.prepare(name, [("order-1", event("Placed"))]).await.unwrap();
    let open = prepare("slow").await;
    let mut tickets = Vec::new();
    for _ in 0..10 {
        tickets.push(prepare("job").await);
        client.commit(tickets.last().unwrap()).await.unwrap();
    }
    purge(&node, &client).await;

    let purged = tickets.remove(1);
    for answer in [client.commit(&purged).await, client.abort(&purged).await] {
        let Err(ReadError::Refused { message, .. }) = answer else { panic!("{answer:?}") };
        assert!(message.contains("cannot tell any more"), "{message}");
    }
    assert_eq!(client.in_doubt("").await.unwrap()[0].ticket, open);
    for ticket in tickets.iter().chain([&open]) {
        client.commit(ticket).await.unwrap();
    }
    assert_eq!(client.read_stream("order-1").collect().await.unwrap().len(), 11);
    node.drain().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_passes_purged_events_and_its_old_places_stay_guarded() {
    let (_dir, node, client) = purging().await;
    client.append("wage-1", event("Raised")).await.unwrap();
    client.append("order-1", vec![event("Old"); 8]).await.unwrap();
    let group = client.group("mail");
    group.create().category("order").await.unwrap();
    let member = group.member();
    for _ in 0..4 {
        member.settle(&[(next(&member).await.receipt, Outcome::Done)]).await.unwrap();
    }
    let place = Cursor::decode(group.describe(None).await.unwrap().cursor).unwrap().unscoped();
    client.save("plain", &place).await.unwrap();
    client.delete("order-1").await.unwrap();
    client.append("order-1", event("New")).await.unwrap();
    purge(&node, &client).await;
    assert!(client.read_stream("$group-mail/eu").collect().await.unwrap().len() < 4);

    for kind in ["$stream-deleted", "New"] {
        let Delivery { event, receipt, .. } = next(&member).await;
        assert_eq!(event.kind, kind);
        member.settle(&[(receipt, Outcome::Done)]).await.unwrap();
    }
    let begin = |name| client.group(name).create().category(name).from(From::Cursor(place.clone()));
    let refused = begin("wage").await.unwrap_err();
    assert!(matches!(refused, ReadError::Invalid { .. }), "{refused:?}");
    begin("order").await.unwrap();
    node.drain().await;
}

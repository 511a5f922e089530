//! `regions recover` repeats nothing that the members have written again, or will.

use anabranch_client::{Client, ProducerId, event};

use super::{at, try_at};
use crate::anabranch;
use crate::region::{Region, eventually, two_regions};

fn client_of(region: &Region) -> Client {
    Client::builder().region("any", [&region.endpoint]).build().unwrap()
}

/// Sends the first append of one producer, whose event has no id.
async fn pay(client: &Client) {
    let producer = client.producer_with(ProducerId([7; 16]), 0, 1);
    producer.append("payment-1", event("Paid")).await.unwrap();
}

async fn bill(client: &Client) {
    let member = client.group("billing").member();
    let delivery = loop {
        if let Some(delivery) = member.fetch(1).await.unwrap().pop() {
            break delivery;
        }
    };
    client.append("invoice-1", event("Billed")).done(&delivery).await.unwrap();
}

#[tokio::test]
async fn retries_outputs_and_commits_are_recovered_once() {
    let (_dir, [mut eu, mut us]) = two_regions();
    let client = client_of(&eu);
    client.group("billing").create().category("order").await.unwrap();
    let mut tickets = Vec::new();
    for name in ["again", "aborted", "open"] {
        let events = [(format!("total-{name}"), event("Counted"))];
        tickets.push(client.prepare(name, events).await.unwrap());
    }
    at(&eu, "append order-1 Placed --regions 2");
    us.stop();
    pay(&client).await;
    bill(&client).await;
    for ticket in &tickets {
        client.commit(ticket).await.unwrap();
    }
    // No further pair of metadata fits.
    let full = (0..64).fold(event("Noted"), |new, nth| new.metadata(nth.to_string(), ""));
    client.append("note-full", full).await.unwrap();
    client.append("note-1", event("Noted")).await.unwrap();
    let noted_ms = client.read_stream("note-1").collect().await.unwrap()[0].unix_ms();
    eu.kill();
    us.start();
    at(&us, "regions seal eu --accept-loss test");

    let client = client_of(&us);
    pay(&client).await;
    client.commit(&tickets[0]).await.unwrap();
    client.abort(&tickets[1]).await.unwrap();
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover --from {}", eu.endpoint);
    eventually("the lost events are recovered", || try_at(&us, &recover).is_ok());
    assert!(at(&us, &recover).contains("in doubt again"));
    bill(&client).await;
    client.commit(&tickets[2]).await.unwrap();

    let read = async |stream| client.read_stream(stream).collect().await.unwrap();
    let mut counts = Vec::new();
    for stream in
        ["payment-1", "invoice-1", "total-again", "total-aborted", "total-open", "note-full"]
    {
        counts.push(read(stream).await.len());
    }
    assert_eq!(counts, [1; 6]);
    assert_eq!(read("note-1").await[0].happened_ms(), noted_ms);
}

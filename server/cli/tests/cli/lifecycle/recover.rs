//! `regions recover-events` repeats nothing that the members have written again, or will.

use anabranch_client::{Appended, Client, EventId, ProducerId, event};

use super::{at, stored_alone, try_at};
use crate::forgetting::restart_with_master_key;
use crate::region::{Region, eventually, two_regions};
use crate::{anabranch, run, text};

fn client_of(region: &Region) -> Client {
    Client::builder().region("any", [&region.endpoint]).build().unwrap()
}

/// Sends the first append of one producer, whose event has no id.
async fn pay(client: &Client) {
    let producer = client.producer_with(ProducerId([7; 16]), 0, 1);
    producer.append("payment-1", event("Paid")).await.unwrap();
}

/// Sends an append of two streams as the first one of a producer. Its events have these ids.
async fn transfer(client: &Client, producer: u8, ids: Option<[u8; 2]>) -> Appended {
    let new = |nth: usize| {
        ids.into_iter().fold(event("Moved"), |new, ids| new.id(EventId([ids[nth]; 16])))
    };
    let [from, to] = ["from", "to"].map(|side| format!("{side}-{producer}"));
    let producer = client.producer_with(ProducerId([producer; 16]), 0, 1);
    producer.append(from, new(0)).and(to, new(1)).await.unwrap()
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
    at(&us, "regions remove eu --accept-loss test");

    let client = client_of(&us);
    pay(&client).await;
    client.commit(&tickets[0]).await.unwrap();
    client.abort(&tickets[1]).await.unwrap();
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    eventually("the lost events are recovered", || try_at(&us, &recover).is_ok());
    assert!(at(&us, &recover).contains("in doubt again"));
    assert_eq!(
        client.group("billing").describe(None).await.unwrap().lag_events,
        0,
        "the acknowledgement is back"
    );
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
    assert!(read("note-full").await[0].metadata.contains_key("recovered-from"));
}

#[tokio::test]
async fn a_retry_that_comes_after_the_recovery_is_not_written_again() {
    let (_dir, [mut eu, mut us]) = two_regions();
    at(&eu, "append order-1 Placed --regions 2");
    us.stop();
    let client = client_of(&eu);
    transfer(&client, 1, None).await;
    transfer(&client, 2, Some([1, 2])).await;
    client.producer_with(ProducerId([3; 16]), 0, 1).append("fenced-1", event("Old")).await.unwrap();
    let id = client.read_stream("from-1").collect().await.unwrap()[0].id();
    eu.kill();
    us.start();
    at(&us, "regions remove eu --accept-loss test");

    let client = client_of(&us);
    client.producer_with(ProducerId([3; 16]), 1, 1).append("fenced-1", event("New")).await.unwrap();
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    eventually("the lost events are recovered", || try_at(&us, &recover).is_ok());
    assert!(transfer(&client, 1, None).await.repeated);
    assert!(transfer(&client, 2, Some([1, 2])).await.repeated);
    assert!(at(&us, &recover).ends_with("appended: 0\n"));

    let read = async |stream| client.read_stream(stream).collect().await.unwrap();
    let mut counts = Vec::new();
    for stream in ["from-1", "to-1", "from-2", "to-2", "fenced-1"] {
        counts.push(read(stream).await.len());
    }
    assert_eq!(counts, [1, 1, 1, 1, 2]);
    assert_eq!(read("from-1").await[0].id(), id);
}

#[tokio::test]
async fn an_append_is_recovered_whole_or_not_at_all() {
    let (_dir, mut regions) = two_regions();
    regions.iter_mut().for_each(restart_with_master_key);
    let [eu, us] = &mut regions;
    at(eu, "residency set scan eu --wait=60");
    us.stop();
    let client = client_of(eu);
    let opened = event("Opened").subject("p1").payload("Ada");
    client.append("loan-1", opened).and("count-loans", event("Counted")).await.unwrap();
    client.append("scan-1", event("Taken")).and("count-scans", event("Counted")).await.unwrap();
    transfer(&client, 3, None).await;
    at(eu, "append note-1 Noted");
    stored_alone(eu, "delete note-1");
    eu.kill();
    us.start();
    at(us, "regions remove eu --accept-loss test --lose-payloads");
    at(us, "forget p1");

    let client = client_of(us);
    client.producer_with(ProducerId([3; 16]), 1, 1).append("fenced-1", event("New")).await.unwrap();
    eu.spawn(anabranch::<&str>([]));
    let recover = format!("regions recover-events --from {}", eu.endpoint);
    eventually("the lost events are recovered", || try_at(us, &recover).is_ok());
    let again = at(us, &recover);

    let read = async |stream| client.read_stream(stream).collect().await.unwrap();
    let stamps = async |stream| Vec::from_iter(read(stream).await.iter().map(|one| one.stamp));
    let mut are_together = Vec::new();
    for (one, other) in [("loan-1", "count-loans"), ("scan-1", "count-scans"), ("from-3", "to-3")] {
        are_together.push((stamps(one).await == stamps(other).await, stamps(other).await.len()));
    }
    assert_eq!(are_together, [(true, 1), (true, 0), (true, 1)], "{again}");
    let loan = &read("loan-1").await[0];
    assert!(loan.is_forgotten() && loan.payload.is_empty());
    assert!(again.contains("count-scans  Counted  left out: only its holders"), "{again}");
    assert!(
        again.contains("$stream-deleted  is there already") && again.ends_with("appended: 0\n"),
        "{again}"
    );
}

#[test]
fn the_operator_is_warned_of_a_lost_revocation_and_of_streams_that_went_on() {
    let (_dir, [mut eu, mut us]) = two_regions();
    at(&eu, "access allow temps read copy");
    at(&eu, "append copy-1 Added --regions 2");
    at(&eu, "append copy-2 Added --regions 2");
    us.stop();
    stored_alone(&eu, "access revoke temps read copy");
    at(&eu, "append copy-1 Lent");
    at(&eu, "append copy-2 Lent");
    eu.kill();
    us.start();
    at(&us, "regions remove eu --accept-loss test");
    at(&us, "append copy-1 Lent");
    eu.spawn(anabranch::<&str>([]));
    let recover =
        format!("regions recover-events --dry-run --from {} -e {}", eu.endpoint, us.endpoint);
    eventually("the sealed region answers", || run(recover.split(' ')).status.success());
    let output = run(recover.split(' '));
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(said.contains("role temps loses: read copy  repeated\n"), "{said}");
    assert!(said.contains("may contradict them: copy-1\n"), "{said}");
}

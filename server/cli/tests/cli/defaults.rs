//! Tests of a user who sets no option: a check holds in all regions or is refused, and a retried event counts once.

use anabranch_client::{
    AppendError, Appended, Client, Event, EventId, Expect, Message, Order, ProducerId, StateCache,
    Subscription, event,
};
use bytes::Bytes;
use serde_json::Value;

use crate::access::webhook::posted_ids;
use crate::lifecycle::{agree, at, refused};
use crate::region::{Region, eventually, one_region, two_linked_regions, two_regions};

const ID: &str = "6f1c2a9e-3b7d-4c58-9a10-5e2f8d4b7c01";

fn client(name: &str, region: &Region) -> Client {
    Client::builder().region(name, [&region.endpoint]).build().unwrap()
}

#[test]
fn a_check_is_refused_until_its_category_has_a_home_or_a_policy() {
    let (_dir, [eu, us]) = two_regions();
    at(&eu, "append seat-1 Offered");
    for (check, homed) in [
        ("--expect none", "seat"),
        ("--expect 0", "seat"),
        ("--unless type=Sold --unless-category seat", "seat"),
        ("--unless type=Sold", "*"),
    ] {
        let sell = format!("append seat-1 Sold {check}");
        refused(&eu, &sell, &format!("`anabranch homes declare '{homed}' eu`"));
        refused(&eu, &sell, "`anabranch conflicts policy 'seat' keep-all`");
    }
    refused(&eu, "delete seat-1 --expect 0", "has no home and no conflict policy");
    at(&eu, "append seat-1 Shown --expect exists");
    assert_eq!(at(&eu, "read --stream seat-1").lines().count(), 2);

    at(&eu, "homes declare seat eu --wait");
    at(&us, "append seat-2 Sold --expect none");
    refused(&eu, "append seat-2 Sold --expect none", "seat-2 is at revision 0");

    at(&eu, "conflicts policy car* keep-all");
    at(&us, "append cart-1 Opened --expect none");
    at(&us, "append card-1 Issued --unless type=Issued");
    refused(&us, "append cat-1 Fed --expect none", "'cat' has no home");
    at(&eu, "conflicts policy * keep-all");
    at(&us, "append cat-1 Fed --expect none");
}

#[test]
fn one_writing_region_needs_no_choice_and_the_second_one_asks_for_it() {
    let (_dir, [eu, us]) = two_regions();
    at(&eu, "regions standby us");
    at(&eu, "append seat-1 Sold --expect none");
    refused(&eu, "regions promote us", "`anabranch homes declare '*' eu`");
    refused(&us, "append cart-1 Added", "standby");
    at(&eu, "regions promote us --strict-checks");
    refused(&eu, "append seat-2 Sold --expect none", "has no home");
    at(&eu, "regions standby us");
    at(&eu, "conflicts policy * keep-all");
    at(&eu, "regions promote us");
    at(&eu, "append seat-2 Sold --expect none");
}

#[test]
fn the_longest_pattern_of_a_policy_decides_for_reads_and_aggregates() {
    let (dir, [eu, us], link) = two_linked_regions();
    at(&eu, "conflicts policy * keep-all");
    at(&eu, "conflicts policy se* first-writer-wins");
    let file = dir.path().join("seat.toml");
    let definition =
        "category = 'seat'\nversion = 1\nfields.sold = 'pn-counter'\non.Sold = ['sold += 1']";
    std::fs::write(&file, definition).unwrap();
    at(&eu, &format!("aggregate define {}", file.display()));
    agree(&eu);
    link.cut();
    for region in [&eu, &us] {
        at(region, "append seat-1 Sold --expect none");
    }
    link.heal();
    agree(&eu);
    let sold = |region| {
        let aggregate: Value =
            serde_json::from_str(&at(region, "aggregate get seat-1 --json")).unwrap();
        aggregate["value"]["sold"].clone()
    };
    for region in [&eu, &us] {
        assert_eq!(at(region, "read --stream seat-1 --conflicts").matches("lost").count(), 1);
        assert_eq!(sold(region), 1);
    }
    at(&eu, "conflicts policy sea* keep-all");
    eventually("both sales count", || sold(&us) == 2);
}

#[tokio::test]
async fn every_reader_gets_one_copy_of_an_event_that_two_regions_have_stored() {
    let (dir, [eu, us], link) = two_linked_regions();
    at(&eu, "conflicts policy pay keep-all");
    at(&eu, "groups create billing --category pay");
    agree(&eu);
    link.cut();
    let clients = [client("eu", &eu), client("us", &us)];
    for (region, client) in [&eu, &us].into_iter().zip(&clients) {
        at(region, &format!("append pay-1 Paid --data 30 --id {ID}"));
        let producer = client.producer_with(ProducerId([7; 16]), 1, 1);
        producer.append("pay-1", event("Paid").payload("12")).await.unwrap();
    }
    // Two events that share an id by mistake are not copies.
    at(&eu, &format!("append other-1 Paid --data 1 --id {ID}"));
    at(&us, &format!("append other-1 Paid --data 2 --id {ID}"));
    let (_, of_us) = clients[1].read_category("pay").limit(1).collect_with_cursor().await.unwrap();
    link.heal();
    agree(&eu);

    for client in &clients {
        for order in [Order::Regional, Order::Global] {
            let reads =
                || [client.read_stream("pay-1"), client.read_category("pay"), client.read_all()];
            for (one, other) in reads().into_iter().zip(reads()) {
                for read in [one, other.backwards()] {
                    let events = read.order(order).collect().await;
                    let paid = events.unwrap().into_iter().filter(|one| one.stream == "pay-1");
                    let mut paid = Vec::from_iter(paid.map(|one| one.payload));
                    paid.sort();
                    assert_eq!(paid, ["12", "30"], "{order:?}");
                }
            }
        }
        assert_eq!(client.read_stream("pay-1").with_copies().collect().await.unwrap().len(), 4);
        assert_eq!(client.read_stream("other-1").collect().await.unwrap().len(), 2);
        let rest = client
            .read_category("pay")
            .from(anabranch_client::From::Cursor(of_us.clone()))
            .collect()
            .await
            .unwrap();
        assert_eq!(Vec::from_iter(rest.into_iter().map(|one| one.payload)), ["12"]);
    }

    for region in [&eu, &us] {
        let mut kurrent = crate::kurrentdb::Kurrent::of(region);
        assert_eq!(kurrent.read("pay-1").await.unwrap().len(), 2);
    }

    let file = dir.path().join("all.ndjson");
    at(&us, &format!("export {}", file.display()));
    let lines = std::fs::read_to_string(&file).unwrap();
    let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert_eq!(lines.filter(|line| line["stream"] == "pay-1").count(), 2);
    let (_other, new) = one_region();
    at(&new, &format!("import {}", file.display()));
    assert_eq!(at(&new, "read --stream pay-1").lines().count(), 2);

    // The last two revisions are copies.
    let group = clients[0].group("billing");
    assert_eq!(group.describe(None).await.unwrap().lag_events, 2);
    refused(&eu, "append pay-1 Closed --expect 0", "is at revision 3");
    let last =
        clients[0].read_stream("pay-1").backwards().limit(1).collect().await.unwrap().remove(0);
    let closed = clients[0].append("pay-1", event("Closed").payload("0"));
    assert_eq!(closed.expect(Expect::Revision(last.revision)).await.unwrap().revisions["pay-1"], 4);
    let handled = at(&us, "groups consume billing --limit 3 --json");
    let handled =
        handled.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["type"].clone());
    assert_eq!(Vec::from_iter(handled), ["Paid", "Paid", "Closed"]);
}

#[tokio::test]
async fn the_copies_of_a_retry_are_posted_with_one_id() {
    let (_dir, [eu, us], link) = two_linked_regions();
    agree(&eu);
    at(&eu, "groups create hook --category pay --regional");
    agree(&eu);
    link.cut();
    for (name, region) in [("eu", &eu), ("us", &us)] {
        at(region, &format!("append pay-1 Paid --data 30 --id {ID}"));
        let producer = client(name, region).producer_with(ProducerId([7; 16]), 1, 1);
        producer.append("pay-1", event("Paid").payload("12")).await.unwrap();
    }
    let ids = posted_ids(&eu).await;
    assert_eq!((ids.len(), &ids), (2, &posted_ids(&us).await));
}

fn id_of(row: u64) -> EventId {
    EventId(u128::from(row).to_be_bytes())
}

async fn relay(client: &Client, rows: &[u64]) -> Result<Appended, AppendError> {
    let of = |row: &u64| {
        (format!("outbox-{}", row % 2), event("Row").id(id_of(*row)).payload(row.to_string()))
    };
    let mut rows = rows.iter().map(of);
    let (stream, first) = rows.next().unwrap();
    rows.fold(client.append(stream, first), |append, (stream, one)| append.and(stream, one)).await
}

async fn rows(client: &Client) -> Vec<String> {
    let events = client.read_category("outbox").limit(8).collect().await.unwrap();
    events.iter().map(|one| String::from_utf8(one.payload.to_vec()).unwrap()).collect()
}

#[tokio::test]
async fn an_outbox_that_sends_other_batches_ends_with_each_row_once() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    relay(&client, &[1, 2]).await.unwrap();
    let more = relay(&client, &[1, 2, 3]).await.unwrap();
    assert_eq!((more.repeated, more.events), (false, 1));
    assert_eq!((more.revisions["outbox-0"], more.revisions["outbox-1"]), (0, 1));
    for batch in [&[1][..], &[2], &[3, 1], &[1, 2, 3]] {
        assert!(relay(&client, batch).await.unwrap().repeated, "{batch:?}");
    }
    let (one, other) = tokio::join!(relay(&client, &[3, 4]), relay(&client, &[4, 5]));
    one.and(other).unwrap();
    let changed = client
        .append("outbox-1", [event("Row").id(id_of(1)).payload("9"), event("Row").id(id_of(7))]);
    assert!(changed.await.unwrap_err().to_string().contains(&id_of(1).to_string()));
    assert_eq!(rows(&client).await, ["1", "2", "3", "4", "5"]);
}

#[tokio::test]
async fn an_id_is_recognised_after_millions_of_others_and_a_restart() {
    let (_dir, mut eu) = one_region();
    let client = client("eu", &eu);
    let first = relay(&client, &[1, 2]).await.unwrap();
    for batch in 1..=260 {
        let events =
            (0..10_000).map(|nth| event("Row").id(id_of(batch * 10_000 + nth)).payload("later"));
        client.append("outbox-1", Vec::from_iter(events)).await.unwrap();
    }
    for (round, new) in [3, 4].into_iter().enumerate() {
        let client = self::client("eu", &eu);
        let again = relay(&client, &[1, 2]).await.unwrap();
        assert_eq!(
            (again.repeated, &again.first, &again.revisions),
            (true, &first.first, &first.revisions)
        );
        let old = client.append("outbox-1", event("Row").id(id_of(10_000)).payload("later"));
        assert!(old.await.unwrap().repeated, "round {round}");
        assert_eq!(relay(&client, &[2, new]).await.unwrap().events, 1);
        // The node knows that it is new, whatever its age.
        let aged = client.append("outbox-1", event("Row").id(id_of(100 + new)));
        assert!(!aged.first_sent(std::time::Duration::MAX).await.unwrap().repeated);
        assert_eq!(eu.stop(), Some(0));
        eu.start();
    }
}

/// Returns the payloads that `update` decides on, without a cache and with one.
async fn basis(client: &Client, cache: &StateCache<Vec<Bytes>>) -> Vec<Bytes> {
    let (mut whole, mut cached) = (Vec::new(), Vec::new());
    let look = |events: &[Event]| {
        whole = Vec::from_iter(events.iter().map(|one| one.payload.clone()));
        Vec::new()
    };
    client.update("seat-1", look).await.unwrap();
    let look = |state: &Vec<Bytes>| {
        cached.clone_from(state);
        Vec::new()
    };
    client.update_state("seat-1", cache, look).await.unwrap();
    assert_eq!(whole, cached);
    whole
}

fn payloads() -> StateCache<Vec<Bytes>> {
    StateCache::new(|state: &mut Vec<Bytes>, event| state.push(event.payload.clone()))
}

/// Returns the payload of the next event, or else what it waits for.
async fn next(subscription: &mut Subscription) -> Result<Bytes, Vec<String>> {
    loop {
        match subscription.next().await.unwrap().unwrap() {
            Message::Event(event) => return Ok(event.payload),
            Message::Heartbeat { blocked_by } if !blocked_by.is_empty() => return Err(blocked_by),
            _ => {}
        }
    }
}

async fn next_event(subscription: &mut Subscription) -> Bytes {
    for _ in 0..30 {
        if let Ok(payload) = next(subscription).await {
            return payload;
        }
    }
    panic!("the event still waits");
}

#[tokio::test]
async fn updates_and_subscriptions_without_losers_agree_in_both_regions() {
    let (_dir, [eu, us], link) = two_linked_regions();
    at(&eu, "conflicts policy seat first-writer-wins");
    agree(&eu);
    link.cut();
    let clients = [client("eu", &eu), client("us", &us)];
    let caches = [payloads(), payloads()];
    // Each region has its own copy of the first event.
    for region in [&eu, &us] {
        at(region, &format!("append seat-1 Offered --data 0 --id {ID}"));
    }
    at(&eu, "append seat-1 Claimed --data 1 --expect 0");
    let bob = "append seat-1 Claimed --data 2 --id 00000000-0000-0000-0000-000000000b0b";
    at(&us, &format!("{bob} --expect 0"));
    assert_eq!(basis(&clients[1], &caches[1]).await, ["0", "2"]);
    let mut tables =
        clients.each_ref().map(|it| it.subscribe_category("seat").without_losers(true).start());
    assert_eq!(next(&mut tables[1]).await, Err(vec!["eu".to_owned()]));
    link.heal();
    agree(&eu);
    for (client, cache) in clients.iter().zip(&caches) {
        assert_eq!(basis(client, cache).await, ["0", "1"]);
    }
    // A retry gets its first result, but a new decision must not.
    at(&us, &format!("{bob} --expect 0"));
    refused(&us, &format!("{bob} --expect 3"), "has lost a conflict");
    // The last event in `eu` is the loser.
    clients[0].update("seat-1", |_| vec![event("Paid").payload("3")]).await.unwrap();
    for table in &mut tables {
        for expected in ["0", "1", "3"] {
            assert_eq!(next_event(table).await, expected);
        }
    }
}

#[tokio::test]
async fn a_cached_state_follows_a_later_policy_and_only_real_conflicts_wait_for_a_resolution() {
    let (_dir, [eu, us], link) = two_linked_regions();
    at(&eu, "conflicts policy seat resolver");
    at(&eu, "append seat-1 Offered --data 0");
    agree(&eu);
    link.cut();
    for (region, data) in [(&eu, 1), (&us, 2)] {
        at(region, &format!("append seat-2 Offered --data 7 --id {ID}"));
        at(region, &format!("append seat-1 Claimed --data {data}"));
    }
    link.heal();
    agree(&eu);
    let client = client("us", &us);
    let mut retried = client.subscribe_stream("seat-2").without_losers(true).start();
    assert_eq!(next_event(&mut retried).await, "7");
    let mut open = client.subscribe_stream("seat-1").without_losers(true).start();
    while next(&mut open).await != Err(vec!["a resolution in seat-1".to_owned()]) {}

    let cache = payloads();
    at(&us, "conflicts policy seat keep-all");
    assert_eq!(basis(&client, &cache).await, ["0", "2", "1"]);
    at(&us, "conflicts policy seat last-writer-wins");
    assert_eq!(basis(&client, &cache).await, ["0", "2"]);
}

#[test]
fn a_group_gets_losers_only_by_choice() {
    let (_dir, eu) = one_region();
    at(&eu, "conflicts policy se* first-writer-wins");
    at(&eu, "conflicts policy sea keep-all");
    for selection in ["--category seat", "--prefix seat-1", "--type Sold"] {
        refused(&eu, &format!("groups create mail {selection}"), "--count-losers");
    }
    at(&eu, "groups create mail --category seat --count-losers");
    assert!(at(&eu, "groups create mail --category seat").contains("already"));
    at(&eu, "groups create ships --category sea");
    at(&eu, "groups create carts --prefix cart-");

    for name in ["cart", "ca*", "sea"] {
        refused(&eu, &format!("conflicts policy {name} resolver"), "--groups-count-losers");
    }
    at(&eu, "conflicts policy shop resolver");
    at(&eu, "conflicts policy cart resolver --groups-count-losers");
    at(&eu, "conflicts policy cart last-writer-wins");
}

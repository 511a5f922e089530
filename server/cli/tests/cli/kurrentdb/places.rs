//! Positions, links and deletions, which mean the same to every client in every region.

use anabranch_core::{Dot, EventId, Seq};
use anabranch_proto::kurrentdb::{self as wire, Empty};
use anabranch_server::kurrentdb::event::named;

use super::{Kurrent, new_event};
use crate::groups::client;
use crate::lifecycle::{agree, at};
use crate::region::{one_region, two_linked_regions};
use crate::text;

fn after(stream: &str, revision: Option<u64>) -> Option<wire::Expectation> {
    let no_stream = revision.is_none().then_some(Empty {});
    Some(wire::Expectation { stream: named(stream), revision, no_stream, ..Default::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn positions_are_exact_as_doubles_and_long_ones_stay_valid_and_rise() {
    let (_dir, region) = one_region();
    let mut kurrent = Kurrent::of(&region);
    kurrent.fill("order-1", 0..5).await;
    let third = kurrent.read("order-1").await.unwrap()[2].position.unwrap();
    assert!(third < 1 << 53, "{third}");

    // One region has written all events, so their numbers in the log are those in the origin.
    let events = client("eu", &region).read_stream("order-1").collect().await.unwrap();
    let Dot { origin, seq } = events[2].dot.clone();
    let hash = u128::from_be_bytes(EventId::of_dot(&Dot { origin, seq: Seq(0) }).0) as u64;
    let long = ((2 + hash % ((1 << 19) - 2)) << 44) + seq.0;
    assert_eq!(third, (131 << 44) + hash % (124 << 44) + seq.0, "clients store positions");
    for (source, from) in [("$all", third), ("$all", long), ("$ce-order", long)] {
        let rest = kurrent.read_from(source, Some(from)).await.unwrap().into_iter();
        let rest = rest.map(|one| (one.event.unwrap().revision, one.position.unwrap()));
        assert_eq!(Vec::from_iter(rest), [(2, from), (3, from + 1), (4, from + 2)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_beside_a_deletion_keeps_its_stream_in_both_regions() {
    let (_dir, regions, link) = two_linked_regions();
    let [mut eu, mut us] = regions.each_ref().map(Kurrent::of);
    at(&regions[0], "conflicts policy cart keep-all");
    eu.fill("cart-1", 0..1).await;
    agree(&regions[0]);
    link.cut();
    us.append("cart-1", 1, "Added", "B").await.unwrap();
    eu.append("cart-1", 2, "Added", "A").await.unwrap();
    assert!(eu.delete("cart-1").await.unwrap_err().message().contains("missing: us"));
    link.heal();
    agree(&regions[0]);
    let next = || vec![new_event(3, "Added", "C")];
    for client in [&mut eu, &mut us] {
        assert_eq!(client.data("cart-1").await, ["B"]);
        assert!(client.send(after("cart-1", None), next()).await.unwrap().wrong.is_some());
    }
    // The revision that a client has read holds, also for its retry.
    for _ in 0..2 {
        let answer = us.send(after("cart-1", Some(1)), next()).await.unwrap();
        assert_eq!(answer.appended.unwrap().revision, Some(3));
    }
    let late = us.send(after("cart-1", Some(1)), vec![new_event(4, "Added", "D")]).await;
    assert!(late.unwrap().wrong.is_some());
}

#[tokio::test]
async fn a_category_resolves_the_links_in_its_streams() {
    let (_dir, region) = one_region();
    let mut client = Kurrent::of(&region);
    client.append("order-1", 1, "Placed", "tea").await.unwrap();
    client.append("customer-1", 2, "$>", "0@order-1").await.unwrap();
    client.append("customer-1", 3, "$>", "7@order-1").await.unwrap();
    client.append("customer-1", 4, "Moved", "Rome").await.unwrap();
    assert_eq!(client.data("$ce-customer").await, ["tea", "Rome"]);
    let links = client.read("$ce-customer").await.unwrap().into_iter().map(|one| one.link.unwrap());
    let links = Vec::from_iter(links.map(|link| (link.stream, text(&link.data))));
    let wanted = ["0@order-1", "7@order-1", "2@customer-1"];
    assert_eq!(links, wanted.map(|data| (named("$ce-customer"), data.to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_means_the_same_event_in_both_regions() {
    let (_dir, regions, link) = two_linked_regions();
    let [mut eu, mut us] = regions.each_ref().map(Kurrent::of);
    at(&regions[0], "conflicts policy ln keep-all");
    link.cut();
    us.append("ln-1", 0, "Added", "us").await.unwrap();
    us.fill("ln-1", 1..9).await;
    let both = vec![new_event(10, "Added", "eu"), new_event(11, "$>", "0@ln-1")];
    eu.send(after("ln-1", None), both).await.unwrap();
    eu.append("best-1", 0, "$>", "0@ln-1").await.unwrap();
    link.heal();
    agree(&regions[0]);
    eu.append("best-1", 1, "$>", "2@ln-1").await.unwrap();
    agree(&regions[0]);
    for client in [&mut eu, &mut us] {
        assert_eq!(client.data("best-1").await, ["eu", "us"]);
        assert_eq!(client.data("ln-1").await.iter().filter(|data| *data == "eu").count(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_without_a_pin_means_the_same_event_in_both_regions_and_in_an_export() {
    let (dir, regions, link) = two_linked_regions();
    let [mut eu, mut us] = regions.each_ref().map(Kurrent::of);
    let native = async |client: anabranch_client::Client, target: &'static str| {
        client.append("best-1", anabranch_client::event("$>").payload(target)).await.unwrap();
    };
    link.cut();
    eu.append("best-1", 0, "$>", "1@ln-1").await.unwrap();
    us.append("ln-1", 0, "Added", "us").await.unwrap();
    eu.append("ln-1", 1, "Added", "eu").await.unwrap();
    native(client("eu", &regions[0]), "0@ln-1").await;
    link.heal();
    agree(&regions[0]);
    native(client("us", &regions[1]), "0@ln-1").await;
    agree(&regions[0]);
    let file = dir.path().join("all.ndjson");
    at(&regions[1], &format!("export {}", file.display()));
    let (_new_dir, new) = one_region();
    at(&new, &format!("import {}", file.display()));
    for client in [&mut eu, &mut us, &mut Kurrent::of(&new)] {
        assert_eq!(client.data("best-1").await, ["us", "eu", "us"]);
    }
}

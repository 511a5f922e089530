//! Consumer groups with real processes, and the commands of docs/develop/consumer-groups.md.

pub mod changes;
mod gaps;
mod homes;
mod order;
mod parked;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::{AppendError, Client, Delivery, Group, Member, Outcome, Refusal, event};
use anabranch_core::EventId;
use tokio::time::{sleep, timeout};

use crate::page::shows_what_happens;
use crate::region::{Region, eventually, one_region, two_regions};
use crate::{run, text};

const SOON: Duration = Duration::from_secs(90);

pub fn client(name: &str, region: &Region) -> Client {
    Client::builder().region(name, [&region.endpoint]).build().unwrap()
}

/// Waits until the region knows the group, and its lag is at most `events`.
pub async fn lag_falls_to(group: &Group, events: u64) {
    let polled = async {
        while !group.describe(None).await.is_ok_and(|group| group.lag_events <= events) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(SOON, polled).await.expect("the lag falls");
}

/// Waits for the next answer with events. It must have only one.
pub async fn only(member: &Member) -> Delivery {
    let polled = async {
        loop {
            if let [first, others @ ..] = &member.fetch(10).await.unwrap()[..] {
                assert!(others.is_empty(), "{others:?}");
                return first.clone();
            }
        }
    };
    timeout(SOON, polled).await.expect("an event comes")
}

#[test]
fn the_page_shows_what_happens() {
    let (_dir, [eu, _us]) = two_regions();
    eventually("the link is up", || run(["verify", "--endpoint", &eu.endpoint]).status.success());
    assert!(shows_what_happens("docs/develop/consumer-groups.md", &eu.endpoint) > 10);
    for (command, words) in
        [("consume nobody", "nobody"), ("create a/b", "group"), ("create x --home mars", "mars")]
    {
        let output = run(format!("groups {command} --endpoint {}", eu.endpoint).split(' '));
        let said = text(&output.stderr);
        assert!(!output.status.success() && said.contains(words), "{command}: {said}");
    }
}

#[tokio::test]
async fn outputs_are_written_once_and_in_order_through_a_kill_and_a_hand_over() {
    let (_dir, [mut eu, us]) = two_regions();
    let in_eu = client("eu", &eu);
    let in_us = client("us", &us);
    for stream in 0..20 {
        in_eu.append(format!("order-{stream}"), vec![event("Placed"); 50]).await.unwrap();
    }
    let group = in_eu.group("copy");
    group.create().category("order").await.unwrap();
    let is_handed_over = Cell::new(false);
    let work = async |client: &Client| {
        let group = client.group("copy");
        lag_falls_to(&group, 1_000).await;
        let handler = async |delivery: Delivery| {
            // Some work must be left for the next home.
            while delivery.event.revision == 49 && !is_handed_over.get() {
                sleep(Duration::from_millis(5)).await;
            }
            let output = event("Copied").payload(delivery.event.revision.to_string());
            let appended = client
                .append(format!("copy-{}", delivery.event.stream), output)
                .done(&delivery)
                .await;
            appended.map_or_else(|error| Outcome::Retry(error.to_string()), |_| Outcome::Done)
        };
        group.consume(handler).at_once(8).until(lag_falls_to(&group, 0)).await.unwrap();
    };
    let faults = async {
        lag_falls_to(&group, 900).await;
        eu.kill();
        eu.start();
        lag_falls_to(&group, 700).await;
        group.hand_over("us").await.unwrap();
        is_handed_over.set(true);
    };
    tokio::join!(work(&in_eu), work(&in_us), faults);

    let mut by_region = BTreeMap::new();
    for stream in 0..20 {
        let copies = in_us.read_stream(format!("copy-order-{stream}")).collect().await.unwrap();
        let copied: Vec<u64> =
            copies.iter().map(|copy| text(&copy.payload).parse().unwrap()).collect();
        assert_eq!(copied, Vec::from_iter(0..50));
        for copy in copies {
            *by_region.entry(copy.dot.origin.region).or_insert(0) += 1;
        }
    }
    assert_eq!(by_region.len(), 2, "{by_region:?}");
}

#[tokio::test]
async fn a_member_that_is_too_late_cannot_write_its_output() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("order-1", [event("Placed"), event("Paid")]).await.unwrap();
    let group = client.group("mail");
    group.create().category("order").timeout(Duration::from_secs(1)).await.unwrap();
    let late = only(&group.member()).await;
    let again = only(&group.member()).await;
    assert_eq!((&again.event.dot, again.attempt), (&late.event.dot, 2));
    let refused = client.append("mail-1", event("Sent")).done(&late).await.unwrap_err();
    assert!(matches!(refused, AppendError::Refused(Refusal::Group(_))), "{refused}");
    assert!(client.read_stream("mail-1").collect().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_member_gets_the_same_events_as_a_reader() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    let own = event("Paid").id(EventId([7; 16])).metadata("by", "card").payload(vec![b'1'; 20_000]);
    client.append("order-1", [event("Placed").payload("3 books"), own]).await.unwrap();
    let read = client.read_stream("order-1").collect().await.unwrap();
    client.group("mail").create().category("order").await.unwrap();
    let member = client.group("mail").member();
    for wanted in &read {
        let delivery = only(&member).await;
        assert_eq!(&delivery.event, wanted);
        member.settle(&[(delivery.receipt, Outcome::Done)]).await.unwrap();
    }
}

#[tokio::test]
async fn without_the_home_a_regional_group_works_and_another_is_taken_over() {
    let (_dir, [mut eu, us]) = two_regions();
    let in_eu = client("eu", &eu);
    let in_us = client("us", &us);
    in_eu.append("order-1", event("InEu")).await.unwrap();
    in_eu.group("homed").create().category("order").await.unwrap();
    in_eu.group("regional").create().category("order").regional(true).await.unwrap();
    lag_falls_to(&in_us.group("regional"), 1).await;
    eu.kill();
    in_us.append("order-1", event("InUs")).await.unwrap();
    assert_eq!(only(&in_us.group("regional").member()).await.event.kind, "InUs");
    in_us.group("homed").take_over("us").await.unwrap();
    assert_eq!(only(&in_us.group("homed").member()).await.event.kind, "InEu");
}

#[tokio::test]
async fn a_reset_that_is_sent_again_is_made_once() {
    use anabranch_proto::v1::{self, change_group_request::Change, group_start::From};

    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.group("mail").create().await.unwrap();
    let mut groups = v1::groups_client::GroupsClient::connect(eu.endpoint.clone()).await.unwrap();
    let change = Some(Change::Reset(v1::GroupStart { from: Some(From::End(Default::default())) }));
    let reset = v1::ChangeGroupRequest {
        group: "mail".into(),
        change,
        id: vec![7; 16].into(),
        ..Default::default()
    };
    for _ in 0..2 {
        groups.change(reset.clone()).await.unwrap();
        client.append("order-1", event("Placed")).await.unwrap();
    }
    assert_eq!(client.group("mail").describe(None).await.unwrap().lag_events, 2);
}

#[tokio::test]
async fn an_operator_parks_a_failing_event_even_while_a_member_holds_it() {
    let (_dir, eu) = one_region();
    let client = client("eu", &eu);
    client.append("order-1", ["Placed", "Paid"].map(event)).await.unwrap();
    let group = client.group("mail");
    group.create().category("order").await.unwrap();
    let member = group.member();
    member.settle(&[(only(&member).await.receipt, Outcome::Retry("bad".into()))]).await.unwrap();
    let held = only(&member).await;
    group.park(&held.event.dot, "stuck").await.unwrap();
    assert!(client.append("mail-1", event("Mailed")).done(&held).await.is_err());
    assert!(group.park(&held.event.dot, "again").await.is_err());
    assert_eq!(only(&member).await.event.kind, "Paid");
}

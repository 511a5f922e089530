//! Typed events and cached states of the Rust client, as a user with TLS and a password.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anabranch_client::{Event, EventQuery, NewEvent, Regions, StateCache};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::*;

async fn app(node: &Node) -> Client {
    node.user("app", &["append show", "read show", "delete show"]).await
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Show {
    Opened,
    Sold {
        seat: u32,
        cents: u128,
    },
    #[serde(rename = "show.renamed")]
    Renamed(String),
}

#[derive(Debug, Serialize, Deserialize)]
struct Plain {
    seat: u32,
}

#[tokio::test]
async fn variants_of_an_enum_are_events() {
    let (_dir, node) = Node::alone();
    let client = app(&node).await;
    let values =
        [Show::Opened, Show::Sold { seat: 7, cents: u128::MAX }, Show::Renamed("\"é".into())];
    let mut events = Vec::from_iter(values.iter().map(|value| NewEvent::of(value).unwrap()));
    events.extend([event("Other"), event("Sold").payload(r#"{"seat":"a"}"#)]);
    client.append("show-1", events).await.unwrap();
    let read = client.read_stream("show-1").collect().await.unwrap();
    let decoded = Vec::from_iter(read[..4].iter().filter_map(|one| one.decode::<Show>().unwrap()));
    assert_eq!(decoded, values);
    assert_eq!((&*read[0].payload, &*read[2].kind), (&b"{}"[..], "show.renamed"));
    assert_eq!(text(&read[1].payload), format!(r#"{{"seat":7,"cents":{}}}"#, u128::MAX));
    let misfit = read[4].decode::<Show>().unwrap_err().to_string();
    assert!(misfit.starts_with("Sold at revision 4 of show-1: invalid type"), "{misfit}");
    for refused in [NewEvent::of(&Plain { seat: 1 }).err(), read[1].decode::<Plain>().err()] {
        assert!(refused.unwrap().to_string().contains("Plain must be an enum"));
    }
}

/// Returns a cache of the revisions in a stream, and its number of folded events.
fn revisions() -> (StateCache<Vec<u64>>, Arc<AtomicUsize>) {
    let folded = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&folded);
    let evolve = move |state: &mut Vec<u64>, event: &Event| {
        counter.fetch_add(1, Ordering::Relaxed);
        state.push(event.revision);
    };
    (StateCache::new(evolve), folded)
}

#[tokio::test]
async fn a_cached_state_reads_only_new_events_and_notices_deletions() {
    let (_dir, node) = Node::alone();
    let client = app(&node).await;
    let (cache, folded) = revisions();
    let cache = cache.capacity(1);
    let check = async |stream: &str, expected: std::ops::Range<u64>, reads: usize| {
        let decide = |state: &Vec<u64>| {
            assert_eq!(*state, Vec::from_iter(expected.clone()));
            vec![event("Sold")]
        };
        client.update_state(stream, &cache, decide).await.unwrap();
        assert_eq!(folded.swap(0, Ordering::Relaxed), reads);
    };
    client.append("show-1", vec![event("Sold"); 100]).await.unwrap();
    check("show-1", 0..100, 100).await;
    client.append("show-1", event("Sold")).await.unwrap();
    check("show-1", 0..102, 2).await;
    client.truncate("show-1", 90).await.unwrap();
    check("show-1", 90..103, 13).await;
    client.delete("show-1").await.unwrap();
    check("show-1", 104..105, 1).await;
    check("show-1", 104..106, 1).await;
    check("show-2", 0..0, 0).await;
    check("show-2", 0..1, 1).await;
    check("show-1", 104..107, 3).await;
    let by_query = client.update_state("show-1", &cache, |_| Vec::new()).query(EventQuery::all());
    assert!(by_query.await.unwrap_err().to_string().contains("no cached state"));
}

#[tokio::test]
async fn a_cached_state_notices_a_truncation_that_spares_its_first_event() {
    let (_dir, processes) = two_regions_down();
    let [mut eu, mut us] = Node::start(processes, |_| {});
    // Each region puts its own event first.
    us.process.kill();
    eu.done("append show-1 Sold");
    eu.process.kill();
    us.process.spawn(anabranch::<&str>([]));
    us.await_done("append show-1 Sold");
    eu.process.spawn(anabranch::<&str>([]));
    let (in_eu, in_us) = (eu.root(), us.root());
    let (cache, _) = revisions();
    for (stream, expected) in [("show-1", &[0, 1, 2][..]), ("show-2", &[0, 2])] {
        in_us.append(stream, event("Sold")).acknowledge(Regions(2), SOON).await.unwrap();
        let decide = |state: &Vec<u64>| {
            assert_eq!(state, expected);
            Vec::new()
        };
        in_eu.update_state("show-1", &cache, decide).await.unwrap();
        in_us.truncate("show-1", 1).await.unwrap();
    }
}

#[tokio::test]
async fn updates_that_share_a_cache_sell_each_seat_once() {
    let (_dir, node) = Node::alone();
    let client = app(&node).await;
    let (cache, _) = revisions();
    let sell = |sold: &Vec<u64>| {
        Vec::from_iter((sold.len() < 30).then(|| event("Sold").payload(sold.len().to_string())))
    };
    let seller =
        async || while client.update_state("show-1", &cache, sell).await.unwrap().is_some() {};
    join_all((0..4).map(|_| seller())).await;
    let sold = client.read_stream("show-1").collect().await.unwrap();
    assert_eq!(
        Vec::from_iter(sold.iter().map(|one| one.json::<u64>().unwrap())),
        Vec::from_iter(0..30)
    );
}

//! Whole streams that expire.

use anabranch_core::Event;
use anabranch_core::aggregate::Definition;
use serde_json::json;

use anabranch_core::declared::Declare;

use super::*;

/// Returns two regions in which carts expire after a second. Both hold `cart-1` and `cart-2`.
fn carts() -> [Arc<Site>; 2] {
    let sites = ["eu", "us"].map(|name| Site::new(name, &["eu", "us"], 100));
    sites.iter().for_each(|site| site.finalize());
    add(&sites[0], 10, "cart-1");
    add(&sites[0], 11, "cart-2");
    settle(&sites, 20);
    let policy = RetentionPolicy::new(Rule::default(), Some(1_000)).unwrap();
    sites[0].append(30, vec![vec![Record::Rule(Scope::Category("cart".into()), policy).event()]]);
    sites
}

fn add(site: &Site, ms: u64, stream: &str) {
    site.append(ms, vec![vec![event(stream, "Added", 1)]]);
}

async fn lengths(site: &Arc<Site>) -> [usize; 2] {
    let length =
        async |stream: &str| read(site, Spec::of(Target::Stream(stream.into()))).await.len();
    [length("cart-1").await, length("cart-2").await]
}

#[tokio::test]
async fn a_stream_that_a_cut_off_region_adds_to_keeps_its_beginning() {
    let sites = carts();
    settle(&sites, 40);
    let [eu, us] = &sites;
    add(us, 900, "cart-2");
    assert_eq!(sweep(eu, 1_500), 1, "one record asks for an answer");
    assert_eq!(sweep(eu, 1_600), 0);
    assert_eq!(lengths(eu).await, [1, 1]);

    settle(&sites, 1_700);
    assert_eq!(sweep(eu, 1_700), 1);
    assert_eq!(lengths(eu).await, [0, 2]);
    settle(&sites, 2_000);
    assert_eq!(sweep(us, 2_000), 1);
    settle(&sites, 2_100);
    assert_eq!(lengths(eu).await, [0, 0]);
    assert_eq!(sweep(eu, 9_000), 0, "nothing is left to wait for");
}

#[tokio::test]
async fn a_stream_that_grows_during_the_sweep_stays() {
    let sites = carts();
    settle(&sites, 1_500);
    let eu = &sites[0];
    let mut sweeper = Sweeper::default();
    sweeper.begin(&**eu, EPOCH_UNIX_MS + 1_500);
    assert_eq!(sweeper.step(&**eu), None);
    add(eu, 1_501, "cart-2");
    let record = sweeper.step(&**eu).unwrap();
    let unchanged = Expectation { stream: "cart-1".into(), expected: Expected::Revision(0) };
    assert_eq!(sweeper.expectations(), [unchanged]);
    eu.append(1_502, vec![vec![record.event()]]);
    assert_eq!(lengths(eu).await, [0, 2]);
}

#[tokio::test]
async fn nothing_expires_beside_a_bounded_counter_that_was_declared_at_the_same_time() {
    let sites = carts();
    let json = json!({ "category": "cart", "version": 1, "fields": { "left": "bounded-counter" } });
    let stream = Definition::stream_of("cart");
    let declared = Event::bare(stream, Definition::EVENT_TYPE, json.to_string().into());
    sites[1].append(31, vec![vec![declared]]);
    settle(&sites, 1_500);
    assert_eq!(sweep(&sites[0], 1_500), 0);
    assert_eq!(lengths(&sites[0]).await, [1, 1]);
}

//! A watcher sleeps while nothing concerns it, and still learns of each change that comes without an event of its stream.

use std::time::Duration;

use anabranch_client::{Aggregates, event};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::forgetting::set_master_key;
use crate::groups::client;
use crate::lifecycle::{agree, at};
use crate::region::{start_linked, two_linked_regions_down};

async fn shows(watch: &mut Aggregates, field: &str, wanted: Value) {
    let shown =
        async { while *watch.next().await.unwrap().unwrap().field(field).unwrap() != wanted {} };
    timeout(Duration::from_secs(60), shown).await.unwrap_or_else(|_| panic!("{field}: {wanted}"));
}

#[tokio::test]
async fn a_watcher_sees_finality_a_forgotten_subject_and_an_expiry() {
    let (_dir, mut regions, link) = two_linked_regions_down();
    regions.iter().for_each(set_master_key);
    start_linked(&mut regions);
    let eu = &regions[0];
    let client = client("eu", eu);
    let definition = json!({
        "category": "till", "version": 1,
        "fields": { "sum": "pn-counter", "turns": "ordered from 0" },
        "on": { "Paid": ["sum += $", "turns += 1"] },
    });
    client.define(definition.to_string()).await.unwrap();
    let paid = |amount: u32| event("Paid").payload(amount.to_string());
    client.append("till-1", [paid(1), paid(10).metadata("$subject", "ada")]).await.unwrap();
    let mut watch = client.aggregate("till-1").watch();
    shows(&mut watch, "turns", json!({ "settled": 2, "tentative": 2 })).await;

    agree(eu);
    link.cut();
    client.append("till-1", paid(100)).await.unwrap();
    shows(&mut watch, "turns", json!({ "settled": 2, "tentative": 3 })).await;
    link.heal();
    shows(&mut watch, "turns", json!({ "settled": 3, "tentative": 3 })).await;

    agree(eu);
    at(eu, "forget ada");
    shows(&mut watch, "sum", json!(101)).await;
    at(eu, "retention set --category till --max-idle 1s --yes");
    shows(&mut watch, "sum", json!(0)).await;
}

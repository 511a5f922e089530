//! Definitions and policies that programs declare at each start, with no option set.

use anabranch_client::{Client, Policy, event};
use anabranch_core::aggregate::Definition;
use anabranch_core::declared::Declare;
use anabranch_proto::v1;
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use anabranch_proto::v1::conflicts_client::ConflictsClient;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::cluster::{Cluster, SOON};

fn client_of(cluster: &Cluster, node: usize) -> Client {
    let address = cluster.addresses[node].clone();
    Client::builder().region("eu", [address]).timeout(SOON).build().unwrap()
}

fn account(category: &str, version: u32) -> Value {
    let on = json!({"Deposited": ["balance += $.amount"]});
    json!({"category": category, "version": version, "fields": {"balance": "pn-counter"}, "on": on})
}

fn with(mut definition: Value, key: &str, value: Value) -> Value {
    definition[key] = value;
    definition
}

async fn stored(client: &Client, category: &str) -> Value {
    let all = client.read_stream(Definition::stream_of(category)).collect().await.unwrap();
    all.last().unwrap().json().unwrap()
}

async fn takes_a_bad_event(client: &Client, category: &str) -> bool {
    let bad = event("Deposited").payload(r#"{"amount":"50.00"}"#);
    client.append(format!("{category}-1"), bad).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_declarations_of_many_callers_all_succeed_and_one_is_stored() {
    let cluster = Cluster::start(2).await;
    let channels = join_all((0..8).map(|nth| cluster.channel(nth % 2))).await;
    let client = client_of(&cluster, cluster.leader());
    for round in 0..10 {
        let category = format!("depot{round}");
        let definition = with(account(&category, 1), "losers", json!("count")).to_string();
        let define = v1::DefineRequest { definition: definition.into(), ..Default::default() };
        let define = async |channel: &Channel| {
            AggregatesClient::new(channel.clone()).define(define.clone()).await
        };
        for defined in join_all(channels.iter().map(define)).await {
            assert_eq!(defined.unwrap().into_inner().version, 1);
        }
        let policy = "first-writer-wins".to_owned();
        let set = v1::SetPolicyRequest { category: category.clone(), policy, ..Default::default() };
        let set = async |channel: &Channel| {
            ConflictsClient::new(channel.clone()).set_policy(set.clone()).await
        };
        for set in join_all(channels.iter().map(set)).await {
            assert_eq!(set.unwrap().into_inner().version, 1);
        }
        for stream in [Definition::stream_of(&category), format!("$conflicts-{category}")] {
            assert_eq!(client.read_stream(stream).collect().await.unwrap().len(), 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_replica_can_declare_its_superseded_version_but_no_other_one() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster, 0);
    for version in [1, 2] {
        client.define(account("bank", version).to_string()).await.unwrap();
    }
    let again = client.define(account("bank", 1).to_string()).await.unwrap();
    assert_eq!((again.repeated, again.version), (true, 2));
    let other = with(account("bank", 1), "on", json!({}));
    let refusal = client.define(other.to_string()).await.unwrap_err().to_string();
    assert!(refusal.contains("needs version 3"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_definition_refuses_bad_events_unless_it_says_skip() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster, 0);
    client.define(account("bank", 1).to_string()).await.unwrap();
    assert!(!takes_a_bad_event(&client, "bank").await);
    let skipping = with(account("bank", 2), "bad_events", json!("skip"));
    client.define(skipping.to_string()).await.unwrap();
    assert!(takes_a_bad_event(&client, "bank").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_event_of_an_ordered_field_is_counted() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster, 0);
    let ordered = with(account("bank", 1), "fields", json!({"balance": "ordered from 0"}));
    client.define(with(ordered, "bad_events", json!("skip")).to_string()).await.unwrap();
    assert!(takes_a_bad_event(&client, "bank").await);
    assert_eq!(client.aggregate("bank-1").get().await.unwrap().bad_events, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_definition_keeps_its_meaning_when_its_program_declares_it_again() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster, 0);
    client.set_policy("bank", &Policy::FirstWriterWins, None).await.unwrap();
    let of_last_release = event(Definition::EVENT_TYPE).json(&account("bank", 1)).unwrap();
    client.append(Definition::stream_of("bank"), of_last_release).await.unwrap();
    assert!(client.define(account("bank", 1).to_string()).await.unwrap().repeated);
    client.set_policy("bank", &Policy::FirstWriterWins, None).await.unwrap();
    assert!(takes_a_bad_event(&client, "bank").await);
    assert_eq!(stored(&client, "bank").await, account("bank", 1));
    // The next version is a new definition.
    client.define(account("bank", 2).to_string()).await.unwrap();
    assert!(!takes_a_bad_event(&client, "bank").await);
    assert_eq!(stored(&client, "bank").await["losers"], "ignore");
}

#[tokio::test(flavor = "multi_thread")]
async fn losers_count_under_a_policy_that_decides_only_by_choice() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster, 0);
    let policy = Policy::FirstWriterWins;
    client.set_policy("seat", &policy, None).await.unwrap();
    let bounded = with(
        account("seat", 1),
        "fields",
        json!({"balance": "pn-counter", "left": "bounded-counter"}),
    );
    let refusal = client.define(bounded.to_string()).await.unwrap_err().to_string();
    assert!(refusal.contains(r#"losers = "count""#), "{refusal}");
    client.define(account("seat", 1).to_string()).await.unwrap();
    assert_eq!(stored(&client, "seat").await["losers"], "ignore");
    assert!(client.define(account("seat", 1).to_string()).await.unwrap().repeated);
    // The same program starts again after the policy has gone.
    client.set_policy("seat", &Policy::KeepAll, None).await.unwrap();
    assert!(client.define(account("seat", 1).to_string()).await.unwrap().repeated);

    client.define(account("bank", 1).to_string()).await.unwrap();
    let refusal = client.set_policy("bank", &policy, None).await.unwrap_err().to_string();
    assert!(refusal.contains(r#"version 2 with losers = "ignore""#), "{refusal}");
    client.set_policy("bank", &Policy::KeepAll, None).await.unwrap();
    let choosing = with(account("bank", 2), "losers", json!("count"));
    client.define(choosing.to_string()).await.unwrap();
    client.set_policy("bank", &policy, None).await.unwrap();
}

//! Numbers that a double does not hold, on their way into a Rust program.

use anabranch_client::field::ExactJson;
use anabranch_client::{Client, Event, event};
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{Cluster, SOON};

const LONG: &str = "1.234567890123456789";
const HUGE: &str = "123456789012345678901234567890";

fn client_of(cluster: &Cluster) -> Client {
    Client::builder().region("eu", cluster.addresses.clone()).timeout(SOON).build().unwrap()
}

async fn paid(client: &Client, stream: &str, amount: &str) -> Event {
    let payload = format!(r#"{{"id":1234567890123456789,"memo":"{LONG}","amount":{amount}}}"#);
    client.append(stream, event("Paid").payload(payload)).await.unwrap();
    client.read_stream(stream).collect().await.unwrap().pop().unwrap()
}

#[derive(Debug, Deserialize)]
struct Paid<T> {
    id: u64,
    amount: T,
}

#[derive(Debug, Deserialize)]
enum Payment<T> {
    Paid(Paid<T>),
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payload_keeps_its_digits_or_is_not_decoded() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster);
    for fits in ["0.1", "50.00", "1e3", "0.30000000000000004", "100000000000000000000"] {
        let event = paid(&client, "pay-1", fits).await;
        assert_eq!(event.json::<Paid<f64>>().unwrap().amount, fits.parse::<f64>().unwrap());
    }
    for amount in [LONG, HUGE, "1e-400"] {
        let event = paid(&client, "pay-1", amount).await;
        for error in [
            event.json::<Value>().unwrap_err(),
            event.json::<Paid<f64>>().unwrap_err(),
            event.decode::<Payment<f64>>().unwrap_err(),
        ] {
            let error = error.to_string();
            assert!(error.contains(amount) && error.contains("ExactJson"), "{error}");
        }
        let Payment::Paid(exact) = event.decode::<Payment<ExactJson>>().unwrap().unwrap();
        assert_eq!((exact.id, &*exact.amount.to_string()), (1234567890123456789, amount));
        event.json::<Paid<serde::de::IgnoredAny>>().unwrap();
    }
    let whole = paid(&client, "pay-1", HUGE).await.json::<Paid<u128>>().unwrap();
    assert_eq!(whole.amount.to_string(), HUGE);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aggregate_keeps_its_digits_or_names_the_exact_call() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster);
    let on = json!({"Paid": ["sum += $.amount"]});
    let definition =
        json!({"category": "pay", "version": 1, "fields": {"sum": "pn-counter"}, "on": on});
    client.define(definition.to_string()).await.unwrap();
    paid(&client, "pay-1", "4.99").await;
    assert_eq!(client.aggregate("pay-1").get().await.unwrap().value["sum"], 4.99);
    paid(&client, "pay-2", LONG).await;
    let long = client.aggregate("pay-2");
    for (error, call) in [
        (long.get().await.unwrap_err(), "`get_exact`"),
        (long.watch().next().await.unwrap().unwrap_err(), "`next_exact`"),
        (client.query("pay").page().await.unwrap_err(), "`all` with `next_exact`"),
    ] {
        let error = error.to_string();
        assert!(error.contains(LONG) && error.contains(call), "{error}");
    }
    assert_eq!(long.get_exact().await.unwrap().value["sum"].to_string(), LONG);
}

//! Appends in two phases with real processes, and the commands of docs/develop/two-phase-commit.md.

use anabranch_client::wire::transactions_client::TransactionsClient;
use anabranch_client::{event, wire};

use crate::deleting::is_in_log;
use crate::groups::client;
use crate::lifecycle::{agree, at, try_at};
use crate::page::shows_what_happens;
use crate::region::{eventually, three_regions, two_regions};

#[tokio::test]
async fn a_transaction_is_decided_once_from_anywhere_and_outlives_its_region() {
    let (_dir, [asia, mut eu, us]) = three_regions();
    agree(&us);
    assert!(shows_what_happens("docs/develop/two-phase-commit.md", &eu.endpoint) > 3);
    let in_eu = client("eu", &eu);
    let in_us = client("us", &us);
    let in_asia = client("asia", &asia);
    let prepare = async |name| in_eu.prepare(name, [("sum-1", event("Summed"))]).await.unwrap();
    let first = prepare("job").await;
    tokio::try_join!(in_eu.commit(&first), in_us.commit(&first), in_asia.commit(&first)).unwrap();
    let second = prepare("job").await;
    let third = prepare("other").await;
    // The commits of prepared events do not depend on later schemas.
    in_eu.append("$schema-sum", event("SchemaSet").payload(r#"{"types":{}}"#)).await.unwrap();
    assert!(in_eu.prepare("late", [("sum-1", event("Summed"))]).await.is_err());
    eu.kill();
    eu.start();
    in_eu.commit(&second).await.unwrap();
    agree(&us);
    eu.kill();
    eventually("eu is sealed", || try_at(&us, "regions remove eu").is_ok());
    assert_eq!(in_us.in_doubt("").await.unwrap().pop().unwrap().ticket, third);
    for ticket in [&first, &second, &third] {
        in_asia.commit(ticket).await.unwrap();
        assert!(in_us.abort(ticket).await.unwrap_err().to_string().contains("is committed"));
    }
    assert_eq!(at(&us, "read --stream sum-1").lines().count(), 3);
}

#[tokio::test]
async fn events_for_a_stream_with_a_home_are_prepared_there() {
    let (_dir, [eu, us]) = two_regions();
    agree(&us);
    at(&us, "homes declare deed us --wait");
    agree(&us);
    let in_eu = client("eu", &eu);
    let ticket = in_eu.prepare("job", [("deed-1", event("Signed"))]).await.unwrap();
    in_eu.commit(&ticket).await.unwrap();
    let written = in_eu.read_stream("deed-1").collect().await.unwrap();
    assert_eq!(written[0].dot.origin.region.as_str(), "us");
}

#[tokio::test]
async fn the_retry_of_a_prepare_gets_the_first_ticket_after_the_home_has_changed() {
    let (_dir, [eu, us]) = two_regions();
    agree(&us);
    at(&us, "homes declare deed us --wait");
    agree(&us);
    let signed =
        wire::NewEvent { stream: "deed-1".into(), r#type: "Signed".into(), ..Default::default() };
    let request = wire::PrepareTransactionRequest {
        name: "job".into(),
        events: vec![signed],
        id: vec![7; 16].into(),
        ..Default::default()
    };
    let mut in_eu = TransactionsClient::connect(eu.endpoint.clone()).await.unwrap();
    let first = in_eu.prepare(request.clone()).await.unwrap().into_inner().ticket;
    for change in ["homes move deed eu --wait", "homes end deed --wait"] {
        at(&us, change);
        agree(&us);
        let retry = wire::PrepareTransactionRequest { first_sent_ms_ago: 1, ..request.clone() };
        assert_eq!(in_eu.prepare(retry).await.unwrap().into_inner().ticket, first, "{change}");
    }
    assert_eq!(client("eu", &eu).in_doubt("").await.unwrap().len(), 1);
}

#[tokio::test]
async fn prepares_are_compacted_where_nothing_was_ever_deleted() {
    let (_dir, mut regions) = two_regions();
    for region in &mut regions {
        region.stop();
        region.configure("log = { segment-size = \"64KiB\", compact-every = \"100ms\" }");
        region.start();
    }
    let [eu, us] = &regions;
    agree(us);
    let in_eu = client("eu", eu);
    let prepare = async |name: &str| {
        let large = event("Summed").payload(format!("<{name}>").repeat(20_000));
        in_eu.prepare(name, [("sum-1", large)]).await.unwrap()
    };
    let tickets = [prepare("slow").await, prepare("fast").await, prepare("last").await];
    for (ticket, text) in [(&tickets[1], "<fast>"), (&tickets[0], "<slow>")] {
        agree(us);
        assert!(is_in_log(us, text));
        in_eu.abort(ticket).await.unwrap();
        eventually("the copy is gone", || regions.iter().all(|one| !is_in_log(one, text)));
        client("us", us).abort(ticket).await.unwrap();
    }
    client("us", us).commit(&tickets[2]).await.unwrap();
    agree(us);
    let all = client("us", us).read_all().collect().await.unwrap();
    let with_payload = all.iter().filter(|one| one.stream != "probe" && !one.payload.is_empty());
    assert_eq!(Vec::from_iter(with_payload.map(|one| &one.kind)), ["Summed"]);
}

//! Readers and sessions of a region that is cut off first, written to, and then lost (docs/develop/lost-events.md).

use anabranch_client::{Client, Cursor, From, ReadError, event};

use super::{agree, at, refused, stored_alone, try_at};
use crate::anabranch;
use crate::http::{Http, start};
use crate::page::{blocks, run_block};
use crate::region::{Region, eventually, regions_down};

fn client(region: &Region) -> Client {
    Client::builder().region("any", [&region.endpoint]).build().unwrap()
}

/// Fills three regions, and leaves `eu` running alone.
fn cut_off_eu(regions: &mut [Region; 3]) -> [Http; 3] {
    let callers = start(regions, 1);
    let [asia, eu, us] = regions;
    let stock = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/definitions/stock.toml");
    at(eu, &format!("aggregate define {stock}"));
    at(eu, "groups create billing --category order");
    at(eu, "groups savepoint billing early");
    at(eu, "append order-1 Placed --tag ada");
    at(eu, "append order-2 Placed");
    at(eu, "delete order-2");
    agree(us);
    at(us, "append order-1 Paid");
    at(us, "append stock-1 Counted");
    agree(us);
    asia.kill();
    us.kill();
    callers
}

fn lose_eu([asia, eu, us]: &mut [Region; 3]) {
    eu.kill();
    asia.start();
    us.start();
}

#[tokio::test]
async fn a_caller_that_was_given_no_lost_event_continues_without_a_seal() {
    let (dir, mut regions) = regions_down(["asia", "eu", "us"]);
    for region in &mut regions[1..] {
        region.start();
        at(region, "append seat-1 Taken");
        region.stop();
    }
    let [_, http_eu, http_us] = cut_off_eu(&mut regions);
    let file = |name: &str| dir.path().join(name).display().to_string();
    let eu = &regions[1];
    at(eu, "append visit-1 Seen");
    stored_alone(eu, "delete visit-1");
    assert!(at(eu, "conflicts list").contains("seat-1"));
    let session = format!("--session {}", file("session"));
    for command in [
        "read --stream order-1",
        "read --stream order-1 --backwards --limit 1",
        "read --stream order-2",
        "read --stream nobody-1",
        "read --category order --type Paid",
        "read --all --order global",
        "aggregate get stock-1",
        "aggregate query stock",
        "conflicts list",
        "groups create billing --category order",
        &format!("read --category order --save-cursor {}", file("orders")),
        &format!("read --tag ada --save-cursor {}", file("ada")),
    ] {
        at(eu, &format!("{command} {session}"));
    }
    let page = http_eu.get("categories/order").json(200);
    let mut events = client(eu).read_category("order").events();
    events.next().await.unwrap().unwrap();
    let within_a_batch = events.cursor().unwrap();
    drop(events);
    lose_eu(&mut regions);

    let us = &regions[2];
    at(us, "conflicts policy * keep-all");
    let go_on = |command: &str| at(us, &format!("{command} {session}"));
    go_on(&format!("append order-1 Shipped --expect 1 --unless tag=ada --after {}", file("ada")));
    let next =
        go_on(&format!("subscribe --category order --limit 1 --cursor-file {}", file("orders")));
    assert!(next.contains("order-1@2  Shipped"), "{next}");
    let [cursor, token] = ["cursor", "session_token"].map(|name| page[name].as_str().unwrap());
    let next =
        http_us.get(&format!("categories/order?cursor={cursor}&session_token={token}")).json(200);
    assert_eq!(next["events"][0]["type"], "Shipped");
    let rest = client(us).read_category("order").from(From::Cursor(within_a_batch));
    assert_eq!(rest.collect().await.unwrap().len(), 3, "the marker, Paid and Shipped");

    eventually("eu is sealed", || try_at(us, "regions remove eu").is_ok());
    go_on("append order-1 Delivered --expect 2");
    let next =
        go_on(&format!("subscribe --category order --limit 1 --cursor-file {}", file("orders")));
    assert!(next.contains("Delivered"), "{next}");
}

#[tokio::test]
async fn a_caller_that_was_given_a_lost_event_learns_which_and_gives_it_up() {
    let (dir, mut regions) = regions_down(["asia", "eu", "us"]);
    let [_, http_eu, http_us] = cut_off_eu(&mut regions);
    let file = |name: &str| dir.path().join(name).display().to_string();
    let eu = &regions[1];
    let lost = client(eu).append("order-3", event("Placed")).await.unwrap().first;
    at(eu, "append visit-1 Seen");
    let files =
        format!("--cursor-file {} --session {}", file("orders.cursor"), file("shop.session"));
    at(eu, &format!("subscribe --category order --limit 4 {files}"));
    let page = http_eu.get("categories/order").json(200);
    let reader = client(eu);
    reader.read_stream("order-3").collect().await.unwrap();
    let session = reader.session().clone();
    let cursor = Cursor::decode(std::fs::read(file("orders.cursor")).unwrap().into()).unwrap();
    // This reader gets no lost event. But a lost deletion has hidden one that survives.
    stored_alone(eu, "delete order-1");
    at(eu, &format!("read --category order --type Paid --save-cursor {}", file("paid")));
    lose_eu(&mut regions);

    let us = &regions[2];
    at(us, "append order-4 Placed");
    let early = Client::builder().region("us", [&us.endpoint]).session(session).build().unwrap();
    assert_eq!(early.give_up().send().await.unwrap().lost, [], "it may still come");
    let rest = early.give_up().cursor(&cursor).missing().send().await.unwrap();
    assert_eq!(
        Vec::from_iter(rest.lost.iter().map(|one| (&one.first, one.last))),
        [(&lost, lost.seq)]
    );
    let next = early.read_category("order").from(From::Cursor(rest.cursor.unwrap()));
    assert_eq!(next.collect().await.unwrap().len(), 1);

    eventually("eu is sealed", || try_at(us, "regions remove eu").is_ok());
    let read = client(us).read_category("order").from(From::Cursor(cursor)).collect().await;
    assert!(matches!(read, Err(ReadError::WriteLost(range)) if range.last == lost.seq));
    let paid = format!("subscribe --category order --type Paid --cursor-file {}", file("paid"));
    refused(us, &paid, "were lost");

    let [cursor, token] = ["cursor", "session_token"].map(|name| page[name].as_str().unwrap());
    let range = serde_json::json!({ "first": lost.to_string(), "last": lost.to_string() });
    assert_eq!(http_us.get(&format!("categories/order?cursor={cursor}")).json(409)["lost"], range);
    let body = format!(r#"{{"cursor":"{cursor}"}}"#);
    let rest = http_us.post(&format!("give-up?session_token={token}"), &body).json(200);
    assert_eq!(rest["lost"], serde_json::json!([range]));
    let [cursor, token] = ["cursor", "session_token"].map(|name| rest[name].as_str().unwrap());
    let next =
        http_us.get(&format!("categories/order?cursor={cursor}&session_token={token}")).json(200);
    assert_eq!(next["events"][0]["stream"], "order-4");

    refused(us, &format!("subscribe --category order {files}"), "were lost");
    let shell = format!("cd {} && export ANABRANCH_ENDPOINT={}", dir.path().display(), us.endpoint);
    run_block(&blocks("docs/develop/lost-events.md")[0], &shell);
}

#[tokio::test]
async fn clients_leave_a_sealed_region_that_runs_again() {
    let (_dir, mut regions) = regions_down(["asia", "eu", "us"]);
    let [_, http_eu, _] = cut_off_eu(&mut regions);
    at(&regions[1], "append cart-1 Lost");
    lose_eu(&mut regions);
    let [_, eu, us] = &mut regions;
    eventually("eu is sealed", || try_at(us, "regions remove eu").is_ok());
    eu.spawn(anabranch::<&str>([]));
    eventually("eu knows it", || {
        try_at(eu, "append probe Probed").is_err_and(|why| why.contains("it is removed"))
    });
    at(us, "append cart-1 New");

    let moving = || {
        let own = Client::builder().region("eu", [&eu.endpoint]);
        own.fallback_region("us", [&us.endpoint]).build().unwrap()
    };
    let read = moving().read_stream("cart-1").collect().await.unwrap();
    assert_eq!(Vec::from_iter(read.iter().map(|one| &*one.kind)), ["New"]);
    let first = moving().subscribe_stream("cart-1").start().next_event().await.unwrap().unwrap();
    assert_eq!(first.kind, "New");

    refused(eu, "read --stream cart-1", "it is removed");
    assert!(at(eu, "export -").contains("Lost"), "an operator can still look");
    assert_eq!(http_eu.post("give-up", "{}").json(503)["error"], "inactive");
    assert_eq!(http_eu.get("streams/cart-1/follow").json(503)["error"], "inactive");
}

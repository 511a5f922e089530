mod shared {
use anabranch_client::Client;
#[allow(dead_code, reason = "one example builds its own client")]
pub fn client() -> anyhow::Result<Client> {
    Ok(Client::builder().region("home", [endpoint(1, "ANABRANCH_ENDPOINT", 7101)]).build()?)
}
pub fn endpoint(nth: usize, name: &str, port: u16) -> String {
    let given = std::env::args().nth(nth).or_else(|| std::env::var(name).ok());
    given.unwrap_or_else(|| format!("http://127.0.0.1:{port}"))
}
}
mod account {
use super::shared;
use std::time::Duration;
use anabranch_client::{AppendError, Client, Expect, Refusal, event};
use anyhow::ensure;
use serde_json::json;
const ACCOUNT: &str = r#"{
    "category": "account",
    "version": 1,
    "fields": { "balance": "ordered from 0" },
    "on": { "Deposited": ["balance += $.amount"],
            "Withdrawn": ["balance -= $.amount when balance >= $.amount"] }
}"#;
const WALLET: &str = r#"{
    "category": "wallet",
    "version": 1,
    "fields": { "balance": "bounded-counter" }
}"#;
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let home = client.status().await?.region;
    client.classes().declare("account", &home).await?;
    let missing = client.classes().await_all("account", Duration::from_secs(30)).await?;
    ensure!(missing.is_empty(), "these regions have not confirmed the home: {missing:?}");
    client.define(ACCOUNT).await?;
    client.append("account-ada", event("Deposited").json(&json!({ "amount": 50 }))?).await?;
    for _ in 0..2 {
        println!("30 from the account: {}", withdraw(&client, "account-ada", 30).await?);
    }
    client.define(WALLET).await?;
    client.counter("wallet-ada", "balance").add(50).await?;
    for _ in 0..2 {
        println!("30 from the wallet: {}", spend(&client, "wallet-ada", 30).await?);
    }
    Ok(())
}
async fn withdraw(client: &Client, stream: &str, amount: i64) -> anyhow::Result<bool> {
    loop {
        let events = client.read_stream(stream).payloads_required(true).collect().await?;
        let Some(last) = events.last() else { return Ok(false) };
        let mut balance = 0;
        for event in &events {
            let amount = event.json::<serde_json::Value>()?["amount"].as_i64().unwrap_or_default();
            balance += if event.kind == "Deposited" { amount } else { -amount };
        }
        if balance < amount {
            return Ok(false);
        }
        let withdrawn = event("Withdrawn").json(&json!({ "amount": amount }))?;
        let append = client.append(stream, withdrawn).expect(Expect::Revision(last.revision));
        match append.await {
            Ok(_) => return Ok(true),
            Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
async fn spend(client: &Client, stream: &str, amount: i64) -> anyhow::Result<bool> {
    match client.counter(stream, "balance").add(-amount).await {
        Ok(_) => Ok(true),
        Err(AppendError::Refused(Refusal::RightsShort { .. })) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
}
mod acknowledge_in_regions {
use super::shared;
use std::time::Duration;
use anabranch_client::{AppendError, Regions, event};
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let append = client
        .append("payment-9", event("Captured").payload("{}"))
        .acknowledge(Regions(2), Duration::from_secs(5));
    match append.await {
        Ok(appended) => println!("{} is durable in {} regions", appended.first, appended.regions),
        Err(AppendError::RegionsShort { wanted, reached, appended }) => {
            println!("{} is durable in {reached} of {wanted} regions so far", appended.first);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
}
mod aggregates {
use super::shared;
use anabranch_client::{Comparison, Operation, event};
use serde_json::json;
const STOCK: &str = r#"{
    "category": "stock",
    "version": 1,
    "fields": { "on_hand": "pn-counter", "tags": "or-set", "name": "lww-register",
                "for_sale": "flag", "notes": "list", "reserved": "map of pn-counter" },
    "on": { "Received": ["on_hand += $.count"] }
}"#;
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let defined = client.define(STOCK).await?;
    println!("{} version {}", defined.category, defined.version);
    client.append("stock-42", event("Received").json(&json!({ "count": 12 }))?).await?;
    client.counter("stock-42", "on_hand").add(-2).await?;
    client.set("stock-42", "tags").add("fragile").await?;
    client.register("stock-42", "name").set("teapot").await?;
    client.flag("stock-42", "for_sale").enable().await?;
    client.list("stock-42", "notes").push("count again").await?;
    client.counter("stock-42", "reserved").key("ada").add(1).await?;
    println!("{} on hand", client.counter("stock-42", "on_hand").value().await?);
    println!("tags {}", json!(client.set("stock-42", "tags").members().await?));
    println!("notes {}", json!(client.list("stock-42", "notes").values().await?));
    let stock = client.aggregate("stock-42");
    let seen = stock.get().await?;
    println!("all of it: {}", json!(seen.value));
    let operations = [Operation::remove("tags", "fragile"), Operation::increment("on_hand", -1)];
    stock.operate(operations).observed(seen.session_token).await?;
    let mut plenty = client.query("stock").where_("on_hand", Comparison::Greater, 5).all();
    while let Some(aggregate) = plenty.next().await {
        println!("plenty of {}", aggregate?.stream);
    }
    let mut watch = stock.watch();
    for _ in 0..2 {
        if let Some(aggregate) = watch.next().await {
            println!("now {} on hand", aggregate?.value["on_hand"]);
        }
        client.counter("stock-42", "on_hand").add(1).await?;
    }
    Ok(())
}
}
mod append {
use super::shared;
use anabranch_client::event;
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let added = event("ItemAdded").json(&["tea", "cups"])?.metadata("trace", "t-1");
    let appended = client.append("cart-42", added).await?;
    println!("{} is durable in its region, at {}", appended.first, appended.stamp);
    let both = client
        .append("cart-42", [event("CheckedOut"), event("Closed")])
        .and("order-7", event("Placed").payload("{}"))
        .await?;
    for (stream, revision) in &both.revisions {
        println!("{stream} is at revision {revision}");
    }
    Ok(())
}
}
mod consumer_group {
use super::shared;
use std::time::Duration;
use anabranch_client::{Delivery, Outcome, event};
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    client.append("order-8", event("Placed")).await?;
    let group = client.group("invoices");
    group.create().category("order").await?;
    let handler = async |delivery: Delivery| {
        let invoice = delivery.event.stream.replacen("order", "invoice", 1);
        match client.append(&invoice, event("Issued")).done(&delivery).await {
            Ok(_) => {
                println!("{invoice} is issued");
                Outcome::Done
            }
            Err(error) => Outcome::Retry(error.to_string()),
        }
    };
    Ok(group.consume(handler).until(tokio::time::sleep(Duration::from_secs(2))).await?)
}
}
mod expected_revision {
use super::shared;
use anabranch_client::{AppendError, Expect, Refusal, event};
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    loop {
        let last = client.read_stream("seat-12a").backwards().limit(1).collect().await?;
        let expected = match last.first() {
            Some(event) if event.kind == "Reserved" => {
                println!("taken");
                return Ok(());
            }
            Some(event) => Expect::Revision(event.revision),
            None => Expect::NoStream,
        };
        match client.append("seat-12a", event("Reserved")).expect(expected).await {
            Ok(appended) => {
                println!("reserved by {}", appended.first);
                return Ok(());
            }
            Err(AppendError::Refused(refusal @ Refusal::WrongRevision { .. })) => {
                println!("lost the race: {refusal}")
            }
            Err(AppendError::Unknown { retry_key, .. }) => {
                let again = client.append("seat-12a", event("Reserved")).expect(expected);
                println!("reserved by {}", again.retry_of(retry_key).await?.first);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
    }
}
}
mod idempotent_producer {
use super::shared;
use anabranch_client::{ProducerId, event};
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let id = ProducerId(*b"invoice-importer");
    let producer = client.producer_with(id, 1, 1);
    for item in 1..=3_u64 {
        let appended = producer
            .append_again(
                item,
                "invoice-2031",
                event("LineImported").payload(format!("line {item}")),
            )
            .await?;
        let how = if appended.repeated { "already existed" } else { "is new" };
        println!("item {item} is {} and {how}", appended.first);
    }
    Ok(())
}
}
mod last_seat {
use super::shared;
use anabranch_client::{Client, Event, EventQuery, event};
const SEATS: usize = 2;
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    for student in ["ada", "ada", "bob", "eve"] {
        println!("a seat for {student}: {}", enrol(&client, "course:logic", student).await?);
    }
    Ok(())
}
async fn enrol(client: &Client, course: &str, student: &str) -> anyhow::Result<bool> {
    let stream = format!("student-{student}");
    let query = EventQuery::new(&["Enrolled"], &[course]).in_category("student");
    let decide = |taken: &[Event]| {
        let may_enrol = taken.len() < SEATS && taken.iter().all(|seat| seat.stream != stream);
        if may_enrol { vec![event("Enrolled").tag(course)] } else { vec![] }
    };
    let appended = client.update(&stream, decide).query(query).await?;
    Ok(appended.is_some())
}
}
mod projection {
use super::shared;
use anabranch_client::{Filter, From};
use anyhow::Context;
use tokio_postgres::NoTls;
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, balance BIGINT NOT NULL);
    CREATE TABLE IF NOT EXISTS cursors (projection TEXT PRIMARY KEY, cursor BYTEA NOT NULL)";
const DEPOSIT: &str = "
    INSERT INTO balances VALUES ($1, $2)
    ON CONFLICT (account) DO UPDATE SET balance = balances.balance + excluded.balance";
const LOAD_CURSOR: &str = "SELECT cursor FROM cursors WHERE projection = 'balances'";
const SAVE_CURSOR: &str = "
    INSERT INTO cursors VALUES ('balances', $1)
    ON CONFLICT (projection) DO UPDATE SET cursor = excluded.cursor";
#[derive(serde::Deserialize)]
struct Deposited {
    amount: i64,
}
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let url = std::env::var("DATABASE_URL").context("read DATABASE_URL")?;
    let (mut db, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    db.batch_execute("SELECT pg_advisory_lock(hashtext('balances'))").await?;
    db.batch_execute(TABLES).await?;
    let from = match db.query_opt(LOAD_CURSOR, &[]).await? {
        Some(row) => From::saved(row.get(0))?,
        None => From::Start,
    };
    let deposit = db.prepare(DEPOSIT).await?;
    let save_cursor = db.prepare(SAVE_CURSOR).await?;
    let filter = Filter::new().types(["Deposited"]);
    let mut events = client
        .subscribe_category("account")
        .filter(filter)
        .from(from)
        .payloads_required(true)
        .start();
    while let Some(event) = events.next_event().await {
        let event = event?;
        let Deposited { amount } = event.json()?;
        let cursor = events.cursor().context("the subscription has no cursor")?.encode();
        let transaction = db.transaction().await?;
        transaction.execute(&deposit, &[&event.stream, &amount]).await?;
        transaction.execute(&save_cursor, &[&&cursor[..]]).await?;
        transaction.commit().await?;
    }
    Ok(())
}
}
mod read_both_orders {
use super::shared;
use anabranch_client::{Filter, From, Order};
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    for order in [Order::Regional, Order::Global] {
        println!("{order:?}");
        let mut events = client.read_all().order(order).limit(20).events();
        while let Some(event) = events.next().await {
            let event = event?;
            println!("  {:?} {} {} {}", event.place, event.dot, event.stream, event.kind);
        }
    }
    for event in client.read_stream("cart-42").backwards().limit(3).collect().await? {
        println!("revision {}: {}", event.revision, event.kind);
    }
    let added = Filter::new().types(["ItemAdded"]);
    let read = client.read_stream("cart-42").from(From::Revision(1)).filter(added);
    println!("{} items added since revision 1", read.collect().await?.len());
    Ok(())
}
}
mod subscribe_with_cursor {
use super::shared;
use anabranch_client::{From, Message};
const PLACE: &str = "cart-reader.cursor";
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let from = match std::fs::read(PLACE) {
        Ok(bytes) => From::saved(&bytes)?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => From::Start,
        Err(error) => return Err(error.into()),
    };
    let mut subscription = client.subscribe_category("cart").from(from).start();
    while let Some(message) = subscription.next().await {
        match message? {
            Message::Event(event) => println!("{} {}", event.stream, event.kind),
            Message::CaughtUp => println!("caught up, waiting for more"),
            Message::FellBehind => println!("the writers are faster than this reader"),
            Message::Heartbeat { .. } => {}
        }
        if let Some(cursor) = subscription.cursor() {
            std::fs::write(PLACE, cursor.encode())?;
        }
    }
    Ok(())
}
}
mod switch_region {
use super::shared;
use anabranch_client::{Client, event};
use shared::endpoint;
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let home = || endpoint(1, "ANABRANCH_ENDPOINT", 7101);
    let away = || endpoint(2, "ANABRANCH_ENDPOINT_2", 7201);
    let client = Client::builder().region("home", [home()]).fallback_region("away", [away()]);
    let client = client.build()?;
    client.append("profile-5", event("Renamed").payload("Ada")).await?;
    let abroad = client.in_region("away").expect("the region was configured above");
    let there = abroad.read_stream("profile-5").backwards().limit(1).collect().await?;
    println!("read away: {:?}", there.first().map(|event| &event.payload));
    let token = client.session().token();
    let elsewhere = Client::builder().region("away", [away()]).build()?;
    elsewhere.session().merge(&token)?;
    let there = elsewhere.read_stream("profile-5").backwards().limit(1).collect().await?;
    println!("read elsewhere: {:?}", there.first().map(|event| &event.payload));
    Ok(())
}
}
mod unique_name {
use super::shared;
use std::time::Duration;
use anabranch_client::{AppendError, Client, Expect, Refusal, event};
use anyhow::ensure;
use serde_json::json;
const VOUCHER: &str = r#"{
    "category": "voucher",
    "version": 1,
    "fields": { "free": "bounded-counter", "holder": "lww-register" }
}"#;
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let home = client.status().await?.region;
    client.classes().declare("name", &home).await?;
    let missing = client.classes().await_all("name", Duration::from_secs(30)).await?;
    ensure!(missing.is_empty(), "these regions have not confirmed the home of names: {missing:?}");
    for by in ["ada@example.com", "eve@example.com"] {
        println!("the name ada for {by}: {}", take_name(&client, "ada", by).await?);
    }
    client.define(VOUCHER).await?;
    client.counter("voucher-AX17", "free").add(1).await?;
    for by in ["ada@example.com", "eve@example.com"] {
        println!("voucher AX17 for {by}: {}", use_voucher(&client, "AX17", by).await?);
    }
    Ok(())
}
async fn take_name(client: &Client, name: &str, by: &str) -> anyhow::Result<bool> {
    let taken = event("Taken").json(&json!({ "by": by }))?;
    match client.append(format!("name-{name}"), taken).expect(Expect::NoStream).await {
        Ok(_) => Ok(true),
        Err(AppendError::Refused(Refusal::WrongRevision { .. })) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
async fn use_voucher(client: &Client, code: &str, by: &str) -> anyhow::Result<bool> {
    let stream = format!("voucher-{code}");
    match client.counter(&stream, "free").add(-1).await {
        Ok(_) => {
            client.register(&stream, "holder").set(by).await?;
            Ok(true)
        }
        Err(AppendError::Refused(Refusal::RightsShort { .. })) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
}

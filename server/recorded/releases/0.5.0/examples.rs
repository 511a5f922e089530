mod shared {
use anabranch_client::Client;
pub fn client() -> anyhow::Result<Client> {
    let given = std::env::args().nth(1).or_else(|| std::env::var("ANABRANCH_ENDPOINT").ok());
    let endpoint = given.unwrap_or_else(|| "http://127.0.0.1:7101".to_owned());
    Ok(Client::builder().region("home", [endpoint]).build()?)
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
    client.homes().declare("account", &home).await?;
    let missing = client.homes().await_all("account", Duration::from_secs(30)).await?;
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
mod appending {
use std::env;
use std::process::Stdio;
use std::time::Duration;
use anabranch_client::{AppendError, Client, Event, EventId, Expect, Refusal, Regions, event};
use anyhow::{Result, ensure};
use serde_json::json;
use tokio::process::Command;
#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder().region("eu", [env::var("EU")?]).build()?;
    append_a_batch(&client).await?;
    expect_a_revision(&client).await?;
    read_decide_append(&client).await?;
    repeat_after_a_restart(&client).await?;
    wait_for_more_regions(&client).await?;
    retry_an_unknown_outcome(&client).await?;
    append_during_a_partition(&client).await?;
    Ok(())
}
async fn append_a_batch(client: &Client) -> Result<()> {
    let total = json!({"total": 30});
    let appended = client
        .append("order-7", [event("Placed").json(&total)?, event("Confirmed")])
        .and("invoice-7", event("Issued").json(&total)?)
        .await?;
    println!("order-7 is at revision {}", appended.revisions["order-7"]);
    Ok(())
}
async fn expect_a_revision(client: &Client) -> Result<()> {
    match client.append("order-7", event("Cancelled")).expect(Expect::Revision(0)).await {
        Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {
            println!("order-7 has changed, and nothing was written");
        }
        other => drop(other?),
    }
    Ok(())
}
async fn read_decide_append(client: &Client) -> Result<()> {
    let ship = |history: &[Event]| {
        let is_shipped = history.iter().any(|each| each.kind == "Shipped");
        if is_shipped { vec![] } else { vec![event("Shipped")] }
    };
    for _ in 0..2 {
        let shipped = client.update("order-7", ship).await?;
        println!("{}", if shipped.is_some() { "shipped" } else { "nothing to do" });
    }
    Ok(())
}
async fn repeat_after_a_restart(client: &Client) -> Result<()> {
    let id = EventId(0x6f1c2a9e_3b7d_4c58_9a10_5e2f8d4b7c01_u128.to_be_bytes());
    for _ in ["before the crash", "after the restart"] {
        let append = client.append("order-7", event("Paid").id(id));
        let paid = append.first_sent(Duration::from_secs(60)).await?;
        println!("{}", if paid.repeated { "written earlier" } else { "written now" });
    }
    Ok(())
}
async fn wait_for_more_regions(client: &Client) -> Result<()> {
    let append = client.append("order-7", event("Refunded"));
    append.acknowledge(Regions(2), Duration::from_secs(5)).await?;
    println!("the refund survives the loss of a region");
    Ok(())
}
async fn retry_an_unknown_outcome(client: &Client) -> Result<()> {
    let send = || client.append("receipt-7", event("Sent"));
    match send().timeout(Duration::from_millis(1)).await {
        Err(error) if error.is_refused() && error.retryable() => send().await?,
        Err(AppendError::Unknown { retry_key, .. }) => send().retry_of(retry_key).await?,
        other => other?,
    };
    println!("receipts: {}", client.read_stream("receipt-7").collect().await?.len());
    Ok(())
}
async fn append_during_a_partition(client: &Client) -> Result<()> {
    let asia = Client::builder().region("asia", [env::var("ASIA")?]).build()?;
    cli(&["dev", "cut", "asia"]).await?;
    client.append("coupon-7", event("Redeemed")).expect(Expect::NoStream).await?;
    let append = asia.append("coupon-7", event("Redeemed")).expect(Expect::NoStream);
    match append.acknowledge(Regions(2), Duration::from_millis(500)).await {
        Err(AppendError::RegionsShort { reached, .. }) => {
            println!("written, in {reached} region so far");
        }
        other => drop(other?),
    }
    cli(&["dev", "heal"]).await?;
    cli(&["verify", "--wait", "60"]).await?;
    for each in client.read_stream("coupon-7").collect().await? {
        println!("{} in {}", each.kind, each.dot.origin.region);
    }
    Ok(())
}
async fn cli(words: &[&str]) -> Result<()> {
    let status = Command::new("anabranch").args(words).stdout(Stdio::null()).status().await?;
    ensure!(status.success(), "anabranch {} failed", words.join(" "));
    Ok(())
}
}
mod commands {
use std::collections::BTreeSet;
use std::env;
use anabranch_client::{Client, Event, NewEvent, StateCache};
use serde::{Deserialize, Serialize};
#[derive(Serialize, Deserialize)]
enum Show {
    Sold { seat: String, cents: u64 },
    Returned { seat: String },
}
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Client::builder().region("eu", [env::var("EU")?]).build()?;
    let sold = |seat: &str| NewEvent::of(&Show::Sold { seat: seat.to_owned(), cents: 4_950 });
    client.append("show-1", sold("A1")?).await?;
    let seats = StateCache::new(|taken: &mut BTreeSet<String>, each: &Event| {
        if each.is_forgotten() {
            return;
        }
        match each.decode().expect("the payload fits its type") {
            Some(Show::Sold { seat, .. }) => taken.insert(seat),
            Some(Show::Returned { seat }) => taken.remove(&seat),
            None => false,
        };
    });
    for seat in ["A1", "A2", "A2"] {
        let sale = sold(seat)?;
        let sell = |taken: &BTreeSet<String>| {
            if taken.contains(seat) { vec![] } else { vec![sale.clone()] }
        };
        let appended = client.update_state("show-1", &seats, sell).await?;
        println!("{seat} {}", if appended.is_some() { "is sold to you" } else { "is taken" });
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
use std::time::Duration;
use anabranch_client::{Event, OnError, ReadModel};
use anyhow::{Context, Result};
use tokio_postgres::NoTls;
const TABLE: &str = "
    DROP TABLE IF EXISTS balances;
    CREATE TABLE balances (account TEXT PRIMARY KEY, balance BIGINT NOT NULL)";
const DEPOSIT: &str = "
    INSERT INTO balances VALUES ($1, $2)
    ON CONFLICT (account) DO UPDATE SET balance = balances.balance + excluded.balance";
#[derive(serde::Deserialize)]
enum AccountEvent {
    Deposited { amount: i64 },
}
struct Balances(tokio_postgres::Client);
impl ReadModel for Balances {
    type Error = anyhow::Error;
    async fn query(&mut self, sql: &str) -> Result<Option<String>> {
        Ok(self.0.query_typed(sql, &[]).await?.first().map(|row| row.get(0)))
    }
    async fn reset(&mut self) -> Result<()> {
        Ok(self.0.batch_execute(TABLE).await?)
    }
    async fn apply(&mut self, event: &Event) -> Result<()> {
        if !event.is_forgotten()
            && let Some(AccountEvent::Deposited { amount }) = event.decode()?
        {
            self.0.execute(DEPOSIT, &[&event.stream, &amount]).await?;
        }
        Ok(())
    }
    fn on_error(&mut self, _: &Event, error: &anyhow::Error) -> OnError {
        if error.is::<tokio_postgres::Error>() {
            OnError::Stop
        } else {
            OnError::Park(error.to_string())
        }
    }
}
#[tokio::main]
async fn main() -> Result<()> {
    let client = shared::client()?;
    let url = std::env::var("DATABASE_URL").context("read DATABASE_URL")?;
    let (db, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    let projection = client.projection("balances").category("account");
    projection.frozen_after(Duration::from_secs(5)).run(Balances(db)).await
}
}
mod reading {
use std::env;
use std::process::Stdio;
use anabranch_client::{Client, Filter, From, Message, Order, event};
use anyhow::{Context, Result, ensure};
use tokio::process::Command;
#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder()
        .region("eu", [env::var("EU")?])
        .fallback_region("us", [env::var("US")?])
        .build()?;
    let first = [event("Sent"), event("Delivered")];
    client.append("parcel-1", first).and("parcel-2", event("Sent")).await?;
    read_a_stream_or_a_category(&client).await?;
    let other = read_your_own_writes(&client).await?;
    resume_at_a_cursor(&client).await?;
    subscribe_in_global_order(&other).await?;
    subscribe_during_a_partition(&client).await?;
    fail_over(&client, &other).await?;
    Ok(())
}
async fn read_a_stream_or_a_category(client: &Client) -> Result<()> {
    for each in client.read_stream("parcel-1").collect().await? {
        println!("{} {}", each.revision, each.kind);
    }
    for each in client.read_stream("parcel-1").backwards().limit(1).collect().await? {
        println!("last: {}", each.kind);
    }
    let mut sent = client.read_category("parcel").filter(Filter::new().types(["Sent"])).events();
    while let Some(each) = sent.next().await {
        println!("sent: {}", each?.stream);
    }
    Ok(())
}
async fn read_your_own_writes(client: &Client) -> Result<Client> {
    let token = client.session().token();
    let other = Client::builder().region("us", [env::var("US")?]).build()?;
    other.session().merge(&token)?;
    for each in other.read_stream("parcel-2").collect().await? {
        println!("us has {}", each.stream);
    }
    Ok(other)
}
async fn resume_at_a_cursor(client: &Client) -> Result<()> {
    let track = async |client: &Client, from: From| {
        let mut parcels = client.subscribe_category("parcel").from(from).start();
        while let Some(message) = parcels.next().await {
            match message? {
                Message::Event(each) => println!("tracked {} {}", each.stream, each.kind),
                Message::CaughtUp => break, // without this, the loop waits for new events
                _ => {}
            }
        }
        parcels.cursor().context("the subscription has no cursor")
    };
    client.save("tracker", &track(client, From::Start).await?).await?;
    client.append("parcel-2", event("Delivered")).await?;
    println!("resuming in us");
    let us = client.in_region("us").context("us is not configured")?;
    track(&us, From::Cursor(client.savepoint("tracker").await?)).await?;
    Ok(())
}
async fn subscribe_in_global_order(other: &Client) -> Result<()> {
    let mut ordered = other.subscribe_stream("parcel-1").order(Order::Global).start();
    if let Some(each) = ordered.next_event().await {
        println!("first in every region: {}", each?.kind);
    }
    Ok(())
}
async fn subscribe_during_a_partition(client: &Client) -> Result<()> {
    cli(&["dev", "cut", "asia"]).await?;
    client.append("parcel-3", event("Sent")).await?;
    let mut ordered = client.subscribe_stream("parcel-3").order(Order::Global).start();
    while let Some(message) = ordered.next().await {
        if matches!(message?, Message::Heartbeat { blocked_by } if blocked_by == ["asia"]) {
            println!("the global order waits for asia");
            break;
        }
    }
    cli(&["dev", "heal"]).await?;
    cli(&["verify", "--wait", "60"]).await?;
    Ok(())
}
async fn fail_over(client: &Client, other: &Client) -> Result<()> {
    let mut feed = client.subscribe_stream("parcel-4").start();
    feed.next().await.transpose()?;
    println!("subscribed in {}", feed.region().unwrap_or_default());
    cli(&["dev", "kill", "eu"]).await?;
    other.append("parcel-4", event("Sent")).await?;
    if let Some(each) = feed.next_event().await {
        println!("got {} from {}", each?.stream, feed.region().unwrap_or_default());
    }
    cli(&["dev", "start", "eu"]).await?;
    Ok(())
}
async fn cli(words: &[&str]) -> Result<()> {
    let status = Command::new("anabranch").args(words).stdout(Stdio::null()).status().await?;
    ensure!(status.success(), "anabranch {} failed", words.join(" "));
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
    client.homes().declare("name", &home).await?;
    let missing = client.homes().await_all("name", Duration::from_secs(30)).await?;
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

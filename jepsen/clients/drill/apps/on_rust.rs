//! The shop and the bank on the Rust client.

use std::fmt::Debug;
use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use anabranch_client::{
    AppendError, Client, Cursor, Delivery, Event, From, Login, Outcome, ReadError, Refusal,
    StateCache, UpdateError, WriteLost, event,
};
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt, BufReader};

const LEDGER: &str = "rustledger-1";
static LEDGERS: LazyLock<StateCache<Vec<Event>>> =
    LazyLock::new(|| StateCache::new(|history: &mut Vec<Event>, each| history.push(each.clone())));

#[derive(Deserialize)]
struct Settings {
    regions: Vec<Region>,
    ca: String,
    user: String,
    password: String,
    model: String,
    groups: Vec<String>,
}

#[derive(Deserialize)]
struct Region {
    name: String,
    api: u16,
}

#[derive(Serialize, Deserialize)]
struct Request {
    r#do: String,
    id: String,
    amount: i64,
    from: usize,
    to: usize,
    /// Balances that a transfer leaves.
    #[serde(default)]
    balances: [i64; 4],
}

/// A row for each order, and the cursor.
#[derive(Default, Serialize, Deserialize)]
struct ReadModel {
    rows: Vec<Json>,
    cursor: Option<Vec<u8>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let settings: Settings = serde_json::from_str(&std::env::args().nth(1).unwrap_or_default())?;
    let client = connect(&settings)?;
    // Visitors have a session of their own, which holds no order.
    let visitor = connect(&settings)?;
    spawn(project(client.clone(), settings.model));
    for group in settings.groups {
        spawn(work(client.clone(), group));
    }
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let request: Request = serde_json::from_str(&line)?;
        let client = if request.r#do == "browse" { &visitor } else { &client };
        spawn(answer(client.clone(), request));
    }
    Ok(())
}

fn connect(settings: &Settings) -> Result<Client> {
    let nodes = |region: &Region| [format!("https://127.0.0.1:{}", region.api)];
    let own = &settings.regions[0];
    let mut builder = Client::builder().region(own.name.as_str(), nodes(own));
    for other in &settings.regions[1..] {
        builder = builder.fallback_region(other.name.as_str(), nodes(other));
    }
    let login = Login::password(&settings.user, &settings.password);
    Ok(builder.ca_pem(fs::read(&settings.ca)?).login(login).build()?)
}

fn spawn(task: impl Future<Output = Result<()>> + Send + 'static) {
    tokio::spawn(async { task.await.unwrap_or_else(|error| crash(&error)) });
}

fn crash(error: &dyn Debug) -> ! {
    eprintln!("{error:?}");
    std::process::exit(1)
}

/// Returns the outcome of a call that has failed. An error that the manual does not name ends the program.
async fn handle(client: &Client, error: UpdateError) -> &'static str {
    eprintln!("{error}");
    match error {
        UpdateError::Append(AppendError::Unknown { .. }) => return "unknown",
        UpdateError::Append(AppendError::Refused(Refusal::WriteLost(_)))
        | UpdateError::Read(ReadError::WriteLost(_)) => match client.give_up().send().await {
            Err(error) if !error.retryable() => crash(&error),
            _ => {}
        },
        UpdateError::Append(AppendError::Refused(
            Refusal::WrongRevision { .. } | Refusal::Group(_),
        )) => {}
        UpdateError::Append(error) if error.retryable() => {}
        UpdateError::Read(error) if error.retryable() => {}
        other => crash(&other),
    }
    "refused"
}

async fn answer(client: Client, request: Request) -> Result<()> {
    let id = request.id.clone();
    let result: Result<Option<String>, UpdateError> = match request.r#do.as_str() {
        "order" => {
            let placed = event("Placed").json(&json!({ "id": id, "amount": request.amount }))?;
            let appended = client.append(format!("rustorder-{id}"), placed).await;
            appended.map(|appended| Some(appended.region().to_owned())).map_err(Into::into)
        }
        "transfer" => transfer(&client, request).await.map(|()| None),
        _ => {
            let products = client.read_stream("product-1").collect().await;
            ensure!(!products.as_ref().is_ok_and(Vec::is_empty), "the product is missing");
            products.map(|_| None).map_err(Into::into)
        }
    };
    let answer = match result {
        Ok(region) => json!({ "id": id, "outcome": "done", "region": region }),
        Err(error) => {
            let outcome = handle(&client, error).await;
            json!({ "id": id, "outcome": outcome })
        }
    };
    println!("{answer}");
    Ok(())
}

async fn transfer(client: &Client, mut request: Request) -> Result<(), UpdateError> {
    let is_cached = request.amount % 2 == 1;
    let mut decide = move |history: &[Event]| {
        // A recovered transfer was decided on other balances, so it does not count.
        let last = history.iter().rfind(|each| !each.metadata.contains_key("recovered-from"));
        let last = last.map(|last| last.json::<Request>().unwrap_or_else(|error| crash(&error)));
        request.balances = last.map_or([1000; 4], |last| last.balances);
        request.balances[request.from] -= request.amount;
        request.balances[request.to] += request.amount;
        vec![event("Transferred").json(&request).unwrap_or_else(|error| crash(&error))]
    };
    let update = if is_cached {
        client.update_state(LEDGER, &LEDGERS, move |history| decide(history))
    } else {
        client.update(LEDGER, decide)
    };
    update.expect_elsewhere(true).await.map(drop)
}

async fn issue(client: Client, output: &'static str, delivery: Delivery) -> Outcome {
    let stream = delivery.event.stream.replacen("order", output, 1);
    let issued = event("Issued").payload(delivery.event.payload.clone());
    match client.append(stream, issued).done(&delivery).await {
        Ok(_) => Outcome::Done,
        Err(error) => Outcome::Retry(handle(&client, error.into()).await.to_owned()),
    }
}

async fn work(client: Client, name: String) -> Result<()> {
    let output = if name == "billing" { "invoice" } else { "parcel" };
    let group = client.group(format!("rust{name}"));
    loop {
        let mut ended = group.create().category("rustorder").await.map(drop);
        if ended.is_ok() {
            let client = client.clone();
            let handler = move |delivery: Delivery| issue(client.clone(), output, delivery);
            ended = group.consume(handler).until(std::future::pending::<()>()).await;
        }
        if let Err(error) = ended {
            handle(&client, error.into()).await;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn project(client: Client, file: String) -> Result<()> {
    let mut model: ReadModel = if fs::exists(&file)? {
        serde_json::from_slice(&fs::read(&file)?)?
    } else {
        ReadModel::default()
    };
    loop {
        let from = model.cursor()?.map_or(From::Start, From::Cursor);
        let mut orders = client.subscribe_category("rustorder").from(from).start();
        while let Some(next) = orders.next_event().await {
            let order = match next {
                Err(ReadError::WriteLost(_)) => break,
                other => other?,
            };
            let mut row: Json = order.json()?;
            row["origin"] = order.dot.origin.to_string().into();
            row["seq"] = order.dot.seq.0.into();
            model.rows.push(row);
            model.save(&file, orders.cursor())?;
        }
        let mut give_up = client.give_up();
        if let Some(cursor) = model.cursor()? {
            give_up = give_up.cursor(&cursor);
        }
        let rest = match give_up.send().await {
            Err(error) if error.retryable() => continue,
            other => other?,
        };
        eprintln!("gave up {:?}", rest.lost);
        model.rows.retain(|row| !rest.lost.iter().any(|lost| is_among(row, lost)));
        model.save(&file, rest.cursor)?;
    }
}

fn is_among(row: &Json, lost: &WriteLost) -> bool {
    let origin = lost.first.origin.to_string();
    let is_in_range = |seq: u64| (lost.first.seq.0..=lost.last.0).contains(&seq);
    row["origin"] == origin && row["seq"].as_u64().is_some_and(is_in_range)
}

impl ReadModel {
    fn cursor(&self) -> Result<Option<Cursor>> {
        Ok(self.cursor.clone().map(|bytes| Cursor::decode(bytes.into())).transpose()?)
    }

    /// Stores the rows and the cursor in one step.
    fn save(&mut self, file: &str, cursor: Option<Cursor>) -> Result<()> {
        self.cursor = cursor.map(|cursor| cursor.encode().to_vec());
        let new = format!("{file}.new");
        fs::write(&new, serde_json::to_vec(self)?)?;
        Ok(fs::rename(new, file)?)
    }
}

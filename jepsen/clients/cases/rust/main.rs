//! Makes the calls of regions.json with the Rust client. Reads a step a line, and prints its result.

mod calls;
mod shop;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anabranch_client::testing::DevStore;
use anabranch_client::{
    AppendError, Client, Cursor, Delivery, Event, From as Start, HomeError, Message, Outcome,
    ReadError, Refusal, ResidencyError, RetryKey, Subscription, UpdateError,
};
use anyhow::{Error, Result};
use calls::{Step, append, call};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use shop::Shop;
use tokio::sync::watch;
use tokio::task::{JoinHandle, block_in_place};

#[tokio::main(worker_threads = 2)]
async fn main() {
    let mut steps = Steps::default();
    for line in std::io::stdin().lines() {
        let step = Step(serde_json::from_str(&line.unwrap()).unwrap());
        let result = steps.perform(&step).await;
        if let Some(AppendError::Unknown { retry_key, .. }) =
            result.as_ref().err().and_then(Error::downcast_ref)
        {
            steps.unknown = Some((step, retry_key.clone()));
        }
        println!("{}", result.map_or_else(failure, |value| json!({ "value": value })));
    }
}

/// State that steps share.
#[derive(Default)]
struct Steps {
    client: Option<Client>,
    store: Option<DevStore>,
    shop: Option<Shop>,
    timeout: Duration,
    ticket: Vec<u8>,
    remembered: Option<(Vec<Event>, Cursor)>,
    unknown: Option<(Step, RetryKey)>,
    /// Update that decides once the sender is dropped.
    updating: Option<(Sender<()>, JoinHandle<Result<()>>)>,
    feed: Option<(Subscription, Vec<String>)>,
    member: Option<JoinHandle<Result<(), ReadError>>>,
    handled: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl Steps {
    async fn perform(&mut self, step: &Step) -> Result<Json> {
        if step.name() == "connect" {
            self.client = Some(connect(step.arg(0), step)?);
            return Ok(Json::Null);
        }
        let client = self.client.clone().unwrap();
        match step.name() {
            "dev" => {
                let store = match step["binary"].as_str() {
                    Some(binary) => DevStore::start_with(binary.as_ref(), 1).await?,
                    None => DevStore::start(step["regions"].as_u64().unwrap() as usize).await?,
                };
                self.client = Some(connect(&json!(store.endpoints()), step)?);
                self.store = Some(store);
                self.timeout = step.seconds("timeout", 60.0);
            }
            "store.cut" => self.store.as_ref().unwrap().cut(step.text(0)).await?,
            "store.seal" => self.store.as_ref().unwrap().seal(step.text(0)).await?,
            "store.heal" => self.store.as_ref().unwrap().heal().await?,
            "in_region" => self.client = client.in_region(step.text(0)),
            "with_session" => {
                let own = self.store.as_ref().unwrap().client(&client.status().await?.region)?;
                self.client = Some(own.timeout(self.timeout).build()?);
            }
            "retry" => {
                let (first, key) = self.unknown.take().unwrap();
                let again = append(&client, &first).timeout(Duration::from_secs(60)).retry_of(key);
                let again = again.retry_elsewhere(step["retry_elsewhere"] == true);
                return Ok(json!({ "region": again.await?.region() }));
            }
            "follow" => {
                self.feed =
                    Some((client.subscribe_stream(step.option("stream")).start(), Vec::new()))
            }
            "prepare" => {
                let events = vec![(step.text(0), anabranch_client::event("Prepared"))];
                let regions =
                    anabranch_client::Regions(step["regions"].as_u64().unwrap_or(1) as u32);
                self.ticket =
                    client.prepare_replicated(step.text(0), events, regions).await?.to_vec();
            }
            "commit" => client.commit(&self.ticket).await?,
            "remember" => {
                self.remembered =
                    Some(client.read_stream(step.text(0)).collect_with_cursor().await?);
            }
            "give_up" => return self.give_up(&client, step).await,
            "resume" => {
                let cursor = Start::Cursor(self.remembered.take().unwrap().1);
                let events = client.read_stream(step.text(0)).from(cursor).collect().await?;
                return Ok(events.into_iter().map(|event| event.kind).collect());
            }
            "deciding" => self.deciding(client, step.text(0).to_owned()).await,
            "decided" => {
                let (held, updating) = self.updating.take().unwrap();
                drop(held);
                updating.await??;
            }
            "next" => return self.next().await,
            "consume" => self.consume(&client, step),
            "handled" => return Ok(json!(*self.handled.lock())),
            "consumed" => {
                self.member.take().unwrap().await??;
                return Ok(json!(std::mem::take(&mut *self.handled.lock())));
            }
            "shop.open" => self.shop = Some(Shop::open(client).await?),
            "shop.add" => self.shop().add(step.text(0), step.number(1) as i64).await?,
            "shop.order" => return Ok(self.shop().order(step.text(0)).await?.into()),
            "shop.report" => return Ok(json!(self.shop().report())),
            _ => return call(&client, step).await,
        }
        Ok(Json::Null)
    }

    fn shop(&self) -> &Shop {
        self.shop.as_ref().unwrap()
    }

    /// Returns the types of the remembered events that were given up.
    async fn give_up(&mut self, client: &Client, step: &Step) -> Result<Json> {
        let (events, cursor) = self.remembered.as_mut().unwrap();
        let request = client.give_up().cursor(cursor);
        let request = if step["missing"] == true { request.missing() } else { request };
        let given_up = request.send().await?;
        *cursor = given_up.cursor.unwrap();
        let is_lost = |Event { dot, .. }: &&Event| {
            given_up.lost.iter().any(|lost| {
                lost.first.origin == dot.origin && (lost.first.seq..=lost.last).contains(&dot.seq)
            })
        };
        Ok(events.iter().filter(is_lost).map(|event| event.kind.clone()).collect())
    }

    async fn deciding(&mut self, client: Client, stream: String) {
        let (has_read, mut read) = watch::channel(());
        let (held, may_decide) = channel();
        let decide = move |history: &[Event]| {
            has_read.send_replace(());
            block_in_place(|| may_decide.recv().ok());
            vec![anabranch_client::event(format!("After{}", history.last().unwrap().kind))]
        };
        let update = client.update(stream, decide).expect_elsewhere(true);
        self.updating = Some((held, tokio::spawn(async { Ok(update.await.map(drop)?) })));
        read.changed().await.unwrap();
    }

    async fn next(&mut self) -> Result<Json> {
        let (feed, types) = self.feed.as_mut().unwrap();
        let message = tokio::time::timeout(Duration::from_millis(200), feed.next()).await;
        let message = message.ok().flatten().transpose()?;
        if let Some(Message::Event(event)) = &message {
            types.push(event.kind.clone());
        }
        let links = feed.cut_off_from().await.ok();
        let caught_up = message == Some(Message::CaughtUp);
        Ok(json!({
            "caught_up": caught_up, "types": types, "region": feed.region(),
            "has_problem": links.is_none(), "cut_off_from": links,
        }))
    }

    /// Starts a member whose handlers wait for each other.
    fn consume(&mut self, client: &Client, step: &Step) {
        let (at_once, count) = (step.number(1), step.number(2));
        let (counter, mut begun) = watch::channel(0);
        let handled = Arc::clone(&self.handled);
        let handler = move |Delivery { event, .. }| {
            handled.lock().entry(event.stream).or_default().push(event.kind);
            counter.send_modify(|begun| *begun += 1);
            let mut begun = counter.subscribe();
            async move {
                begun.wait_for(|begun| *begun >= at_once).await.unwrap();
                Outcome::Done
            }
        };
        let stop = async move { begun.wait_for(|begun| *begun >= count).await.is_ok() };
        let member = client.group(step.text(0)).consume(handler).at_once(at_once as usize);
        self.member = Some(tokio::spawn(member.until(stop)));
    }
}

fn connect(endpoints: &Json, step: &Step) -> Result<Client> {
    let nodes = |region: &str| serde_json::from_value::<Vec<String>>(endpoints[region].clone());
    let own = step["region"].as_str().unwrap_or("eu");
    let mut builder = Client::builder()
        .region(own, nodes(own)?)
        .timeout(step.seconds("timeout", 60.0))
        .attempt_timeout(step.seconds("attempt_timeout", 30.0))
        .region_patience(step.seconds("region_patience", 3.0));
    for other in ["eu", "us"] {
        if other != own && step["fallback_regions"].is_null() {
            builder = builder.fallback_region(other, nodes(other)?);
        }
    }
    if let Ok(hidden) = nodes("behind_gate") {
        // The client learns the leader's own address, and would go around the gate.
        let gate = nodes("eu")?.remove(0);
        builder = builder.connector(move |to| {
            let to = if to == *hidden[0] { gate.parse().unwrap() } else { to };
            tokio::net::TcpStream::connect(to.authority().unwrap().to_string())
        });
    }
    Ok(builder.build()?)
}

/// Names an error as Python and TypeScript do.
fn failure(error: Error) -> Json {
    let of_read = match (error.downcast_ref(), error.downcast_ref(), error.downcast_ref()) {
        (Some(HomeError::Refused(error)), ..)
        | (_, Some(ResidencyError::Refused(error)), _)
        | (.., Some(UpdateError::Read(error))) => Some(error),
        _ => error.downcast_ref(),
    };
    let holders = error.downcast_ref().and_then(AppendError::withheld);
    if let Some(regions) = holders.or_else(|| of_read?.withheld()) {
        return json!({ "error": "Withheld", "regions": regions });
    }
    let (name, reason) = match (error.downcast_ref(), of_read) {
        (Some(AppendError::Refused(Refusal::WrongRevision { .. })), _) => ("Conflict", ""),
        (Some(AppendError::Refused(Refusal::Tombstoned { .. })), _) => ("Refused", "tombstoned"),
        (Some(AppendError::Refused(Refusal::RightsShort { .. })), _) => ("Refused", "rights_short"),
        (Some(AppendError::Refused(Refusal::HomeUnreachable { .. })), _) => {
            ("Unavailable", "home_unreachable")
        }
        (Some(AppendError::Unknown { .. }), _) => ("Unknown", ""),
        (Some(AppendError::Unavailable { .. } | AppendError::NotCaughtUp { .. }), _)
        | (_, Some(ReadError::Unavailable { .. } | ReadError::NotCaughtUp { .. })) => {
            ("Unavailable", "")
        }
        (_, Some(ReadError::Invalid { .. })) => ("Invalid", ""),
        _ if error.to_string().contains("PATH") => ("NoStore", ""),
        _ => ("another error", ""),
    };
    json!({ "error": name, "reason": reason, "message": error.to_string() })
}

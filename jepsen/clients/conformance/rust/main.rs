//! Adapter of the Rust client for the conformance suite (docs/reference/conformance-suite.md).

mod calls;
mod connect;
mod failure;
mod requests;
mod shop;
mod step;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anabranch_client::testing::DevStore;
use anabranch_client::{
    Aggregates, AppendError, Appended, Client, Cursor, Delivery, Event, From as Start, Message,
    Order, Outcome, ReadError, RetryKey, Session, Subscription,
};
use anyhow::Result;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use shop::Shop;
use step::Step;
use tokio::sync::watch;
use tokio::task::{JoinHandle, block_in_place};

#[tokio::main(worker_threads = 2)]
async fn main() {
    let mut steps = Steps::default();
    for line in std::io::stdin().lines() {
        let step = Step(serde_json::from_str(&line.unwrap()).unwrap());
        let result = steps.perform(&step).await;
        println!("{}", result.map_or_else(failure::failure, |value| json!({ "value": value })));
    }
}

/// State that steps share.
#[derive(Default)]
struct Steps {
    client: Option<Client>,
    store: Option<DevStore>,
    shop: Option<Shop>,
    ticket: Vec<u8>,
    cursor: Option<Cursor>,
    remembered: Vec<Event>,
    /// Last append whose outcome was unknown, with its key.
    unknown: Option<(Step, RetryKey)>,
    /// Update that decides once the sender is dropped.
    updating: Option<(Sender<()>, JoinHandle<Result<()>>)>,
    feed: Option<(Subscription, Vec<String>)>,
    watch: Option<Aggregates>,
    member: Option<JoinHandle<Result<(), ReadError>>>,
    handled: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl Steps {
    async fn perform(&mut self, step: &Step) -> Result<Json> {
        if step.name() == "connect" {
            let client = connect::connect(step)?;
            if step["session"] == true {
                client.session().merge(&self.client.as_ref().unwrap().session().token())?;
            }
            self.client = Some(client);
            self.feed = None;
            self.watch = None;
            return Ok(Json::Null);
        }
        let client = self.client.clone().unwrap();
        match step.name() {
            "dev" => {
                self.store = None;
                let (store, client) = connect::dev(step).await?;
                self.store = Some(store);
                self.client = Some(client);
            }
            "store.cut" => self.store.as_ref().unwrap().cut(step.text(0)).await?,
            "store.seal" => self.store.as_ref().unwrap().seal(step.text(0)).await?,
            "store.heal" => self.store.as_ref().unwrap().heal().await?,
            "in_region" => self.client = client.in_region(step.text(0)),
            "with_session" => self.client = Some(client.with_session(Session::new())),
            "follow" => self.follow(&client, step),
            "watch" => self.watch = Some(requests::aggregate(&client, step).watch()),
            "save" => client.save(step.text(0), self.cursor.as_ref().unwrap()).await?,
            "savepoint" => self.cursor = Some(client.savepoint(step.text(0)).await?),
            "prepare" => {
                let new = |kind| (step.text(1), requests::new_event(kind, step));
                let events: Vec<_> = step.texts_from(2).map(new).collect();
                self.ticket =
                    client.prepare_replicated(step.text(0), events, step.regions()).await?.to_vec();
            }
            "commit" => client.commit(&self.ticket).await?,
            "abort" => client.abort(&self.ticket).await?,
            "deciding" => self.deciding(client, step.text(0).to_owned()).await,
            "decided" => {
                let (held, updating) = self.updating.take().unwrap();
                drop(held);
                updating.await??;
            }
            "consume" => self.consume(&client, step),
            "shop.open" => self.shop = Some(Shop::open(client).await?),
            "shop.add" => self.shop().add(step.text(0), step.number(1) as i64).await?,
            _ => return self.ask(&client, step).await,
        }
        Ok(Json::Null)
    }

    /// Performs a step that has a result.
    async fn ask(&mut self, client: &Client, step: &Step) -> Result<Json> {
        Ok(match step.name() {
            "append" => {
                let result = requests::append(client, step, self.cursor.as_ref()).await;
                if let Err(AppendError::Unknown { retry_key, .. }) = &result {
                    self.unknown = Some((step.clone(), retry_key.clone()));
                }
                of_appended(&result?, step)
            }
            "retry" => {
                let (mut first, key) = self.unknown.clone().unwrap();
                first.0["options"]["timeout"] = Json::Null;
                let again = requests::append(client, &first, self.cursor.as_ref()).retry_of(key);
                of_appended(&again.retry_elsewhere(step["retry_elsewhere"] == true).await?, &first)
            }
            "remember" => {
                let (events, cursor) = requests::read(client, step).collect_with_cursor().await?;
                self.remembered = events;
                self.cursor = Some(cursor);
                types(&self.remembered)
            }
            "resume" => {
                let cursor = Start::Cursor(self.cursor.clone().unwrap());
                types(&client.read_stream(step.text(0)).from(cursor).collect().await?)
            }
            "give_up" => self.give_up(client, step).await?,
            "take" => self.take(step.number(0)).await?,
            "next" => self.next().await?,
            "watched" => {
                json!({ "value": self.watch.as_mut().unwrap().next().await.unwrap()?.value })
            }
            "in_doubt" => {
                let all = client.in_doubt(step.text(0)).await?;
                if let Some(last) = all.last() {
                    self.ticket = last.ticket.to_vec();
                }
                all.into_iter().map(|each| each.name).collect()
            }
            "handled" => json!(*self.handled.lock()),
            "consumed" => {
                self.member.take().unwrap().await??;
                json!(std::mem::take(&mut *self.handled.lock()))
            }
            "shop.order" => self.shop().order(step.text(0)).await?.into(),
            "shop.report" => json!(self.shop().report()),
            _ => calls::call(client, step).await?,
        })
    }

    fn shop(&self) -> &Shop {
        self.shop.as_ref().unwrap()
    }

    /// Returns the types of the remembered events that were given up.
    async fn give_up(&mut self, client: &Client, step: &Step) -> Result<Json> {
        let cursor = self.cursor.as_mut().unwrap();
        let request = client.give_up().cursor(cursor);
        let request = if step["missing"] == true { request.missing() } else { request };
        let given_up = request.send().await?;
        *cursor = given_up.cursor.unwrap();
        let is_lost = |Event { dot, .. }: &&Event| {
            given_up.lost.iter().any(|lost| {
                lost.first.origin == dot.origin && (lost.first.seq..=lost.last).contains(&dot.seq)
            })
        };
        Ok(types(self.remembered.iter().filter(is_lost)))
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

    fn follow(&mut self, client: &Client, step: &Step) {
        let mut feed = match step["stream"].as_str() {
            Some(stream) => client.subscribe_stream(stream),
            None => client.subscribe_category(step.option("category")),
        };
        feed = feed.order(if step["order"] == "global" { Order::Global } else { Order::Regional });
        if step["resume"] == true {
            feed = feed.from(Start::Cursor(self.cursor.clone().unwrap()));
        }
        self.feed = Some((feed.upcast(step["upcast"] == true).start(), Vec::new()));
    }

    async fn take(&mut self, count: u64) -> Result<Json> {
        let (feed, types) = self.feed.as_mut().unwrap();
        let before = types.len();
        for _ in 0..count {
            types.push(feed.next_event().await.unwrap()?.kind);
        }
        self.cursor = feed.cursor();
        Ok(json!(types[before..]))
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
        let fail_once = step.option("fail_once").to_owned();
        let handler = move |Delivery { event, attempt, .. }| {
            let fails = event.kind == fail_once && attempt == 1;
            handled.lock().entry(event.stream).or_default().push(event.kind);
            counter.send_modify(|begun| *begun += 1);
            let mut begun = counter.subscribe();
            async move {
                begun.wait_for(|begun| *begun >= at_once).await.unwrap();
                if fails { Outcome::Retry("no luck".to_owned()) } else { Outcome::Done }
            }
        };
        let stop = async move { begun.wait_for(|begun| *begun >= count).await.is_ok() };
        let group = client.group(step.text(0)).upcast(step["upcast"] == true);
        let member = group.consume(handler).at_once(at_once as usize);
        self.member = Some(tokio::spawn(member.until(stop)));
    }
}

fn of_appended(appended: &Appended, step: &Step) -> Json {
    let revision = appended.revision_of(step.text(0));
    json!({ "region": appended.region(), "revision": revision, "repeated": appended.repeated })
}

fn types<'a>(events: impl IntoIterator<Item = &'a Event>) -> Json {
    events.into_iter().map(|event| event.kind.as_str()).collect()
}

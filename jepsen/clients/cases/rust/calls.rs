//! Steps that need nothing but a client.

use std::future::IntoFuture;
use std::num::NonZeroU64;
use std::time::Duration;

use anabranch_client::{
    Append, Client, Dot, Event, Expect, Filter, FoundConflict, From as Start, HandOver,
    HomedCategory, Operation, Policy, ReadError, Regions, Rule, Scope, event,
};
use anyhow::Result;
use futures_util::future::try_join_all;
use serde_json::{Value as Json, json};

/// Step of the table. Indexing gives an option.
pub struct Step(pub Json);

impl std::ops::Index<&str> for Step {
    type Output = Json;

    fn index(&self, option: &str) -> &Json {
        &self.0["options"][option]
    }
}

impl Step {
    pub fn name(&self) -> &str {
        self.0["do"].as_str().unwrap()
    }
    pub fn arg(&self, nth: usize) -> &Json {
        &self.0["args"][nth]
    }
    pub fn text(&self, nth: usize) -> &str {
        self.arg(nth).as_str().unwrap_or_default()
    }
    pub fn number(&self, nth: usize) -> u64 {
        self.arg(nth).as_u64().unwrap()
    }
    pub fn option(&self, name: &str) -> &str {
        self[name].as_str().unwrap_or_default()
    }
    pub fn seconds(&self, option: &str, default: f64) -> Duration {
        Duration::from_secs_f64(self[option].as_f64().unwrap_or(default))
    }
}

pub async fn call(client: &Client, step: &Step) -> Result<Json> {
    let name = step.text(0);
    let classes = client.classes();
    match step.name() {
        "delete" => drop(client.delete(name).expect(expected(step)).await?),
        "tombstone" => drop(client.tombstone(name).await?),
        "truncate" => client.truncate(name, step.number(1)).await?,
        "forget" => drop(client.forget(name).await?),
        "define" => drop(client.define(step.arg(0).to_string()).await?),
        "classes.declare" => drop(classes.declare(name, step.text(1)).await?),
        "classes.end" => drop(classes.end(name, None).await?),
        "classes.hand_over" => {
            classes
                .hand_over(HandOver::category(step.option("category"), step.option("to")))
                .await?;
        }
        "set_residency" => {
            let regions: Vec<String> = serde_json::from_value(step.arg(1).clone())?;
            client
                .set_residency(name, regions)
                .keep_existing(step["keep_existing"] == true)
                .await?;
        }
        "remove_residency" => client.remove_residency(name).await?,
        "set_retention" => {
            let max_events = step["max_events"].as_u64().and_then(NonZeroU64::new);
            let max_age_ms = NonZeroU64::new(step.seconds("max_age", 0.0).as_millis() as u64);
            let scope = Scope::Category(step.option("category").into());
            client.set_retention(scope, Rule { max_events, max_age_ms }).await?;
        }
        "operate" => {
            let operation = Operation::from_json(step.arg(1)[0].as_object().unwrap().clone());
            client
                .aggregate(name)
                .operate([operation])
                .own_rights_only(step["own_rights_only"] == true)
                .await?;
        }
        "create_group" => {
            let mut group = client.group(name).create().regional(step["regional"] == true);
            if let Some(category) = step["category"].as_str() {
                group = group.category(category);
            }
            if let Some(home) = step["home"].as_str() {
                group = group.home(home);
            }
            group.timeout(step.seconds("timeout", 30.0)).await?;
        }
        "conflicts.set_policy" => {
            let policy = Policy::named(step.text(1), Vec::new()).map_err(|error| {
                ReadError::Invalid { field: "policy".into(), problem: error.to_string() }
            })?;
            client.set_policy(name, &policy, None).await?;
        }
        _ => return ask(client, step).await,
    }
    Ok(Json::Null)
}

/// Performs a step that has a result.
async fn ask(client: &Client, step: &Step) -> Result<Json> {
    let name = step.text(0);
    let classes = client.classes();
    Ok(match step.name() {
        "append" => json!({ "region": append(client, step).await?.region() }),
        "read" => read(client, step).await?.iter().map(of_event).collect(),
        "data" => read(client, step)
            .await?
            .iter()
            .map(Event::json::<Json>)
            .collect::<Result<Json, _>>()?,
        "residency" => {
            let rules = client.residency().await?.into_iter();
            rules
                .map(|rule| json!({ "category": rule.category, "regions": rule.regions }))
                .collect()
        }
        "aggregate" => json!({ "value": client.aggregate(name).get().await?.value }),
        "classes.await_all" => {
            json!(classes.await_all(name, Duration::from_secs(step.number(1))).await?)
        }
        "classes.list" => classes.list().await?.into_iter().map(of_home).collect(),
        "classes.get" => classes.get(name).await?.map(of_home).into(),
        "retention" => client.retention().await?.into_iter().map(of_rule).collect(),
        "erasure" => {
            let erasure = client.erasure(name).await?;
            let nodes = erasure.nodes.iter().map(|node| json!({ "confirmed": node.confirmed }));
            json!({ "streams": erasure.streams, "nodes": nodes.collect::<Json>() })
        }
        "sell" => {
            let decide = |history: &[Event]| {
                let sold = history.len() as u64;
                Vec::from_iter((sold < step.number(2)).then(|| event(format!("Sold{sold}"))))
            };
            let buyers = (0..step.number(1)).map(|_| client.update(name, decide).into_future());
            try_join_all(buyers).await?.iter().flatten().count().into()
        }
        "resolve" => {
            let found = client.conflicts().stream(name).feed().next_conflict().await.unwrap()?;
            let mut runs = found.against.iter().chain([&found.events]);
            let run = runs.find(|run| run.origin.region.as_str() == step.text(1)).unwrap();
            client.resolve(name, &Dot { origin: run.origin.clone(), seq: run.last }, None)?.await?;
            of_conflict(&found)
        }
        "conflicts.list" => {
            let all = client.conflicts();
            let some = if step["open_only"] == true {
                all.open_only()
            } else {
                all.stream(step.option("stream"))
            };
            some.page().await?.conflicts.iter().map(of_conflict).collect()
        }
        other => panic!("there is no step {other}"),
    })
}

pub fn append(client: &Client, step: &Step) -> Append {
    let new = |kind| match step["subject"].as_str() {
        Some(subject) => event(kind).payload("{}").subject(subject),
        None => event(kind).payload("{}"),
    };
    let events: Vec<_> = (1..).map_while(|nth| step.arg(nth).as_str()).map(new).collect();
    let append = client
        .append(step.text(0), events)
        .expect(expected(step))
        .acknowledge(Regions(step["regions"].as_u64().unwrap_or(1) as u32), Duration::from_secs(60))
        .timeout(step.seconds("timeout", 60.0))
        .expect_elsewhere(step["expect_elsewhere"] == true)
        .retry_elsewhere(step["retry_elsewhere"] == true)
        .fail_fast(step["fail_fast"] == true);
    match step["first_sent_ago"].as_u64() {
        Some(ago) => append.first_sent(Duration::from_secs(ago)),
        None => append,
    }
}

fn expected(step: &Step) -> Expect {
    match &step["expect"][step.text(0)] {
        Json::Null => Expect::Any,
        other => other.as_u64().map_or(Expect::NoStream, Expect::Revision),
    }
}

async fn read(client: &Client, step: &Step) -> Result<Vec<Event>> {
    let mut read = match step["stream"].as_str() {
        Some(stream) => client.read_stream(stream),
        None => client.read_category(step.option("category")),
    };
    if let Some(types) = step["types"].as_array() {
        read = read.filter(Filter::new().types(types.iter().filter_map(Json::as_str)));
    }
    if let Some(revision) = step["from_revision"].as_u64() {
        read = read.from(Start::Revision(revision));
    }
    if step["with_conflicts"] == true {
        read = read.with_conflicts();
    }
    if let Some(required) = step["payloads_required"].as_bool() {
        read = read.payloads_required(required);
    }
    Ok(read.collect().await?)
}

fn of_event(event: &Event) -> Json {
    json!({
        "type": event.kind,
        "payload": String::from_utf8_lossy(&event.payload),
        "is_forgotten": event.is_forgotten(),
        "withheld": event.withheld().map(|one| json!({ "type": one.kind, "regions": one.regions })),
        "region": event.dot.origin.region.as_str(),
        "dot": of_dot(&event.dot),
        "standing": event.concurrency.as_ref().map(|one| format!("{:?}", one.standing).to_lowercase()),
    })
}

fn of_conflict(found: &FoundConflict) -> Json {
    json!({
        "stream": found.stream,
        "policy": found.policy,
        "standing": format!("{:?}", found.standing).to_lowercase(),
        "winner": found.winner.as_ref().map(of_dot),
    })
}

fn of_dot(dot: &Dot) -> Json {
    json!({ "region": dot.origin.region.as_str() })
}

fn of_home(HomedCategory { category, home, .. }: HomedCategory) -> Json {
    json!({ "category": category, "home": { "region": home.region, "epoch": home.epoch } })
}

fn of_rule((scope, rule): (Scope, Rule)) -> Json {
    json!({ "category": scope.category(), "max_events": rule.max_events, "max_age_ms": rule.max_age_ms })
}

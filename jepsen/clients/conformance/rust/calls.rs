//! Steps that need nothing but a client.

use std::future::IntoFuture;
use std::num::NonZeroU64;
use std::time::Duration;

use anabranch_client::{
    Client, Comparison, Dot, Event, FoundConflict, HandOver, HomedCategory, Operation, Policy,
    Query, ReadError, Rule, Scope, event,
};
use anyhow::Result;
use futures_util::future::try_join_all;
use serde_json::{Value as Json, json};

use crate::requests::{aggregate, expected, read};
use crate::step::{Step, items, texts};

pub async fn call(client: &Client, step: &Step) -> Result<Json> {
    let name = step.text(0);
    let classes = client.homes();
    match step.name() {
        "delete" => drop(client.delete(name).expect(expected(step)).await?),
        "tombstone" => drop(client.tombstone(name).await?),
        "truncate" => client.truncate(name, step.number(1)).await?,
        "forget" => drop(client.forget(name).await?),
        "define" if step["force"] == true => {
            client.define_forced(step.arg(0).to_string()).await?;
        }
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
            let operation = |each: &Json| Operation::from_json(each.as_object().unwrap().clone());
            client
                .aggregate(name)
                .operate(items(step.arg(1)).map(operation))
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
    let classes = client.homes();
    Ok(match step.name() {
        "flood" => {
            let spawn = |_| tokio::spawn(client.append(name, event("A")).into_future());
            for appended in try_join_all((0..step.number(1)).map(spawn)).await? {
                appended?;
            }
            client.read_stream(name).collect().await?.len().into()
        }
        "read" => read(client, step).collect().await?.iter().map(of_event).collect(),
        "data" => read(client, step)
            .collect()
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
        "aggregate" => json!({ "value": aggregate(client, step).get().await?.value }),
        "query" => query(client, step).await?,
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

async fn query(client: &Client, step: &Step) -> Result<Json> {
    let whole = client.query(step.text(0)).top(step.count("top"));
    let mut query = texts(&step["select"]).into_iter().fold(whole, Query::select);
    for condition in items(step.arg(1)) {
        let field = condition[0].as_str().unwrap();
        query = query.where_(field, Comparison::Greater, condition[2].clone());
    }
    let mut all = query.all();
    let mut found = Vec::new();
    while let Some(aggregate) = all.next().await.transpose()? {
        found.push(json!({ "stream": aggregate.stream, "value": aggregate.value }));
    }
    Ok(found.into())
}

fn of_event(event: &Event) -> Json {
    json!({
        "stream": event.stream,
        "type": event.kind,
        "id": event.id().to_string(),
        "metadata": event.metadata,
        "tags": event.tags().collect::<Vec<_>>(),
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

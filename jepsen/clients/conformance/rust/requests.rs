//! Builds the requests that several steps share.

use std::time::Duration;

use anabranch_client::{
    AggregateRef, Append, Client, Condition, Cursor, EventId, EventQuery, Expect, Filter,
    From as Start, NewEvent, Read, cancel_timer, event,
};
use serde_json::{Value as Json, json};

use crate::step::{Step, items, texts};

pub fn append(client: &Client, step: &Step, cursor: Option<&Cursor>) -> Append {
    let mut events: Vec<_> = step.texts_from(1).map(|kind| new_event(kind, step)).collect();
    events.extend(step["cancel_timer"].as_str().map(cancel_timer));
    let mut append = client
        .append(step.text(0), events)
        .expect(expected(step))
        .acknowledge(step.regions(), step.seconds("regions_within", 60.0))
        .expect_elsewhere(step["expect_elsewhere"] == true)
        .retry_elsewhere(step["retry_elsewhere"] == true)
        .fail_fast(step["fail_fast"] == true);
    if step["condition"].is_object() {
        let mut condition = Condition::new(query(&step["condition"]["query"]));
        if step["condition"]["after"] == true {
            condition = condition.after(cursor.unwrap().clone());
        }
        append = append.condition(condition);
    }
    if let Some(timeout) = step["timeout"].as_f64() {
        append = append.timeout(Duration::from_secs_f64(timeout));
    }
    if let Some(ago) = step["first_sent_ago"].as_f64() {
        append = append.first_sent(Duration::from_secs_f64(ago));
    }
    append
}

pub fn new_event(kind: &str, step: &Step) -> NewEvent {
    let data = match (&step["data"], step.count("size")) {
        (Json::Null, 0) => json!({}),
        (Json::Null, size) => json!("x".repeat(size as usize)),
        (data, _) => data.clone(),
    };
    let mut new = event(kind).json(&data).unwrap().tags(texts(&step["tags"]));
    if let Some(id) = step["id"].as_str() {
        let id = u128::from_str_radix(&id.replace('-', ""), 16).unwrap();
        new = new.id(EventId(id.to_be_bytes()));
    }
    if let Some(subject) = step["subject"].as_str() {
        new = new.subject(subject);
    }
    if let Some(id) = step["timer"]["id"].as_str() {
        let delay = Duration::from_secs_f64(step["timer"]["after"].as_f64().unwrap());
        new = new.schedule_after(id, delay);
    }
    new
}

pub fn expected(step: &Step) -> Expect {
    match &step["expect"][step.text(0)] {
        Json::Null => Expect::Any,
        other if other == "exists" => Expect::Exists,
        other => other.as_u64().map_or(Expect::NoStream, Expect::Revision),
    }
}

pub fn read(client: &Client, step: &Step) -> Read {
    let mut read = match (step["stream"].as_str(), step["category"].as_str()) {
        (Some(stream), _) => client.read_stream(stream),
        (_, Some(category)) => client.read_category(category),
        _ if step["query"].is_object() => client.read_query(query(&step["query"])),
        _ => client.read_all(),
    };
    if step["types"].is_array() {
        read = read.filter(Filter::new().types(texts(&step["types"])));
    }
    if let Some(revision) = step["from_revision"].as_u64() {
        read = read.from(Start::Revision(revision));
    }
    if step["backwards"] == true {
        read = read.backwards();
    }
    if step["with_conflicts"] == true {
        read = read.with_conflicts();
    }
    if let Some(required) = step["payloads_required"].as_bool() {
        read = read.payloads_required(required);
    }
    read.limit(step.count("limit").into()).upcast(step["upcast"] == true)
}

pub fn aggregate(client: &Client, step: &Step) -> AggregateRef {
    let whole = client.aggregate(step.text(0)).top(step.count("top"));
    texts(&step["select"]).into_iter().fold(whole, AggregateRef::select)
}

fn query(query: &Json) -> EventQuery {
    let mut parts =
        items(&query["items"]).map(|item| (texts(&item["types"]), texts(&item["tags"])));
    let (types, tags) = parts.next().unwrap();
    parts
        .fold(EventQuery::new(&types, &tags), |all, (types, tags)| all.or(&types, &tags))
        .in_category(query["category"].as_str().unwrap())
}

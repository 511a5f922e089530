//! Requests that create, extend and delete topics.

use std::collections::BTreeMap;

use anabranch_core::kafka::Code;
use anabranch_core::topic::Configs;
use anabranch_gateway::topics::configs::{edited, entries};
use anabranch_gateway::topics::{Fault, NO_ID, Patience, Session};

use super::configs::read_set;
use super::wire::{In, Out, Read};

pub(super) async fn create_topics(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let usual = session.kafka.auto_partitions.max(1);
    let topics = from.structs(|from| {
        let name = from.text()?;
        let partitions = from.i32()?;
        let replicas = from.i16()?;
        let placed = from.structs(|from| Ok((from.i32()?, from.list(In::i32)?)))?.len();
        let edits = from.structs(read_set)?;
        let configs = edited(Configs::new(), &edits).and_then(|configs| {
            session.kafka.check_quorum(&edits)?;
            let wrong = || Fault::new(Code::InvalidReplicationFactor, "it must be -1, or above 0");
            (replicas == -1 || replicas > 0).then_some(configs).ok_or_else(wrong)
        });
        let partitions = match (partitions, placed) {
            (-1, 0) => usual,
            (-1, _) => placed as u32,
            _ => partitions.max(0).cast_unsigned(),
        };
        Ok((name, partitions, configs))
    })?;
    let patience = Patience::of_request(from.i32()?);
    let only_checks = from.since(1, In::bool)?.unwrap_or_default();
    let replicas = session.gateway().neighbours().len() as i16;
    session.kafka.catch_up().await;
    out.throttle(2).length(topics.len());
    for (name, partitions, configs) in topics {
        let created = match &configs {
            Ok(configs) => session.create(&name, partitions, configs, only_checks, patience).await,
            Err(fault) => Err(fault.clone()),
        };
        out.text(&name).since(7, |out| out.uuid(session.kafka.topic_id(&name)));
        out.fault(1, created.as_ref().err()).since(5, |out| match created.and(configs) {
            Ok(configs) => out.i32(partitions.cast_signed()).i16(replicas).structs(
                entries(&configs),
                // It can be changed, and is not a secret.
                |out, (key, value, source)| {
                    out.text(key).text(&value).bool(false).i8(source).bool(false)
                },
            ),
            Err(_) => out.i32(-1).i16(-1).length(0),
        });
        out.tags();
    }
    Ok(true)
}

pub(super) async fn create_partitions(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let topics = from.structs(|from| {
        let wanted = (from.text()?, from.i32()?.max(0).cast_unsigned());
        from.structs(|from| from.list(In::i32)).map(|_placed| wanted)
    })?;
    let _timeout_ms = from.i32()?;
    let only_checks = from.bool()?;
    session.kafka.catch_up().await;
    let mut grown = Vec::new();
    for (name, partitions) in topics {
        grown.push((session.grow(&name, partitions, only_checks).await, name));
    }
    out.throttle(0)
        .structs(grown, |out, (result, name)| out.text(&name).fault(0, result.as_ref().err()));
    Ok(true)
}

pub(super) async fn delete_topics(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let asked = if from.version >= 6 {
        from.structs(|from| Ok((from.text()?, from.uuid()?)))?
    } else {
        from.list(|from| Ok((from.text()?, NO_ID)))?
    };
    session.kafka.catch_up().await;
    let has_ids = asked.iter().any(|(_, id)| *id != NO_ID);
    let names = if has_ids { session.topics_by_id().await } else { BTreeMap::new() };
    out.throttle(1).length(asked.len());
    for (name, id) in asked {
        let name = if id == NO_ID { Some(&name) } else { names.get(&id) };
        let fault = match name {
            Some(name) => session.delete_topic(name).await.err(),
            None => Some(Code::UnknownTopicId.into()),
        };
        out.optional_text(name.map(String::as_str)).since(6, |out| out.uuid(id));
        out.fault(5, fault.as_ref()).tags();
    }
    Ok(true)
}

pub(super) async fn delete_records(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let asked = from.by_topic(In::i64)?;
    let is_current = session.kafka.catch_up().await;
    out.throttle(0).length(asked.len());
    for (topic, partitions) in asked {
        out.text(&topic).length(partitions.len());
        for (nth, before) in partitions {
            let first = if is_current {
                session.truncate(&topic, nth, before).await
            } else {
                Err(Code::NotLeaderOrFollower)
            };
            out.i32(nth).i64(first.map_or(-1, u64::cast_signed)).code(first.err()).tags();
        }
        out.tags();
    }
    Ok(true)
}

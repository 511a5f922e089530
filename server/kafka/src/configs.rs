//! Requests for the settings of topics and brokers.

use anabranch_core::kafka::Code;
use anabranch_core::topic::{KNOWN, Values};
use anabranch_gateway::topics::configs::{DEFAULT, DEFAULTS, Edit, OF_BROKER, SET};
use anabranch_gateway::topics::{Fault, Session};

use super::wire::{In, Out, Read};

/// Kinds of resources that have settings.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Type of a setting, with its number in Kafka.
#[derive(Clone, Copy)]
enum Type {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

fn type_of(name: &str) -> Type {
    let of_topics = DEFAULTS.iter().find(|row| row.0 == name).map_or(name, |row| row.1);
    match (name, KNOWN.iter().find(|row| row.0 == of_topics).map(|row| row.2)) {
        ("auto.create.topics.enable" | "delete.topic.enable", _)
        | (_, Some(Values::OneOf(["false"]))) => Type::Boolean,
        ("num.partitions" | "default.replication.factor", _) => Type::Int,
        (_, Some(Values::Number(_, most))) if most <= i32::MAX.into() => Type::Int,
        (_, Some(Values::Number(..))) => Type::Long,
        (_, Some(Values::Ratio)) => Type::Double,
        (_, Some(Values::AnyOf(_))) => Type::List,
        (_, Some(Values::OneOf(_)) | None) => Type::String,
    }
}

/// Reads a name and a value.
pub(super) fn read_set(from: &mut In) -> Read<Edit> {
    Ok((from.text()?, SET, from.optional_text()?))
}

pub(super) async fn describe(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let asked =
        from.structs(|from| Ok((from.i8()?, from.text()?, from.optional_list(In::text)?)))?;
    let kafka = &session.kafka;
    // The client may have made a change through another node.
    kafka.catch_up().await;
    let counted = kafka.await_counted().await;
    out.throttle(0).length(asked.len());
    for (kind, name, keys) in asked {
        let found = match kind {
            TOPIC => session.settings_of_topic(&name, counted).await,
            BROKER => Ok(kafka.entries_of_broker(&name)),
            _ => Ok(Vec::new()),
        };
        let fault = found.as_ref().err().copied().map(Fault::from);
        let mut found = found.unwrap_or_default();
        let keys = keys.unwrap_or_default();
        found.retain(|(key, ..)| keys.is_empty() || keys.iter().any(|asked| asked == key));
        out.fault(0, fault.as_ref()).i8(kind).text(&name);
        out.structs(found, |out, (key, value, source)| {
            out.text(key).text(&value).bool(source == OF_BROKER);
            // It is not a secret, and has no synonyms or description.
            if out.version == 0 { out.bool(source == DEFAULT) } else { out.i8(source) }
                .bool(false)
                .since(1, |out| out.length(0))
                .since(3, |out| out.i8(type_of(key) as i8).null_text())
        });
        out.tags();
    }
    Ok(true)
}

/// Answers `AlterConfigs`, which replaces all settings.
pub(super) async fn alter(session: &mut Session, from: In, out: &mut Out) -> Read<bool> {
    answer_edits(session, from, out, false).await
}

/// Answers `IncrementalAlterConfigs`.
pub(super) async fn alter_some(session: &mut Session, from: In, out: &mut Out) -> Read<bool> {
    answer_edits(session, from, out, true).await
}

async fn answer_edits(session: &Session, mut from: In, out: &mut Out, keeps: bool) -> Read<bool> {
    let read_edit = |from: &mut In| {
        if keeps { Ok((from.text()?, from.i8()?, from.optional_text()?)) } else { read_set(from) }
    };
    let asked = from.structs(|from| Ok((from.i8()?, from.text()?, from.structs(read_edit)?)))?;
    let only_checks = from.bool()?;
    session.kafka.catch_up().await;
    out.throttle(0).length(asked.len());
    for (kind, topic, edits) in asked {
        let fault = match kind {
            TOPIC => session.edit_settings(&topic, &edits, keeps, only_checks).await.err(),
            _ => Some(Fault::new(
                Code::InvalidRequest,
                "only the settings of topics can be changed here",
            )),
        };
        out.fault(0, fault.as_ref()).i8(kind).text(&topic).tags();
    }
    Ok(true)
}

//! Reporting and changing the settings of topics.

use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::{Code, Shape, category_of};
use anabranch_core::topic::{Configs, KNOWN, MIN_REGIONS, Settings, Values};

use super::Kafka;
use super::batch::Record;
use super::connection::Session;
use super::inert::is_inert;
use super::residency::HOLDERS_SETTING;
use super::wire::{Fault, In, Out, Read};

/// Kinds of resources that have settings.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Sources of a value.
const OF_TOPIC: i8 = 1;
const OF_BROKER: i8 = 4;
const DEFAULT: i8 = 5;
/// Operations on a setting.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// Settings of a broker, each with the setting of topics whose default it is.
const DEFAULTS: [(&str, &str); 7] = [
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.retention.ms", "retention.ms"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
];

/// Name, value and source of a setting.
pub(super) type Entry = (&'static str, String, i8);
/// Name, operation and value.
pub(super) type Edit = (String, i8, Option<String>);

/// Refuses records that the settings of their topic do not allow. The fault names all of them, and the reason of the first.
pub(super) fn check_records(
    settings: &Settings,
    now_ms: u64,
    records: &[Record],
) -> Result<(), Fault> {
    let mut wrong = (0..)
        .zip(records)
        .filter_map(|(nth, record)| Some((nth, check_record(settings, now_ms, record).err()?)));
    let Some((first, mut fault)) = wrong.next() else { return Ok(()) };
    fault.records = [first].into_iter().chain(wrong.map(|(nth, _)| nth)).collect();
    Err(fault)
}

fn check_record(settings: &Settings, now_ms: u64, record: &Record) -> Result<(), Fault> {
    if settings.compacts && record.key.is_none() {
        return Err(Fault::new(Code::InvalidRecord, "a record of a compacted topic needs a key"));
    }
    let timestamp = record.timestamp;
    let least = now_ms.saturating_sub(settings.before_ms);
    let most = now_ms.saturating_add(settings.after_ms);
    let is_outside = u64::try_from(timestamp).is_ok_and(|ms| !(least..=most).contains(&ms));
    if is_outside && !settings.has_append_time {
        let why = format!("the timestamp is {timestamp}, but the topic takes {least} to {most}");
        return Err(Fault::new(Code::InvalidTimestamp, why));
    }
    Ok(())
}

/// Returns all settings of a topic that was given these.
pub(super) fn entries(configs: &Configs) -> Vec<Entry> {
    let all = KNOWN.iter().map(|&(name, default, _)| match configs.get(name) {
        Some(value) => (name, value.clone(), OF_TOPIC),
        None => (name, default.to_owned(), DEFAULT),
    });
    all.collect()
}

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

/// Applies edits, and checks the result. A null value stands for the default.
pub(super) fn edited(mut configs: Configs, edits: &[Edit]) -> Result<Configs, Fault> {
    for (name, operation, value) in edits {
        let known = KNOWN.iter().find(|(known, ..)| known == name);
        match (*operation, value, known) {
            (DELETE, ..) | (SET, None, _) => configs.remove(name),
            (SET, Some(value), _) if is_inert(name, value) => configs.remove(name),
            (SET, Some(value), _) => configs.insert(name.clone(), value.trim().to_owned()),
            (APPEND | SUBTRACT, Some(value), Some((_, default, Values::AnyOf(_)))) => {
                let named = || value.split(',').map(str::trim);
                let old = configs.get(name).map_or(*default, String::as_str).split(',');
                let rest = old.map(str::trim).filter(|word| named().all(|other| other != *word));
                let words = Vec::from_iter(rest.chain(named().filter(|_| *operation == APPEND)));
                let list = words.join(",");
                let changed = configs.insert(name.clone(), list);
                // A list must not grow from edit to edit.
                check(&configs).map(|()| changed)?
            }
            _ => {
                let why = format!("{name:.80} does not take the operation {operation}");
                return Err(Fault::new(Code::InvalidConfig, why));
            }
        };
    }
    check(&configs).map(|()| configs)
}

fn check(configs: &Configs) -> Result<(), Fault> {
    Settings::of(configs).map(drop).map_err(|wrong| Fault::new(Code::InvalidConfig, wrong.problem))
}

impl Kafka {
    /// Refuses an edit that asks for more copies than a quorum of this region has, or for more regions than there are.
    pub(super) fn check_quorum(&self, edits: &[Edit]) -> Result<(), Fault> {
        let voters = self.gateway().neighbours().iter().filter(|node| node.is_voter).count();
        let quorum = voters / 2 + 1;
        let members = self.state().region(|region| region.members().len());
        for (name, _, value) in edits.iter().filter(|(_, operation, _)| *operation == SET) {
            let Some(Ok(copies)) = value.as_ref().map(|value| value.trim().parse::<usize>()) else {
                continue;
            };
            let why = match name.as_str() {
                // As in Kafka, all replicas are always enough.
                "min.insync.replicas" if copies.min(voters) > quorum => {
                    format!("{name} is {copies}, but this region's quorum is {quorum}")
                }
                MIN_REGIONS if copies > members => {
                    format!("{name} is {copies}, but the number of member regions is {members}")
                }
                _ => continue,
            };
            return Err(Fault::new(Code::InvalidConfig, why));
        }
        Ok(())
    }

    fn entries_of_topic(&self, topic: &str) -> Vec<Entry> {
        let name = category_of(topic).unwrap_or_default();
        let holders = self.state().region(|region| region.residency().holders(&name).cloned());
        let mut all = entries(&self.state().region(|region| {
            let own = log_partitions(region, &name).map(|_| region.retention().topic(&name));
            let mut configs = own.map(|own| own.configs.clone()).unwrap_or_default();
            // A rule of the category applies too.
            if let Some(age) = region.retention_of(&name).rule.max_age_ms
                && own.and_then(|own| own.settings.retention_ms).is_none_or(|ms| age.get() < ms)
            {
                configs.insert("retention.ms".to_owned(), age.to_string());
            }
            configs
        }));
        all.extend(holders.map(|holders| (HOLDERS_SETTING, holders.to_string(), OF_BROKER)));
        all
    }

    fn entries_of_broker(&self, id: &str) -> Vec<Entry> {
        let broker = self.brokers().into_iter().find(|broker| id.parse() == Ok(broker.id));
        let listener = broker.map(|it| ("advertised.listeners", format!("CLIENT://{it}")));
        let own = [
            ("auto.create.topics.enable", (self.auto_partitions > 0).to_string()),
            ("num.partitions", self.auto_partitions.max(1).to_string()),
            ("default.replication.factor", self.gateway().neighbours().len().to_string()),
            ("delete.topic.enable", "true".to_owned()),
        ];
        let defaults = DEFAULTS.into_iter().filter_map(|(name, of_topics)| {
            KNOWN.iter().find(|row| row.0 == of_topics).map(|row| (name, row.1.to_owned()))
        });
        own.into_iter()
            .chain(listener)
            .chain(defaults)
            .map(|(name, value)| (name, value, OF_BROKER))
            .collect()
    }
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
            TOPIC => {
                session.partitions(&name, counted).await.map(|_| kafka.entries_of_topic(&name))
            }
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
        let edit = async {
            if kind != TOPIC {
                let why = "only the settings of topics can be changed here";
                return Err(Fault::new(Code::InvalidRequest, why));
            }
            let name = session.category_for(&[Verb::Declare, Verb::Delete], &topic)?;
            session.kafka.check_quorum(&edits)?;
            let plan = |shape: &Shape| {
                let known = if keeps { shape.topic.configs.clone() } else { Configs::new() };
                Ok(shape.change(edited(known, &edits)?))
            };
            session.change_log_topic(&name, only_checks, &plan).await
        };
        let fault = edit.await.err();
        out.fault(0, fault.as_ref()).i8(kind).text(&topic).tags();
    }
    Ok(true)
}

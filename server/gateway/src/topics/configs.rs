//! Reporting and changing the settings of topics.

use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::{Code, Shape, category_of};
use anabranch_core::topic::{Configs, KNOWN, MIN_REGIONS, Settings, Values};
use anabranch_views::offsets::NotBuilt;

use super::batch::Record;
use super::inert::is_inert;
use super::residency::HOLDERS_SETTING;
use super::{Fault, Session, Topics};

/// Sources of a value.
const OF_TOPIC: i8 = 1;
pub const OF_BROKER: i8 = 4;
pub const DEFAULT: i8 = 5;
/// Operations on a setting.
pub const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// Settings of a broker, each with the setting of topics whose default it is.
pub const DEFAULTS: [(&str, &str); 7] = [
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.retention.ms", "retention.ms"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
];

/// Name, value and source of a setting.
pub type Entry = (&'static str, String, i8);
/// Name, operation and value.
pub type Edit = (String, i8, Option<String>);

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
pub fn entries(configs: &Configs) -> Vec<Entry> {
    let all = KNOWN.iter().map(|&(name, default, _)| match configs.get(name) {
        Some(value) => (name, value.clone(), OF_TOPIC),
        None => (name, default.to_owned(), DEFAULT),
    });
    all.collect()
}

/// Applies edits, and checks the result. A null value stands for the default.
pub fn edited(mut configs: Configs, edits: &[Edit]) -> Result<Configs, Fault> {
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

impl Session {
    /// Returns the settings of a topic. `counted` is the result of [`Topics::await_counted`].
    pub async fn settings_of_topic(
        &self,
        topic: &str,
        counted: Result<(), NotBuilt>,
    ) -> Result<Vec<Entry>, Code> {
        self.partitions(topic, counted).await.map(|_| self.kafka.entries_of_topic(topic))
    }

    /// Edits the settings of a log topic. Those that are not named stay only if it `keeps` them.
    pub async fn edit_settings(
        &self,
        topic: &str,
        edits: &[Edit],
        keeps: bool,
        only_checks: bool,
    ) -> Result<(), Fault> {
        let name = self.category_for(&[Verb::Declare, Verb::Delete], topic)?;
        self.kafka.check_quorum(edits)?;
        let plan = |shape: &Shape| {
            let known = if keeps { shape.topic.configs.clone() } else { Configs::new() };
            Ok(shape.change(edited(known, edits)?))
        };
        self.change_log_topic(&name, only_checks, &plan).await
    }
}

impl Topics {
    /// Refuses an edit that asks for more copies than a quorum of this region has, or for more regions than there are.
    pub fn check_quorum(&self, edits: &[Edit]) -> Result<(), Fault> {
        let voters = self.gateway().neighbours().iter().filter(|node| node.is_voter).count();
        let quorum = voters / 2 + 1;
        let members = self.region(|region| region.members().len());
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
        let holders = self.region(|region| region.residency().holders(&name).cloned());
        let mut all = entries(&self.region(|region| {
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

    /// Returns the settings of the broker with this id.
    pub fn entries_of_broker(&self, id: &str) -> Vec<Entry> {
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

//! Settings of log topics, under Kafka's names.

use std::collections::BTreeMap;

use Values::{AnyOf, Number, OneOf, Ratio};

use crate::refusal::Invalid;

/// Values of settings, by name.
pub type Configs = BTreeMap<String, String>;

/// Values that a setting takes.
#[derive(Debug, Clone, Copy)]
pub enum Values {
    /// Whole numbers from the first to the second.
    Number(i64, i64),
    /// Numbers from 0 to 1.
    Ratio,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// Some of these words, with commas between them.
    AnyOf(&'static [&'static str]),
}

/// Name of the setting for the number of regions that must hold a record.
pub const MIN_REGIONS: &str = "min.insync.regions";

const VALUE_BYTES: usize = 64;
const NO_LIMIT: &str = "9223372036854775807";
const AMOUNT: Values = Number(0, i64::MAX);

/// Name, default and values of each setting. A new row or value needs a new format: older nodes would ignore its event.
pub const KNOWN: &[(&str, &str, Values)] = &[
    ("cleanup.policy", "delete", AnyOf(&["compact", "delete"])),
    ("retention.ms", "-1", Number(-1, i64::MAX)),
    ("retention.bytes", "-1", Number(-1, i64::MAX)),
    ("segment.bytes", "1073741824", Number(1024 * 1024, i64::MAX)),
    ("segment.ms", "600000", Number(1, i64::MAX)),
    ("min.compaction.lag.ms", "0", AMOUNT),
    ("max.compaction.lag.ms", NO_LIMIT, Number(1, i64::MAX)),
    ("min.cleanable.dirty.ratio", "0.5", Ratio),
    ("delete.retention.ms", "86400000", AMOUNT),
    ("max.message.bytes", "1048588", Number(0, 1_048_588)),
    ("message.timestamp.type", "CreateTime", OneOf(&["CreateTime", "LogAppendTime"])),
    ("message.timestamp.before.max.ms", NO_LIMIT, AMOUNT),
    ("message.timestamp.after.max.ms", NO_LIMIT, AMOUNT),
    ("message.timestamp.difference.max.ms", NO_LIMIT, AMOUNT),
    (MIN_REGIONS, "1", Number(1, 255)),
    // Raft does at least what these ask for.
    ("min.insync.replicas", "1", Number(1, 2)),
    ("unclean.leader.election.enable", "false", OneOf(&["false"])),
    ("flush.messages", "1", AMOUNT),
    ("flush.ms", "0", AMOUNT),
    // Records are fetched without compression. `producer` is Kafka's default, and asks for no codec.
    ("compression.type", "uncompressed", OneOf(&["uncompressed", "producer"])),
];

impl Values {
    /// Returns the values that are allowed in words, unless `value` is one of them.
    pub fn missed_by(self, value: &str) -> Option<String> {
        match self {
            _ if value.len() > VALUE_BYTES => Some(format!("at most {VALUE_BYTES} bytes long")),
            Number(least, most) => (!value.parse().is_ok_and(|n: i64| (least..=most).contains(&n)))
                .then(|| format!("a whole number from {least} to {most}")),
            Ratio => (!value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)))
                .then(|| "a number from 0 to 1".to_owned()),
            OneOf(words) => (!words.iter().any(|word| word.eq_ignore_ascii_case(value)))
                .then(|| format!("one of {}", words.join(", "))),
            AnyOf(words) => (!value.split(',').all(|word| words.contains(&word.trim())))
                .then(|| format!("a list of {}", words.join(", "))),
        }
    }
}

/// Meaning of a topic's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// True if the oldest records may be deleted.
    pub deletes: bool,
    /// Age at which a record is deleted.
    pub retention_ms: Option<u64>,
    /// Bytes of a partition beyond which its oldest records are deleted.
    pub retention_bytes: Option<u64>,
    /// Largest number of bytes by which a partition may exceed that size.
    pub segment_bytes: u64,
    /// True if a record replaces the earlier ones with its key.
    pub compacts: bool,
    /// Least time between two compactions of a partition.
    pub compact_every_ms: u64,
    /// Age before which compaction leaves a record alone.
    pub min_lag_ms: u64,
    /// Age at which a single new record starts a compaction.
    pub max_lag_ms: u64,
    /// Share of new records that starts a compaction, in thousandths.
    pub dirty_per_mille: u64,
    /// Time for which a tombstone outlives the records that it replaces.
    pub tombstone_ms: u64,
    /// Largest size of a batch, as it is sent.
    pub batch_bytes: u64,
    /// True if records get the time of their append.
    pub has_append_time: bool,
    /// Largest distance of a producer's timestamp into the past.
    pub before_ms: u64,
    /// Largest distance of it into the future.
    pub after_ms: u64,
    /// Number of regions that must hold a record before its producer gets an acknowledgement.
    pub regions: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self::of_valid(&Configs::new())
    }
}

impl Settings {
    /// Reads settings.
    ///
    /// # Errors
    /// One of them cannot be obeyed. The error names it.
    pub fn of(configs: &Configs) -> Result<Self, Invalid> {
        let refuse = |problem: String| Err(Invalid::new("configs", problem, 0, 0));
        for (name, value) in configs {
            let Some((.., values)) = KNOWN.iter().find(|(known, ..)| known == name) else {
                return refuse(format!(
                    "{name:.80} is not served; see docs/migrate/kafka-topics.md"
                ));
            };
            if let Some(allowed) = values.missed_by(value) {
                return refuse(format!("{name} is '{value:.80}', but must be {allowed}"));
            }
        }
        let settings = Self::of_valid(configs);
        if settings.min_lag_ms > settings.max_lag_ms {
            return refuse("min.compaction.lag.ms is above max.compaction.lag.ms".to_owned());
        }
        Ok(settings)
    }

    fn of_valid(configs: &Configs) -> Self {
        let text = |name: &str| {
            let default = KNOWN.iter().find(|(known, ..)| *known == name).map_or("", |row| row.1);
            configs.get(name).map_or(default, String::as_str)
        };
        let limit = |name: &str| text(name).parse::<u64>().ok();
        let number = |name: &str| limit(name).unwrap_or_default();
        let deletes = text("cleanup.policy").contains("delete");
        let max_lag_ms = number("max.compaction.lag.ms");
        let compact_every_ms = number("segment.ms").min(max_lag_ms);
        let ratio: f64 = text("min.cleanable.dirty.ratio").parse().unwrap_or_default();
        let difference_ms = number("message.timestamp.difference.max.ms");
        Self {
            deletes,
            retention_ms: limit("retention.ms").filter(|_| deletes),
            retention_bytes: limit("retention.bytes").filter(|_| deletes),
            segment_bytes: number("segment.bytes"),
            compacts: text("cleanup.policy").contains("compact"),
            compact_every_ms,
            min_lag_ms: number("min.compaction.lag.ms").max(compact_every_ms),
            max_lag_ms,
            dirty_per_mille: (ratio * 1000.0) as u64,
            tombstone_ms: number("delete.retention.ms"),
            batch_bytes: number("max.message.bytes"),
            has_append_time: text("message.timestamp.type").eq_ignore_ascii_case("LogAppendTime"),
            before_ms: number("message.timestamp.before.max.ms").min(difference_ms),
            after_ms: number("message.timestamp.after.max.ms").min(difference_ms),
            regions: number(MIN_REGIONS) as u32,
        }
    }

    /// Returns true if records go without anybody asking.
    pub fn removes_records(&self) -> bool {
        self.compacts || self.retention_ms.is_some() || self.retention_bytes.is_some()
    }
}

//! Settings of Kafka's topics that mean nothing here. Tools copy them from other clusters, so they are accepted. They
//! are not stored.

use anabranch_core::topic::Values::{self, Number, OneOf};

const FLAG: Values = OneOf(&["true", "false"]);
const AMOUNT: Values = Number(0, i64::MAX);
const LEVEL: Values = Number(-131_072, 22);
/// -2 stands for the topic's own retention.
const LOCAL_LIMIT: Values = Number(-2, i64::MAX);

/// Name and values of each setting. `None` stands for any text.
const INERT: &[(&str, Option<Values>)] = &[
    // Consumers cannot tell how records were stored.
    ("compression.type", Some(OneOf(&["gzip", "snappy", "lz4", "zstd"]))),
    ("compression.gzip.level", Some(LEVEL)),
    ("compression.lz4.level", Some(LEVEL)),
    ("compression.zstd.level", Some(LEVEL)),
    ("file.delete.delay.ms", Some(AMOUNT)),
    ("index.interval.bytes", Some(AMOUNT)),
    ("preallocate", Some(FLAG)),
    ("segment.index.bytes", Some(AMOUNT)),
    ("segment.jitter.ms", Some(AMOUNT)),
    ("message.downconversion.enable", Some(FLAG)),
    ("message.format.version", None),
    ("follower.replication.throttled.replicas", None),
    ("leader.replication.throttled.replicas", None),
    ("local.retention.bytes", Some(LOCAL_LIMIT)),
    ("local.retention.ms", Some(LOCAL_LIMIT)),
    ("remote.log.copy.disable", Some(FLAG)),
    ("remote.log.delete.on.disable", Some(FLAG)),
    ("remote.storage.enable", Some(FLAG)),
    // The default is the largest size that is possible.
    ("max.message.bytes", Some(Number(1_048_589, i32::MAX as i64))),
];

/// Returns true if a topic behaves with this value as it does without the setting.
pub(super) fn is_inert(name: &str, value: &str) -> bool {
    let takes = |values: Values| values.missed_by(value.trim()).is_none();
    INERT.iter().any(|(known, values)| *known == name && values.is_none_or(takes))
}

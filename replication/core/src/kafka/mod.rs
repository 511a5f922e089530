//! Decisions behind Kafka's protocol: names of topics, who is in a [`group`], and the course of a [`transaction`].
//!
//! The state of a group or a transactional id is a *ledger*: events in a stream that only one region writes.
//!
//! Source: docs/adr/0033-kafka.md.

pub mod group;
pub mod kind;
pub mod promise;
mod shape;
#[cfg(test)]
mod tests;
pub mod transaction;

pub use shape::{Shape, partition_added};

use serde::{Deserialize, Serialize};

use crate::event::Event;
pub use crate::prepared::{STAGED_PREFIX, TRANSACTION_PREFIX};
use crate::refusal::Invalid;
use crate::region::Region;

/// Largest number of partitions of a log topic. One append must be able to name them all.
pub const PARTITIONS_MAX: u32 = 990;
/// Type of the events that Kafka's producers write.
pub const RECORD: &str = crate::event::KAFKA_RECORD;
/// Type of the events that take an offset in a partition, and are no records.
pub const HOLE: &str = "$KafkaHole";
/// Name of the metadata with the key of a record.
pub const KEY: &str = "key";
/// Name of the metadata with a key that is not text.
pub const BINARY_KEY: &str = "key-base64";
/// Name of the metadata that marks a null value.
pub const NO_VALUE: &str = "null";
/// Type of the events that count the partitions of a log topic.
const PARTITION_ADDED: &str = "PartitionAdded";
/// Bytes of the name of a topic.
const TOPIC_BYTES: usize = 249;
/// Bytes of the name of a group, and of a transactional id.
const ID_BYTES: usize = 255;

/// Beginning of the streams `NAME/REGION` with the ledgers of groups.
pub const GROUP_PREFIX: &str = "$kafka.group-";
/// Beginning of the streams `ID/REGION` that tell when a commit begins and ends.
pub const COMMIT_PREFIX: &str = "$kafka.commit-";
/// Beginning of the streams `STREAM/REGION` with the end offsets that a region has promised for a partition.
pub const PROMISED_PREFIX: &str = "$kafka.promised-";
/// A ledger has a whole state at each multiple of this revision.
pub const WHOLE_EVERY: u64 = 32;
/// Key of the metadata that names the stream of a staged batch.
pub const STAGED_STREAM: &str = "stream";

/// Error code of Kafka's protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(i16)]
#[allow(missing_docs, reason = "Kafka's manual describes the codes, under these names")]
pub enum Code {
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    NotLeaderOrFollower = 6,
    RequestTimedOut = 7,
    MessageTooLarge = 10,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    InvalidTopic = 17,
    NotEnoughReplicas = 19,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    InvalidCommitOffsetSize = 28,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    InvalidTimestamp = 32,
    UnsupportedSaslMechanism = 33,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidPartitions = 37,
    InvalidReplicationFactor = 38,
    InvalidConfig = 40,
    InvalidRequest = 42,
    PolicyViolation = 44,
    OutOfOrderSequenceNumber = 45,
    InvalidProducerEpoch = 47,
    InvalidTxnState = 48,
    InvalidProducerIdMapping = 49,
    ConcurrentTransactions = 51,
    TransactionalIdAuthorizationFailed = 53,
    SecurityDisabled = 54,
    KafkaStorageError = 56,
    SaslAuthenticationFailed = 58,
    UnknownProducerId = 59,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    FencedLeaderEpoch = 74,
    MemberIdRequired = 79,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    GroupSubscribedToTopic = 86,
    InvalidRecord = 87,
    UnstableOffsetCommit = 88,
    UnknownTopicId = 100,
}

/// Returns the category of a topic. A category ends at the first `-`, so `~` stands for it.
///
/// # Errors
/// Kafka does not allow this name.
pub fn category_of(topic: &str) -> Result<String, Invalid> {
    if is_name(topic, b'-') {
        return Ok(topic.replace('-', "~"));
    }
    let problem = format!("must have 1 to {TOPIC_BYTES} letters, digits, '-', '_' or '.'");
    Err(Invalid::new("topic", problem, TOPIC_BYTES as u64, topic.len() as u64))
}

/// Returns true if Kafka's clients can name the category.
pub fn has_topic(category: &str) -> bool {
    is_name(category, b'~')
}

/// Returns the topic of a category.
pub fn topic_of(category: &str) -> String {
    category.replace('~', "-")
}

fn is_name(name: &str, dash: u8) -> bool {
    (1..=TOPIC_BYTES).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || [b'.', b'_', dash].contains(&byte))
}

/// Returns true if the text can be the name of a group, or a transactional id.
pub fn is_id(id: &str) -> bool {
    (1..=ID_BYTES).contains(&id.len()) && !id.contains(char::is_control)
}

/// Returns the stream of a partition of a log topic.
pub fn partition_stream(region: &Region, category: &str, partition: u32) -> String {
    region.retention().topic(category).partition_stream(category, partition)
}

/// Returns the stream that makes a homed category a log topic. It has one event for each partition of each life.
pub fn topic_stream(category: &str) -> String {
    format!("{category}-partitions")
}

/// Returns true if the stream is a ledger.
pub fn is_ledger(stream: &str) -> bool {
    stream.starts_with(GROUP_PREFIX) || stream.starts_with(TRANSACTION_PREFIX)
}

/// Home that an operator wants a group to have. The newest one by stamp counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Name of the region.
    pub region: String,
    /// True if that region takes over without the old home.
    pub force: bool,
}

impl Move {
    /// Returns the stream with the moves of a group.
    pub fn stream(group: &str) -> String {
        format!("$kafka.home-{group}")
    }

    /// Returns the event that asks for this move.
    pub fn event(&self, group: &str) -> Event {
        let payload = serde_json::to_vec(self).expect("a text and a flag are valid JSON");
        Event::bare(Self::stream(group), "GroupMoved", payload.into())
    }
}

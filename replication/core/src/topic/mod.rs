//! The state of a Kafka topic: its settings, and how often it was deleted. Each event of `$kafka.topic-CATEGORY` holds all of it.
//!
//! Source: docs/adr/0044-topics.md.

mod jumps;
mod settings;

pub use jumps::{JUMP, Jumps, Loss};
pub use settings::{Configs, KNOWN, MIN_REGIONS, Settings, Values};

use serde::{Deserialize, Serialize};

use crate::event::Event;
use crate::id::Dot;
use crate::lww::{Rank, Ranked};
use crate::refusal::Invalid;
use crate::stamp::Stamp;

/// Beginning of the streams with the states of topics. The category follows.
pub const PREFIX: &str = "$kafka.topic-";
const CHANGED: &str = "TopicChanged";

/// State of a topic. Its JSON is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Topic {
    /// Number of the changes that went through the home. An announcement does not, and so never undoes one.
    pub version: u32,
    /// Number of deletions. Each life has its own streams, so offsets begin at 0 again.
    pub life: u32,
    /// Number of partitions of all former lives.
    pub retired: u64,
    /// Number of partitions that clients were promised before the first record, or 0.
    pub announced: u32,
    /// Settings that were given.
    pub configs: Configs,
    /// Homes that were lost in this life, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<Loss>,
    /// Meaning of `configs`. Only [`read`](Self::read) fills it in.
    #[serde(skip)]
    pub settings: Settings,
}

impl Topic {
    /// Returns the stream with the states of a topic.
    pub fn stream(category: &str) -> String {
        [PREFIX, category].concat()
    }

    /// Returns the stream of a partition.
    pub fn partition_stream(&self, category: &str, nth: u32) -> String {
        match self.life {
            0 => format!("{category}-{nth}"),
            life => format!("{category}-{nth}.{life}"),
        }
    }

    /// Returns the number of the partition that would have this stream.
    pub fn partition_of(&self, stream: &str) -> Option<u32> {
        let (category, id) = stream.split_once('-')?;
        let nth = id.split('.').next()?.parse().ok()?;
        (self.partition_stream(category, nth) == stream).then_some(nth)
    }

    /// Returns the next state, with other settings.
    pub fn with(&self, configs: Configs) -> Self {
        Self { version: self.version.saturating_add(1), announced: 0, configs, ..self.clone() }
    }

    /// Returns the event that sets this state.
    pub fn event(&self, category: &str) -> Event {
        Event::bare(Self::stream(category), CHANGED, self.payload().into())
    }

    pub(crate) fn payload(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts are valid JSON")
    }

    /// Reads the payload of such an event.
    ///
    /// # Errors
    /// The reason why the event has no effect.
    pub fn read(payload: &[u8]) -> Result<Self, Invalid> {
        let topic: Self = serde_json::from_slice(payload)
            .map_err(|error| Invalid::new("topic", error.to_string(), 0, 0))?;
        Ok(Self { settings: Settings::of(&topic.configs)?, ..topic })
    }
}

/// A state, with the event that set it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stated(pub(crate) Stamp, pub(crate) Dot, pub(crate) Topic);

impl Ranked for Stated {
    fn rank(&self) -> Rank<'_> {
        Rank { version: self.2.version, stamp: self.0, dot: &self.1 }
    }
}

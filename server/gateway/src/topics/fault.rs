//! Errors for Kafka's clients.

use anabranch_base::admission::Outcome;
use anabranch_core::kafka::Code;

/// Error for a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Its code.
    pub code: Code,
    /// Words, for the versions that have room for them.
    pub why: String,
    /// Outcome for the metrics.
    pub outcome: Outcome,
    /// Places of the records in a batch that have caused it.
    pub records: Vec<i32>,
}

impl Fault {
    /// Returns a fault with these words.
    pub fn new(code: Code, why: impl ToString) -> Self {
        Self { code, why: why.to_string(), outcome: of_code(code), records: Vec::new() }
    }
}

impl From<Code> for Fault {
    fn from(code: Code) -> Self {
        Self::new(code, format!("{code:?}"))
    }
}

/// Returns the outcome that a code counts as in the metrics.
pub fn of_code(code: Code) -> Outcome {
    match code {
        Code::RequestTimedOut => Outcome::Unknown,
        Code::LeaderNotAvailable
        | Code::NotLeaderOrFollower
        | Code::NotEnoughReplicas
        | Code::KafkaStorageError
        | Code::CoordinatorLoadInProgress
        | Code::CoordinatorNotAvailable => Outcome::Unavailable,
        _ => Outcome::Refused,
    }
}

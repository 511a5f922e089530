//! Errors of the client. *Refused* and *unknown* are kept apart.

use std::time::Duration;

use anabranch_core::refusal::WriteLost;
use anabranch_core::refusal::{ConditionFailed, Invalid, Refusal, Unconfirmed, Withheld};
use anabranch_core::{Context, DecodeError};
use anabranch_proto::convert::{ConvertError, cause, never_sent};
use tonic::{Code, Status};

use crate::append::{Appended, RetryKey};

/// Reasons why an append did not succeed as asked.
///
/// [`is_refused`](Self::is_refused): nothing was written. [`is_unknown`](Self::is_unknown): it may
/// have been. [`RegionsShort`](Self::RegionsShort) is neither: it was written, in its own region.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The region refused it, for a reason that a program can read. The most frequent one is
    /// [`Refusal::WrongRevision`]: an expectation did not hold. Read the streams again and decide anew.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The region refused it, for a reason that this release has no name for.
    #[error("refused with {code:?}: {message}")]
    Rejected {
        /// The gRPC code.
        code: Code,
        /// The server's words.
        message: String,
    },
    /// Until the deadline, the region did not hold what the client's session has written or seen, perhaps in
    /// another region. [`Session`](crate::Session) says how to continue if it never will.
    #[error(
        "{region} does not hold what the session has seen after {waited:.1?}, missing {missing}"
    )]
    NotCaughtUp {
        /// The region that was asked last.
        region: String,
        /// Events that the session has seen and the region does not hold.
        missing: Context,
        /// Time that was spent trying.
        waited: Duration,
    },
    /// No node took it until the deadline: none could be reached, or none was a leader.
    #[error("no node took the append in {waited:.1?}: {last}")]
    Unavailable {
        /// Time that was spent trying.
        waited: Duration,
        /// Failure of the last attempt.
        last: String,
    },
    /// There is no definition of aggregates of the category.
    #[error("there is no definition of aggregates of category {category:?}")]
    NoDefinition {
        /// The category.
        category: String,
    },
    /// It was written long ago, or never, and the region cannot tell any more. A retry gets the same answer:
    /// read the streams to see. Their events show the [ids](crate::Event::own_id) that they were given.
    #[error(
        "it was written long ago or never, and the region cannot tell any more: read the streams to see"
    )]
    Forgotten {
        /// Of what was written up to this Unix millisecond, the region has forgotten some.
        until_unix_ms: u64,
    },
    /// It is durable in its own region, but in fewer regions than asked for. A deletion needs a second region unasked.
    #[error("{}", too_few(*wanted, *reached, missing))]
    RegionsShort {
        /// Regions asked for.
        wanted: u32,
        /// Regions that have not confirmed a deletion. Empty if the caller has asked for the regions.
        missing: Vec<String>,
        /// Regions known to hold it.
        reached: u32,
        /// The append, which stays written.
        appended: Box<Appended>,
    },
    /// It may have been written. Retry with [`Append::retry_of`](crate::Append::retry_of) only.
    #[error("no acknowledgement after {waited:.1?}: {doubt}")]
    Unknown {
        /// Names the attempt, for a retry that cannot write twice.
        retry_key: RetryKey,
        /// Time that was spent trying.
        waited: Duration,
        /// Reason why the outcome is not known.
        #[source]
        doubt: Doubt,
    },
}

/// Reasons why the outcome of an append is unknown.
#[derive(Debug, thiserror::Error)]
pub enum Doubt {
    /// Attempts went unanswered until the deadline.
    #[error("{attempts} attempt(s), the last unanswered one: {}", cause(last))]
    NoAnswer {
        /// Attempts made.
        attempts: u32,
        /// Failure of the last unanswered attempt.
        last: Box<Status>,
    },
    /// An attempt went unanswered, then a later one was refused.
    ///
    /// The refusal speaks for the later attempt only: the earlier one may still be on its way, or the
    /// node that refused may not have heard of it.
    #[error("an earlier attempt went unanswered, a later one was refused: {refusal}")]
    RefusedLater {
        /// The refusal.
        refusal: Box<AppendError>,
    },
}

impl AppendError {
    /// Returns why the region refused the append, if it did.
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }
    /// Returns the event that has failed the append's [condition](crate::Condition). Read again, and decide again.
    pub fn condition_failed(&self) -> Option<ConditionFailed> {
        self.refusal()?.condition_failed()
    }
    /// Refuses because a field of the request is wrong.
    pub(crate) fn invalid(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Refused(Invalid::new(field, problem, 0, 0).into())
    }
    /// True if it is certain that nothing was written.
    pub fn is_refused(&self) -> bool {
        !matches!(self, Self::RegionsShort { .. } | Self::Unknown { .. } | Self::Forgotten { .. })
    }
    /// True if it may have been written.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Forgotten { .. })
    }
    /// True if the same append may succeed later, unchanged.
    ///
    /// An unknown one only through [`Append::retry_of`](crate::Append::retry_of).
    pub fn retryable(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.retryable(),
            Self::NotCaughtUp { .. } | Self::Unavailable { .. } | Self::Unknown { .. } => true,
            _ => false,
        }
    }
}

fn too_few(wanted: u32, reached: u32, missing: &[String]) -> String {
    if missing.is_empty() {
        return format!("durable in {reached} of {wanted} regions");
    }
    Unconfirmed { wanted, reached, missing: missing.to_vec() }.to_string()
}

/// Reasons why a read or a question to the cluster failed. Reads change nothing, so any may be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The request breaks a rule.
    #[error("{field}: {problem}")]
    Invalid {
        /// The field that is wrong.
        field: String,
        /// Fault of the field.
        problem: String,
    },
    /// An aggregate has a number that a double would round.
    #[error("{stream} has the number {number:.60}, which a double would round; call {exact_call}")]
    LongNumber {
        /// Stream of the aggregate.
        stream: String,
        /// The number, with all digits.
        number: String,
        /// Call that keeps them.
        exact_call: &'static str,
    },
    /// The call needs payloads that a residency rule keeps in other regions. Ask one of them.
    #[error("residency: {0}")]
    Withheld(Withheld),
    /// No node that was asked holds what the session has written or seen, until the deadline.
    #[error(
        "{region} does not hold what the session has seen after {waited:.1?}, missing {missing}"
    )]
    NotCaughtUp {
        /// The region that was asked last.
        region: String,
        /// Events that the session has seen and the last node does not hold.
        missing: Context,
        /// Time that was spent trying.
        waited: Duration,
    },
    /// The session or the cursor has seen events that were lost with a sealed region, or in a rollback. See
    /// [`Session::give_up`](crate::Session::give_up).
    #[error(transparent)]
    WriteLost(#[from] WriteLost),
    /// The change is stored, but it takes something away, and too few regions have confirmed it so far.
    #[error(transparent)]
    Unconfirmed(Unconfirmed),
    /// A consumer group does not allow it.
    #[error(transparent)]
    Group(#[from] anabranch_core::groups::GroupRefused),
    /// No node could answer until the deadline, or none ever would.
    #[error("no node answered in {waited:.1?}: {}", cause(last))]
    Unavailable {
        /// Time that was spent trying.
        waited: Duration,
        /// Failure of the last attempt.
        last: Box<Status>,
    },
    /// There is no definition of aggregates of the category.
    #[error("there is no definition of aggregates of category {category:?}")]
    NoDefinition {
        /// The category.
        category: String,
    },
    /// The server refused.
    #[error("refused with {code:?}: {message}")]
    Refused {
        /// The gRPC code.
        code: Code,
        /// The server's words.
        message: String,
    },
    /// The server's answer does not hold what it must.
    #[error("the server's answer is malformed")]
    Malformed {
        /// Fault of the answer.
        #[source]
        problem: Malformed,
    },
}

/// Faults of a server's answer.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// A field is missing or wrong.
    #[error(transparent)]
    Field(#[from] ConvertError),
    /// A token cannot be read.
    #[error(transparent)]
    Token(#[from] DecodeError),
    /// A field is not the JSON that it should be.
    #[error("{field}: {problem}")]
    Json {
        /// The field, as the `.proto` file names it.
        field: &'static str,
        /// Fault of the field.
        problem: String,
    },
}

impl ReadError {
    /// True if the last node that was tried took no connection: the address may be wrong.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::Unavailable { last, .. } if never_sent(last))
    }
    /// True if the same call may succeed later, unchanged.
    pub fn retryable(&self) -> bool {
        matches!(self, Self::NotCaughtUp { .. } | Self::Unavailable { .. })
    }
}

impl From<ConvertError> for ReadError {
    fn from(error: ConvertError) -> Self {
        Self::Malformed { problem: error.into() }
    }
}
impl From<DecodeError> for ReadError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed { problem: error.into() }
    }
}

/// Refuses a name that is given but empty. On the wire, it would select everything.
pub(crate) fn check_not_empty(field: &str, name: Option<&str>) -> Result<(), ReadError> {
    if name == Some("") {
        let problem = "is empty; leave it out to select all streams".to_owned();
        return Err(ReadError::Invalid { field: field.to_owned(), problem });
    }
    Ok(())
}

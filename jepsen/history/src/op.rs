//! Requests that clients sent, and the answers they got.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::{Dot, EventId, Expect, ProducerTag, Stamp};
use serde::{Deserialize, Serialize};

use crate::note::Note;
use crate::observation::Observation;
use crate::said::Said;
use crate::text;

/// Event that a client asked to append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// Id that the client gave to the event.
    #[serde(with = "text")]
    pub id: EventId,
    /// Stream of the event.
    pub stream: String,
    /// Money that the event adds to its stream. It is 0 unless the event is part of a transfer.
    pub amount: i64,
    /// Size of the payload in bytes.
    pub size: u32,
    /// Message to the store itself, if the event is one that the store reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<Said>,
}

/// Expectation about a stream. The append may also write to that stream, but need not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expectation {
    /// Stream that the expectation is about.
    pub stream: String,
    /// Condition that the stream had to meet.
    #[serde(with = "text")]
    pub expected: Expect,
}

/// Append that a client asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// Number of the client. All operations of one writer share one session.
    pub writer: u32,
    /// Region that was asked first. Appends with expectations are sent to no other region.
    pub region: String,
    /// True if the append may also have been sent to other regions.
    pub roams: bool,
    /// Producer triple that the append was sent under.
    #[serde(with = "text")]
    pub tag: ProducerTag,
    /// Events, in order.
    pub events: Vec<Asked>,
    /// Expectations. All of them had to hold.
    pub expects: Vec<Expectation>,
    /// Number of regions that had to hold the append before it was acknowledged.
    pub regions: u32,
    /// Time of the first attempt, since the run began.
    #[serde(with = "text")]
    pub called: Duration,
    /// Time when the outcome was known, or [`Duration::MAX`] if it never was.
    #[serde(with = "text")]
    pub returned: Duration,
    /// Answer that the client got.
    pub outcome: Outcome,
}

impl Op {
    /// Returns the acknowledgement, if there was one.
    pub fn ack(&self) -> Option<&Ack> {
        match &self.outcome {
            Outcome::Acknowledged(ack) => Some(ack),
            _ => None,
        }
    }
}

/// Answer that a client got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The append was written.
    Acknowledged(Ack),
    /// The append was not written, because these expectations did not hold.
    Conflict {
        /// Every expectation that failed, with the revision that was found instead.
        conflicts: Vec<Conflict>,
    },
    /// The append was not written.
    Refused {
        /// Reason that the server gave.
        why: String,
    },
    /// The append may have been written, or the run ended before there was an answer.
    Unknown {
        /// Reason why the outcome is unknown.
        why: String,
    },
}

/// Expectation that did not hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// Expectation that failed.
    pub expectation: Expectation,
    /// Revision of the stream's last event, or `None` if the stream is empty.
    pub actual: Option<u64>,
}

/// Acknowledgement of an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// Identity of the first event. The numbers of the others follow without a gap.
    #[serde(with = "text")]
    pub first: Dot,
    /// Number of events.
    pub events: u32,
    /// Regional position of the first event, in the region that wrote the append or recognised the retry.
    pub position: u64,
    /// Stamp of all events.
    #[serde(with = "text")]
    pub stamp: Stamp,
    /// Last revision of each stream, in the same region.
    pub revisions: BTreeMap<String, u64>,
    /// Number of regions that were known to hold the append.
    pub regions: u32,
    /// True if the server said that an earlier attempt had written the append.
    pub repeated: bool,
}

impl Ack {
    /// Returns the identity of event `nth`, counted from 0.
    pub fn dot(&self, nth: u64) -> Dot {
        Dot { origin: self.first.origin.clone(), seq: self.first.seq.plus(nth) }
    }
    /// Returns the identities of all events.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        (0..u64::from(self.events)).map(|nth| self.dot(nth))
    }
    /// Returns true if both acknowledgements tell of the same result. The number of regions may differ,
    /// because more regions may have received the append in between.
    pub fn same_result(&self, other: &Self) -> bool {
        let Self { regions, repeated, .. } = *self;
        *self == Self { regions, repeated, ..other.clone() }
    }
    /// Returns true if the position and the revisions must be those of the region that wrote the append. Another region
    /// answers a retry with its own, also if it has forwarded the first attempt to a home.
    pub fn is_from_origin(&self, op: &Op) -> bool {
        !self.repeated || (!op.roams && op.region == self.first.origin.region.as_str())
    }
}

/// Acknowledged append that the client sent again on purpose.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repeat {
    /// First acknowledgement.
    pub first: Ack,
    /// Means by which the server can recognise the repetition.
    pub by: By,
    /// Region that was asked the second time.
    pub region: String,
    /// Second acknowledgement.
    pub again: Ack,
}

/// Means by which the server can recognise a repetition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum By {
    /// Same producer triple.
    Sequence,
    /// New producer triple, but the same event ids.
    EventIds,
}

/// Answered read of a stream that carried the session of its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRead {
    /// Client that the session belongs to; the same number as in [`Op::writer`].
    pub writer: u32,
    /// Region that was read.
    pub region: String,
    /// Stream that was read.
    pub stream: String,
    /// True if the client asked for the whole stream, false if it asked for the newest events only.
    pub whole: bool,
    /// Events in the answer, oldest first.
    #[serde(with = "text::list")]
    pub shown: Vec<Dot>,
    /// Time when the read was sent.
    #[serde(with = "text")]
    pub called: Duration,
    /// Time when the answer was complete.
    #[serde(with = "text")]
    pub returned: Duration,
}

/// Everything that the ledger has recorded.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct History {
    /// Appends, in the order in which they were first sent.
    pub ops: Vec<Op>,
    /// Repeated appends that were answered.
    pub repeats: Vec<Repeat>,
    /// Session reads that were answered, in the order of their answers.
    pub session_reads: Vec<SessionRead>,
    /// Number of session reads that gave up at their deadline. They are allowed to.
    pub session_gave_up: u64,
    /// Status that nodes reported during the run, in the order in which they were asked.
    pub observations: Vec<Observation>,
    /// Other things that clients recorded, in the order in which they happened.
    pub notes: Vec<Note>,
}

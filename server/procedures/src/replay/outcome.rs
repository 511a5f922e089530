//! What a replay tells about each lost event.

use std::collections::BTreeSet;
use std::fmt;

use anabranch_client::{Dot, Refusal};

/// A lost event, and what became of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub dot: Dot,
    pub stream: String,
    /// Type of the event.
    pub kind: String,
    pub outcome: Outcome,
    /// Earlier event of its stream that was left out, although this one was appended.
    pub follows: Option<Dot>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Appended,
    /// A dry run would append it.
    WouldBeAppended,
    /// An earlier replay or a retry has written it.
    There,
    LeftOut(Reason),
}

impl fmt::Display for Listed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {}  {}  ", self.dot, self.stream, self.kind)?;
        match &self.outcome {
            Outcome::Appended => f.write_str("appended")?,
            Outcome::WouldBeAppended => f.write_str("would be appended")?,
            Outcome::There => f.write_str("is there already")?,
            Outcome::LeftOut(reason) => write!(f, "left out: {reason}")?,
        }
        self.follows.iter().try_for_each(|dot| write!(f, ", without the earlier {dot}"))
    }
}

/// Reason not to append a lost event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error("it rests on what only the removed region knew")]
    Bookkeeping,
    #[error("it changes a setting; repeat it if you still want it")]
    Setting,
    #[error("it is a deletion; repeat it if you still want it")]
    Deletion,
    #[error("it would also delete or replace newer events; repeat it if you still want it")]
    Overtaken,
    #[error("its stream was deleted since")]
    StreamDeleted,
    #[error("its counter was deleted in the meantime")]
    CounterDeleted,
    #[error("its key has a newer value")]
    NewerValue,
    #[error("its subject is forgotten")]
    Forgotten,
    #[error("its transaction's offsets are lost too, so its input is handled again")]
    TransactionRedone,
    #[error("its transaction was not committed in full")]
    TransactionInterrupted,
    #[error("its transaction is in doubt again; commit that instead")]
    InDoubt,
    #[error("its group handles the input again")]
    HandledAgain,
    #[error("the input that it acknowledges was left out")]
    InputLeftOut,
    #[error("the timer has fired in the meantime")]
    TimerFired,
    #[error("the timer has ended in the meantime")]
    TimerEnded,
    #[error("its stream has another timer with this id")]
    TimerIdInUse,
    #[error("the scheduling of its timer was left out")]
    TimerLeftOut,
    #[error("it follows {0}, which was left out")]
    Follows(Dot),
    #[error("the removed region lacks its payload")]
    Withheld,
    #[error("it needs a residency rule that keeps it in {0}")]
    NeedsRule(String),
    #[error("only its holders {0} can append it")]
    NotHolder(String),
    #[error("its stream is closed")]
    Closed,
    #[error("the store refuses it: {0}")]
    Refused(Box<Refusal>),
}

impl Reason {
    pub(super) fn of(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Tombstoned { .. } => Self::Closed,
            Refusal::Group(_) => Self::HandledAgain,
            refusal => Self::Refused(Box::new(refusal)),
        }
    }

    /// Returns true if a user may miss the event. Otherwise it would be gone anyway, or is the store's own.
    pub fn leaves_a_gap(&self) -> bool {
        !matches!(
            self,
            Self::Bookkeeping
                | Self::StreamDeleted
                | Self::CounterDeleted
                | Self::NewerValue
                | Self::Forgotten
        )
    }
}

/// Result of a replay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of events that were appended.
    pub appended: u64,
    /// Number of events of applications that were left out, and [may be missed](Reason::leaves_a_gap).
    pub left_out: u64,
    /// Streams in which a copy follows an event that its writer did not know.
    pub overtaken: BTreeSet<String>,
    /// Streams with lists whose elements have got other ids, so that later operations of their branch miss them.
    pub renamed_lists: BTreeSet<String>,
}

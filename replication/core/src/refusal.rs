//! Reasons why an append is refused.
//!
//! The sequencer finds most of them, the leader and the gateway the others, and the client gets the same
//! enum back. `anabranch/v1/events.proto` lists them all with the code and the detail that stand for them.
//!
//! **Refused means that this append wrote nothing.** What may have been written is never a [`Refusal`].

mod condition;
mod timer;
mod unconfirmed;
mod withheld;

pub use condition::ConditionFailed;
pub use timer::TimerState;
pub use unconfirmed::Unconfirmed;
pub use withheld::Withheld;

use std::borrow::Cow;
use std::time::Duration;

use crate::aggregate::BadOperation;
use crate::class::{ClassRefused, Home};
use crate::context::Context;
use crate::event::EventId;
use crate::groups::GroupRefused;
use crate::id::{Dot, RegionName, Seq};
use crate::rights::Counter;
use crate::submission::{Expectation, Expected};

/// A reason why an append is refused. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The request breaks a rule or a limit.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The request breaks a rule as things are now. The same request may be right at another time.
    #[error("{0}")]
    NotNow(Invalid),
    /// An event matches the query of the condition. Read again, and decide again.
    #[error("condition: {}", .0.in_full())]
    ConditionFailed(Box<ConditionFailed>),
    /// A residency rule keeps the payloads in other regions. Append there.
    #[error("residency: {0}")]
    Withheld(Withheld),
    /// A timer cannot be scheduled or cancelled in its present state.
    #[error("{}: {why}", .state.field())]
    TimerState {
        /// State of the timer.
        state: TimerState,
        /// The refusal in words, with the timer's id and stream.
        why: String,
    },
    /// The caller has no valid password, token or certificate.
    #[error("{0}")]
    NotLoggedIn(String),
    /// No role of the caller allows it.
    #[error("{0}")]
    Denied(String),
    /// The id belongs to an event of another append to the same stream.
    #[error("event id {id} belongs to an event of another append")]
    IdReused {
        /// The id.
        id: EventId,
    },
    /// The producer has appended something else under the same sequence.
    #[error(
        "the producer has appended something else under sequence {sequence}; each append needs the next \
         sequence, and a producer that starts again needs a new epoch"
    )]
    SequenceReused {
        /// The sequence.
        sequence: u64,
    },
    /// A higher epoch of the producer has begun. This one must stop.
    #[error("the producer is fenced by its epoch {epoch}")]
    Fenced {
        /// The highest epoch seen.
        epoch: u32,
    },
    /// Streams are not at the revisions that were expected. Read them again and decide anew.
    #[error("{}", told(.found, *.more))]
    WrongRevision {
        /// The expectations that do not hold.
        found: Vec<WrongRevision>,
        /// Number of further ones that an answer had no room for.
        more: u32,
    },
    /// The stream was deleted for good.
    #[error("{stream:.NAME_TOLD$} was deleted for good, and takes no more events")]
    Tombstoned {
        /// The stream.
        stream: String,
    },
    /// Another region is the home of the stream, and only the home appends to it.
    #[error("{stream:.NAME_TOLD$} is homed in {}, epoch {}: append there", .home.region, .home.epoch)]
    NotHome {
        /// The stream, or the category that was to be handed over.
        stream: String,
        /// Its home, as far as the region knows.
        home: Home,
    },
    /// Another region is the home of the stream, and the region that was asked cannot reach it.
    #[error("{why}")]
    HomeUnreachable {
        /// The stream, or the category that was to be handed over.
        stream: String,
        /// Its home, as far as the region knows.
        home: Home,
        /// The region that was asked.
        region: RegionName,
        /// The refusal in words.
        why: String,
    },
    /// The streams have different homes, so no region may append to all of them.
    #[error(
        "{:.NAME_TOLD$} is homed in {}, {:.NAME_TOLD$} in {}: append to them one by one",
        .first.0, .first.1, .second.0, .second.1
    )]
    HomesDiffer {
        /// A stream and its home.
        first: (String, RegionName),
        /// Another stream and its home.
        second: (String, RegionName),
    },
    /// Some regions have not confirmed the new home of the category yet. Until they have, no expectation
    /// can be checked for all regions.
    #[error("{}", unconfirmed(.category, .waits_for))]
    HomeUnconfirmed {
        /// The category, or the system stream of a new group.
        category: String,
        /// Regions that have not confirmed it.
        waits_for: Vec<RegionName>,
    },
    /// The change of a home is not possible.
    #[error(transparent)]
    Class(ClassRefused),
    /// The region holds too few rights to a bounded counter.
    #[error(
        "this region may take {held} from {} of {:.NAME_TOLD$}, not {wanted}; another region may have rights \
         to pass on{}", .counter.field, .counter.stream, after(.asked)
    )]
    RightsShort {
        /// The counter.
        counter: Counter,
        /// Amount that was to be taken.
        wanted: u64,
        /// Amount that the region may take.
        held: u128,
        /// Regions that were asked to pass rights on, and have not passed enough.
        asked: Vec<RegionName>,
    },
    /// The event is of the type that changes rights, and malformed.
    #[error(transparent)]
    BadRights(BadOperation),
    /// The declaration skips a version.
    #[error("{stream:.NAME_TOLD$} cannot continue with version {version}, the next is {next}")]
    VersionLeaps {
        /// The stream of declarations.
        stream: String,
        /// Version that was to be declared.
        version: u32,
        /// The highest version that may be declared.
        next: u32,
    },
    /// The region does not hold yet what the caller has seen.
    #[error("the region does not hold what the caller has seen, up to {missing}")]
    NotCaughtUp {
        /// The newest events that are missing, by origin.
        missing: Context,
        /// Time that the region has waited for them.
        waited: Duration,
    },
    /// The caller has written or seen events that were lost with a sealed region, or in a rollback.
    #[error(transparent)]
    WriteLost(#[from] WriteLost),
    /// A consumer group does not allow it.
    #[error(transparent)]
    Group(#[from] GroupRefused),
    /// The region accepts no appends, and no reads either if it is removed. Another region does.
    #[error("{region} accepts no {}, because it {why}: ask another region", why.refused_calls())]
    Inactive {
        /// The region.
        region: RegionName,
        /// The reason.
        why: Inactive,
    },
    /// Another node is the leader.
    #[error("this node is not the leader; the leader is {leader}")]
    NotLeader {
        /// Address of the leader.
        leader: String,
    },
    /// The leader is not known, cannot be reached, or cannot write now. Another one may be elected.
    #[error("{why}")]
    NoLeader {
        /// The refusal in words.
        why: Cow<'static, str>,
    },
    /// The node has left its region, so what it shows is the past. Ask another node.
    #[error("node {node} is not a member of its region, and shows the past: ask another node")]
    NotMember {
        /// The node.
        node: u64,
    },
    /// The node is at a limit of its memory or work.
    #[error("{why}")]
    Overloaded {
        /// Things that there are too many of.
        what: String,
        /// True if they are appends in a queue, which soon has room again.
        is_queue: bool,
        /// Time to wait before the next attempt.
        retry_after: Duration,
        /// The refusal in words.
        why: String,
    },
    /// The leader's disk is full. Reads are still served.
    #[error("the disk is full; appends are refused until there is space again")]
    DiskFull,
    /// The leader has as many files and connections open as it may, so its log cannot grow. Reads are still
    /// served.
    #[error(
        "the node has as many files and connections open as it may; appends are refused until it may open more"
    )]
    FilesShort,
    /// The leader's clock disagrees with the log, or with other regions. Another node may be elected.
    #[error("{why}")]
    ClockWrong {
        /// Time between the clocks.
        off: Duration,
        /// Time that is allowed between them.
        allowed: Duration,
        /// The refusal in words, with the clocks that disagree.
        why: String,
    },
    /// The region's disks were set back to an older copy. An operator has to put that right.
    #[error("{why}")]
    Forgetful {
        /// A region that holds more of this region's events.
        region: RegionName,
        /// Number of the last event there.
        theirs: u64,
        /// Number of the last event in the region's own log.
        ours: u64,
        /// The refusal in words, with what to do.
        why: String,
    },
}

// `#[from]` would make these two the source of the error, and a report would then tell them twice.
impl From<ConditionFailed> for Refusal {
    fn from(failed: ConditionFailed) -> Self {
        Self::ConditionFailed(Box::new(failed))
    }
}

impl From<Withheld> for Refusal {
    fn from(withheld: Withheld) -> Self {
        Self::Withheld(withheld)
    }
}

fn unconfirmed(category: &str, waits_for: &[RegionName]) -> String {
    let regions = listed(waits_for);
    let Some(name) = category.strip_prefix('$') else {
        return format!(
            "{category} has got its home lately, and {regions} has not confirmed it yet: appends with an \
             expectation have to wait until it has, or until the home is ended"
        );
    };
    let name = name.replacen('-', " ", 1);
    if waits_for.is_empty() {
        return format!(
            "{name} is not created yet, because another region may be creating it; try again"
        );
    }
    format!(
        "{name} is not created yet: a majority of the regions must confirm that it has no other home, and \
         this one waits for {regions}; try again"
    )
}

/// Events of a sealed or rolled-back region that no other region has. They will never come.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the caller has seen the events {first} to {last}, but they were lost with region {}; give them up to \
     continue (docs/develop/lost-events.md)", .first.origin.region
)]
pub struct WriteLost {
    /// First event of that region that is lost.
    pub first: Dot,
    /// Number of the last one that the caller has seen.
    pub last: Seq,
}

impl WriteLost {
    /// Returns the part of the lost events that is in a cut, if there is one.
    pub fn within(&self, seen: &Context) -> Option<Self> {
        let last = self.last.min(seen.seq(&self.first.origin));
        (self.first.seq <= last).then(|| Self { first: self.first.clone(), last })
    }
    /// Removes the lost events from what a session or a cursor has seen.
    pub fn remove_from(&self, seen: &mut Context) {
        let Dot { origin, seq } = &self.first;
        let kept = seen.seq(origin).min(Seq(seq.0.saturating_sub(1)));
        let mut rest = seen.without(origin);
        rest.advance(origin, kept);
        rest.add_stamps(seen.last_stamps());
        *seen = rest;
    }
}

/// Reason why a region accepts no appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Inactive {
    /// It has not joined yet.
    #[error("has not joined yet")]
    Guest,
    /// It is on standby.
    #[error("is on standby")]
    Standby,
    /// The other regions continue without it.
    #[error("is removed")]
    Sealed,
}

impl Inactive {
    fn refused_calls(self) -> &'static str {
        match self {
            Self::Guest | Self::Standby => "appends",
            Self::Sealed => "appends or reads",
        }
    }
}

/// A field of a request that breaks a rule or a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    /// The field, as the protocol names it.
    pub field: String,
    /// Fault of the field.
    pub problem: String,
    /// The limit that it breaks; 0 if no number is involved.
    pub limit: u64,
    /// The number found; 0 if no number is involved.
    pub actual: u64,
}

impl Invalid {
    /// Says what is wrong with a field, if no number is involved.
    pub fn of(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::new(field, problem, 0, 0)
    }

    /// Says what is wrong with a field, with the limit that applies and the actual number.
    pub fn new(
        field: impl Into<String>,
        problem: impl Into<String>,
        limit: u64,
        actual: u64,
    ) -> Self {
        Self { field: field.into(), problem: problem.into(), limit, actual }
    }
}

/// An expectation that does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrongRevision {
    /// The expectation.
    pub expectation: Expectation,
    /// Revision of the stream's last event; `None` if the stream has none.
    pub actual: Option<u64>,
}

/// Time to wait before the next attempt while the disk is full or too many files are open.
const FULL_RETRY: Duration = Duration::from_secs(1);

impl Refusal {
    /// Returns the matching event, if the append was refused because its condition does not hold.
    pub fn condition_failed(&self) -> Option<ConditionFailed> {
        let Self::ConditionFailed(failed) = self else { return None };
        Some((**failed).clone())
    }

    /// Returns the holders to ask, if a residency rule is the reason.
    pub fn withheld(&self) -> Option<Withheld> {
        let Self::Withheld(withheld) = self else { return None };
        Some(withheld.clone())
    }

    /// Returns the state of a timer, if that is the reason.
    pub fn timer_state(&self) -> Option<TimerState> {
        let Self::TimerState { state, .. } = self else { return None };
        Some(*state)
    }

    /// Returns how long to wait before the next attempt, if the node itself is short of something.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Overloaded { retry_after, .. } => Some(*retry_after),
            Self::DiskFull | Self::FilesShort => Some(FULL_RETRY),
            _ => None,
        }
    }

    /// True if the same append may succeed later, unchanged.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Overloaded { .. }
            | Self::DiskFull
            | Self::FilesShort
            | Self::NotCaughtUp { .. }
            | Self::NotLeader { .. }
            | Self::NoLeader { .. }
            | Self::Inactive { .. }
            | Self::NotMember { .. }
            | Self::ClockWrong { .. }
            | Self::NotHome { .. }
            | Self::HomeUnreachable { .. }
            | Self::HomeUnconfirmed { .. } => true,
            Self::Invalid(_)
            | Self::NotNow(_)
            | Self::ConditionFailed(_)
            | Self::Withheld(_)
            | Self::TimerState { .. }
            | Self::NotLoggedIn(_)
            | Self::Denied(_)
            | Self::IdReused { .. }
            | Self::SequenceReused { .. }
            | Self::Fenced { .. }
            | Self::WrongRevision { .. }
            | Self::Tombstoned { .. }
            | Self::HomesDiffer { .. }
            | Self::WriteLost(_)
            | Self::Group(_)
            | Self::Class(_)
            | Self::RightsShort { .. }
            | Self::BadRights(_)
            | Self::VersionLeaps { .. }
            | Self::Forgetful { .. } => false,
        }
    }

    /// Refuses because there are too many of something.
    pub fn too_many(what: impl Into<String>, retry_after: Duration) -> Self {
        Self::overloaded(what.into(), false, retry_after)
    }

    /// Refuses because too many appends are in a queue. `place` describes them, such as `waiting`.
    pub fn queue_full(place: &str, retry_after: Duration) -> Self {
        Self::overloaded(format!("appends {place}"), true, retry_after)
    }

    fn overloaded(what: String, is_queue: bool, retry_after: Duration) -> Self {
        let why = format!("too many {what}; retry after {retry_after:?}");
        Self::Overloaded { what, is_queue, retry_after, why }
    }

    /// Returns true for the result of [`queue_full`](Self::queue_full), also from another node.
    pub fn is_queue_full(&self) -> bool {
        matches!(self, Self::Overloaded { is_queue: true, .. })
    }

    /// Refuses because no leader takes the append now.
    pub fn no_leader(why: impl Into<Cow<'static, str>>) -> Self {
        Self::NoLeader { why: why.into() }
    }
}

/// Number of expectations that a message describes. A program finds more in the details.
const TOLD: usize = 3;
/// Number of characters of a name in a message.
const NAME_TOLD: usize = 80;

fn told(found: &[WrongRevision], more: u32) -> String {
    let told = found.iter().take(TOLD).map(|wrong| {
        let actual = match wrong.actual {
            Some(revision) => format!("is at revision {revision}"),
            None => "has no events".to_owned(),
        };
        let expected = match wrong.expectation.expected {
            Expected::Any => "anything".to_owned(),
            Expected::NoStream => "no events".to_owned(),
            Expected::Exists => "events".to_owned(),
            Expected::Revision(revision) => format!("revision {revision}"),
        };
        let stream = &wrong.expectation.stream;
        format!("{stream:.NAME_TOLD$} {actual}, expected {expected}")
    });
    let told = told.collect::<Vec<_>>().join("; ");
    match found.len().saturating_sub(TOLD) + more as usize {
        0 => told,
        more => format!("{told}; and {more} more"),
    }
}

/// Returns the names of regions as one text.
pub(crate) fn listed(regions: &[RegionName]) -> String {
    regions.iter().map(RegionName::as_str).collect::<Vec<_>>().join(", ")
}

fn after(asked: &[RegionName]) -> String {
    if asked.is_empty() {
        String::new()
    } else {
        format!("; asked without success: {}", listed(asked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_revision_names_its_stream_what_was_expected_and_what_is_there() {
        let wrong = |stream: &str, expected, actual| {
            let expectation = Expectation { stream: stream.to_owned(), expected };
            WrongRevision { expectation, actual }
        };
        let said = |found: &[WrongRevision], more| {
            Refusal::WrongRevision { found: found.to_vec(), more }.to_string()
        };
        let one = wrong("cart-1", Expected::Revision(3), Some(5));
        assert_eq!(
            said(std::slice::from_ref(&one), 0),
            "cart-1 is at revision 5, expected revision 3"
        );
        let two = wrong("cart-2", Expected::NoStream, Some(0));
        let three = wrong("cart-3", Expected::Exists, None);
        assert_eq!(
            said(&[one.clone(), two.clone(), three, one, two], 4),
            "cart-1 is at revision 5, expected revision 3; cart-2 is at revision 0, expected no \
             events; cart-3 has no events, expected events; and 6 more"
        );
    }
}

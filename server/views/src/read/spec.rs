//! The specification of a read.

use std::time::Duration;

use anabranch_core::atlas::access::Streams;
use anabranch_core::query::Within;
use anabranch_core::{Context, Cursor, ReadOrder};

use super::error::ReadError;
use super::filter::Filter;

/// Streams that are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// One stream.
    Stream(String),
    /// All streams of a category.
    Category(String),
    /// All streams.
    All,
}

impl std::convert::From<Within> for Target {
    fn from(within: Within) -> Self {
        match within {
            Within::All => Self::All,
            Within::Category(name) => Self::Category(name),
            Within::Stream(name) => Self::Stream(name),
        }
    }
}

impl Target {
    /// Returns the streams, as rules name them.
    pub fn streams(&self) -> Streams {
        match self {
            Self::Stream(name) => Streams::Stream(name.clone()),
            Self::Category(name) => Streams::Category(name.clone()),
            Self::All => Streams::ALL,
        }
    }
}

/// Direction of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From older events to newer ones.
    Forwards,
    /// From newer events to older ones. Ends at the first event.
    Backwards,
}

/// Place where a read begins. A forward read begins with the first event at or after it, a backward read with
/// the first event at or before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum From {
    /// Before the first event.
    Start,
    /// After the last event at the time when the read begins.
    End,
    /// A revision of the stream. Only for reads of one stream in regional order.
    Revision(u64),
    /// A position in the order of the read.
    Position(u64),
    /// After everything that the cursor covers. Only for forward reads.
    Cursor(Cursor),
    /// A wall time. A forward read begins with the first event stamped at or after it, and delivers all that
    /// follow in its order. A backward read begins just before the first event stamped after it.
    UnixMs(u64),
}

/// Specification of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec {
    /// Streams that are read.
    pub target: Target,
    /// Order of the events.
    pub order: ReadOrder,
    /// Direction of the read.
    pub direction: Direction,
    /// Place where the read begins.
    pub from: From,
    /// Number of events after which the read ends.
    pub max_events: Option<u64>,
    /// True to wait for new events at the end. Only for forward reads.
    pub follow: bool,
    /// Filter of the target's events.
    pub filter: Filter,
    /// Events that this node must hold before the read begins.
    pub session: Context,
    /// Longest time to wait for these events, and for those in the cursor.
    pub session_wait: Duration,
    /// True to get runs of neighbours as they are stored, if all events are read forwards.
    pub runs: bool,
    /// True to fail at the first event whose payload is withheld.
    pub payloads_required: bool,
    /// True to get every copy of an event that a retry has written in several regions.
    pub with_copies: bool,
    /// Longest time between two frames. A heartbeat is sent if there is nothing else.
    pub heartbeat: Duration,
}

impl Spec {
    /// Specifies all events of `target`, in regional order from the start.
    pub fn of(target: Target) -> Self {
        Self {
            target,
            order: ReadOrder::Regional,
            direction: Direction::Forwards,
            from: From::Start,
            max_events: None,
            follow: false,
            filter: Filter::default(),
            session: Context::new(),
            session_wait: Duration::ZERO,
            runs: false,
            payloads_required: false,
            with_copies: false,
            heartbeat: Duration::from_secs(1),
        }
    }

    /// Returns true if the events are delivered as runs.
    pub fn sends_runs(&self) -> bool {
        let everything = self.target == Target::All && self.filter == Filter::default();
        self.runs && everything && self.direction == Direction::Forwards
    }

    /// Returns true if the records of saves are left out. A subscriber that saves its cursor would never come to rest.
    pub(super) fn skips_saves(&self) -> bool {
        let Filter { types, stream_prefixes, .. } = &self.filter;
        let names_them = !types.is_empty() || stream_prefixes.iter().any(|it| it.starts_with('$'));
        self.follow && self.target == Target::All && !self.with_copies && !names_them
    }

    pub(super) fn has_query(&self) -> bool {
        !self.filter.query.items.is_empty()
    }

    /// Checks the fields against each other.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] names the first field that does not fit the others.
    pub fn check(&self) -> Result<(), ReadError> {
        let wrong = |field, problem| Err(ReadError::Invalid { field, problem });
        let backwards = self.direction == Direction::Backwards;
        if backwards && self.follow {
            return wrong("follow", "only a forward read can be followed");
        }
        let is_plain =
            self.follow && !self.has_query() && !matches!(self.target, Target::Stream(_));
        if self.filter.with_truncations && !is_plain {
            return wrong(
                "with_truncations",
                "needs a subscription of a category, or of all streams",
            );
        }
        match &self.from {
            From::Cursor(_) if backwards => wrong("cursor", "a cursor resumes forward reads only"),
            From::Cursor(cursor) if cursor.order != self.order => {
                wrong("cursor", "a cursor of one order does not resume the other")
            }
            From::Revision(_) if !matches!(self.target, Target::Stream(_)) => {
                wrong("revision", "only a read of one stream can begin at a revision")
            }
            From::Revision(_) if self.order == ReadOrder::Global => {
                wrong("revision", "revisions belong to the regional order")
            }
            _ => Ok(()),
        }
    }
}

/// Limits on the work and memory of a reader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tuning {
    /// Events in a frame.
    pub batch_events: usize,
    /// Bytes of encoded events in a frame. One event always fits.
    pub batch_bytes: usize,
    /// Number of events that a subscription may fall behind after it had caught up. Beyond it, the consumer
    /// gets [`Content::FellBehind`](super::Content::FellBehind).
    pub behind_events: u64,
}

impl Tuning {
    /// Limits that a node uses unless its configuration says otherwise.
    pub const DEFAULT: Self =
        Self { batch_events: 512, batch_bytes: 256 * 1024, behind_events: 10_000 };
}

impl Default for Tuning {
    fn default() -> Self {
        Self::DEFAULT
    }
}

//! Tells all checkers which events a reader may rightly miss, or get without their content.
//!
//! The answers follow from the deletions and labels in a log that was never purged. They do not depend on what a
//! node believes to be deleted. Without such a log, every reader must get every event. Only for a deletion that was lost
//! with its region, and is in no log any more, the oracle takes the word of that region. It also takes a node's
//! word for the point at which each of several shards waits for a lost region.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anabranch_core::retention::is_marker;
use anabranch_core::sequencer::Expected;
use anabranch_core::system::SystemStream;
use anabranch_core::{Context, Dot, EventId, Origin};

use crate::checks::deletion::deleted_by;
use crate::evidence::Seen;
use crate::reports::Reports;

/// Facts about deleted, purged, forbidden and withheld events.
#[derive(Debug, Clone, Default)]
pub struct Oracle<'a> {
    /// Numbers of the events that may be absent.
    absent: BTreeMap<&'a Origin, BTreeSet<u64>>,
    /// Streams of these events.
    holed: BTreeSet<&'a str>,
    /// Events that have survived, if a log tells.
    survived: Option<Context>,
    /// Events that a lost region had deleted.
    lost_deletions: &'a [Dot],
    final_in_shards: Option<&'a BTreeMap<String, Context>>,
    records: BTreeSet<&'a Dot>,
    without_content: BTreeSet<&'a Dot>,
    /// Events that KurrentDB's clients sent again without an expectation.
    resent: BTreeSet<EventId>,
    reference: Option<&'a str>,
    unrecorded: &'a [&'static str],
}

/// Returns true for the streams of the store's own records, which a node may purge once they are spent.
pub fn has_records(stream: &str) -> bool {
    use SystemStream::{Group, Heartbeat, Prepared, ProtocolState, Retention, Timer};
    matches!(
        SystemStream::of(stream),
        Some(Group(_) | Heartbeat | Prepared | ProtocolState | Retention | Timer)
    )
}

/// Returns true for the stream of users and roles. It has hashes of passwords, so no user may read it.
pub fn is_forbidden(stream: &str) -> bool {
    SystemStream::of(stream) == Some(SystemStream::Access)
}

impl<'a> Oracle<'a> {
    /// Reads the log of the reports.
    pub fn new(reports: &'a Reports) -> Self {
        let log = reports.log();
        let reference = reports.reference.as_deref();
        let mut oracle = Self { reference, unrecorded: &reports.unrecorded, ..Self::default() };
        let records =
            || log.iter().filter(|one| reference.is_some() && has_records(&one.event.stream));
        for one in log
            .iter()
            .flat_map(|by| deleted_by(by, log))
            .chain(records())
            .chain(log.iter().filter(|one| is_forbidden(&one.event.stream)))
        {
            oracle.absent.entry(&one.dot.origin).or_default().insert(one.dot.seq.0);
            oracle.holed.insert(&one.event.stream);
        }
        let seqs = log.iter().map(|one| (one.dot.origin.clone(), one.dot.seq));
        oracle.survived = (!log.is_empty()).then(|| seqs.collect());
        oracle.lost_deletions = &reports.lost_deletions;
        oracle.final_in_shards = Some(&reports.final_in_shards);
        oracle.records = records().map(|one| &one.dot).collect();
        let without_content = log.iter().filter(|one| {
            one.event.holders().is_some()
                || SystemStream::of(&one.event.stream) == Some(SystemStream::Prepared)
        });
        oracle.without_content = without_content.map(|one| &one.dot).collect();
        let appends = reports.sessions.appends.iter().filter(|_| reports.moves_events);
        let resent = appends.filter(|sent| sent.tries > 1 && sent.expected == Expected::Any);
        oracle.resent = resent.flat_map(|sent| &sent.ids).copied().collect();
        oracle
    }

    /// Returns the oracle for a reader whose cursor was lost with a region. It may also miss what that region had deleted.
    pub fn with_lost_deletions(&self) -> Self {
        let mut oracle = self.clone();
        for dot in self.lost_deletions {
            oracle.absent.entry(&dot.origin).or_default().insert(dot.seq.0);
        }
        oracle
    }

    /// Returns true if an event is final in its shard of a node, where the global order may wait for another shard.
    pub fn is_final_in_shard(&self, node: &str, dot: &Dot) -> bool {
        let cut = self.final_in_shards.and_then(|cuts| cuts.get(node));
        cut.is_some_and(|cut| cut.covers_dot(dot))
    }

    /// Returns true unless the log has all of these events.
    pub fn may_have_lost(&self, events: &Context) -> bool {
        self.survived.as_ref().is_none_or(|survived| !survived.covers(events))
    }

    /// Returns true if only its id tells a retry of the event from a new one. That works while the event is on the disk.
    pub fn is_resent_without_age(&self, id: EventId) -> bool {
        self.resent.contains(&id)
    }

    /// Returns true if the event is deleted or forbidden, or is a record that some regions may have purged.
    pub fn may_be_absent(&self, dot: &Dot) -> bool {
        self.may_lack_any(&dot.origin, dot.seq.0..=dot.seq.0)
    }

    /// Returns true if one of these events may be absent.
    pub fn may_lack_any(&self, origin: &Origin, seqs: RangeInclusive<u64>) -> bool {
        self.absent.get(origin).is_some_and(|absent| absent.range(seqs).next().is_some())
    }

    /// Returns the number of the first event after `seq` that no reader may miss.
    pub fn next_due(&self, origin: &Origin, seq: u64) -> u64 {
        let absent = self.absent.get(origin).into_iter().flat_map(|all| all.range(seq + 1..));
        seq + 1 + absent.zip(seq + 1..).take_while(|(one, next)| **one == *next).count() as u64
    }

    /// Returns the origins of the events that may be absent.
    pub fn origins(&self) -> impl Iterator<Item = &'a Origin> {
        self.absent.keys().copied()
    }

    /// Returns true if any event may be absent.
    pub fn has_holes(&self) -> bool {
        !self.absent.is_empty()
    }

    /// Returns true if some events of the stream may be absent.
    pub fn may_have_holes(&self, stream: &str) -> bool {
        self.holed.contains(stream)
    }

    /// Returns true if one read may show the event while another one, elsewhere or later, does not.
    pub fn may_be_purged(&self, dot: &Dot) -> bool {
        self.records.contains(dot)
    }

    /// Returns true if the region may have purged records.
    pub fn purges(&self, region: &str) -> bool {
        self.reference.is_some_and(|reference| reference != region)
    }

    /// Returns true if a region may lack the payload: a residency rule withholds it, or its transaction is decided.
    pub fn may_lack_payload(&self, dot: &Dot) -> bool {
        self.without_content.contains(dot)
    }

    /// Returns true if the event is from a workload without a ledger, or is a setting for its streams.
    pub fn is_unrecorded(&self, seen: &Seen) -> bool {
        let declared = SystemStream::of(&seen.stream).and_then(SystemStream::declares);
        let name = declared.unwrap_or(&seen.stream);
        let is_theirs = self.unrecorded.iter().any(|start| name.starts_with(start));
        seen.mark.is_none() && (is_theirs || (is_marker(&seen.kind) && !self.unrecorded.is_empty()))
    }
}

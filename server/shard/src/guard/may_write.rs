//! Decides what a leader may write. The leader asks here before each command.
//!
//! Four things forbid it to write events of its own region:
//!
//! - A backup that is ahead of the log ([`BackupAhead`]).
//! - A log that has *forgotten*: another region holds more of this region's events than its own log, or others.
//!   This region's disks were then set back to an older copy, and new events would use numbers a second time.
//! - A wall clock that is not trusted ([`Watch`]).
//! - A disk without room, unless the events free some.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::atlas::access::AUDIT_ALLOWED;
use anabranch_core::sequencer::{Sequencer, Submission};
use anabranch_core::system::{SystemStream, is_marker};
use anabranch_core::{Event, Origin, Refusal, Seq};
use anabranch_log::{Lack, Log, Room};
use tokio::time::Instant;

use super::backup_check::{BackupAhead, BackupCheck};
use super::clock_guard::ClockDoubted;
use super::evidence::Evidence;
use super::fitness::{Forgetful, Watch};
use super::weight::weight;

/// Pause before a quorum is asked again if this node leads.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Largest append that a full disk takes.
const DELETION_BYTES_MAX: usize = 64 * 1024;

/// Fitness of a leader: what it may do now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fitness {
    /// It may do everything.
    Fit,
    /// It may do nothing yet. It listens to the other regions, reads the backup, or checks that it still leads.
    Waits,
    /// It may import, but not append or promise time, because its clock is not trusted.
    Doubted(ClockDoubted),
    /// It may do nothing any more. An import would raise its clock. That would promise that the region has no
    /// other events below that time, which is not true.
    Forgetful(Box<Forgetful>),
    /// It may do nothing either. Only an operator can bring back what the backup has beyond the log's last own event.
    BehindBackup(Arc<BackupAhead>, Seq),
}

impl Fitness {
    /// Returns true if the log has all that the region has written, as far as is known.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self, Self::Fit | Self::Doubted(_))
    }

    /// Returns the reason why appends are refused, if they are.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Fit | Self::Waits => None,
            Self::Doubted(doubted) => {
                let (off, allowed) = doubted.off_and_allowed();
                Some(Refusal::ClockWrong { off, allowed, why: doubted.to_string() })
            }
            Self::Forgetful(forgetful) => Some(Refusal::Forgetful {
                region: forgetful.knows.clone(),
                theirs: forgetful.theirs.0,
                ours: forgetful.ours.0,
                why: forgetful.to_string(),
            }),
            Self::BehindBackup(ahead, ours) => Some(ahead.refusal(*ours)),
        }
    }
}

/// Memory of the log: does it hold all events that its region ever wrote?
enum Memory {
    /// It does, as far as is known.
    Whole,
    /// Another region seems to hold more. If another node leads, that node's log is the one to compare with.
    Doubted,
    /// A quorum is being asked if this node still leads.
    Asked,
    /// No quorum confirmed that this node leads. It is asked again at this time.
    Unsure(Instant),
    /// It does not.
    Forgetful(Box<Forgetful>),
}

/// Guard of one leadership.
pub(crate) struct Guard {
    own: Origin,
    evidence: Arc<Evidence>,
    memory: Memory,
}

impl Guard {
    pub(crate) fn new(own: Origin, evidence: Arc<Evidence>) -> Self {
        Self { own, evidence, memory: Memory::Whole }
    }

    /// Returns what the leader may do after the commands of its sequencer, and the best known time in Unix milliseconds.
    pub(crate) fn judge(&mut self, watch: &mut Watch, sequencer: &Sequencer) -> (Fitness, u64) {
        let (by_clock, time_ms) = watch.judge(sequencer.last_stamp());
        let ours = sequencer.frontier().seq(&self.own);
        // The word of other regions renews the log, and the seal that follows would give up what only the backup has.
        let by_log = self.compare_with_backup(ours).or_else(|| self.compare_with_regions(ours));
        (by_log.unwrap_or(by_clock), time_ms)
    }

    /// Returns a fitness only if the backup forbids writing.
    fn compare_with_backup(&self, ours: Seq) -> Option<Fitness> {
        match self.evidence.backup_check(Some(&self.own)) {
            BackupCheck::Passed => None,
            BackupCheck::Pending => Some(Fitness::Waits),
            BackupCheck::Ahead(ahead) => {
                let known = self.evidence.knows_more(&self.own, ours);
                let is_covered = known.is_some_and(|known| ahead.is_covered_by(&known));
                (!is_covered).then_some(Fitness::BehindBackup(ahead, ours))
            }
        }
    }

    /// Returns a fitness only if another region holds more of this region's events.
    fn compare_with_regions(&mut self, ours: Seq) -> Option<Fitness> {
        if self.evidence.knows_more(&self.own, ours).is_none() {
            self.memory = Memory::Whole;
            return None;
        }
        match &self.memory {
            Memory::Forgetful(forgetful) => return Some(Fitness::Forgetful(forgetful.clone())),
            Memory::Doubted | Memory::Asked => {}
            Memory::Unsure(until) if Instant::now() < *until => {}
            Memory::Unsure(_) | Memory::Whole => self.memory = Memory::Doubted,
        }
        Some(Fitness::Waits)
    }

    /// Returns true once, if the leader has to ask a quorum whether it still leads.
    pub(crate) fn take_question(&mut self) -> bool {
        let is_due = matches!(self.memory, Memory::Doubted);
        if is_due {
            self.memory = Memory::Asked;
        }
        is_due
    }

    /// Takes the answer of the quorum. Returns the proof if the log has forgotten events.
    pub(crate) fn hear_quorum(&mut self, leads: bool, ours: Seq) -> Option<&Forgetful> {
        let forgetful = self.evidence.knows_more(&self.own, ours)?;
        if !leads {
            self.memory = Memory::Unsure(Instant::now() + ASK_AGAIN_AFTER);
            return None;
        }
        tracing::error!(region = %self.own.region, %forgetful, "this region writes no events now");
        self.evidence.set_forgetful(Some(forgetful.to_string()));
        self.memory = Memory::Forgetful(Box::new(forgetful));
        self.forgetful()
    }

    /// Returns the proof that the log has forgotten events, once it is certain.
    pub(crate) fn forgetful(&self) -> Option<&Forgetful> {
        if let Memory::Forgetful(forgetful) = &self.memory { Some(forgetful) } else { None }
    }
}

/// Returns true if the log takes the events of other regions. They wait from the first sign of a full disk.
pub(crate) fn has_room_for_imports(log: &Log) -> bool {
    log.room() == Room::Ok
}

/// Returns true if the log takes votes, its secret and a new format.
pub(crate) fn has_room_for_decisions(log: &Log) -> bool {
    log.lack().is_none()
}

/// Returns what the log lacks for this append. A full disk still takes those that free space.
pub(crate) fn lack_for(log: &Log, submission: &Submission) -> Option<Lack> {
    let lack = log.lack()?;
    let is_deletion = submission.request.events.iter().all(frees_space)
        && weight(submission) <= DELETION_BYTES_MAX;
    (!is_deletion || !log.has_room_for_deletions()).then_some(lack)
}

fn frees_space(event: &Event) -> bool {
    match SystemStream::of(&event.stream) {
        Some(SystemStream::Retention | SystemStream::Metadata) => true,
        // A change is recorded before it is made.
        Some(SystemStream::Audit) => event.kind == AUDIT_ALLOWED,
        _ => is_marker(&event.kind),
    }
}

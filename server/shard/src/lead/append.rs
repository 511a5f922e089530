//! Appends through the shard's leader, as callers see it.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Receipt;
use anabranch_core::sequencer::{Finding, Submission};
use anabranch_core::stamp::ClockBehind;
use anabranch_core::{Context, ReadOrder, Refusal, SessionToken, Stamp};
use anabranch_log::Lack;
use anabranch_raft::{Leadership, Node};
use anabranch_views::read::last_stamps;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{Claim, Done, Job};
use crate::Shard;
use crate::guard::may_write::lack_for;
use crate::guard::weight::weight;

/// Result of an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// Place of the events in their origin.
    pub receipt: Arc<Receipt>,
    /// True if this was a retry. The result is then the first one.
    pub repeated: bool,
    /// Number of regions known to hold the events, this one included.
    pub regions: u32,
    /// Token for later reads. A read that carries it sees the append, in every region.
    pub token: SessionToken,
    /// Index of the Raft entry that the append waited for. `None` if it was written before.
    pub entry: Option<u64>,
}

impl Appended {
    fn reaching(self, wanted: u32) -> Result<Self, AppendError> {
        if self.regions >= wanted {
            return Ok(self);
        }
        Err(AppendError::RegionsShort { wanted, reached: self.regions, appended: Box::new(self) })
    }
}

/// Reasons why an append was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// It is refused: nothing was written.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The log has to be searched for its condition, which the gateway does. Nothing was written.
    #[error("the cursor of the condition is too far behind the log")]
    Unsearched(Box<Submission>),
    /// Other appends have some of its event ids. The gateway compares those events, and leaves them out. Nothing was written.
    #[error("some of its event ids belong to events of another append")]
    Overlaps(Box<Submission>),
    /// It was written long ago or never, and the region cannot tell any more. Nothing was written now.
    #[error(
        "it was appended long ago or never, and this region cannot tell any more: requests up to Unix \
         millisecond {} are not all remembered; read the streams to see", .until.unix_ms()
    )]
    Forgotten {
        /// Of the requests up to here, some are forgotten.
        until: Stamp,
    },
    /// It is durable in this region, but not known to be in as many regions as asked for.
    #[error("held by {reached} of the {wanted} regions asked for")]
    RegionsShort {
        /// Regions asked for.
        wanted: u32,
        /// Regions known to hold it.
        reached: u32,
        /// The append, which stays written.
        appended: Box<Appended>,
    },
    /// It may have been written. Retry with the same producer sequence or event ids.
    #[error("the outcome is unknown: {reason}")]
    Unknown {
        /// The event that left it unknown.
        reason: String,
    },
}

impl AppendError {
    /// Refuses because another node is the leader, if one is known.
    pub(crate) fn not_leader(leader: Option<(u64, Node)>) -> Self {
        let refusal = match leader {
            Some((_, Node { api_address: leader, .. })) => Refusal::NotLeader { leader },
            None => Refusal::no_leader("this node is not the leader, and knows of no other"),
        };
        refusal.into()
    }

    /// Refuses because the shard is stopped on this node.
    pub(crate) fn stopped(reason: &str) -> Self {
        Refusal::no_leader(format!("the shard is stopped on this node: {reason}")).into()
    }

    /// Refuses because the leader may have been replaced without knowing.
    pub(crate) fn no_quorum() -> Self {
        Refusal::no_leader("the leader has not heard from a quorum lately").into()
    }
}

impl From<Lack> for AppendError {
    fn from(lack: Lack) -> Self {
        Self::Refused(match lack {
            Lack::Space => Refusal::DiskFull,
            Lack::Files => Refusal::FilesShort,
        })
    }
}

impl From<ClockBehind> for AppendError {
    fn from(behind: ClockBehind) -> Self {
        let why = behind.to_string();
        let ClockBehind { ahead: off, drift_max: allowed } = behind;
        Refusal::ClockWrong { off, allowed, why }.into()
    }
}

/// The refusal of an append that the leader did not begin with in time. It may be listening to other
/// regions before its first append, or hear no quorum.
const NOT_TAKEN_UP: &str =
    "the leader did not come to the append before its deadline; nothing was written";

/// Pause before a retry if the sequencer's queue is full.
const QUEUE_FULL_RETRY: Duration = Duration::from_millis(50);

impl Shard {
    /// Appends through this node, which must lead the shard. Returns once a quorum of the region has the
    /// events on disk and `regions` regions are known to hold them. Waits at most `within` for the other
    /// regions.
    ///
    /// If this future is dropped, the append is still decided in the log, but the caller does not learn the
    /// outcome.
    ///
    /// # Errors
    /// [`AppendError`].
    pub async fn append(
        &self,
        submission: Submission,
        regions: u32,
        within: Duration,
    ) -> Result<Appended, AppendError> {
        let appended = self.append_here(None, submission).await?;
        self.await_regions(appended, regions, within).await
    }

    /// Appends as [`append`](Self::append) does, but returns once a quorum of this region has the events on
    /// disk. Answers by `deadline` with what is known then.
    ///
    /// # Errors
    /// [`AppendError`].
    pub async fn append_here(
        &self,
        deadline: Option<Instant>,
        submission: Submission,
    ) -> Result<Appended, AppendError> {
        self.append_searched(deadline, submission, None).await
    }

    /// Does the same as [`append_here`](Self::append_here). `found` is the result of the search for its condition.
    pub async fn append_searched(
        &self,
        deadline: Option<Instant>,
        submission: Submission,
        found: Option<Box<Finding>>,
    ) -> Result<Appended, AppendError> {
        if let Some(lack) = lack_for(&self.inner.log, &submission) {
            return Err(lack.into());
        }
        if let Leadership { mine: false, leader, .. } = &*self.inner.raft.leadership().borrow() {
            return Err(AppendError::not_leader(leader.clone()));
        }
        let (reply, replied) = oneshot::channel();
        let claim = Claim::default();
        let full = || Refusal::queue_full("waiting", QUEUE_FULL_RETRY);
        let bytes = u32::try_from(weight(&submission)).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.inner.room).try_acquire_many_owned(bytes);
        let room = room.map_err(|_| full())?;
        let job = Job {
            submission,
            found,
            since: Instant::now(),
            reply,
            claim: claim.clone(),
            _room: room,
        };
        self.inner.jobs.try_send(job).map_err(|refused| match refused {
            mpsc::error::TrySendError::Full(_) => full().into(),
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })?;
        let unknown = |reason: &str| AppendError::Unknown { reason: reason.to_owned() };
        let replied = match deadline {
            Some(deadline) => timeout_at(deadline, replied).await,
            None => Ok(replied.await),
        };
        let done = match replied {
            Ok(Ok(done)) => done?,
            // The leader's task answers every job. If it does not, the task is gone, with all that it had
            // proposed.
            Ok(Err(_)) if claim.take() => return Err(stopped()),
            Ok(Err(_)) => return Err(unknown("the node is stopping")),
            Err(_) if claim.take() => return Err(Refusal::no_leader(NOT_TAKEN_UP).into()),
            Err(_) => return Err(unknown("no outcome before the deadline")),
        };
        let Done { receipt, repeated, entry } = done;
        Ok(Appended { entry, ..self.acknowledge(receipt, repeated) })
    }

    /// Returns the result of an append that this node has applied.
    pub fn acknowledge(&self, receipt: Arc<Receipt>, repeated: bool) -> Appended {
        let mut context = Context::new();
        context.advance(&receipt.origin, receipt.first.plus(u64::from(receipt.events) - 1));
        context.add_stamps(last_stamps(&**self.state(), ReadOrder::Regional));
        Appended { receipt, repeated, regions: 1, token: SessionToken { context }, entry: None }
    }

    /// Waits until all members are known to hold what this region has written so far, but not beyond `deadline`.
    pub async fn await_heard_by_all(&self, deadline: Instant) {
        let inner = &self.inner;
        let written = inner.state.region(|region| {
            let own = region.origin()?;
            Some((own.clone(), region.frontier().seq(own), region.members().len()))
        });
        let Some((own, last, members)) = written else { return };
        while inner.inlet.holders(&inner.state, &own, last) < members && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until `wanted` regions are known to hold the append with its payloads, but at most `within`.
    ///
    /// # Errors
    /// [`AppendError::RegionsShort`].
    pub async fn await_regions(
        &self,
        mut appended: Appended,
        wanted: u32,
        within: Duration,
    ) -> Result<Appended, AppendError> {
        if wanted <= 1 {
            return Ok(appended);
        }
        let deadline = Instant::now() + within;
        let inner = &self.inner;
        if inner.state.region(|region| !region.residency().is_empty())
            && !planted::is(Bug::ExcludedRegionCounts)
        {
            let holders = Box::pin(self.await_holders(&appended.receipt, wanted, deadline)).await;
            if let Some(reached) = holders {
                appended.regions = reached;
                return appended.reaching(wanted);
            }
        }
        let mut heard = inner.inlet.heard_moved();
        let mut applied = inner.state.applied();
        let origin = appended.receipt.origin.clone();
        let last = appended.token.context.seq(&origin);
        loop {
            heard.borrow_and_update();
            applied.borrow_and_update();
            let reached = inner.inlet.holders(&inner.state, &origin, last)
                + usize::from(planted::is(Bug::OwnRegionCountedTwice));
            appended.regions = u32::try_from(reached).unwrap_or(u32::MAX);
            if appended.regions >= wanted {
                return Ok(appended);
            }
            let moved = tokio::select! {
                biased;
                moved = heard.changed() => moved.is_ok(),
                moved = applied.changed() => moved.is_ok(),
                () = tokio::time::sleep_until(deadline) => false,
            };
            if !moved {
                return appended.reaching(wanted);
            }
        }
    }
}

fn stopped() -> AppendError {
    AppendError::stopped("the node is shutting down")
}

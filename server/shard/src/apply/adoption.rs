//! Applies the entries that carry the snapshot of another region. All nodes come to the same outcome.

pub(crate) mod part;

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Incarnation;
use anabranch_core::codec::DecodeError;
use anabranch_core::region::{Outcome, Refused};
use anabranch_log::disk;
use anabranch_log::store::StoreError;
use anabranch_raft::{MachineFailed, Resume};
use bytes::Bytes;
use part::Part;
use tokio::time::{Instant, sleep};

use super::machine::Checkpointer;
use super::snapshot::{Sink, SnapshotError};

/// Pause between two looks at the end of the durable log.
const DURABLE_LOOK: Duration = Duration::from_millis(2);
/// Longest wait for room on a full disk, and the pause between the attempts.
const ROOM_WITHIN: Duration = Duration::from_secs(60);
const ROOM_PAUSE: Duration = Duration::from_secs(1);

/// Snapshot that the last entries have carried, if they have.
#[derive(Default)]
pub(crate) struct Adoption(Option<Open>);

struct Open {
    sink: Sink,
    next_part: u64,
}

/// Reason why an adoption ends early.
enum Stop {
    /// The entries are at fault, so every node refuses them.
    Refused(Refused),
    /// The disk is full. The state and the store are unchanged.
    Full(SnapshotError),
    /// This node cannot do what the others do.
    Failed(SnapshotError),
}

impl From<SnapshotError> for Stop {
    fn from(error: SnapshotError) -> Self {
        if error.is_invalid() {
            Self::Refused(Refused::Snapshot { reason: format!("{:#}", anyhow::Error::new(error)) })
        } else if is_full(&error) {
            Self::Full(error)
        } else {
            Self::Failed(error)
        }
    }
}

fn is_full(error: &SnapshotError) -> bool {
    let (SnapshotError::State(source) | SnapshotError::Store(StoreError::SnapshotIo { source })) =
        error
    else {
        return false;
    };
    disk::is_full(source)
}

impl From<DecodeError> for Stop {
    fn from(error: DecodeError) -> Self {
        SnapshotError::from(error).into()
    }
}

impl Adoption {
    /// Gives the snapshot up, and removes its files.
    pub(crate) fn abandon(&mut self) {
        self.0 = None;
    }

    /// Applies one part. Only the last one changes the state, and the entry that checkpoints name.
    pub(crate) async fn apply(
        &mut self,
        machine: &Arc<Checkpointer>,
        command: Bytes,
        at: Resume,
    ) -> Result<Outcome, MachineFailed> {
        let open = self.0.take();
        let entry = at.index;
        // Raft may apply an entry before it is on this node's disk. The log must not end before its snapshot.
        while machine.log.durable_index() < Some(entry) && machine.log.stopped().is_none() {
            sleep(DURABLE_LOOK).await;
        }
        let first = entry - open.as_ref().map_or(0, |open| open.next_part);
        let (shared, last) = (Arc::clone(machine), at.clone());
        let mut stepped = blocking(move || step(open, &shared, command, last)).await;
        let deadline = Instant::now() + ROOM_WITHIN;
        while matches!(stepped, Err(Stop::Full(_))) && Instant::now() < deadline {
            tracing::warn!(entry, "the snapshot of another region waits for room on the disk");
            sleep(ROOM_PAUSE).await;
            let (shared, last) = (Arc::clone(machine), at.clone());
            stepped = blocking(move || replay(&shared, first, &last)).await;
        }
        let outcome = match stepped {
            Ok(None) => return Ok(Outcome::Accepted),
            Ok(open) => {
                self.0 = open;
                Outcome::Accepted
            }
            Err(Stop::Refused(refused)) => Outcome::Refused(refused),
            Err(Stop::Full(error) | Stop::Failed(error)) => {
                let reason =
                    format!("cannot store the snapshot of another region, at entry {entry}");
                return Err(MachineFailed { reason, source: Some(error.into()) });
            }
        };
        machine.state.apply(&[], entry);
        Ok(outcome)
    }
}

/// Applies the parts from entry `first` to `last` again, from the log.
fn replay(machine: &Arc<Checkpointer>, first: u64, last: &Resume) -> Result<Option<Open>, Stop> {
    (first..=last.index).try_fold(None, |open, entry| {
        let unreadable = |error: StoreError| Stop::Failed(error.into());
        let mut records =
            machine.log.read(entry..entry + 1, 0).map_err(|error| unreadable(error.into()))?;
        let record = records.pop().ok_or_else(|| unreadable(StoreError::NoCommand { entry }))?;
        // Only the last part uses the mark.
        step(open, machine, record.payload, last.clone())
    })
}

/// Returns `None` once the snapshot is installed.
fn step(
    open: Option<Open>,
    machine: &Arc<Checkpointer>,
    command: Bytes,
    at: Resume,
) -> Result<Option<Open>, Stop> {
    let (number, part) = Part::of(command)?;
    let mut sink = match open.filter(|open| open.next_part == number) {
        Some(open) => open.sink,
        None if number == 0 => Sink::new(machine),
        None => {
            return Err(SnapshotError::Invalid { what: "another entry has interrupted it" }.into());
        }
    };
    match part {
        Part::Chunk(chunk) => {
            sink.push(chunk)?;
            Ok(Some(Open { sink, next_part: number + 1 }))
        }
        Part::End(incarnation) => install(sink, machine, incarnation, at).map(|()| None),
    }
}

fn install(
    sink: Sink,
    machine: &Checkpointer,
    incarnation: Incarnation,
    at: Resume,
) -> Result<(), Stop> {
    let mut adopted = Ok(());
    let received = sink.finish_with(|base, given| {
        base.entry = at.index;
        base.resume = at.bytes;
        adopted = machine.state.region(|own| own.adopt(given, incarnation));
        Ok(())
    })?;
    adopted.map_err(Stop::Refused)?;
    received.install().map_err(|error| match error {
        SnapshotError::Store(_) if is_full(&error) => Stop::Full(error),
        _ => Stop::Failed(error),
    })?;
    let events = machine.state.frontier().events();
    tracing::info!(%incarnation, events, "the log continues from the snapshot of another region");
    Ok(())
}

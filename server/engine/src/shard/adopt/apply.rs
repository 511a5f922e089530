//! Applies the entries that carry the snapshot of another region. All nodes come to the same outcome.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Incarnation;
use anabranch_core::codec::DecodeError;
use anabranch_core::region::{Outcome, Refused};
use anabranch_raft::{MachineFailed, Resume};
use bytes::Bytes;

use super::wire::Part;
use crate::shard::machine::Checkpointer;
use crate::shard::snapshot::{Sink, SnapshotError};

/// Pause between two looks at the end of the durable log.
const DURABLE_LOOK: Duration = Duration::from_millis(2);

/// Snapshot that the last entries have carried, if they have.
#[derive(Default)]
pub(in crate::shard) struct Adoption(Option<Open>);

struct Open {
    sink: Sink,
    next_part: u64,
}

/// Reason why an adoption ends early.
enum Stop {
    /// The entries are at fault, so every node refuses them.
    Refused(Refused),
    /// This node cannot do what the others do.
    Failed(SnapshotError),
}

impl From<SnapshotError> for Stop {
    fn from(error: SnapshotError) -> Self {
        if error.is_invalid() {
            Self::Refused(Refused::Snapshot { reason: format!("{:#}", anyhow::Error::new(error)) })
        } else {
            Self::Failed(error)
        }
    }
}

impl From<DecodeError> for Stop {
    fn from(error: DecodeError) -> Self {
        SnapshotError::from(error).into()
    }
}

impl Adoption {
    /// Gives the snapshot up, and removes its files.
    pub(in crate::shard) fn abandon(&mut self) {
        self.0 = None;
    }

    /// Applies one part. Only the last one changes the state, and the entry that checkpoints name.
    pub(in crate::shard) async fn apply(
        &mut self,
        machine: &Arc<Checkpointer>,
        command: Bytes,
        at: Resume,
    ) -> Result<Outcome, MachineFailed> {
        let open = self.0.take();
        let entry = at.index;
        // Raft may apply an entry before it is on this node's disk. The log must not end before its snapshot.
        while machine.log.durable_index() < Some(entry) && machine.log.stopped().is_none() {
            tokio::time::sleep(DURABLE_LOOK).await;
        }
        let shared = Arc::clone(machine);
        let outcome = match blocking(move || step(open, &shared, command, at)).await {
            Ok(None) => return Ok(Outcome::Accepted),
            Ok(open) => {
                self.0 = open;
                Outcome::Accepted
            }
            Err(Stop::Refused(refused)) => Outcome::Refused(refused),
            Err(Stop::Failed(error)) => {
                let reason =
                    format!("cannot store the snapshot of another region, at entry {entry}");
                return Err(MachineFailed { reason, source: Some(error.into()) });
            }
        };
        machine.state.apply(&[], entry);
        Ok(outcome)
    }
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
        None if number == 0 => Sink::new(machine)?,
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
    received.install().map_err(Stop::Failed)?;
    let events = machine.state.frontier().events();
    tracing::info!(%incarnation, events, "the log continues from the snapshot of another region");
    Ok(())
}

//! Takes a snapshot into a running shard.

use std::io;
use std::sync::Arc;

use anabranch_core::region::Region;
use bytes::Bytes;

use super::SnapshotError;
use super::intake::{Intake, Kept, Sender};
use crate::apply::base::{Arrived, Base};
use crate::apply::machine::Checkpointer;
use crate::apply::machine::compaction::take_over_compaction;
use crate::apply::missing_payloads::Missing;

/// Receiver of one snapshot. The shard goes on unchanged meanwhile. Dropping it removes its files.
pub(crate) struct Sink {
    machine: Arc<Checkpointer>,
    pub(super) intake: Intake,
    /// `None` if the payloads that are missing in the archive are not known.
    missing: Option<Missing>,
    compaction: Bytes,
}

/// A snapshot that is whole and checked.
pub(crate) struct Received {
    machine: Arc<Checkpointer>,
    arrived: Arrived,
    missing: Option<Missing>,
    compaction: Bytes,
    pub(super) kept: Kept,
}

impl Sink {
    pub(crate) fn new(machine: &Arc<Checkpointer>) -> Self {
        let disk = Arc::clone(&machine.parts.disk);
        let intake =
            Intake::new(disk, &machine.config, machine.state.store().clone(), Sender::Region);
        Self {
            machine: Arc::clone(machine),
            intake,
            missing: Some(Missing::default()),
            compaction: Bytes::new(),
        }
    }

    /// Stores the next chunk. The keys of its payloads must be stored before.
    pub(crate) fn push(&mut self, chunk: Bytes) -> Result<(), SnapshotError> {
        let state = &self.machine.state;
        let keys = state.keys().map(Arc::as_ref);
        self.intake.push(chunk, |command| {
            state.lacking().note(command, keys);
            let own = self.machine.parts.identity.region();
            self.missing.iter_mut().for_each(|missing| missing.note(command, own));
        })?;
        if let Some(archived) = self.intake.archived.take() {
            state.lacking().load(&archived.lacking)?;
            (self.missing, self.compaction) = (archived.missing, archived.compaction);
        }
        Ok(())
    }

    /// Checks the snapshot. `edit` may change or refuse its state, but must not look up streams.
    pub(crate) fn finish_with(
        self,
        edit: impl FnOnce(&mut Base, &mut Region) -> Result<(), SnapshotError>,
    ) -> Result<Received, SnapshotError> {
        let (arrived, kept) = self.intake.finish(|arrived| arrived.edit(edit))?;
        Ok(Received {
            machine: self.machine,
            arrived,
            missing: self.missing,
            compaction: self.compaction,
            kept,
        })
    }
}

impl Received {
    /// Replaces the state and the events of the shard. After [`SnapshotError::Store`], both are unchanged. After any
    /// other error, the shard must stop.
    pub(crate) fn install(self) -> Result<(), SnapshotError> {
        let switch = || {
            self.kept.commit().map_err(io::Error::other)?;
            take_over_compaction(&self.machine, self.compaction);
            Ok(())
        };
        let installed = self.machine.install(self.arrived, self.missing, switch);
        installed.map_err(|error| {
            error.downcast().map_or_else(SnapshotError::State, SnapshotError::Store)
        })
    }
}

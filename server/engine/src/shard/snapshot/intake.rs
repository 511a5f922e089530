//! Writes a snapshot stream beside the files in use, and checks that its parts belong together.

use std::path::PathBuf;
use std::sync::Arc;

use anabranch_core::Command;
use anabranch_log::RecordId;
use anabranch_log::disk::Disk;
use anabranch_log::store::{PreparedSnapshot, SnapshotWriter, Store, StoreError};
use anabranch_raft::Resume;
use bytes::Bytes;

use super::{Chunk, SnapshotError, require};
use crate::shard::invariants::store_equals;
use crate::shard::{Arrival, Arrived, Base, ShardConfig};

/// A stream that is coming in. Dropping it removes its files.
pub(super) struct Intake {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log_id: [u8; 16],
    /// Number of the next chunk.
    number: u64,
    stage: Stage,
    store: Store,
    /// True if the stream is from another node of the region. No other sender may name objects of the archive.
    pub(super) is_from_node: bool,
}

/// The chunks that may come next.
enum Stage {
    Begin,
    State { held: Vec<u8>, total: u64 },
    Content(Box<Arrival>, Box<SnapshotWriter>),
    Ended(Box<Arrived>, Box<SnapshotWriter>),
    Failed,
}

/// The checked events of a snapshot, and its base. They are durable, but not in use yet.
pub(super) struct Kept {
    prepared: PreparedSnapshot,
    pub(super) resume: Resume,
    pub(super) last: RecordId,
}

impl Intake {
    pub(super) fn new(disk: Arc<dyn Disk>, config: &ShardConfig, store: Store) -> Self {
        let (dir, log_id) = (config.dir.clone(), config.log.log_id);
        Self { disk, dir, log_id, number: 0, stage: Stage::Begin, store, is_from_node: false }
    }

    /// Stores the next chunk, and shows its commands to `see`. After an error, all further calls fail.
    pub(super) fn push(
        &mut self,
        chunk: Bytes,
        mut see: impl FnMut(&Command),
    ) -> Result<(), SnapshotError> {
        let stage = std::mem::replace(&mut self.stage, Stage::Failed);
        let (number, chunk) = Chunk::decode(chunk)?;
        require(number == self.number, "a chunk is missing or repeated")?;
        self.number += 1;
        self.stage = match (stage, chunk) {
            (Stage::Begin, Chunk::Begin { state_bytes }) => {
                Stage::State { held: Vec::new(), total: state_bytes }
            }
            (Stage::State { mut held, total }, Chunk::State(bytes)) => {
                held.extend_from_slice(&bytes);
                self.after_state(held, total)?
            }
            (Stage::Content(mut arrival, writer), Chunk::Heads(heads)) => {
                heads.iter().try_for_each(|(name, head)| arrival.push_head(name, head))?;
                Stage::Content(arrival, writer)
            }
            (Stage::Content(arrival, mut writer), Chunk::Archived(parts)) if self.is_from_node => {
                writer.leave_in_archive(parts)?;
                Stage::Content(arrival, writer)
            }
            (Stage::Content(arrival, mut writer), Chunk::Commands(commands)) => {
                for command in &commands {
                    writer.push(command)?;
                    see(command);
                }
                Stage::Content(arrival, writer)
            }
            (Stage::Content(arrival, writer), Chunk::End) => {
                Stage::Ended(Box::new(arrival.finish()?), writer)
            }
            _ => return Err(SnapshotError::Invalid { what: "its chunks are out of order" }),
        };
        Ok(())
    }

    fn after_state(&self, held: Vec<u8>, total: u64) -> Result<Stage, SnapshotError> {
        if (held.len() as u64) < total {
            return Ok(Stage::State { held, total });
        }
        require(held.len() as u64 == total, "its state is larger than announced")?;
        let base = Base::decode(held.into())?;
        let arrival = Arrival::begin(Arc::clone(&self.disk), &self.dir, self.log_id, base)?;
        let writer = self.store.begin_snapshot(arrival.format())?;
        Ok(Stage::Content(Box::new(arrival), Box::new(writer)))
    }

    /// Checks that the events are those of the state. `edit` may then change the state.
    ///
    /// It writes all that the snapshot needs. A full disk fails it here, where the transfer can still be repeated.
    pub(super) fn finish(
        self,
        edit: impl FnOnce(&mut Arrived) -> Result<(), SnapshotError>,
    ) -> Result<(Arrived, Kept), SnapshotError> {
        let Stage::Ended(mut arrived, writer) = self.stage else {
            return Err(SnapshotError::Invalid { what: "its end is missing" });
        };
        let region = arrived.region();
        let events = writer.frontier();
        let fit = store_equals(events, region).is_ok() && events.stamp <= region.last_stamp();
        require(fit, "its events do not fit its state")?;
        edit(&mut arrived)?;
        let resume = Resume { index: arrived.base().entry, bytes: arrived.base().resume.clone() };
        let last = resume.entry()?;
        let stamp = arrived.region().last_stamp();
        let prepared = writer.finish_install(last, stamp, &[arrived.stored()])?;
        Ok((*arrived, Kept { prepared, last, resume }))
    }
}

impl Kept {
    /// Puts the events and their base in use, durably.
    pub(super) fn commit(self) -> Result<(), StoreError> {
        self.prepared.commit().map(drop)
    }

    /// Does the same for a shard that does not run, and leaves the heads for its start.
    pub(super) fn commit_with(self, arrived: Arrived) -> Result<(), StoreError> {
        arrived.keep();
        self.commit()
    }
}

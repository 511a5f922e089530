//! Writes a snapshot stream beside the files in use, and checks that its parts belong together.

use std::path::PathBuf;
use std::sync::Arc;

use anabranch_core::{Command, Origin};
use anabranch_log::RecordId;
use anabranch_log::disk::Disk;
use anabranch_log::store::{
    FirstParts, PreparedSnapshot, SnapshotWriter, Store, StoreError, commands_in_copy,
};
use anabranch_raft::Resume;
use bytes::Bytes;

use super::archived::Archived;
use super::{Chunk, SnapshotError, ViewsFile, require};
use crate::ShardConfig;
use crate::apply::base::{Arrival, Arrived, Base};
use crate::apply::invariants::store_equals;

/// A stream that is coming in. Dropping it removes its files.
pub(super) struct Intake {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log_id: [u8; 16],
    /// Number of the next chunk.
    number: u64,
    stage: Stage,
    store: Store,
    pub(super) sender: Sender,
    /// Content of the last chunks, as far as they were pieces.
    pieces: Vec<u8>,
    /// Present once it has come.
    pub(super) archived: Option<Archived>,
    views: Option<ViewsFile>,
    /// Present if the parts of a backup go to the archive, until they are there.
    first_parts: Option<FirstParts>,
}

/// The maker of a stream. It decides which chunks may stand for the events in the archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Region,
    Backup,
    Node,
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
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        config: &ShardConfig,
        store: Store,
        sender: Sender,
    ) -> Self {
        let (dir, log_id) = (config.dir.clone(), config.log.log_id);
        Self {
            disk,
            dir,
            log_id,
            number: 0,
            stage: Stage::Begin,
            store,
            sender,
            pieces: Vec::new(),
            archived: None,
            views: None,
            first_parts: None,
        }
    }

    /// Sends the parts of a backup to the archive, if the log has one. See [`FirstParts::new`].
    pub(super) fn upload_parts(&mut self, life: Origin, random: u128) {
        self.first_parts = self.store.archiver().map(|it| FirstParts::new(it, life, random));
    }

    /// Returns true if the stream may name parts in the archive.
    pub(super) fn has_archive(&self) -> bool {
        self.store.can_read_archive()
    }

    /// Stores the next chunk, and shows its commands to `see`. After an error, all further calls fail.
    pub(super) fn push(
        &mut self,
        chunk: Bytes,
        mut see: impl FnMut(&Command),
    ) -> Result<(), SnapshotError> {
        let mut stage = std::mem::replace(&mut self.stage, Stage::Failed);
        let (number, chunk) = Chunk::decode(chunk)?;
        // A missing part leaves a hole in the positions.
        if !matches!(chunk, Chunk::Part(_)) {
            require(number == self.number, "a chunk is missing or repeated")?;
            self.number += 1;
            if let Stage::Content(arrival, writer) = &mut stage
                && let Some(first_parts) = self.first_parts.take()
            {
                let base = arrival.base();
                first_parts.finish(writer, base.resume().entry()?, base.horizon.clone())?;
            }
        }
        let is_from_node = self.sender == Sender::Node;
        let may_name_parts = self.sender != Sender::Backup;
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
            (stage @ Stage::Content(..), Chunk::Piece(piece)) if may_name_parts => {
                self.pieces.extend_from_slice(&piece);
                stage
            }
            (Stage::Content(arrival, mut writer), Chunk::Archived(last)) if may_name_parts => {
                let archived = Archived::decode(self.after_pieces(&last))?;
                writer.leave_in_archive(archived.parts.clone())?;
                if self.sender == Sender::Region {
                    // These chunks are entries, and apply must not wait for the archive.
                    writer.defer_index();
                }
                self.archived = Some(archived);
                Stage::Content(arrival, writer)
            }
            (Stage::Content(arrival, mut writer), Chunk::Summary(piece)) if is_from_node => {
                writer.take_summary(piece)?;
                Stage::Content(arrival, writer)
            }
            (Stage::Content(arrival, writer), Chunk::Views(last)) if is_from_node => {
                let batch = self.after_pieces(&last);
                let create = || ViewsFile::create(&*self.disk, &writer.attachment());
                let file = self.views.take().map_or_else(create, Ok)?;
                self.views.insert(file).push(batch)?;
                Stage::Content(arrival, writer)
            }
            (Stage::Content(arrival, mut writer), Chunk::Part(copy))
                if self.sender == Sender::Backup =>
            {
                let commands = commands_in_copy(copy)?;
                match &mut self.first_parts {
                    Some(first_parts) => first_parts.push(&mut writer, &commands)?,
                    None => commands.iter().try_for_each(|command| writer.push(command))?,
                }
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
                self.views.take().as_ref().map(ViewsFile::sync).transpose()?;
                Stage::Ended(Box::new(arrival.finish()?), writer)
            }
            _ => return Err(SnapshotError::Invalid { what: "its chunks are out of order" }),
        };
        Ok(())
    }

    /// Downloads one index file from the archive, after the last chunk. Returns false if none was left.
    pub(super) fn step(&mut self) -> Result<bool, SnapshotError> {
        let Stage::Ended(_, writer) = &mut self.stage else { return Ok(false) };
        Ok(writer.download_index()?)
    }

    fn after_pieces(&mut self, last: &[u8]) -> Bytes {
        self.pieces.extend_from_slice(last);
        std::mem::take(&mut self.pieces).into()
    }

    fn after_state(&self, held: Vec<u8>, total: u64) -> Result<Stage, SnapshotError> {
        if (held.len() as u64) < total {
            return Ok(Stage::State { held, total });
        }
        require(held.len() as u64 == total, "its state is larger than announced")?;
        let base = Base::decode(held.into())?;
        let arrival = Arrival::begin(Arc::clone(&self.disk), &self.dir, self.log_id, base)?;
        if self.first_parts.is_some() && arrival.has_safe_defaults() {
            self.store.encrypt_archive();
        }
        let writer = self.store.begin_snapshot()?;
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
        let resume = arrived.base().resume();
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

//! Reads a running shard as a snapshot stream.

use anabranch_core::region::{Listing, Region, Select};
use anabranch_core::{Command, Stamp};
use anabranch_log::RecordId;
use anabranch_log::store::Commands;
use anabranch_raft::Resume;
use bytes::Bytes;

use super::{Chunk, SnapshotError};
use crate::shard::machine::Checkpointer;
use crate::shard::{Base, Shard};

/// Usual size of a chunk. A single command may be larger.
const CHUNK_BYTES: usize = 1024 * 1024;
/// Usual size of an encoded head, without its name.
const HEAD_BYTES: usize = 32;

/// Encoded chunks of the state at one entry. It ends after an error. Purges wait while it exists.
pub struct Source {
    pub(super) resume: Resume,
    entry: RecordId,
    newest_stamp: Stamp,
    /// Number of the next chunk; `None` after the last one.
    number: Option<u64>,
    /// Rest of the encoded base.
    state: Bytes,
    /// The heads, and those of them that are left.
    heads: Option<(Listing, Select)>,
    /// Description of the parts in the archive, until it is sent.
    archived: Option<Bytes>,
    commands: Commands,
    edit: Box<dyn FnMut(Command) -> Option<Command> + Send>,
}

impl Shard {
    /// Begins a snapshot of the state that is applied now.
    ///
    /// # Errors
    /// [`SnapshotError::Empty`].
    pub fn snapshot(&self) -> Result<Source, SnapshotError> {
        Ok(Source { archived: None, ..Source::of(&self.inner.machine)? })
    }
}

impl Source {
    /// Begins a snapshot for another node of the region.
    pub(super) fn of(machine: &Checkpointer) -> Result<Self, SnapshotError> {
        let state = &machine.state;
        let captured = machine.capture(|| {
            let end = state.applied().borrow().index + 1;
            let store = state.store();
            (store.describe_archived(), store.commands(end), state.region(Region::newest_stamp))
        });
        let (base, listing, (archived, commands, newest_stamp)) =
            captured.ok_or(SnapshotError::Empty)?;
        let resume = Resume { index: base.entry, bytes: base.resume.clone() };
        Ok(Self {
            entry: resume.entry()?,
            resume,
            newest_stamp,
            number: Some(0),
            state: base.encode(),
            heads: Some((listing, Select::within(""))),
            archived,
            commands,
            edit: Box::new(Some),
        })
    }

    /// Returns the index of the last entry that the snapshot covers.
    pub fn index(&self) -> u64 {
        self.entry.index
    }

    /// Returns the id of that entry.
    pub fn entry(&self) -> RecordId {
        self.entry
    }

    /// Returns the stamp of the newest event.
    pub fn newest_stamp(&self) -> Stamp {
        self.newest_stamp
    }

    /// Changes the state that is sent. `edit` must not look up streams.
    ///
    /// # Panics
    /// If a chunk was read.
    pub fn edit_state(self, edit: impl FnOnce(&mut Region)) -> Result<Self, SnapshotError> {
        assert_eq!(self.number, Some(0), "the state is changed before it is sent");
        let base = Base::decode(self.state)?;
        let mut region = Region::decode_checkpoint(base.region)?;
        edit(&mut region);
        Ok(Self { state: Base { region: region.encode_checkpoint(), ..base }.encode(), ..self })
    }

    /// Changes the commands that are sent, or leaves them out.
    pub fn edit_commands(
        self,
        edit: impl FnMut(Command) -> Option<Command> + Send + 'static,
    ) -> Self {
        Self { edit: Box::new(edit), ..self }
    }

    /// Returns the next chunk with its number.
    pub(super) fn next_chunk(&mut self) -> Option<Result<(u64, Chunk), SnapshotError>> {
        let number = self.number?;
        let chunk = self.read(number);
        self.number = (!matches!(chunk, Ok(Chunk::End) | Err(_))).then_some(number + 1);
        Some(chunk.map(|chunk| (number, chunk)))
    }

    fn read(&mut self, number: u64) -> Result<Chunk, SnapshotError> {
        if number == 0 {
            return Ok(Chunk::Begin { state_bytes: self.state.len() as u64 });
        }
        if !self.state.is_empty() {
            return Ok(Chunk::State(self.state.split_to(self.state.len().min(CHUNK_BYTES))));
        }
        if let Some(heads) = self.read_heads() {
            return Ok(heads);
        }
        if let Some(archived) = self.archived.take() {
            return Ok(Chunk::Archived(archived));
        }
        let Some(page) = self.commands.next_page(CHUNK_BYTES)? else { return Ok(Chunk::End) };
        // The state has the whole effect of the other commands.
        let is_read = |it: &Command| matches!(it, Command::Local { .. } | Command::Import { .. });
        Ok(Chunk::Commands(page.into_iter().filter(is_read).filter_map(&mut self.edit).collect()))
    }

    fn read_heads(&mut self) -> Option<Chunk> {
        let (listing, mut left) = self.heads.take()?;
        let mut bytes = 0;
        let heads = Vec::from_iter(listing.scan(&left).take_while(|(name, _)| {
            bytes += name.len() + HEAD_BYTES;
            bytes <= CHUNK_BYTES
        }));
        left.skip_through(&heads.last()?.0);
        self.heads = Some((listing, left));
        Some(Chunk::Heads(heads))
    }
}

impl Iterator for Source {
    type Item = Result<Bytes, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_chunk()?.map(|(number, chunk)| chunk.encode(number)))
    }
}

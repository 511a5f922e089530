//! Reads a running shard as a snapshot stream.

use std::collections::VecDeque;
use std::sync::Arc;

use anabranch_core::region::{Listing, Region, Select};
use anabranch_core::{Command, Stamp};
use anabranch_log::RecordId;
use anabranch_log::store::{Commands, Part, Store, Summaries};
use anabranch_raft::Resume;
use anabranch_views::states::{Reach, SharedStates, StatesCopy};
use bytes::Bytes;

use super::archived::Archived;
use super::chunk::{CHUNK_BYTES, in_pieces};
use super::{Chunk, SnapshotError};
use crate::Shard;
use crate::apply::base::Base;
use crate::apply::machine::Checkpointer;
use crate::apply::state::ShardState;

/// Usual size of an encoded head, without its name.
const HEAD_BYTES: usize = 32;

/// Encoded chunks of the state at one entry. It ends after an error. Purges wait until it has read all commands.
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
    /// Chunks that come before all further ones.
    ready: VecDeque<Chunk>,
    summaries: Summaries,
    is_compressed: bool,
    /// Parts that the caller has to put after the base.
    parts: Vec<ArchivedPart>,
    commands: Option<Commands>,
    edit: Box<dyn FnMut(Command) -> Option<Command> + Send>,
    /// Present if the stream has the views. Their copy begins after the last command.
    views: Option<Views>,
}

/// The form in which a stream has the events of the archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Commands,
    Parts,
    Names,
}

struct Views {
    shard: Arc<ShardState>,
    states: Arc<SharedStates>,
    copy: Option<StatesCopy>,
}

/// A part in the archive. It can be read for `log.purge-after`, even if it is replaced.
pub struct ArchivedPart {
    /// Id of its object. No other content has it.
    pub id: u128,
    part: Part,
    store: Store,
}

impl ArchivedPart {
    fn all(store: &Store) -> Vec<Self> {
        let of = |part: Part| Some(Self { id: part.object_id()?, part, store: store.clone() });
        store.archived_parts().into_iter().filter_map(of).collect()
    }

    /// Downloads it, and returns its chunk.
    ///
    /// # Errors
    /// [`SnapshotError::Store`].
    pub fn read(&self) -> Result<Bytes, SnapshotError> {
        Ok(Chunk::Part(self.store.copy_part(&self.part)?.into()).encode(0))
    }
}

impl Shard {
    /// Begins a snapshot of the state that is applied now.
    ///
    /// # Errors
    /// [`SnapshotError::Empty`].
    pub fn snapshot(&self) -> Result<Source, SnapshotError> {
        Source::of(&self.inner.machine, Form::Commands)
    }

    /// Does the same, but leaves out the chunks of [`Source::take_parts`].
    ///
    /// # Errors
    /// [`SnapshotError::Empty`].
    pub fn snapshot_with_parts(&self) -> Result<Source, SnapshotError> {
        Source::of(&self.inner.machine, Form::Parts)
    }

    /// Returns the parts that are in the archive now.
    pub fn archived_parts(&self) -> Vec<ArchivedPart> {
        ArchivedPart::all(self.state().store())
    }
}

impl Source {
    pub(super) fn of(machine: &Checkpointer, form: Form) -> Result<Self, SnapshotError> {
        let state = &machine.state;
        let captured = machine.capture(|| {
            let end = state.applied().borrow().index + 1;
            let store = state.store();
            let commands = match form {
                Form::Commands => store.commands(end),
                Form::Parts | Form::Names => store.commands_after_archived(end),
            };
            let parts = if form == Form::Parts { ArchivedPart::all(store) } else { Vec::new() };
            let names = (form == Form::Names).then(|| Archived::of(machine)).flatten();
            (commands, parts, names, state.region(Region::newest_stamp))
        });
        let (base, listing, (commands, parts, names, newest_stamp)) =
            captured.ok_or(SnapshotError::Empty)?;
        let resume = base.resume();
        // All shards of a node share their states, but each has its own snapshots.
        let views = (names.is_some() && machine.config.shards == 1).then(|| Views {
            shard: Arc::clone(state),
            states: Arc::clone(&machine.parts.states),
            copy: None,
        });
        let (names, summaries) = names.unzip();
        Ok(Self {
            summaries: summaries.unwrap_or_default(),
            // Only a log of format 4 has parts in an archive.
            is_compressed: names.is_some() || !parts.is_empty(),
            entry: resume.entry()?,
            resume,
            newest_stamp,
            number: Some(0),
            state: base.encode(),
            heads: Some((listing, Select::within(""))),
            ready: names.map(Archived::into_chunks).unwrap_or_default(),
            parts,
            commands: Some(commands),
            edit: Box::new(Some),
            views,
        })
    }

    /// Returns true if the stream begins with the names of parts in the archive. Ask before the first chunk.
    pub(super) fn has_names(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the parts whose chunks come next in the stream, if any do.
    pub fn take_parts(&mut self) -> Vec<ArchivedPart> {
        if self.state.is_empty() { std::mem::take(&mut self.parts) } else { Vec::new() }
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

    pub(super) fn encode(&self, number: u64, chunk: &Chunk) -> Bytes {
        if self.is_compressed { chunk.compress(number) } else { chunk.encode(number) }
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
        if let Some(chunk) =
            self.ready.pop_front().or_else(|| self.summaries.next().map(Chunk::Summary))
        {
            return Ok(chunk);
        }
        let page = self.commands.as_mut().map(|it| it.next_page(CHUNK_BYTES)).transpose()?;
        let Some(page) = page.flatten() else {
            self.commands = None;
            self.ready = self.read_views().unwrap_or_default();
            return Ok(self.ready.pop_front().unwrap_or(Chunk::End));
        };
        // The state has the whole effect of the other commands.
        let is_read = |it: &Command| matches!(it, Command::Local { .. } | Command::Import { .. });
        Ok(Chunk::Commands(page.into_iter().filter(is_read).filter_map(&mut self.edit).collect()))
    }

    fn read_views(&mut self) -> Option<VecDeque<Chunk>> {
        let Views { shard, states, copy } = self.views.as_mut()?;
        let batch = copy.get_or_insert_with(|| states.copy()).next(|| shard.region(Reach::of))?;
        Some(in_pieces(batch, Chunk::Views))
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
        Some(self.next_chunk()?.map(|(number, chunk)| self.encode(number, &chunk)))
    }
}

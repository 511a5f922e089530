//! The notes with which breaches are found. They are in memory, or on disk if memory is full.

use std::collections::BTreeMap;

use anabranch_core::Seq;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::conflict::{Note, Party};
use anabranch_log::derived::states::{StateError, States};
use bytes::Bytes;

use super::rows::Keys;
use crate::budget::{Budget, Part};

/// Most bytes of memory for all notes.
const MEMORY_MAX: usize = if cfg!(test) { 4096 } else { 32 * 1024 * 1024 };
/// Bytes that a note takes besides its event.
const NOTE_BYTES: usize = 72;
/// Notes in one write to disk.
const WRITE_NOTES: usize = 4000;

/// The notes of one order.
pub(super) struct Notes {
    /// Notes with the positions at which they were made.
    held: BTreeMap<u128, (u64, Note)>,
    bytes: usize,
    /// Bytes that the last [`tidy`](Self::tidy) has left.
    left: usize,
    /// Position before which all notes on disk were made. 0 if none are on disk.
    on_disk_before: u64,
    budget: Budget,
    /// Part of the budget, from the first note on.
    room: Option<Part>,
}

impl Notes {
    pub(super) fn new(budget: Budget) -> Self {
        Self { held: BTreeMap::new(), bytes: 0, left: 0, on_disk_before: 0, budget, room: None }
    }

    pub(super) fn note(
        &self,
        states: &dyn States,
        keys: &Keys,
        key: u128,
    ) -> Result<Option<Note>, StateError> {
        let held = self.held.get(&key).map(|(_, note)| note.clone());
        if held.is_some() || self.on_disk_before == 0 {
            return Ok(held);
        }
        let key = keys.note(key);
        states.get(&key)?.map(decode).transpose().map_err(|_| StateError::Damaged { key })
    }

    /// Keeps a note that is made at `position`. Moves all notes to disk if memory is full.
    pub(super) fn keep(
        &mut self,
        states: &dyn States,
        keys: &Keys,
        key: u128,
        position: u64,
        note: Note,
    ) -> Result<(), StateError> {
        self.bytes += memory(&note);
        self.bytes -= self.held.insert(key, (position, note)).map_or(0, |(_, old)| memory(&old));
        if self.room.get_or_insert_with(|| self.budget.part(MEMORY_MAX)).holds(self.bytes) {
            return Ok(());
        }
        self.on_disk_before = position + 1;
        self.bytes = 0;
        self.left = 0;
        let held = std::mem::take(&mut self.held).into_iter();
        let mut changes = held.map(|(key, (_, note))| (keys.note(key), Some(encode(&note))));
        while changes.len() > 0 {
            states.write(&Vec::from_iter(changes.by_ref().take(WRITE_NOTES)))?;
        }
        Ok(())
    }

    /// Returns true if half of the memory has filled since the last [`tidy`](Self::tidy).
    pub(super) fn is_crowded(&self) -> bool {
        self.room.as_ref().is_some_and(|room| self.bytes > self.left + room.bytes() / 2)
    }

    /// Forgets the notes that were made before position `oldest`.
    pub(super) fn tidy(
        &mut self,
        states: &dyn States,
        keys: &Keys,
        oldest: u64,
    ) -> Result<(), StateError> {
        self.held.retain(|_, (position, _)| oldest <= *position);
        self.bytes = self.held.values().map(|(_, note)| memory(note)).sum();
        self.left = self.bytes;
        if (1..=oldest).contains(&self.on_disk_before) {
            states.remove_all(&keys.notes())?;
            self.on_disk_before = 0;
        }
        Ok(())
    }
}

fn memory(note: &Note) -> usize {
    NOTE_BYTES + note.event.as_ref().map_or(0, |event| size_of::<Party>() + event.stream.len())
}

fn encode(note: &Note) -> Bytes {
    let mut out = Vec::new();
    out.put_varint(note.seq.0);
    note.event.iter().for_each(|event| event.encode(&mut out));
    out.into()
}

fn decode(bytes: Bytes) -> Result<Note, DecodeError> {
    let mut reader = Reader::new(bytes);
    let seq = Seq(reader.varint("seq of a note")?);
    let event = if reader.is_empty() { None } else { Some(Box::new(Party::decode(&mut reader)?)) };
    reader.finish("note")?;
    Ok(Note { seq, event })
}

//! The events that a reader was given, as a note on the cut that it has passed.
//!
//! A filtered reader passes events that it never gets. Another region needs only the given ones to continue the read,
//! so the loss of the others does not stop the reader (docs/adr/0047-given-events.md).
//!
//! Like a [`Scope`](super::Scope), the note is encoded as entries whose number is 0. Earlier releases drop it, and then
//! wait for the whole cut.

use super::Context;
use crate::codec::{Put, Reader};
use crate::id::{Dot, Seq};

/// Events that a reader depends on. They can lie beyond its cut: a deletion that has hidden events from the reader does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Given {
    now: Context,
    /// The same, before the batch of events that ends at the cut.
    before: Context,
}

impl Context {
    /// Returns the events that a region must hold to continue a read at this cut. Without a note, that is the whole cut.
    pub fn given(&self) -> Context {
        Self::sorted(self.given_or_cut().seqs.clone())
    }

    pub(super) fn given_or_cut(&self) -> &Context {
        self.noted_given().map_or(self, |given| &given.now)
    }

    fn noted_given(&self) -> Option<&Given> {
        self.notes.as_ref()?.given.as_ref()
    }

    pub(super) fn drop_given(&mut self) {
        if let Some(notes) = &mut self.notes {
            notes.given = None;
        }
    }

    /// Notes the events that the reader was given: `now`, and `before` its last batch. A change of the cut drops the note.
    pub(crate) fn note_given(&mut self, before: Context, now: Context) {
        self.notes.get_or_insert_default().given = Some(Given { now, before });
    }

    /// Returns `start`, the cut before the batch that ends at this one, with the note that belongs to it.
    pub(crate) fn before_batch(&self, mut start: Context) -> Context {
        if let Some(given) = self.noted_given() {
            start.note_given(given.before.clone(), given.before.clone());
        }
        start
    }

    /// Adds an event that the reader was given, and passes the events of its origin up to `passed`.
    pub(crate) fn give(&mut self, dot: &Dot, passed: Seq) {
        if passed > Seq(0) {
            self.extend(&dot.origin, passed);
        }
        if let Some(given) = self.notes.as_mut().and_then(|notes| notes.given.as_mut()) {
            given.now.advance(&dot.origin, dot.seq);
        }
    }

    /// Returns the note as bytes: the given events beyond the cut, and then for each origin of the cut the numbers of
    /// its last events that were not given.
    pub(super) fn encode_given(&self) -> Vec<u8> {
        let Some(given) = self.noted_given() else { return Vec::new() };
        let mut bytes = Vec::new();
        given.now.beyond(self).encode(&mut bytes);
        for (origin, passed) in self.iter() {
            for part in [&given.now, &given.before] {
                bytes.put_varint(passed.0.saturating_sub(part.seq(origin).0));
            }
        }
        bytes
    }

    /// Reads what [`encode_given`](Self::encode_given) made: the given events before the last batch, and now.
    pub(super) fn decode_given(&self, note: Vec<u8>) -> Option<(Context, Context)> {
        let mut reader = Reader::new(note.into());
        let beyond = Self::decode(&mut reader).ok()?;
        let mut parts = [beyond.seqs.clone(), beyond.seqs];
        for (origin, passed) in self.iter() {
            for part in &mut parts {
                let given = passed.0.checked_sub(reader.varint("passed events").ok()?)?;
                part.push((origin.clone(), Seq(given)));
            }
        }
        let [now, before] = parts.map(Self::of);
        Some((before, now))
    }
}

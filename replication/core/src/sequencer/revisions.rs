//! Next revisions of the streams that commands on their way append to.
//!
//! A command may name thousands of streams. So each name is hashed once, and its hash is kept until the
//! command has landed.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use hashbrown::HashTable;

use super::Ticket;
use super::overlay::OnItsWay;

#[derive(Default)]
pub(super) struct Revisions {
    foreseen: HashTable<Foreseen>,
    /// Random hash seed, because clients choose the names.
    hasher: RandomState,
}

struct Foreseen {
    hash: u64,
    stream: Box<str>,
    next: u64,
    /// Last command that appends to the stream.
    ticket: Ticket,
}

impl Revisions {
    pub(super) fn hash(&self, stream: &str) -> u64 {
        self.hasher.hash_one(stream)
    }

    /// Returns the next revision of a stream, if a command on its way appends to it.
    pub(super) fn next(&self, stream: &str) -> Option<u64> {
        let hash = self.hash(stream);
        self.foreseen.find(hash, |known| *known.stream == *stream).map(|known| known.next)
    }

    /// Returns the revisions of so many further `events` of a stream, and records them for the command `way`.
    /// `applied` is the stream's next revision in the applied state.
    pub(super) fn claim(
        &mut self,
        (stream, hash): (&str, u64),
        applied: u64,
        events: u64,
        way: &mut OnItsWay,
    ) -> Range<u64> {
        let ticket = way.ticket;
        let Some(known) = self.foreseen.find_mut(hash, |known| *known.stream == *stream) else {
            let next = applied + events;
            let new = Foreseen { hash, stream: stream.into(), next, ticket };
            self.foreseen.insert_unique(hash, new, |known| known.hash);
            way.streams.push(hash);
            return applied..next;
        };
        if std::mem::replace(&mut known.ticket, ticket) != ticket {
            way.streams.push(hash);
        }
        let first = known.next;
        known.next += events;
        first..known.next
    }

    /// Forgets the streams of a command that was applied, unless a later command appends to them.
    ///
    /// Names need not be compared: if two streams of the command have the same hash, it is listed twice.
    pub(super) fn land(&mut self, way: &OnItsWay) {
        for hash in &way.streams {
            let is_landed = |known: &Foreseen| known.hash == *hash && known.ticket == way.ticket;
            if let Ok(landed) = self.foreseen.find_entry(*hash, is_landed) {
                landed.remove();
            }
        }
    }
}

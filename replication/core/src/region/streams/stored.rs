//! Heads outside memory, as the applied state sees them.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fmt::Debug;

use super::Head;
use crate::codec::{DecodeError, Put, SliceReader};
use crate::event::EventRef;
use crate::fingerprint::{Fingerprint, origin_seed};
use crate::id::Origin;

/// Heads of all streams as they were at one position. They never change.
///
/// Calls may wait for the disk. They give the true answer, or do not return: an unreadable head must never count as
/// a missing stream.
pub trait StoredHeads: Debug + Send + Sync {
    /// Returns the position before which all events are included.
    fn end(&self) -> u64;
    /// Returns the head of a stream, if it has events.
    fn find(&self, stream: &str) -> Option<StoredHead>;
    /// Returns the selected heads.
    fn scan(&self, select: &Select) -> SortedHeads<'_>;
}

/// Streams in the order of the bytes of their names, each once.
pub type SortedHeads<'a> = Box<dyn Iterator<Item = (String, StoredHead)> + 'a>;

/// Everything that is kept of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredHead {
    /// End of the stream.
    pub head: Head,
    /// Position of its first event; stored heads have 0 for a stream that began under release 0.2.0.
    pub first_position: u64,
}

impl StoredHead {
    /// Adds the next event of the stream, as applying it does.
    pub fn advance(&mut self, origin: &Origin, event: &EventRef<'_>, position: u64) {
        if self.head.next_revision == 0 {
            self.first_position = position;
        }
        self.head = Head {
            next_revision: self.head.next_revision + 1,
            last_position: position,
            fingerprint: self.head.fingerprint.plus(event.fingerprint(origin_seed(origin))),
        };
    }

    /// Appends the encoded head.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.head.next_revision);
        out.put_varint(self.head.last_position);
        out.put_u128(self.head.fingerprint.0);
        out.put_varint(self.head.last_position - self.first_position);
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut SliceReader<'_>) -> Result<Self, DecodeError> {
        let next_revision = reader.varint("revision")?;
        if next_revision == 0 {
            // A stream exists only if it has events.
            return Err(DecodeError::Invalid { what: "next revision", value: 0 });
        }
        let last_position = reader.varint("position")?;
        let fingerprint = Fingerprint(u128::from_le_bytes(reader.array("fingerprint")?));
        let first_position = last_position.saturating_sub(reader.varint("first position")?);
        Ok(Self { head: Head { next_revision, last_position, fingerprint }, first_position })
    }
}

/// Selection of streams. A stream that is selected stays so when it grows.
#[derive(Debug, Clone)]
pub struct Select {
    /// Smallest name.
    pub from: Vec<u8>,
    /// Bytes before which the names end.
    pub end: Vec<u8>,
    /// Smallest position of the last event.
    pub grown_since: u64,
    /// Smallest position of the first event.
    pub begun_since: u64,
}

impl Select {
    /// Selects the streams whose names start with `prefix`.
    pub fn within(prefix: &str) -> Self {
        // UTF-8 never has this byte.
        let end = [prefix.as_bytes(), &[0xff]].concat();
        Self { from: prefix.into(), end, grown_since: 0, begun_since: 0 }
    }

    /// Leaves out the names up to and including `name`.
    pub fn skip_through(&mut self, name: &str) {
        if *self.from <= *name.as_bytes() {
            self.from.clear();
            self.from.extend_from_slice(name.as_bytes());
            self.from.push(0);
        }
    }

    /// Returns true if the name is in the range.
    pub fn has_name(&self, name: &[u8]) -> bool {
        *self.from <= *name && *name < *self.end
    }

    /// Returns true if the stream is recent enough.
    pub fn has_head(&self, stored: &StoredHead) -> bool {
        stored.head.last_position >= self.grown_since && stored.first_position >= self.begun_since
    }
}

/// Merges sources, of which the newest comes first. A stream gets its head from the first source that has one.
pub fn merge_heads(mut sources: Vec<SortedHeads<'_>>) -> SortedHeads<'_> {
    let mut fronts: BinaryHeap<_> =
        (0..sources.len()).filter_map(|nth| Front::of(&mut sources, nth)).collect();
    let mut take = move |top: PeekMut<'_, Front>| match Front::of(&mut sources, top.source) {
        Some(next) => std::mem::replace(&mut *{ top }, next),
        None => PeekMut::pop(top),
    };
    Box::new(std::iter::from_fn(move || {
        let newest = take(fronts.peek_mut()?);
        while let Some(older) = fronts.peek_mut().filter(|next| next.name == newest.name) {
            take(older);
        }
        Some((newest.name, newest.head))
    }))
}

/// Next stream of a source. The smallest name is the greatest front.
#[derive(PartialEq, Eq)]
struct Front {
    name: String,
    source: usize,
    head: StoredHead,
}

impl Front {
    fn of(sources: &mut [SortedHeads<'_>], source: usize) -> Option<Self> {
        sources[source].next().map(|(name, head)| Self { name, source, head })
    }
}

impl Ord for Front {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.name, other.source).cmp(&(&self.name, self.source))
    }
}

impl PartialOrd for Front {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

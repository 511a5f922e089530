//! Tags: identities of operations, and what an operation knows of others.

use super::steps;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::copies::{Attempt, Stored};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Dot, Origin, Seq};
use crate::stamp::Stamp;

/// Identity of an operation: the event that carries it, and its number within the event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tag {
    pub(crate) origin: Arc<Origin>,
    pub(crate) seq: Seq,
    pub(crate) nth: u32,
}

impl Tag {
    pub(crate) fn dot(&self) -> Dot {
        Dot { origin: Origin::clone(&self.origin), seq: self.seq }
    }
}

/// Identity of an operation across retries. A retry in another region is another event with another
/// dot, but has the same mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Mark {
    pub(crate) identity: u128,
    pub(crate) nth: u32,
}

impl Stored for Mark {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u128(self.identity);
        out.put_varint(self.nth.into());
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { identity: reader.u128("identity of an operation")?, nth: nth(reader)? })
    }
}

fn nth(reader: &mut Reader) -> Result<u32, DecodeError> {
    let what = "number of an operation";
    let value = reader.varint(what)?;
    u32::try_from(value).map_err(|_| DecodeError::Invalid { what, value })
}

/// Operation on its way into a field.
#[derive(Debug, Clone)]
pub(crate) struct Place<'a> {
    pub(crate) tag: Tag,
    pub(crate) mark: Mark,
    pub(crate) stamp: Stamp,
    /// All events that the operation's region held before it.
    pub(crate) held: &'a Context,
    /// Events that its client had seen, if the client said so. Never more than `held`.
    pub(crate) observed: Option<&'a Context>,
    /// True if a later operation of the same event removes what this one adds.
    pub(crate) undone: bool,
    /// True if its event has [`rights::MARK`](crate::rights::MARK).
    pub(crate) is_marked: bool,
    /// True if another region may have a copy of it.
    pub(crate) may_repeat: bool,
}

impl Place<'_> {
    /// Returns the operation as one copy of its request.
    pub(crate) fn attempt<T>(&self, effect: T) -> Attempt<T> {
        Attempt { stamp: self.stamp, dot: self.tag.dot(), effect }
    }
    /// Returns true if the region held the other operation when this one was made.
    pub(crate) fn held(&self, other: &Tag) -> bool {
        steps::count();
        self.held.seq(&other.origin) >= other.seq || self.follows_in_event(other)
    }
    /// Returns true if the client that made this operation had seen the other one.
    pub(crate) fn observed(&self, other: &Tag) -> bool {
        match self.observed {
            Some(seen) => seen.seq(&other.origin) >= other.seq || self.follows_in_event(other),
            None => self.held(other),
        }
    }
    fn follows_in_event(&self, other: &Tag) -> bool {
        other.seq == self.tag.seq && other.nth < self.tag.nth && other.origin == self.tag.origin
    }
}

/// Returns true if every region holds the operation.
pub(crate) fn is_stable(tag: &Tag, stable: &Context) -> bool {
    stable.seq(&tag.origin) >= tag.seq
}

/// Origins, each allocated once and shared by all tags.
#[derive(Debug, Default)]
pub struct Origins {
    known: BTreeSet<Arc<Origin>>,
}

impl Origins {
    /// Returns the shared handle of an origin.
    pub(crate) fn share(&mut self, origin: &Origin) -> Arc<Origin> {
        match self.known.get(origin) {
            Some(known) => Arc::clone(known),
            None => {
                let shared = Arc::new(origin.clone());
                self.known.insert(Arc::clone(&shared));
                shared
            }
        }
    }
    pub(crate) fn tag(&mut self, dot: &Dot, nth: u32) -> Tag {
        Tag { origin: self.share(&dot.origin), seq: dot.seq, nth }
    }
}

/// Writer of states. It puts every origin at the front, once.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
    origins: Vec<Arc<Origin>>,
}

impl Writer {
    pub(crate) fn tag(&mut self, tag: &Tag) {
        let known = self.origins.iter().position(|origin| *origin == tag.origin);
        let at = known.unwrap_or_else(|| {
            self.origins.push(Arc::clone(&tag.origin));
            self.origins.len() - 1
        });
        self.bytes.put_varint(at as u64);
        self.bytes.put_varint(tag.seq.0);
        self.bytes.put_varint(tag.nth.into());
    }
    pub(crate) fn tags(&mut self, tags: &[Tag]) {
        self.bytes.put_varint(tags.len() as u64);
        tags.iter().for_each(|tag| self.tag(tag));
    }
    pub(crate) fn stamped(&mut self, (stamp, tag): &(Stamp, Tag)) {
        self.bytes.put_u64(stamp.0);
        self.tag(tag);
    }
    /// Appends a whole state: its version, its counts of events and bad events, then everything
    /// that was written.
    pub(crate) fn finish_state(self, version: u8, counts: [u64; 2], out: &mut Vec<u8>) {
        out.put_byte(version);
        counts.iter().for_each(|count| out.put_varint(*count));
        out.put(&self.finish());
    }
    fn finish(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + 32 * self.origins.len() + 2);
        out.put_varint(self.origins.len() as u64);
        self.origins.iter().for_each(|origin| origin.encode(&mut out));
        out.put(&self.bytes);
        out
    }
}

/// Reader of what [`Writer`] wrote.
pub(crate) struct Loader {
    pub(crate) reader: Reader,
    origins: Vec<Arc<Origin>>,
}

impl Loader {
    /// Reads what [`Writer::finish_state`] put at the front. Returns the counts of events and bad
    /// events.
    pub(crate) fn of_state(
        version: u8,
        mut reader: Reader,
        shared: &mut Origins,
    ) -> Result<([u64; 2], Self), DecodeError> {
        let found = reader.byte("version of a state")?;
        if found != version {
            let what = "version of a state";
            let value = found.into();
            return Err(DecodeError::Invalid { what, value });
        }
        let events = reader.varint("events of a state")?;
        let bad = reader.varint("bad events of a state")?;
        Ok(([events, bad], Self::new(reader, shared)?))
    }
    fn new(mut reader: Reader, shared: &mut Origins) -> Result<Self, DecodeError> {
        let count = reader.count("origins of a state", Origin::ENCODED_MIN)?;
        let origins = (0..count)
            .map(|_| Origin::decode(&mut reader).map(|origin| shared.share(&origin)))
            .collect::<Result<_, _>>()?;
        Ok(Self { reader, origins })
    }
    pub(crate) fn nth(&mut self) -> Result<u32, DecodeError> {
        nth(&mut self.reader)
    }
    pub(crate) fn tag(&mut self) -> Result<Tag, DecodeError> {
        let at = self.reader.varint("origin of a tag")?;
        let wrong = DecodeError::Invalid { what: "origin of a tag", value: at };
        let origin = usize::try_from(at).ok().and_then(|at| self.origins.get(at)).cloned();
        let seq = Seq(self.reader.varint("seq of a tag")?);
        Ok(Tag { origin: origin.ok_or(wrong)?, seq, nth: self.nth()? })
    }
    pub(crate) fn tags(&mut self) -> Result<Vec<Tag>, DecodeError> {
        let count = self.reader.count("tags", 3)?;
        (0..count).map(|_| self.tag()).collect()
    }
    pub(crate) fn stamped(&mut self) -> Result<(Stamp, Tag), DecodeError> {
        Ok((Stamp(self.reader.u64("stamp of an operation")?), self.tag()?))
    }
}

/// Appends a tag in canonical form.
pub(crate) fn put_canonical(tag: &Tag, out: &mut Vec<u8>) {
    tag.origin.encode(out);
    out.put_varint(tag.seq.0);
    out.put_varint(tag.nth.into());
}

pub(crate) fn put_canonical_all(tags: &[Tag], out: &mut Vec<u8>) {
    let mut tags: Vec<_> = tags.iter().collect();
    tags.sort_unstable();
    out.put_varint(tags.len() as u64);
    tags.into_iter().for_each(|tag| put_canonical(tag, out));
}

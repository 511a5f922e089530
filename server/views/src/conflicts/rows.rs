//! The rows of conflicts on disk, and their keys.

use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::conflict::{Conflict, Resolved};
use anabranch_core::{Context, Cursor, ReadOrder, ShardId, Stamp};
use anabranch_log::derived::states::{Change, StateError, States};
use bytes::Bytes;

use super::Place;

const PROGRESS: u8 = 0;
/// Rows by position.
const ROW: u8 = 1;
/// Rows by stream and position.
const OF_STREAM: u8 = 2;
/// Resolutions by stream, stamp and position.
const RESOLVED: u8 = 3;
/// Events that may still be concurrent with a later one, of the streams that were moved out of memory.
const RECENT: u8 = 4;
/// Generation of the store whose spent conflicts are removed.
const SWEPT: u8 = 5;
/// Breaches by position and rank.
const BREACH: u8 = 6;
/// Breaches by stream, position and rank.
const BREACH_OF_STREAM: u8 = 7;
/// Notes about conditions that were moved out of memory.
const NOTE: u8 = 8;

/// A conflict with its place in the order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    /// Position of its first event in the order.
    pub(super) position: u64,
    /// Every event before the bundle that it was found in.
    pub(super) before: Context,
    /// Position before which no event of the stream conflicts with an event after this row.
    pub(super) oldest: u64,
    pub(super) conflict: Conflict,
}

impl Row {
    /// Returns the cursor between this conflict and the next.
    pub(super) fn cursor(&self, order: ReadOrder) -> Cursor {
        let mut context = self.before.clone();
        context.advance(&self.conflict.events.origin, self.conflict.events.first);
        Cursor { order, context }
    }
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(256);
        out.put_varint(self.position);
        self.before.encode(&mut out);
        out.put_varint(self.oldest);
        self.conflict.encode(&mut out);
        out.into()
    }
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let position = reader.varint("position of a conflict")?;
        let before = Context::decode(&mut reader)?;
        let oldest = reader.varint("oldest of a conflict")?;
        let conflict = Conflict::decode(&mut reader)?;
        reader.finish("conflict")?;
        Ok(Self { position, before, oldest, conflict })
    }
}

/// Returns the changes after which the first shard looks for spent conflicts again.
pub(crate) fn unswept() -> Vec<Change> {
    let orders = [ReadOrder::Regional, ReadOrder::Global];
    orders.map(|order| (Keys::new(ShardId(0), order).swept(), None)).into()
}

/// The keys of one order of one shard.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    pub(super) shard: ShardId,
    prefix: Vec<u8>,
}

impl Keys {
    pub(super) fn new(shard: ShardId, order: ReadOrder) -> Self {
        let mut prefix = b"conflicts".to_vec();
        prefix.put_u16(shard.0);
        prefix.put_byte(match order {
            ReadOrder::Regional => b'r',
            ReadOrder::Global => b'g',
        });
        Self { shard, prefix }
    }
    /// Returns the prefix of all keys.
    pub(super) fn all(&self) -> &[u8] {
        &self.prefix
    }
    fn kind(&self, kind: u8) -> Vec<u8> {
        let mut key = self.prefix.clone();
        key.put_byte(kind);
        key
    }
    fn stream(&self, kind: u8, stream: &str) -> Vec<u8> {
        let mut key = self.kind(kind);
        // The length comes first, so that no stream's keys begin with those of another one.
        key.extend((stream.len() as u16).to_be_bytes());
        key.put(stream.as_bytes());
        key
    }
    pub(super) fn progress(&self) -> Vec<u8> {
        self.kind(PROGRESS)
    }
    pub(super) fn swept(&self) -> Vec<u8> {
        self.kind(SWEPT)
    }
    pub(super) fn row(&self, position: u64) -> Vec<u8> {
        at(self.kind(ROW), position)
    }
    pub(super) fn of_stream(&self, stream: &str, position: u64) -> Vec<u8> {
        at(self.stream(OF_STREAM, stream), position)
    }
    pub(super) fn resolved(&self, stream: &str, stamp: Stamp, position: u64) -> Vec<u8> {
        at(at(self.stream(RESOLVED, stream), stamp.0), position)
    }
    pub(super) fn breaches(&self, stream: Option<&str>) -> Vec<u8> {
        stream.map_or_else(|| self.kind(BREACH), |stream| self.stream(BREACH_OF_STREAM, stream))
    }
    pub(super) fn breach(&self, stream: Option<&str>, place: Place) -> Vec<u8> {
        at(at(self.breaches(stream), place.position), place.rank)
    }
    pub(super) fn notes(&self) -> Vec<u8> {
        self.kind(NOTE)
    }
    pub(super) fn note(&self, key: u128) -> Vec<u8> {
        [&self.notes()[..], &key.to_be_bytes()].concat()
    }
    pub(super) fn recents(&self) -> Vec<u8> {
        self.kind(RECENT)
    }
    pub(super) fn recent(&self, stream: &str) -> Vec<u8> {
        self.stream(RECENT, stream)
    }
}

/// Appends a number in big-endian order, so that keys sort as numbers do.
fn at(mut key: Vec<u8>, number: u64) -> Vec<u8> {
    key.extend(number.to_be_bytes());
    key
}

/// Returns up to `limit` rows on disk from `position` on, of one stream or of all.
pub(super) fn read(
    states: &dyn States,
    keys: &Keys,
    stream: Option<&str>,
    position: u64,
    limit: usize,
) -> Result<Vec<Arc<Row>>, StateError> {
    let prefix = match stream {
        None => keys.kind(ROW),
        Some(stream) => keys.stream(OF_STREAM, stream),
    };
    let after = position.checked_sub(1).map(|before| at(prefix.clone(), before));
    let found = states.scan(&prefix, after.as_deref(), limit)?;
    let rows = found.into_iter().map(|(key, bytes)| match Row::decode(bytes) {
        Ok(row) => Ok(Arc::new(row)),
        Err(_) => Err(StateError::Damaged { key }),
    });
    rows.collect()
}

/// Returns a key just before the resolutions that are stamped `from` or later.
pub(super) fn before_resolved(keys: &Keys, stream: &str, from: Stamp) -> Option<Vec<u8>> {
    let before = from.0.checked_sub(1)?;
    Some(keys.resolved(stream, Stamp(before), u64::MAX))
}

/// A resolution with its key.
pub(super) type Keyed = (Vec<u8>, Arc<Resolved>);

/// Returns up to `limit` resolutions of a stream that are on disk after the key `after`, sorted by stamp.
pub(super) fn read_resolved(
    states: &dyn States,
    keys: &Keys,
    stream: &str,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<Keyed>, StateError> {
    let prefix = keys.stream(RESOLVED, stream);
    let found = states.scan(&prefix, after, limit)?;
    let resolved = found.into_iter().map(|(key, bytes)| {
        let mut reader = Reader::new(bytes);
        let resolved = Resolved::decode(&mut reader);
        let whole = resolved.and_then(|resolved| reader.finish("resolution").map(|()| resolved));
        match whole {
            Ok(resolved) => Ok((key, Arc::new(resolved))),
            Err(_) => Err(StateError::Damaged { key }),
        }
    });
    resolved.collect()
}

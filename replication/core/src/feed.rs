//! Cursors of the feed of changed aggregates (docs/adr/0058-feed-of-aggregates.md).
//!
//! The feed works in *rounds*. A round names the streams that some events have touched, and reports their present aggregates
//! by name. A cursor holds only sets of events and a name, so it means the same in every region.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::aggregate::Definition;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::cursor::SessionToken;

/// First bytes of a cursor: its version, and its kind.
const HEAD: [u8; 2] = [1, b'a'];

/// Place of a reader in the feed of one category.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedCursor {
    /// The category.
    pub category: String,
    /// Events that the reported aggregates may contain. Only a region that holds them can continue.
    pub given: Context,
    /// Place in each shard.
    pub shards: Vec<Place>,
}

/// Place of a reader in one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// Definition under which the aggregates were reported.
    pub edition: Edition,
    /// Changes that are reported.
    pub done: Cuts,
    /// Round that has begun.
    pub round: Option<Round>,
}

/// Short name of a definition. Merged definitions can differ although their versions are equal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Edition {
    /// Version of the definition; 0 for none.
    pub version: u32,
    hash: u64,
}

/// Progress in each of the three ways in which an event changes an aggregate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cuts {
    /// Events that have arrived.
    pub held: Context,
    /// Events that have become final, if the definition has ordered fields.
    pub settled: Context,
    /// Events that were deleted in the whole category.
    pub expired: Context,
}

/// Report of the changes up to some cuts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    /// Changes that are reported once the round is over.
    pub to: Cuts,
    /// True if it reports all streams of the category.
    pub is_of_all: bool,
    /// True if no further change was known when it began.
    pub is_complete: bool,
    /// Last stream that it has reported.
    pub after: Option<String>,
}

impl Edition {
    /// Returns the name of a definition.
    pub fn of(definition: &Definition) -> Self {
        let hash = xxh3_64(definition.to_json().to_string().as_bytes());
        Self { version: definition.version, hash }
    }
}

impl Place {
    /// Notes that the round has reported a stream.
    pub fn pass(&mut self, stream: &str) {
        self.round.iter_mut().for_each(|round| round.after = Some(stream.to_owned()));
    }

    /// Ends the round. Returns true if no further change was known when it began.
    pub fn end_round(&mut self) -> bool {
        let Some(round) = self.round.take() else { return false };
        self.done = round.to;
        round.is_complete
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.edition.version);
        out.put_u64(self.edition.hash);
        self.done.encode(out);
        out.put_byte(self.round.is_some().into());
        if let Some(round) = &self.round {
            round.to.encode(out);
            out.put(&[round.is_of_all.into(), round.is_complete.into()]);
            out.put_slice_with_len(round.after.as_deref().unwrap_or_default().as_bytes());
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let edition = Edition { version: reader.u32(WHAT)?, hash: reader.u64(WHAT)? };
        let done = Cuts::decode(reader)?;
        if reader.byte(WHAT)? == 0 {
            return Ok(Self { edition, done, round: None });
        }
        let to = Cuts::decode(reader)?;
        let [is_of_all, is_complete] = reader.array(WHAT)?.map(|byte| byte != 0);
        let after = Some(reader.text(WHAT)?.to_string()).filter(|after| !after.is_empty());
        Ok(Self { edition, done, round: Some(Round { to, is_of_all, is_complete, after }) })
    }
}

impl Cuts {
    fn encode(&self, out: &mut Vec<u8>) {
        [&self.held, &self.settled, &self.expired].iter().for_each(|cut| cut.encode(out));
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut next = || Context::decode(reader);
        Ok(Self { held: next()?, settled: next()?, expired: next()? })
    }
}

const WHAT: &str = "cursor of aggregates";

impl FeedCursor {
    /// Returns the cursor before all aggregates of a category.
    pub fn start(category: &str, shards: usize) -> Self {
        let shards = vec![Place::default(); shards];
        Self { category: category.to_owned(), given: Context::new(), shards }
    }

    /// Returns the bytes that a client keeps.
    pub fn encode(&self) -> Bytes {
        let mut out = HEAD.to_vec();
        out.put_slice_with_len(self.category.as_bytes());
        out.put_slice_with_len(&SessionToken { context: self.given.clone() }.encode());
        out.put_varint(self.shards.len() as u64);
        self.shards.iter().for_each(|place| place.encode(&mut out));
        let check = checksum(&out);
        out.put(&check);
        out.into()
    }

    /// Reads a cursor that a client has sent.
    ///
    /// # Errors
    /// Any [`DecodeError`] if the bytes are not such a cursor.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let whole = bytes.split_last_chunk().filter(|(body, check)| checksum(body) == **check);
        let body = whole.and_then(|(body, _)| body.strip_prefix(&HEAD));
        let body = body.ok_or(DecodeError::Checksum { what: WHAT })?;
        let mut reader = Reader::new(bytes.slice_ref(body));
        let category = reader.text(WHAT)?.to_string();
        let given = SessionToken::decode(reader.slice(WHAT)?)?.context;
        let shards = (0..reader.count(WHAT, 16)?).map(|_| Place::decode(&mut reader));
        let shards = shards.collect::<Result<_, _>>()?;
        reader.finish(WHAT)?;
        Ok(Self { category, given, shards })
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::cut;

    #[test]
    fn a_cursor_comes_back_and_a_changed_one_is_refused() {
        let held = cut(&[("eu", 7), ("us", 2)]);
        let to =
            Cuts { held: held.clone(), settled: cut(&[("eu", 5)]), expired: cut(&[("us", 1)]) };
        let after = Some("cart-7".to_owned());
        let round = Some(Round { to, is_of_all: true, is_complete: false, after });
        let mut cursor = FeedCursor { given: held, ..FeedCursor::start("cart", 2) };
        cursor.shards[1] =
            Place { edition: Edition { version: 3, hash: 9 }, round, ..Place::default() };
        let bytes = cursor.encode();
        assert_eq!(FeedCursor::decode(bytes.clone()), Ok(cursor));
        for at in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1;
            assert!(FeedCursor::decode(changed.into()).is_err(), "{at}");
            assert!(FeedCursor::decode(bytes.slice(..at)).is_err(), "{at}");
        }
    }
}

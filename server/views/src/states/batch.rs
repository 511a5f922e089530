//! The form in which states travel to another node: batches of steps, which that node repeats in order.

use anabranch_core::Origin;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::region::Region;
use anabranch_log::derived::states::Change;

const WRITE: u8 = 0;
const REMOVE: u8 = 1;
const END: u8 = 2;

/// The events that a node has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reach {
    origin: Option<Origin>,
    position: u64,
}

impl Reach {
    /// Returns that of a state.
    pub fn of(region: &Region) -> Self {
        Self { origin: region.origin().cloned(), position: region.position() }
    }

    /// Returns true if this node is still going to apply events that `other` has.
    pub(super) fn is_behind(&self, other: &Self) -> bool {
        self.origin == other.origin && self.position < other.position
    }
}

pub(super) enum Step {
    Write(Vec<Change>),
    /// Removes all states under a prefix.
    Remove(Vec<u8>),
    /// Ends a whole copy. Its states have no later events.
    End(Reach),
}

pub(super) fn put_write(changes: &[Change], out: &mut Vec<u8>) {
    out.put_byte(WRITE);
    out.put_varint(changes.len() as u64);
    for (key, state) in changes {
        out.put_slice_with_len(key);
        out.put_byte(state.is_some().into());
        state.iter().for_each(|state| out.put_slice_with_len(state));
    }
}

pub(super) fn put_remove(prefix: &[u8], out: &mut Vec<u8>) {
    out.put_byte(REMOVE);
    out.put_slice_with_len(prefix);
}

pub(super) fn put_end(Reach { origin, position }: &Reach, out: &mut Vec<u8>) {
    out.put_byte(END);
    out.put_varint(*position);
    origin.iter().for_each(|origin| origin.encode(out));
}

impl Step {
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let what = "kind of a step";
        Ok(match reader.byte(what)? {
            WRITE => {
                let changes = (0..reader.count("changes", 2)?).map(|_| decode_change(reader));
                Self::Write(changes.collect::<Result<_, _>>()?)
            }
            REMOVE => Self::Remove(reader.slice("prefix")?.into()),
            END => Self::End(Reach {
                position: reader.varint("position")?,
                origin: (!reader.is_empty()).then(|| Origin::decode(reader)).transpose()?,
            }),
            other => return Err(DecodeError::Invalid { what, value: other.into() }),
        })
    }
}

fn decode_change(reader: &mut Reader) -> Result<Change, DecodeError> {
    let key = reader.slice("key")?.into();
    Ok((key, (reader.byte("presence")? == 1).then(|| reader.slice("state")).transpose()?))
}

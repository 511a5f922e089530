//! Bytes in the entries of a context whose number is 0. Every release reads past such entries.
//!
//! Such an entry is a *carrier*. Its region name says which note it belongs to, and so is the version of that note's format.
//! Its incarnation holds the next 16 bytes of the note. Zeros fill the last carrier.

use crate::codec::{DecodeError, Put, Reader, SliceReader};
use crate::id::{Incarnation, Origin, RegionName, Seq, ShardId};

/// Bytes of a note in one carrier.
pub(super) const BYTES: usize = 16;

/// Encoded notes of a context. An absent note has no bytes.
#[derive(Default)]
pub(super) struct Carried {
    pub(super) scope: Vec<u8>,
    pub(super) given: Vec<u8>,
    pub(super) stamps: Vec<u8>,
    pub(super) terms: Vec<u8>,
}

impl Carried {
    /// Appends the number of entries, the entries of a cut, and then the carriers.
    pub(super) fn encode_after(mut self, cut: &[(Origin, Seq)], out: &mut Vec<u8>) {
        let notes = self.by_name();
        let carriers: usize = notes.iter().map(|(_, note)| note.len().div_ceil(BYTES)).sum();
        out.put_varint((cut.len() + carriers) as u64);
        for (origin, seq) in cut {
            origin.encode(out);
            out.put_varint(seq.0);
        }
        for (name, note) in notes {
            for part in note.chunks(BYTES) {
                let mut incarnation = [0; BYTES];
                incarnation[..part.len()].copy_from_slice(part);
                out.put_slice_with_len(name);
                out.put(&incarnation);
                out.put_u16(0);
                out.put_varint(0);
            }
        }
    }

    /// Reads what [`encode_after`](Self::encode_after) wrote. Carriers of unknown notes stay among the entries.
    pub(super) fn decode(reader: &mut Reader) -> Result<(Vec<(Origin, Seq)>, Self), DecodeError> {
        let count = reader.count("context", Origin::ENCODED_MIN + 1)?;
        let mut cut = Vec::with_capacity(count);
        let mut carried = Self::default();
        for _ in 0..count {
            let name = reader.slice("region name")?;
            let incarnation = reader.array("incarnation")?;
            let shard = ShardId(reader.u16("shard")?);
            let seq = Seq(reader.varint("context seq")?);
            // As in bundles, half of the range stays unused, so that the next number always exists.
            if seq.0 > u64::MAX / 2 {
                return Err(DecodeError::Invalid { what: "context seq", value: seq.0 });
            }
            match carried.by_name().into_iter().find(|(known, _)| *known == &name[..]) {
                Some((_, note)) if seq == Seq(0) => note.put(&incarnation),
                _ => {
                    let region = RegionName::of_bytes(&name)?;
                    let incarnation = Incarnation(u128::from_le_bytes(incarnation));
                    cut.push((Origin { region, incarnation, shard }, seq));
                }
            }
        }
        Ok((cut, carried))
    }

    fn by_name(&mut self) -> [(&'static [u8], &mut Vec<u8>); 4] {
        let Self { scope, given, stamps, terms } = self;
        [(b"1", scope), (b"2", given), (b"3", stamps), (b"4", terms)]
    }
}

/// Returns a reader of the bytes in the first `most` carriers of a note.
pub(super) fn first(note: &[u8], most: usize) -> SliceReader<'_> {
    SliceReader::new(&note[..note.len().min(most * BYTES)])
}

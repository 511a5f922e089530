//! Encodings of the questions about a snapshot, and of their answers.

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::region::{OriginHead, Region};
use anabranch_core::signing::Key;
use anabranch_core::{Chain, Context, Digest, Origin, Seq, Stamp};
use bytes::Bytes;

/// Log of the region that asks.
#[derive(Debug, Clone)]
pub(super) struct Asker {
    pub(super) life: Origin,
    pub(super) heads: Vec<(Origin, OriginHead)>,
}

impl Asker {
    pub(super) fn of(region: &Region) -> Option<Self> {
        let heads = region.heads().map(|(origin, head)| (origin.clone(), *head)).collect();
        Some(Self { life: region.origin()?.clone(), heads })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.life.encode(out);
        for (origin, head) in &self.heads {
            origin.encode(out);
            out.put_u64(head.seq.0);
            out.put(&head.chain.0);
            out.put_u64(head.stamp.0);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let life = Origin::decode(reader)?;
        let mut heads = Vec::new();
        while !reader.is_empty() {
            let origin = Origin::decode(reader)?;
            let seq = Seq(reader.u64("seq")?);
            let chain = Chain(reader.array("chain")?);
            heads.push((origin, OriginHead { seq, chain, stamp: Stamp(reader.u64("stamp")?) }));
        }
        Ok(Self { life, heads })
    }
}

/// Question to a member. Each may be repeated.
#[derive(Debug, Clone)]
pub(super) enum Question {
    /// Asks for an [`Offer`].
    Offer(Asker),
    /// Begins a transfer with a random id. The answer is empty.
    Open { id: u64, asker: Asker },
    /// Asks for the next [`Page`] of a transfer, or for the last one again.
    Page { id: u64, number: u64 },
}

const OFFER: u8 = 1;
const OPEN: u8 = 2;
const PAGE: u8 = 3;

impl Question {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Offer(asker) => {
                out.put_byte(OFFER);
                asker.encode(&mut out);
            }
            Self::Open { id, asker } => {
                out.put_byte(OPEN);
                out.put_u64(*id);
                asker.encode(&mut out);
            }
            Self::Page { id, number } => {
                out.put_byte(PAGE);
                out.put_u64(*id);
                out.put_u64(*number);
            }
        }
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        match reader.byte("question")? {
            OFFER => Ok(Self::Offer(Asker::decode(reader)?)),
            OPEN => Ok(Self::Open { id: reader.u64("transfer")?, asker: Asker::decode(reader)? }),
            PAGE => Ok(Self::Page { id: reader.u64("transfer")?, number: reader.u64("page")? }),
            value => Err(DecodeError::Invalid { what: "question", value: value.into() }),
        }
    }
}

/// Word of a member about its own log, and about that of the asker.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(super) giver: Origin,
    pub(super) key: Option<Key>,
    /// Number of changes of the members that the giver knows.
    pub(super) change: u32,
    /// Events that the giver no longer serves.
    pub(super) purged: Context,
    /// Newest signed digest of the asker.
    pub(super) receipt: Option<Digest>,
    /// True if the asker's log is sealed.
    pub(super) is_sealed: bool,
    /// An origin of which the asker holds events that the giver does not.
    pub(super) uncovered: Option<Origin>,
}

impl Offer {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.giver.encode(&mut out);
        put_option(self.key.as_ref(), Key::encode, &mut out);
        out.put_u32(self.change);
        self.purged.encode(&mut out);
        put_option(self.receipt.as_ref(), Digest::encode_signed, &mut out);
        out.put_byte(self.is_sealed.into());
        put_option(self.uncovered.as_ref(), Origin::encode, &mut out);
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        Ok(Self {
            giver: Origin::decode(reader)?,
            key: option(reader, Key::decode)?,
            change: reader.u32("change")?,
            purged: Context::decode(reader)?,
            receipt: option(reader, Digest::decode_signed)?,
            is_sealed: reader.byte("seal")? > 0,
            uncovered: option(reader, Origin::decode)?,
        })
    }
}

/// Bytes of a transfer. All pages together are the chunks, each behind its length in four bytes, high byte first. A chunk
/// may be longer than an answer.
pub(super) struct Page {
    pub(super) bytes: Bytes,
    /// In the last page, the signature over all pages. It is empty if the giver does not sign.
    pub(super) signature: Option<Bytes>,
}

impl Page {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_option(self.signature.as_ref(), |bytes, out| out.put_slice_with_len(bytes), &mut out);
        out.put(&self.bytes);
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let signature = option(reader, |reader| reader.slice("signature"))?;
        Ok(Self { signature, bytes: reader.rest() })
    }
}

fn put_option<T>(value: Option<&T>, encode: impl Fn(&T, &mut Vec<u8>), out: &mut Vec<u8>) {
    out.put_byte(value.is_some().into());
    value.into_iter().for_each(|value| encode(value, out));
}

fn option<T>(
    reader: &mut Reader,
    decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    (reader.byte("flag")? > 0).then(|| decode(reader)).transpose()
}

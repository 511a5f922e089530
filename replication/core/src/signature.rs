//! Keys and signatures, as they are stored and sent. [`signing`](crate::signing) makes and checks them.

use std::sync::Arc;

use crate::chain::Chain;
use crate::codec::{DecodeError, Put, Reader};
use crate::id::{Origin, Seq};

/// Public key of an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// Bytes of the key.
    pub public: [u8; 32],
    /// Last event that the origin wrote before it had the key. Other regions may hold these events without signatures.
    pub after: Seq,
}

impl Key {
    /// Appends the key.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put(&self.public);
        out.put_varint(self.after.0);
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let public = reader.array("public key")?;
        Ok(Self { public, after: Seq(reader.varint("last unsigned seq")?) })
    }
}

/// Signature of a bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature {
    /// Hash of the bytes that were signed. It differs from the chain hash if the bundle was compacted before.
    pub content: Chain,
    /// Bytes of the signature.
    pub bytes: [u8; 64],
}

impl Signature {
    /// Number of bytes of an encoded signature.
    pub(crate) const LEN: usize = 16 + 64;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put(&self.content.0);
        out.put(&self.bytes);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { content: Chain(reader.array("signed hash")?), bytes: reader.array("signature")? })
    }
}

/// End of a bundle with its signature: the proof that an origin has written this history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedHead {
    /// Origin of the bundle.
    pub origin: Origin,
    /// Number of its last event.
    pub last: Seq,
    /// Chain hash after that event.
    pub chain: Chain,
    /// Signature of the bundle.
    pub signature: Arc<Signature>,
}

impl SignedHead {
    /// Appends all fields.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.origin.encode(out);
        out.put_varint(self.last.0);
        out.put(&self.chain.0);
        self.signature.encode(out);
    }

    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            origin: Origin::decode(reader)?,
            last: Seq(reader.varint("signed seq")?),
            chain: Chain(reader.array("signed chain")?),
            signature: Signature::decode(reader)?.into(),
        })
    }
}

/// Signature of a digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// Key of the digest's origin.
    pub key: Key,
    /// Chain hash after the origin's last event.
    pub chain: Chain,
    /// Bytes of the signature.
    pub bytes: [u8; 64],
}

impl Proof {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.key.encode(out);
        out.put(&self.chain.0);
        out.put(&self.bytes);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let key = Key::decode(reader)?;
        let chain = Chain(reader.array("signed chain")?);
        Ok(Self { key, chain, bytes: reader.array("signature")? })
    }
}

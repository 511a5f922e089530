//! A key or a grave as bytes. They are the same on disk, between nodes and between regions.
//!
//! ```text
//!   name:    version | id (16) | subject | stream
//!   record:  name | 1 for a key, 0 for a grave | signature of all that (16) | a key's wrapped secret (48)
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, SliceReader};
use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::KeyError;
use super::master::{Master, Purpose};

const VERSION: u8 = 1;
/// Bytes of a wrapped secret, at the end of its record.
pub(super) const WRAPPED_BYTES: usize = 48;

pub(super) type KeyId = [u8; 16];
pub(super) type Secret = [u8; 32];

/// Stands for a subject in memory and in indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SubjectHash(pub(super) u128);

impl SubjectHash {
    pub(super) fn of(subject: &str) -> Self {
        Self(hash(1, subject.as_bytes()))
    }
}

pub(super) fn hash_of_stream(stream: &str) -> u128 {
    hash(2, stream.as_bytes())
}

pub(super) fn hash_of_id(id: KeyId) -> u128 {
    hash(3, &id)
}

/// Users choose the names. So the hash is a cryptographic one.
fn hash(kind: u8, bytes: &[u8]) -> u128 {
    let hash = blake3::keyed_hash(&[kind; 32], bytes);
    u128::from_le_bytes(hash.as_bytes().as_chunks().0[0])
}

/// The public part of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// Subject whose payloads the key encrypts.
    pub subject: Arc<str>,
    pub(super) stream: Arc<str>,
    pub(super) id: KeyId,
}

impl Name {
    /// Returns the question for these keys.
    pub fn encode_all(names: &[Self]) -> Bytes {
        let mut out = Vec::new();
        names.iter().for_each(|name| name.encode(&mut out));
        out.into()
    }

    /// Reads the first `limit` names of such a question.
    ///
    /// # Errors
    /// The bytes are not names.
    pub fn decode_all(bytes: &[u8], limit: usize) -> Result<BTreeSet<Self>, DecodeError> {
        let mut reader = SliceReader::new(bytes);
        std::iter::from_fn(|| (!reader.rest().is_empty()).then(|| Self::decode(&mut reader)))
            .take(limit)
            .collect()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_byte(VERSION);
        out.put(&self.id);
        out.put_slice_with_len(self.subject.as_bytes());
        out.put_slice_with_len(self.stream.as_bytes());
    }

    fn decode(reader: &mut SliceReader<'_>) -> Result<Self, DecodeError> {
        let what = "version of a key";
        match reader.byte(what)? {
            VERSION => Ok(Self {
                id: reader.array("id of a key")?,
                subject: reader.text("subject")?.into(),
                stream: reader.text("stream")?.into(),
            }),
            other => Err(DecodeError::Invalid { what, value: other.into() }),
        }
    }
}

/// A key, or its grave.
#[derive(Clone)]
pub(super) struct Record {
    pub(super) name: Name,
    pub(super) secret: Option<Secret>,
}

/// A record whose name is intact.
pub(super) enum Decoded {
    Whole(Record),
    /// A key whose secret is all zeroes.
    Erased(Name),
    /// A key whose secret is partly written, partly erased, or damaged.
    Torn(Name),
}

impl Decoded {
    pub(super) fn name(&self) -> &Name {
        let (Self::Whole(Record { name, .. }) | Self::Erased(name) | Self::Torn(name)) = self;
        name
    }
}

/// The outline of a record that is not checked yet.
#[derive(Clone, Copy)]
pub(super) struct Frame {
    pub(super) bytes: usize,
    pub(super) is_key: bool,
}

impl Frame {
    /// Returns the frame of the first record.
    pub(super) fn of(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = SliceReader::new(bytes);
        reader.take("version and id of a key", 1 + size_of::<KeyId>())?;
        reader.slice("subject")?;
        reader.slice("stream")?;
        let is_key = reader.byte("kind of a key")? != 0;
        reader.take("end of a key", 16 + if is_key { WRAPPED_BYTES } else { 0 })?;
        Ok(Self { bytes: bytes.len() - reader.rest().len(), is_key })
    }
}

impl Record {
    pub(super) fn grave(name: Name) -> Self {
        Self { name, secret: None }
    }

    pub(super) fn encode(&self, master: &Master, out: &mut Vec<u8>) {
        let start = out.len();
        self.name.encode(out);
        out.put_byte(self.secret.is_some().into());
        let signature: [u8; 16] = master.derive(Purpose::Sign, &out[start..]);
        out.put(&signature);
        if let Some(secret) = &self.secret {
            // Each id gives another wrapping key, and has only one secret. So the nonce may be fixed.
            encrypt(&master.derive(Purpose::Wrap, &self.name.id), [0; NONCE_LEN], secret, out);
        }
    }

    pub(super) fn decode(
        reader: &mut SliceReader<'_>,
        master: &Master,
    ) -> Result<Decoded, KeyError> {
        let start = reader.rest();
        let name = Name::decode(reader)?;
        let is_key = reader.byte("kind of a key")? != 0;
        let signed = &start[..start.len() - reader.rest().len()];
        let signature = u128::from_le_bytes(reader.array("signature of a key")?);
        if signature != u128::from_le_bytes(master.derive(Purpose::Sign, signed)) {
            return Err(KeyError::WrongMaster);
        }
        if !is_key {
            return Ok(Decoded::Whole(Self::grave(name)));
        }
        let wrapped = reader.take("wrapped key", WRAPPED_BYTES)?;
        let secret = decrypt(&master.derive(Purpose::Wrap, &name.id), [0; NONCE_LEN], wrapped);
        Ok(match secret.and_then(|secret| secret.try_into().ok()) {
            Some(secret) => Decoded::Whole(Self { name, secret: Some(secret) }),
            None if wrapped == [0; WRAPPED_BYTES] => Decoded::Erased(name),
            None => Decoded::Torn(name),
        })
    }

    /// Reads the records that another node has sent. It has wrapped all of them with one of the master keys.
    pub(super) fn decode_all(bytes: &[u8], master: &Master) -> Result<Vec<Self>, KeyError> {
        let mut tries = master.all().map(|master| Self::decode_all_with(bytes, master));
        let fitting = tries.find(|tried| !matches!(tried, Err(KeyError::WrongMaster)));
        fitting.unwrap_or(Err(KeyError::WrongMaster))
    }

    fn decode_all_with(bytes: &[u8], master: &Master) -> Result<Vec<Self>, KeyError> {
        let mut reader = SliceReader::new(bytes);
        let mut records = Vec::new();
        while !reader.rest().is_empty() {
            let Decoded::Whole(record) = Self::decode(&mut reader, master)? else {
                return Err(KeyError::WrongMaster);
            };
            records.push(record);
        }
        Ok(records)
    }
}

fn cipher(secret: &Secret) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, secret).expect("its keys have 32 bytes"))
}

/// Appends the encrypted text and its tag.
pub(super) fn encrypt(secret: &Secret, nonce: [u8; NONCE_LEN], plain: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.put(plain);
    let nonce = Nonce::assume_unique_for_key(nonce);
    let tag = cipher(secret).seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
    out.put(tag.expect("a payload is far below the cipher's limit").as_ref());
}

/// Returns the plain text; `None` if the secret does not fit.
pub(super) fn decrypt(
    secret: &Secret,
    nonce: [u8; NONCE_LEN],
    encrypted: &[u8],
) -> Option<Vec<u8>> {
    let mut bytes = encrypted.to_vec();
    let nonce = Nonce::assume_unique_for_key(nonce);
    let len = cipher(secret).open_in_place(nonce, Aad::empty(), &mut bytes).ok()?.len();
    bytes.truncate(len);
    Some(bytes)
}

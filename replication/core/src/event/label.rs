//! Labels, which stand for the payloads of resident events in every hash.
//!
//! After its metadata, such an event has its holders and a hash over a salt and the payload. In a holder, salt and payload
//! follow. So the withheld form of an event is a prefix of its bytes.
//!
//! Source: docs/adr/0046-data-residency.md.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::holders::lists;
use super::{Event, EventRef, EventView, Holders, IS_RESIDENT, READ_BEFORE};
use crate::codec::{DecodeError, Put, SliceReader};
use crate::id::{RegionName, Seq};

const HASH_LEN: usize = 16;
const SALT_LEN: usize = 16;

/// Secret without which the hash in a label confirms no guess.
pub(crate) type Salt = [u8; SALT_LEN];

/// Random secret from which a leader derives salts. It is never stored or sent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct SaltSeed(pub [u8; 32]);

impl fmt::Debug for SaltSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SaltSeed(..)")
    }
}

/// Events of a new bundle that are to be resident, with their holders.
#[derive(Debug, Clone, Default)]
pub struct Labels {
    seed: SaltSeed,
    holders: BTreeMap<Seq, Holders>,
}

impl Labels {
    /// Starts without labels. One seed may serve any number of bundles.
    pub fn new(seed: SaltSeed) -> Self {
        Self { seed, holders: BTreeMap::new() }
    }

    /// Makes the event `seq` resident.
    pub fn add(&mut self, seq: Seq, holders: Holders) {
        self.holders.insert(seq, holders);
    }

    /// Returns true if no event is resident.
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Seq, &Holders)> {
        self.holders.iter()
    }

    /// Returns the holders and the salt of each event from `first` on, in a bundle with this encoded header.
    pub(crate) fn salted<'a>(
        &'a self,
        header: &[u8],
        first: Seq,
    ) -> impl Iterator<Item = Option<(&'a Holders, Salt)>> + use<'a> {
        let mut salts = blake3::Hasher::new_keyed(&self.seed.0).update(header).finalize_xof();
        (first.0..).map(move |seq| {
            let holders = self.holders.get(&Seq(seq))?;
            let mut salt = Salt::default();
            salts.fill(&mut salt);
            Some((holders, salt))
        })
    }
}

impl Holders {
    /// Most bytes by which an event grows when it becomes resident. Its length may take one more.
    pub const LABEL_BYTES_MAX: usize = 2 + Self::BYTES_MAX + HASH_LEN + SALT_LEN;

    /// Returns the number of bytes of a label with these holders, and of its salt.
    pub fn label_len(&self) -> usize {
        const { assert!(Self::BYTES_MAX < 0x80, "the length of the text takes one byte") };
        1 + self.0.len() + HASH_LEN + SALT_LEN
    }
}

impl Event {
    pub(super) fn encode_resident(&self, holders: &Holders, salt: &Salt, out: &mut Vec<u8>) {
        out.put_varint((self.head_len() + holders.label_len() + self.payload.len()) as u64);
        self.encode_head(IS_RESIDENT, out);
        holders.encode(out);
        let at = out.len();
        out.put(&[0; HASH_LEN]);
        out.put(salt);
        out.put(&self.payload);
        let (hash, salted) = out[at..].split_at_mut(HASH_LEN);
        hash.copy_from_slice(&blake3::hash(salted).as_bytes()[..HASH_LEN]);
    }
}

/// End of a resident event.
struct Label<'a> {
    holders: &'a [u8],
    hash: &'a [u8],
    /// Salt and payload. Empty if they are withheld.
    salted: &'a [u8],
    /// Bytes of all three.
    len: usize,
}

impl<'a> Label<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = SliceReader::new(bytes);
        let holders = reader.slice("holders")?;
        let hash = reader.take("hash of a payload", HASH_LEN)?;
        Ok(Self { holders, hash, salted: reader.rest(), len: bytes.len() })
    }

    /// Finds the label of a decoded event. Events keep no field for it, as that would make all of them larger.
    #[inline]
    fn of(encoded: &'a [u8]) -> Option<Self> {
        (encoded[0] & IS_RESIDENT != 0).then(|| Self::find(encoded).expect(READ_BEFORE))
    }

    #[inline(never)]
    fn find(encoded: &'a [u8]) -> Result<Self, DecodeError> {
        let mut fields = SliceReader::new(encoded);
        if fields.byte("event flags")? & super::HAS_ID != 0 {
            fields.array::<16>("event id")?;
        }
        fields.slice("stream name")?;
        fields.slice("event type")?;
        for _ in 0..2 * fields.count("metadata", 2)? {
            fields.slice("metadata")?;
        }
        Self::read(fields.rest())
    }

    fn holders(self) -> Holders {
        Holders(String::from_utf8_lossy(self.holders).into())
    }
}

/// Returns the payload in the bytes after the metadata of a resident event.
#[cold]
pub(super) fn payload_behind(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let mut salted = SliceReader::new(Label::read(bytes)?.salted);
    if !salted.rest().is_empty() {
        salted.take("salt", SALT_LEN)?;
    }
    Ok(salted.rest())
}

/// Defines the methods that [`EventRef`] and [`EventView`] share.
macro_rules! labelled {
    () => {
        /// Returns true if only certain regions may hold the payload. A stub is never resident.
        #[inline]
        pub fn is_resident(&self) -> bool {
            self.encoded[0] & IS_RESIDENT != 0
        }

        /// Returns true if the event is resident, and its payload is not here.
        #[inline]
        pub fn is_withheld(&self) -> bool {
            self.label().is_some_and(|label| label.salted.is_empty())
        }

        /// Returns the holders of a resident event.
        #[inline]
        pub fn holders(&self) -> Option<Holders> {
            self.label().map(Label::holders)
        }

        /// Returns the holders, if the payload is withheld.
        #[inline]
        pub fn withheld(&self) -> Option<Holders> {
            self.label().filter(|label| label.salted.is_empty()).map(Label::holders)
        }

        /// Returns true if `region` may not hold the payload.
        #[inline]
        pub fn excludes(&self, region: &RegionName) -> bool {
            self.label().is_some_and(|label| !lists(label.holders, region))
        }

        /// Returns the length of the [`withheld_form`](Self::withheld_form).
        #[inline]
        fn withheld_len(&self) -> usize {
            self.encoded.len() - self.label().map_or(0, |label| label.salted.len())
        }
    };
}

impl<'a> EventRef<'a> {
    labelled!();

    #[inline]
    fn label(&self) -> Option<Label<'a>> {
        Label::of(self.encoded)
    }

    /// Returns the bytes of the event that all regions have: all but a resident payload and its salt.
    #[inline]
    pub fn withheld_form(&self) -> &'a [u8] {
        &self.encoded[..self.withheld_len()]
    }

    /// Returns the event as all regions apply it: a resident payload counts as empty, even in a holder.
    pub fn as_applied(&self) -> Self {
        Self { payload: if self.is_resident() { &[] } else { self.payload }, ..*self }
    }

    /// Checks the holders, and the payload if it is here. Holders like those of the event `checked` are known to be valid.
    pub(crate) fn check_label(&self, checked: Option<&Self>) -> Result<(), DecodeError> {
        let Some(Label { holders, hash, salted, .. }) = self.label() else { return Ok(()) };
        if checked.and_then(Self::label).is_none_or(|label| label.holders != holders) {
            Holders::read(holders)?;
        }
        if salted.is_empty() || blake3::hash(salted).as_bytes().starts_with(hash) {
            Ok(())
        } else {
            Err(DecodeError::Checksum { what: "a resident payload" })
        }
    }
}

impl EventView {
    labelled!();

    #[inline]
    fn label(&self) -> Option<Label<'_>> {
        Label::of(&self.encoded)
    }

    /// Returns the event with an empty payload, and without a label. So it does not count as withheld.
    pub fn without_payload(&self) -> Self {
        let Some(label) = self.label() else {
            return Self { payload: Bytes::new(), ..self.clone() };
        };
        let mut head = self.encoded[..self.encoded.len() - label.len].to_vec();
        head[0] &= !IS_RESIDENT;
        Self { payload: Bytes::new(), encoded: head.into(), ..self.clone() }
    }

    /// Returns the same as [`EventRef::withheld_form`].
    pub fn withheld_form(&self) -> &[u8] {
        &self.encoded[..self.withheld_len()]
    }
}

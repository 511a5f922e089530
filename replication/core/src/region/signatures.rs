//! The secret of a log, and the newest signatures of other regions that it holds.

use std::collections::BTreeMap;

use super::{Refused, Region};
use crate::bundle::Bundle;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::digest::Digest;
use crate::id::Origin;
use crate::signing::{Key, Scheme, Secret, SignedHead, Signer};

/// Signatures in a log. A log without a secret imports none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Signatures {
    /// Secret, and the events that the log held when it got the secret.
    secret: Option<(Secret, Context)>,
    /// Lives that the log had before the present one, with this secret.
    earlier: Vec<Origin>,
    digests: BTreeMap<Origin, Digest>,
    heads: BTreeMap<Origin, SignedHead>,
}

impl Signatures {
    pub(super) fn end_life(&mut self, life: &Origin) {
        self.earlier.extend(self.secret.as_ref().map(|_| life.clone()));
    }

    pub(super) fn take_bundle(&mut self, bundle: &Bundle) {
        self.heads.extend(bundle.signed_head().map(|head| (head.origin.clone(), head)));
    }

    pub(super) fn take_digest(&mut self, digest: &Digest) {
        let is_old = self.digests.get(&digest.origin).is_some_and(|known| known.covers(digest));
        if digest.proof.is_some() && !is_old {
            self.digests.insert(digest.origin.clone(), digest.clone());
        }
    }

    /// Returns these signatures with those of a state that holds more events.
    pub(super) fn joined_with(&self, given: &Self) -> Self {
        let mut joined = self.clone();
        if self.secret.is_some() {
            given.digests.values().for_each(|digest| joined.take_digest(digest));
            joined.heads.extend(given.heads.clone());
        }
        joined
    }

    /// Appends nothing for a log without a secret, so its checkpoints stay as they were.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let Some((secret, before)) = &self.secret else { return };
        out.put(&secret.0);
        before.encode(out);
        out.put_varint(self.earlier.len() as u64);
        self.earlier.iter().for_each(|life| life.encode(out));
        out.put_varint(self.digests.len() as u64);
        self.digests.values().for_each(|digest| digest.encode_signed(out));
        out.put_varint(self.heads.len() as u64);
        self.heads.values().for_each(|head| head.encode(out));
    }

    /// Reads the last part of a checkpoint.
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut signatures = Self::default();
        if reader.is_empty() {
            return Ok(signatures);
        }
        signatures.secret = Some((Secret(reader.array("secret")?), Context::decode(reader)?));
        for _ in 0..reader.count("earlier lives", Origin::ENCODED_MIN)? {
            signatures.earlier.push(Origin::decode(reader)?);
        }
        for _ in 0..reader.count("signed digests", Origin::ENCODED_MIN)? {
            signatures.take_digest(&Digest::decode_signed(reader)?);
        }
        for _ in 0..reader.count("signed heads", Origin::ENCODED_MIN)? {
            let head = SignedHead::decode(reader)?;
            signatures.heads.insert(head.origin.clone(), head);
        }
        Ok(signatures)
    }
}

impl Region {
    /// Takes a secret, unless the log has one. Other regions would not accept a second key.
    pub(super) fn sign(&mut self, secret: &Secret) -> Result<(), Refused> {
        self.identity()?;
        self.signatures.secret.get_or_insert_with(|| (secret.clone(), self.frontier.clone()));
        Ok(())
    }

    /// Prepares a copy of the state for another region: signs this log's own words, and erases the secret.
    pub fn trade_secret_for_signatures(&mut self, scheme: &dyn Scheme) {
        for (life, head) in &self.origins {
            let signed = self.signer(scheme, life).map(|by| by.head(life, head.seq, head.chain));
            self.signatures.heads.extend(signed.map(|head| (life.clone(), head)));
        }
        if let Some(word) = self.digest()
            && let Some(signer) = self.signer(scheme, &word.origin)
        {
            let chain = self.head(&word.origin).chain;
            self.signatures.take_digest(&signer.digest(word, chain));
        }
        // A checkpoint has signatures only behind a secret, so zeroes take its place.
        self.signatures.secret.iter_mut().for_each(|(secret, _)| *secret = Secret([0; 32]));
    }

    /// Returns true if this log signs, and checks the signatures of other regions.
    pub fn signs(&self) -> bool {
        self.signatures.secret.is_some()
    }

    /// Returns true if the log signs, and `life` is or was its origin.
    pub fn signs_for(&self, life: &Origin) -> bool {
        self.signs() && (self.origin() == Some(life) || self.signatures.earlier.contains(life))
    }

    /// Returns the signer for an origin, if the log [signs for it](Self::signs_for).
    pub fn signer(&self, scheme: &dyn Scheme, life: &Origin) -> Option<Signer> {
        let (secret, before) = self.signatures.secret.as_ref().filter(|_| self.signs_for(life))?;
        Some(Signer::new(scheme, secret, life, before.seq(life)))
    }

    /// Returns the newest digest of another origin in its own words, with the signature.
    pub fn signed_digest(&self, origin: &Origin) -> Option<&Digest> {
        self.signatures.digests.get(origin)
    }

    /// Returns the key of another origin, if the log has it.
    pub fn key_of(&self, origin: &Origin) -> Option<Key> {
        Some(self.signed_digest(origin)?.proof.as_ref()?.key)
    }

    /// Returns the end of the last signed bundle of each other origin.
    pub fn signed_heads(&self) -> impl Iterator<Item = &SignedHead> {
        self.signatures.heads.values()
    }
}

//! Signatures, by which a region that relays events and digests cannot alter or invent them.
//!
//! A log holds a [`Secret`], and each of its lives has a key that follows from it. A node signs the bundles and digests
//! of its own region when it sends them, so an append never waits for a signature. Other regions keep the signatures in
//! their logs, and pass them on.
//!
//! A region learns a key from the key's own region, in a session that TLS protects, or else from
//! [witnesses](crate::import::Witnesses). It keeps the first key for ever. Source: docs/adr/0030-signatures.md.

use std::fmt;

use crate::bundle::{Bundle, Chain};
use crate::codec::Put;
use crate::digest::Digest;
use crate::id::{Origin, Seq};
pub use crate::signature::{Key, Proof, Signature, SignedHead};

/// Algorithm of signatures. It is passed in, because this crate knows no library for them.
pub trait Scheme: Send + Sync + 'static {
    /// Returns the private key that follows from `seed`.
    fn private_key(&self, seed: &[u8; 32]) -> Box<dyn PrivateKey>;
    /// Returns true if the owner of the `public` key has signed `message`.
    fn verify(&self, public: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool;
}

/// Private key of a [`Scheme`].
pub trait PrivateKey: Send + Sync {
    /// Returns the public key.
    fn public(&self) -> [u8; 32];
    /// Signs a message.
    fn sign(&self, message: &[u8]) -> [u8; 64];
}

/// Random bytes from which the keys of a log follow. They never leave the region's nodes and backups.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl SignedHead {
    /// Returns true if the signature was made with this key.
    pub fn is_by(&self, key: &Key, scheme: &dyn Scheme) -> bool {
        let message = bundle_message(&self.origin, self.last, self.chain, self.signature.content);
        scheme.verify(&key.public, &message, &self.signature.bytes)
    }
}

impl Proof {
    /// Returns true if this proof was made for `digest`, with this key.
    pub fn is_by(&self, digest: &Digest, key: &Key, scheme: &dyn Scheme) -> bool {
        self.key == *key
            && scheme.verify(&key.public, &digest_message(digest, self.chain), &self.bytes)
    }
}

impl Key {
    /// Returns true if the owner of this key has signed the snapshot with this hash.
    pub fn has_signed(&self, hash: &[u8; 32], signature: &[u8], scheme: &dyn Scheme) -> bool {
        let message = snapshot_message(hash);
        signature.try_into().is_ok_and(|bytes| scheme.verify(&self.public, &message, bytes))
    }
}

/// Signer for one origin.
pub struct Signer {
    key: Key,
    private: Box<dyn PrivateKey>,
}

impl Signer {
    /// Makes the key of `origin`. Its events up to `after` were written before the log had the secret.
    pub fn new(scheme: &dyn Scheme, secret: &Secret, origin: &Origin, after: Seq) -> Self {
        let mut material = secret.0.to_vec();
        origin.encode(&mut material);
        let private =
            scheme.private_key(&blake3::derive_key("anabranch key of an origin", &material));
        Self { key: Key { public: private.public(), after }, private }
    }

    /// Returns the public key.
    pub fn key(&self) -> Key {
        self.key
    }

    /// Returns the bundle with a signature.
    pub fn bundle(&self, bundle: Bundle) -> Bundle {
        let content = bundle.content();
        let message = bundle_message(bundle.origin(), bundle.last(), bundle.chain(), content);
        bundle
            .with_signature(Some(Signature { content, bytes: self.private.sign(&message) }.into()))
    }

    /// Signs the end of a history, whose last bundle may be purged. The signature fits the bytes of no bundle.
    pub(crate) fn head(&self, origin: &Origin, last: Seq, chain: Chain) -> SignedHead {
        let content = Chain::START;
        let bytes = self.private.sign(&bundle_message(origin, last, chain, content));
        SignedHead {
            origin: origin.clone(),
            last,
            chain,
            signature: Signature { content, bytes }.into(),
        }
    }

    /// Signs the hash of a snapshot for another region.
    pub fn snapshot(&self, hash: &[u8; 32]) -> [u8; 64] {
        self.private.sign(&snapshot_message(hash))
    }

    /// Returns the digest with a proof. `chain` is the chain hash after the last event that it covers.
    pub fn digest(&self, digest: Digest, chain: Chain) -> Digest {
        let bytes = self.private.sign(&digest_message(&digest, chain));
        Digest { proof: Some(Proof { key: self.key, chain, bytes }.into()), ..digest }
    }
}

/// First bytes of the messages. A signature of one kind is never valid for another.
const OF_BUNDLE: u8 = 1;
const OF_DIGEST: u8 = 2;
const OF_SNAPSHOT: u8 = 3;

fn snapshot_message(hash: &[u8; 32]) -> Vec<u8> {
    [&[OF_SNAPSHOT][..], hash].concat()
}

fn bundle_message(origin: &Origin, last: Seq, chain: Chain, content: Chain) -> Vec<u8> {
    let mut message = vec![OF_BUNDLE];
    origin.encode(&mut message);
    message.put_u64(last.0);
    message.put(&chain.0);
    message.put(&content.0);
    message
}

fn digest_message(digest: &Digest, chain: Chain) -> Vec<u8> {
    let mut message = vec![OF_DIGEST];
    digest.encode(&mut message);
    message.put(&chain.0);
    message
}

/// Scheme for tests and simulations in which nobody attacks the algorithm. It is fast, and proves nothing: anyone who
/// knows the public key could sign.
#[derive(Debug, Clone, Copy)]
pub struct Insecure;

struct InsecureKey([u8; 32]);

impl Scheme for Insecure {
    fn private_key(&self, seed: &[u8; 32]) -> Box<dyn PrivateKey> {
        Box::new(InsecureKey(*seed))
    }
    fn verify(&self, public: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
        InsecureKey(*public).sign(message) == *signature
    }
}

impl PrivateKey for InsecureKey {
    fn public(&self) -> [u8; 32] {
        self.0
    }
    fn sign(&self, message: &[u8]) -> [u8; 64] {
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(blake3::keyed_hash(&self.0, message).as_bytes());
        signature
    }
}

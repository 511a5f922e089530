//! Signatures between regions.

use anabranch_core::signing::{PrivateKey, Scheme};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// The algorithm with which regions sign. Source: RFC 8032.
#[derive(Debug, Clone, Copy)]
pub struct Ed25519;

struct Pair(Ed25519KeyPair);

impl Scheme for Ed25519 {
    fn private_key(&self, seed: &[u8; 32]) -> Box<dyn PrivateKey> {
        Box::new(Pair(Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed")))
    }
    fn verify(&self, public: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
        UnparsedPublicKey::new(&ED25519, public).verify(message, signature).is_ok()
    }
}

impl PrivateKey for Pair {
    fn public(&self) -> [u8; 32] {
        self.0.public_key().as_ref().try_into().expect("a public key has 32 bytes")
    }
    fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.0.sign(message).as_ref().try_into().expect("a signature has 64 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hex::to_hex;

    /// Source: RFC 8032, section 7.1, test 1.
    #[test]
    fn keys_and_signatures_are_those_of_the_standard() {
        let halves = [0x9d61b19deffd5a60ba844af492ec2cc4_u128, 0x4449c5697b326919703bac031cae7f60];
        let seed = halves.map(u128::to_be_bytes).concat().try_into().unwrap();
        let key = Ed25519.private_key(&seed);
        assert_eq!(
            to_hex(&key.public()),
            "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
        );
        let signature = key.sign(b"");
        assert!(to_hex(&signature).starts_with("e5564300c360ac729086e2cc806e828a"));
        assert!(Ed25519.verify(&key.public(), b"", &signature));
        assert!(!Ed25519.verify(&key.public(), b"other", &signature));
    }
}

//! SCRAM: a client proves that it knows a password, without sending it.
//!
//! The server needs a hash of a special kind for that. Guessing a password from it is much cheaper than from Argon2, so only users who
//! need SCRAM get one.
//!
//! Source: RFC 5802, RFC 7677.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

/// Cost of a hash. Kafka allows no more.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(16_384).unwrap();

/// Variant of SCRAM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scram {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl Scram {
    /// Hashes `password`. The salt must be random, and new each time.
    pub fn hash(self, password: &str, salt: [u8; 16]) -> String {
        let Hash { stored_key, server_key, .. } =
            Hash::new(self, password, salt.to_vec(), ITERATIONS);
        let [salt, stored_key, server_key] =
            [&salt[..], &stored_key, &server_key].map(|bytes| STANDARD.encode(bytes));
        format!("{}{ITERATIONS}${salt}${stored_key}${server_key}", self.prefix())
    }

    fn prefix(self) -> &'static str {
        if self == Self::Sha256 { "$scram-sha-256$" } else { "$scram-sha-512$" }
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    fn sign(self, key: &[u8], message: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), message.as_bytes()).as_ref().to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithms().0.digest_algorithm(), bytes).as_ref().to_vec()
    }
}

/// Parts of a hash.
pub(crate) struct Hash {
    scram: Scram,
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Hash {
    fn new(scram: Scram, password: &str, salt: Vec<u8>, iterations: NonZeroU32) -> Self {
        let (hmac, pbkdf2) = scram.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        pbkdf2::derive(pbkdf2, iterations, &salt, password.as_bytes(), &mut salted);
        Self {
            scram,
            iterations,
            salt,
            stored_key: scram.digest(&scram.sign(&salted, "Client Key")),
            server_key: scram.sign(&salted, "Server Key"),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (scram, rest) = [Scram::Sha256, Scram::Sha512]
            .into_iter()
            .find_map(|scram| Some((scram, text.strip_prefix(scram.prefix())?)))?;
        let mut parts = rest.split('$');
        let iterations =
            parts.next()?.parse().ok().filter(|iterations| *iterations <= ITERATIONS)?;
        let mut bytes = || STANDARD.decode(parts.next()?).ok();
        Some(Self { scram, iterations, salt: bytes()?, stored_key: bytes()?, server_key: bytes()? })
    }

    /// Returns true if the hash was made from `password`.
    pub(crate) fn is_of(&self, password: &str) -> bool {
        self.has_stored_key(
            &Self::new(self.scram, password, self.salt.clone(), self.iterations).stored_key,
        )
    }

    /// Compares signatures of the two keys, so that the time tells nothing about the keys.
    fn has_stored_key(&self, key: &[u8]) -> bool {
        self.scram.sign(key, "") == self.scram.sign(&self.stored_key, "")
    }
}

/// Log-in that has begun.
pub struct Exchange {
    user: String,
    /// The user's hash, as text and in parts. `None` if the user has none of this variant.
    hash: Option<(String, Hash)>,
    /// The two parts of the client's first message.
    header: String,
    first: String,
    nonce: String,
    challenge: String,
}

impl Exchange {
    /// Reads a client's first message; `None` if it is malformed. `nonce` must be random.
    ///
    /// `look_up` returns the hash of a user, if there is one, and a salt that is always the same for that name. With that salt, an
    /// unknown user looks like a known one.
    pub fn begin(
        scram: Scram,
        message: &str,
        nonce: u128,
        look_up: impl FnOnce(&str) -> (Option<String>, [u8; 16]),
    ) -> Option<Self> {
        let (acts_as, first) =
            message.strip_prefix("n,").or(message.strip_prefix("y,"))?.split_once(',')?;
        let mut fields = first.split(',');
        let name = fields
            .next()?
            .strip_prefix("n=")
            .filter(|name| acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(name))?;
        let user = name.replace("=2C", ",").replace("=3D", "=");
        let nonce = format!("{}{nonce:032x}", fields.next()?.strip_prefix("r=")?);
        let (text, decoy) = look_up(&user);
        let hash = text.and_then(|text| {
            Hash::parse(&text).filter(|hash| hash.scram == scram).map(|hash| (text, hash))
        });
        let (salt, iterations) = hash
            .as_ref()
            .map_or((&decoy[..], ITERATIONS), |(_, hash)| (&hash.salt, hash.iterations));
        let challenge = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        let header = message[..message.len() - first.len()].to_owned();
        Some(Self { user, hash, header, first: first.to_owned(), nonce, challenge })
    }

    /// Returns the name that the client has given.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the server's first message.
    pub fn challenge(&self) -> &str {
        &self.challenge
    }

    /// Checks the client's last message. If the proof holds, returns the user's hash and the server's last message.
    pub fn finish(&self, message: &str) -> Option<(String, String)> {
        let (text, hash) = self.hash.as_ref()?;
        let (last, proof) = message.rsplit_once(",p=")?;
        let nonce = last
            .strip_prefix(&format!("c={},r=", STANDARD.encode(&self.header)))?
            .split(',')
            .next()?;
        let signed = format!("{},{},{last}", self.first, self.challenge);
        let signature = hash.scram.sign(&hash.stored_key, &signed);
        let client_key: Vec<_> = STANDARD
            .decode(proof)
            .ok()?
            .iter()
            .zip(signature)
            .map(|(proof, signature)| proof ^ signature)
            .collect();
        // Old versions of librdkafka put their own nonce before the whole one.
        let is_proven =
            nonce.ends_with(&self.nonce) && hash.has_stored_key(&hash.scram.digest(&client_key));
        is_proven.then(|| {
            (
                text.clone(),
                format!("v={}", STANDARD.encode(hash.scram.sign(&hash.server_key, &signed))),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::password;

    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    /// Begins the example of RFC 7677, for a user with this password.
    fn example(password: &str) -> Exchange {
        let hash = Hash::new(
            Scram::Sha256,
            password,
            STANDARD.decode(SALT).unwrap(),
            4096.try_into().unwrap(),
        );
        let text = format!(
            "$scram-sha-256$4096${SALT}${}${}",
            STANDARD.encode(hash.stored_key),
            STANDARD.encode(hash.server_key)
        );
        let exchange = Exchange::begin(Scram::Sha256, FIRST, 0, |_| (Some(text), [0; 16])).unwrap();
        Exchange {
            nonce: NONCE.to_owned(),
            challenge: format!("r={NONCE},s={SALT},i=4096"),
            ..exchange
        }
    }

    #[test]
    fn the_proof_of_the_rfc_holds_only_for_its_password_and_its_nonce() {
        let last = format!("c=biws,r={NONCE},p={PROOF}");
        assert_eq!(
            example("pencil").finish(&last).unwrap().1,
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        assert_eq!(example("pen").finish(&last), None);
        assert_eq!(Exchange { nonce: "other".to_owned(), ..example("pencil") }.finish(&last), None);
        assert_eq!(example("pencil").finish(&format!("c=biws,r={NONCE},p=")), None);
    }

    #[test]
    fn a_user_without_such_a_hash_is_challenged_like_any_other() {
        let challenge =
            |hash| Exchange::begin(Scram::Sha256, FIRST, 1, |_| (hash, [7; 16])).unwrap().challenge;
        let known = challenge(Some(Scram::Sha256.hash("pencil", [7; 16])));
        assert_eq!(challenge(None), known);
        assert_eq!(challenge(Some(Scram::Sha512.hash("pencil", [8; 16]))), known);
    }

    #[test]
    fn the_hash_also_checks_a_plain_password() {
        let hash = Scram::Sha512.hash("pencil", [1; 16]);
        assert!(password::verify("pencil", &hash));
        assert!(!password::verify("pen", &hash));
    }
}

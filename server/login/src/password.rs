//! Hashes of passwords: Argon2id (RFC 9106), as text in the PHC format.
//!
//! [`hash`] and [`verify`] block for tens of milliseconds, and take 19 MiB. A hash from another tool may take up to
//! 64 MiB, and seven times as long. The caller bounds how many run at once.

use std::ops::RangeInclusive;

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};

/// A hash of the usual cost that no password matches. Verify against it for an unknown user, so that the time of the
/// answer does not tell which users exist.
pub const NOBODY: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

const PREFIX: &str = "$argon2id$v=19$";

/// The reason why a text cannot serve as a hash. It never contains the text, which may be a password by mistake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum BadHash {
    #[error("the password hash does not have the form {PREFIX}m=…,t=…,p=…$salt$hash")]
    Form,
    #[error("the password hash has {name}={found}, allowed are {} to {}", allowed.start(), allowed.end())]
    Cost { name: char, found: u32, allowed: RangeInclusive<u32> },
}

/// Hashes `password`. The salt must be random, and new each time.
pub fn hash(password: &str, salt: [u8; 16]) -> String {
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    hash.expect("the cost and the length of the salt are valid").to_string()
}

/// Returns true if `hash` was made from `password`. It must pass [`check`], or be a hash for [SCRAM](crate::scram).
pub fn verify(password: &str, hash: &str) -> bool {
    if let Some(hash) = crate::scram::Hash::parse(hash) {
        return hash.is_of(password);
    }
    parse(hash)
        .is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

/// Checks the form and the cost of `hash`, without hashing anything.
pub fn check(hash: &str) -> Result<(), BadHash> {
    parse(hash).map(drop)
}

fn parse(text: &str) -> Result<PasswordHash, BadHash> {
    let hash = PasswordHash::new(text).map_err(|_| BadHash::Form)?;
    let cost = |name: char, allowed: RangeInclusive<u32>| {
        let found = hash.params.get_decimal(name.to_string().as_str()).ok_or(BadHash::Form)?;
        if allowed.contains(&found) {
            Ok(found)
        } else {
            Err(BadHash::Cost { name, found, allowed })
        }
    };
    let memory_kib = cost('m', 8 << 10..=64 << 10)?;
    let passes = cost('t', 1..=4)?;
    let lanes = cost('p', 1..=8)?;
    // The exact text rules out a second value for a parameter, which would escape its bound.
    let plain = text.starts_with(&format!("{PREFIX}m={memory_kib},t={passes},p={lanes}$"));
    let complete = hash.hash.is_some_and(|output| output.len() >= 16);
    if plain && complete { Ok(hash) } else { Err(BadHash::Form) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hashes from the reference implementation, through argon2-cffi 25.1.
    const HORSE: &str = "$argon2id$v=19$m=19456,t=2,p=1$MDEyMzQ1Njc4OWFiY2RlZg$rk2Mi3E4dgRMg0fHaYaptWVZRKqs//6b6k3/nntqGJk";
    const OTHER_COST: &str =
        "$argon2id$v=19$m=8192,t=1,p=4$c2FsdHNhbHQ$DVJJc5gOPhGJ5VHxSilDlY6jukg/OyH5";

    #[test]
    fn hashes_agree_with_the_reference_implementation() {
        assert_eq!(hash("correct horse", *b"0123456789abcdef"), HORSE);
        assert!(verify("correct horse", HORSE));
        assert!(!verify("correct horse ", HORSE));
        assert!(verify("pässword", OTHER_COST));
    }

    #[test]
    fn an_unknown_user_costs_as_much_as_a_known_one() {
        assert_eq!(parse(NOBODY).unwrap().params, parse(HORSE).unwrap().params);
        assert!(!verify("", NOBODY));
    }

    #[test]
    fn a_hash_of_another_form_or_cost_is_refused() {
        let changes = [
            ("argon2id", "argon2i"),
            ("v=19", "v=16"),
            ("m=19456", "m=4294967295"),
            ("m=19456", "m=8"),
            ("t=2", "t=4294967295"),
            ("t=2,", ""),
            ("p=1", "p=4294967295"),
            ("p=1", "p=1,t=4294967295"),
            ("MDEyMzQ1Njc4OWFiY2RlZg", "MDEy"),
            ("aYaptWVZRKqs//6b6k3/nntqGJk", ""),
            (&HORSE[HORSE.rfind('$').unwrap()..], ""),
            (HORSE, "correct horse"),
        ];
        for (from, to) in changes {
            let hash = HORSE.replace(from, to);
            assert!(check(&hash).is_err(), "{hash}");
            assert!(!verify("correct horse", &hash), "{hash}");
        }
    }
}

//! Texts that may quote an event. The event itself is their key, so they are erased together with it (ADR 0024).
//!
//! ```text
//!   nonce (12) | ChaCha20-Poly1305 of the text | tag (16)
//! ```

use anabranch_core::EventView;
use ring::aead::NONCE_LEN;

use super::record::{Secret, decrypt, encrypt};

fn secret_of(event: &EventView) -> Secret {
    blake3::derive_key("anabranch quote of an event", &event.encoded)
}

/// Returns a text in a form that only the same event opens.
pub fn lock(event: &EventView, text: &str) -> Vec<u8> {
    let secret = secret_of(event);
    // Only equal texts share a nonce.
    let hash = blake3::keyed_hash(
        &blake3::derive_key("anabranch nonce of a quote", &secret),
        text.as_bytes(),
    );
    let nonce: [u8; NONCE_LEN] = *hash.as_bytes().first_chunk().expect("a hash is longer");
    let mut locked = nonce.to_vec();
    encrypt(&secret, nonce, text.as_bytes(), &mut locked);
    locked
}

/// Returns the text that was locked, unless this is another event, or its stub.
pub fn unlock(event: &EventView, locked: &[u8]) -> Option<String> {
    let (nonce, encrypted) = locked.split_first_chunk()?;
    String::from_utf8(decrypt(&secret_of(event), *nonce, encrypted)?).ok()
}

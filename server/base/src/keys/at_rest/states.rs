//! Encrypted states.
//!
//! ```text
//!   number of the data key (4) | nonce (12) | ChaCha20-Poly1305 of the state | tag (16)
//! ```

use std::sync::Arc;

use anabranch_log::derived::states::{Change, StateError, States};
use bytes::Bytes;

use super::{AtRest, Purpose, decrypt, encrypt, random};

pub(super) struct EncryptedStates {
    pub(super) keys: Arc<AtRest>,
    pub(super) plain: Arc<dyn States>,
}

impl EncryptedStates {
    fn encrypted(&self, key: &[u8], state: &[u8]) -> Bytes {
        let number = self.keys.newest();
        let nonce = random(&*self.keys.seeds);
        let mut bytes = [&number[..], &nonce].concat();
        encrypt(&self.keys.derive(number, Purpose::State, key), nonce, state, &mut bytes);
        bytes.into()
    }

    fn decrypted(&self, key: &[u8], stored: &[u8]) -> Result<Bytes, StateError> {
        let state = || {
            let (number, rest) = stored.split_first_chunk()?;
            let (nonce, encrypted) = rest.split_first_chunk()?;
            decrypt(&self.keys.derive(*number, Purpose::State, key), *nonce, encrypted)
        };
        state().map(Bytes::from).ok_or_else(|| StateError::Damaged { key: key.to_vec() })
    }
}

impl States for EncryptedStates {
    fn write(&self, changes: &[Change]) -> Result<(), StateError> {
        let encrypted = |(key, state): &Change| {
            (key.clone(), state.as_ref().map(|state| self.encrypted(key, state)))
        };
        self.plain.write(&changes.iter().map(encrypted).collect::<Vec<_>>())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.plain.get(key)?.map(|stored| self.decrypted(key, &stored)).transpose()
    }

    fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StateError> {
        let found = self.plain.scan(prefix, after, limit)?.into_iter();
        found.map(|(key, stored)| self.decrypted(&key, &stored).map(|state| (key, state))).collect()
    }

    fn remove_all(&self, prefix: &[u8]) -> Result<(), StateError> {
        self.plain.remove_all(prefix)
    }
}

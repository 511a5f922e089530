//! The keys of backups and of the archive. Each is derived from a disk key, so that it outlives all disks.
//!
//! ```text
//!   link: version | id of a key (8) | id of the later key (8) | ChaCha20-Poly1305 of the key (32) | tag (16)
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_log::archive::{DiskKeys, KeyId, MissingKey};
use bytes::Bytes;
use parking_lot::RwLock;
use ring::aead::NONCE_LEN;

use super::{AtRestError, Master, MasterSource, Purpose, decrypt, encrypt, turn};

const VERSION: u8 = 1;

/// The keys that a process has been given, or has found in links.
#[derive(Debug)]
pub struct Keyring(RwLock<Known>);

#[derive(Debug)]
struct Known {
    first: KeyId,
    all: BTreeMap<KeyId, Master>,
}

impl Keyring {
    /// Takes at least one disk key. The first one encrypts.
    pub fn new(disk_keys: &[Master]) -> Self {
        let ring = Self(Known { first: disk_keys[0].id(), all: BTreeMap::new() }.into());
        ring.add(disk_keys);
        ring
    }

    /// Reads the disk keys of a configuration, if it has any.
    ///
    /// # Errors
    /// [`AtRestError::Source`].
    pub async fn read(
        source: Option<&MasterSource>,
    ) -> Result<Option<Arc<dyn DiskKeys>>, AtRestError> {
        let Some(source) = source else { return Ok(None) };
        let disk_keys = source.read_all().await.map_err(AtRestError::Source)?;
        Ok(Some(Arc::new(Self::new(&disk_keys))))
    }

    /// Adds at least one disk key. The first one encrypts from now on.
    pub(super) fn add(&self, disk_keys: &[Master]) {
        // A link must not reveal the disk key itself, which also opens data folders.
        let derived =
            |key: &Master| (key.id(), Master::from(key.derive::<32>(Purpose::Shared, &[])));
        let mut known = self.0.write();
        known.all.extend(disk_keys.iter().map(derived));
        known.first = disk_keys[0].id();
    }
}

impl DiskKeys for Keyring {
    fn first(&self) -> KeyId {
        self.0.read().first
    }

    fn turn(
        &self,
        key: KeyId,
        salt: &[u8],
        offset: u64,
        bytes: &mut [u8],
    ) -> Result<(), MissingKey> {
        let secret =
            self.0.read().all.get(&key).ok_or(MissingKey(key))?.derive(Purpose::File, salt);
        turn(&secret, offset, bytes).expect("an object is far below the cipher's limit");
        Ok(())
    }

    fn has(&self, key: KeyId) -> bool {
        self.0.read().all.contains_key(&key)
    }

    fn links(&self) -> Vec<(String, Bytes)> {
        let Known { first, all } = &*self.0.read();
        let link = |(id, key): (&KeyId, &Master)| {
            let mut link = [&[VERSION][..], &id.0, &first.0].concat();
            // Each id gives another wrapping key, and has only one secret. So the nonce may be fixed.
            encrypt(
                &all[first].derive(Purpose::Wrap, &id.0),
                [0; NONCE_LEN],
                key.secret(),
                &mut link,
            );
            (format!("{id}-under-{first}"), link.into())
        };
        all.iter().filter(|(id, _)| *id != first).map(link).collect()
    }

    fn learn(&self, links: &[Bytes]) {
        let mut known = self.0.write();
        while let Some((id, key)) = links.iter().find_map(|link| known.new_key_in(link)) {
            known.all.insert(id, key);
        }
    }
}

impl Known {
    fn new_key_in(&self, link: &[u8]) -> Option<(KeyId, Master)> {
        let (id, rest) = link.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (later, wrapped) = rest.split_first_chunk()?;
        let later = self.all.get(&KeyId(*later)).filter(|_| !self.all.contains_key(&KeyId(*id)))?;
        let secret = decrypt(&later.derive(Purpose::Wrap, id), [0; NONCE_LEN], wrapped)?;
        Some((KeyId(*id), <[u8; 32]>::try_from(secret).ok()?.into()))
    }
}

//! Encrypted chunks (docs/adr/0029-encryption-at-rest.md).
//!
//! ```text
//!   magic (8) | id of the disk key (8) | the same id (8) | ChaCha20 of the chunk
//! ```
//!
//! The salt is the name of the file, which has the hash of the chunk. The second id tells damage from a missing key.

use std::sync::Arc;

use anabranch_log::archive::{DiskKeys, KeyId, LINKS, MissingKey};
use bytes::Bytes;

use crate::{Error, Generation, Manifest, Place};

/// A plain chunk begins with a small number.
const MAGIC: &[u8; 8] = b"ANABENC\x01";
const HEAD_BYTES: u64 = 24;
const LINK_BYTES_MAX: u64 = 4096;

impl Place {
    /// Returns this place with the keys that open its chunks, and that a copy encrypts new ones with.
    pub fn with_keys(self, keys: Option<Arc<dyn DiskKeys>>) -> Self {
        Self { keys, ..self }
    }

    /// Checks that the keys open a backup.
    ///
    /// # Errors
    /// [`Error::Locked`], or the store fails.
    pub async fn check_key(&self, manifest: &Manifest) -> Result<(), Error> {
        match manifest.key {
            Some(key) => self.keys_with(key).await.map(drop),
            None => Ok(()),
        }
    }

    /// Writes the links that the region's place lacks, or has damaged.
    ///
    /// # Errors
    /// The store fails.
    pub async fn write_links(&self) -> Result<(), Error> {
        for (file, link) in self.keys.as_ref().map(|keys| keys.links()).unwrap_or_default() {
            let links = self.links();
            if links.link(&file).await?.as_ref() != Some(&link) {
                links.put(&file, link).await?;
            }
        }
        Ok(())
    }

    /// Returns this place, with the key for the chunks that continue a backup. That key then opens the earlier ones too.
    pub(crate) async fn continuing(
        &self,
        manifest: &Manifest,
        may_encrypt: bool,
    ) -> Result<Self, Error> {
        self.check_key(manifest).await?;
        let keys = self.keys.as_ref().filter(|_| may_encrypt || manifest.key.is_some());
        let Some(key) = keys.map(|keys| keys.first()) else { return Ok(self.clone()) };
        self.write_links().await?;
        Ok(Self { writes_with: Some(key), ..self.clone() })
    }

    pub(crate) async fn put_chunk(&self, file: &str, chunk: Bytes) -> Result<(), Error> {
        let Some((keys, key)) = self.keys.as_ref().zip(self.writes_with) else {
            return self.put(file, chunk).await;
        };
        let mut stored = [&MAGIC[..], &key.0, &key.0, &chunk].concat();
        keys.turn(key, file.as_bytes(), 0, &mut stored[HEAD_BYTES as usize..])?;
        self.put(file, stored.into()).await
    }

    /// Returns a chunk, and its key if it is encrypted. The caller has to check its hash.
    pub(crate) async fn get_chunk(
        &self,
        file: &str,
        bytes_max: u64,
    ) -> Result<(Bytes, Option<KeyId>), Error> {
        let stored = self.get(file, bytes_max.saturating_add(HEAD_BYTES)).await?;
        let Some(rest) = stored.strip_prefix(MAGIC) else { return Ok((stored, None)) };
        let head = rest
            .split_first_chunk()
            .and_then(|(id, rest)| Some((KeyId(*id), rest.strip_prefix(id)?)));
        let (key, encrypted) = head.ok_or_else(|| Error::Damaged { file: file.to_owned() })?;
        let mut chunk = encrypted.to_vec();
        self.keys_with(key).await?.turn(key, file.as_bytes(), 0, &mut chunk)?;
        Ok((chunk.into(), Some(key)))
    }

    /// Returns the keys, once they have this one.
    async fn keys_with(&self, key: KeyId) -> Result<&dyn DiskKeys, Error> {
        let keys = self.keys.as_deref().ok_or(MissingKey(key))?;
        if !keys.has(key) {
            let (links, mut found) = (self.links(), Vec::new());
            for file in links.files().await? {
                found.extend(links.link(&file).await?);
            }
            keys.learn(&found);
        }
        Ok(keys.has(key).then_some(keys).ok_or(MissingKey(key))?)
    }

    async fn link(&self, file: &str) -> Result<Option<Bytes>, Error> {
        match self.get(file, LINK_BYTES_MAX).await {
            Err(Error::Missing { .. } | Error::Damaged { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Returns the place of the links. All shards and generations share it.
    fn links(&self) -> Self {
        let leave = |place: Self, is_inner: fn(&str) -> bool| match place.parent() {
            Ok((above, name)) if is_inner(&name) => above,
            _ => place,
        };
        let is_shard =
            |name: &str| name.strip_prefix("shard-").is_some_and(|it| it.parse::<u16>().is_ok());
        leave(leave(self.clone(), is_shard), |name| Generation::named(name).is_some()).child(LINKS)
    }
}

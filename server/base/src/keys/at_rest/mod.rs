//! Encryption at rest (ADR 0029).
//!
//! The operator has the *disk key*. It wraps the node's *data keys*, which are in one small file. Every other file and
//! every state has a key of its own, derived from the data key that was the newest when it was written. So a new disk key
//! rewrites only the small file. Backups and the archive have [keys of their own](keyring).
//!
//! ```text
//!   version | nonce (12) | ChaCha20-Poly1305 of all data keys, oldest first (32 each) | tag (16)
//! ```

mod files;
mod keyring;
mod states;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_log::archive::DiskKeys;
use anabranch_log::derived::States;
use anabranch_log::disk::{Disk, OpenMode};
use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use parking_lot::{Mutex, RwLock};
use ring::aead::NONCE_LEN;

pub use self::keyring::Keyring;
use super::master::Purpose;
use super::record::{Secret, decrypt, encrypt};
use super::{Master, MasterSource, random};
use crate::env::{Seeds, blocking};

/// Name of the file with the data keys, in the data folder.
pub const FILE: &str = "data-keys";
/// Name of that file while it is written.
pub const NEW_FILE: &str = "data-keys.new";
const VERSION: u8 = 1;
/// Pauses between two looks at the disk key. A command may ask a service that charges for each call.
const FILE_EVERY: Duration = Duration::from_secs(1);
const COMMAND_EVERY: Duration = Duration::from_secs(60);

/// Reason why a data folder cannot be used with these keys. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum AtRestError {
    /// The folder is encrypted, and there is no key.
    #[error("the data directory is encrypted; set disk-key-file or disk-key-command")]
    NoKey,
    /// The folder has a log, but no data keys.
    #[error(
        "the data directory is not encrypted, or has lost its file {FILE}; only a new node can begin to encrypt"
    )]
    NotEncrypted,
    /// The file or the command has given no key.
    #[error("cannot get the disk key: {0}")]
    Source(io::Error),
    /// No key opens the data keys.
    #[error(
        "none of the disk keys is the one of this data directory, or its file {FILE} is damaged"
    )]
    WrongKey,
    /// The backups or the archive have not got the link from the new key to the old one.
    #[error("the new key cannot open the backups and the archive yet: {0}")]
    Unlinked(io::Error),
    /// The disk has refused.
    #[error("cannot use the file {FILE}: {0}")]
    Disk(#[from] io::Error),
}

/// Data keys of a node.
pub struct AtRest {
    plain: Arc<dyn Disk>,
    seeds: Arc<dyn Seeds>,
    /// Oldest first. A key is durable before it is here.
    data_keys: RwLock<Vec<Secret>>,
    /// Disk key that wraps them. Locked while the file is replaced.
    wrapped_by: Mutex<Option<Master>>,
    keyring: Arc<Keyring>,
}

impl AtRest {
    /// Opens the data keys of a folder, or makes the first one. Returns `None` for a node that does not encrypt.
    ///
    /// # Errors
    /// [`AtRestError`].
    pub async fn of_node(
        plain: Arc<dyn Disk>,
        source: Option<&MasterSource>,
        seeds: Arc<dyn Seeds>,
    ) -> Result<Option<Arc<Self>>, AtRestError> {
        let Some(source) = source else { return Self::check(&*plain, &[]).map(|()| None) };
        let disk_keys = source.read_all().await.map_err(AtRestError::Source)?;
        blocking(move || Self::open(plain, &disk_keys, seeds))
            .await
            .map(|opened| Some(opened.into()))
    }

    /// Checks that a node would start with these disk keys, or without any. The node may be running.
    ///
    /// # Errors
    /// [`AtRestError`].
    pub fn check(plain: &dyn Disk, disk_keys: &[Master]) -> Result<(), AtRestError> {
        Self::data_keys(plain, disk_keys).map(drop)
    }

    /// Returns the data keys and the disk key that wraps them, if the folder is encrypted.
    fn data_keys(
        plain: &dyn Disk,
        disk_keys: &[Master],
    ) -> Result<Option<(Vec<Secret>, Master)>, AtRestError> {
        let has_log = || match plain.list(Path::new("")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            names => names.map(|names| names.iter().any(|name| name.starts_with("shard-"))),
        };
        match read(plain)? {
            None if !disk_keys.is_empty() && has_log()? => Err(AtRestError::NotEncrypted),
            None => Ok(None),
            Some(_) if disk_keys.is_empty() => Err(AtRestError::NoKey),
            Some(wrapped) => {
                let open = |key: &Master| Some((unwrap(&wrapped, key)?, key.clone()));
                disk_keys.iter().find_map(open).ok_or(AtRestError::WrongKey).map(Some)
            }
        }
    }

    fn open(
        plain: Arc<dyn Disk>,
        disk_keys: &[Master],
        seeds: Arc<dyn Seeds>,
    ) -> Result<Self, AtRestError> {
        let keyring = Arc::new(Keyring::new(disk_keys));
        let Some((data_keys, key)) = Self::data_keys(&*plain, disk_keys)? else {
            let new = Self {
                plain,
                seeds,
                data_keys: RwLock::default(),
                wrapped_by: Mutex::default(),
                keyring,
            };
            return Ok(new.rotate(&disk_keys[0]).map(|()| new)?);
        };
        // The last process may have been killed before the name of a new file was durable.
        plain.sync_dir(Path::new(""))?;
        Ok(Self {
            plain,
            seeds,
            data_keys: data_keys.into(),
            wrapped_by: Some(key).into(),
            keyring,
        })
    }

    /// Returns the data folder, with files that are encrypted.
    pub fn disk(self: &Arc<Self>) -> Arc<dyn Disk> {
        Arc::new(files::EncryptedDisk(Arc::clone(self)))
    }

    /// Returns a store that keeps its states encrypted in `plain`. Their keys stay readable, because they are kept in order.
    pub fn states(self: &Arc<Self>, plain: Arc<dyn States>) -> Arc<dyn States> {
        Arc::new(states::EncryptedStates { keys: Arc::clone(self), plain })
    }

    /// Returns the keys of the backups and the archive. They follow each rotation.
    pub fn keyring(&self) -> Arc<dyn DiskKeys> {
        Arc::clone(&self.keyring) as _
    }

    /// Changes to the first key of `source` whenever that is a new one. Never returns.
    ///
    /// `link` writes the links of the keyring. Until it has succeeded, the data folder needs the old key. So a node does
    /// not start without the key of its backups.
    pub async fn follow<F>(self: Arc<Self>, source: MasterSource, link: impl Fn() -> F)
    where
        F: Future<Output = io::Result<()>>,
    {
        let (mut said, mut linked) = (None, Vec::new());
        loop {
            let problem = self.take_up(&source, &mut linked, link()).await;
            let problem = problem.err().map(|error| error.to_string());
            if let Some(error) = problem.as_ref().filter(|_| problem != said) {
                tracing::error!(
                    error,
                    "the node keeps its disk key, and needs that key at its next start; see docs/secure/encryption-at-rest.md"
                );
            }
            said = problem;
            tokio::time::sleep(if let MasterSource::Command(..) = source {
                COMMAND_EVERY
            } else {
                FILE_EVERY
            })
            .await;
        }
    }

    /// `linked` has the keys of the last call that has linked them.
    async fn take_up(
        self: &Arc<Self>,
        source: &MasterSource,
        linked: &mut Vec<Master>,
        link: impl Future<Output = io::Result<()>>,
    ) -> Result<(), AtRestError> {
        let disk_keys = source.read_all().await.map_err(AtRestError::Source)?;
        self.keyring.add(&disk_keys);
        let key = disk_keys[0].clone();
        let id = key.id();
        let is_new = self.wrapped_by.lock().as_ref() != Some(&key);
        // A node that was new or restored during a rotation has never had the old key in its data folder.
        if is_new || (disk_keys.len() > 1 && disk_keys != *linked) {
            link.await.map_err(AtRestError::Unlinked)?;
            if is_new {
                let keys = Arc::clone(self);
                blocking(move || keys.rotate(&key)).await?;
            }
            *linked = disk_keys;
            tracing::info!(%id, "the new disk key is in use; this node no longer needs the old one");
        }
        Ok(())
    }

    /// Adds a data key, and wraps all of them with `disk_key`.
    fn rotate(&self, disk_key: &Master) -> io::Result<()> {
        let mut wrapped_by = self.wrapped_by.lock();
        // After a failure, the file may belong to either key. It is then written again, whichever key comes next.
        *wrapped_by = None;
        let mut data_keys = self.data_keys.read().clone();
        data_keys.push(random(&*self.seeds));
        let nonce = random(&*self.seeds);
        let mut bytes = [&[VERSION][..], &nonce].concat();
        encrypt(
            &disk_key.derive(Purpose::WrapDataKeys, &[]),
            nonce,
            data_keys.as_flattened(),
            &mut bytes,
        );
        let file = self.plain.open(Path::new(NEW_FILE), OpenMode::ReadWrite)?;
        file.set_len(0)?;
        file.write_all_at(0, &[&bytes])?;
        file.sync()?;
        self.plain.rename(Path::new(NEW_FILE), Path::new(FILE))?;
        self.plain.sync_dir(Path::new(""))?;
        *self.data_keys.write() = data_keys;
        *wrapped_by = Some(disk_key.clone());
        Ok(())
    }

    /// Returns the number of the newest data key, as it is stored.
    fn newest(&self) -> [u8; 4] {
        (self.data_keys.read().len() as u32 - 1).to_le_bytes()
    }

    /// Derives a key from a data key. A damaged number gives a wrong key, and so bytes that their readers find damaged.
    fn derive(&self, number: [u8; 4], purpose: Purpose, from: &[u8]) -> Secret {
        let data_keys = self.data_keys.read();
        let data_key = data_keys.get(u32::from_le_bytes(number) as usize).unwrap_or(&data_keys[0]);
        Master::from(*data_key).derive(purpose, from)
    }
}

/// Encrypts or decrypts the bytes at an offset of a content that has a key of its own.
fn turn(key: &Secret, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
    let mut cipher = ChaCha20::new(&(*key).into(), &Default::default());
    let turned = cipher.try_seek(offset).and_then(|()| cipher.try_apply_keystream(bytes));
    turned.map_err(|_| io::ErrorKind::FileTooLarge.into())
}

fn read(plain: &dyn Disk) -> io::Result<Option<Vec<u8>>> {
    match plain.open(Path::new(FILE), OpenMode::Read) {
        Ok(file) => {
            let mut bytes = vec![0; file.len()? as usize];
            file.read_exact_at(0, &mut bytes).map(|()| Some(bytes))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn unwrap(wrapped: &[u8], disk_key: &Master) -> Option<Vec<Secret>> {
    let (nonce, encrypted) = wrapped.strip_prefix(&[VERSION])?.split_first_chunk::<NONCE_LEN>()?;
    let keys = decrypt(&disk_key.derive(Purpose::WrapDataKeys, &[]), *nonce, encrypted)?;
    Some(keys.as_chunks().0.to_vec())
}

//! The keys of subjects on this node (ADR 0026).
//!
//! A subject has a key for each of its streams, or several if regions made them at the same time. The store only
//! grows: by keys, and by *graves*. A grave is a key's name without its secret, and forgets the whole subject. So
//! two stores can be merged in any order, and a destroyed key never comes back.
//!
//! **A key is on a node's disk before any event that needs it.** The leader stores a key before it proposes, Raft's
//! messages bring the keys of their entries, and a region asks for keys before it imports. Keys are therefore as
//! durable as their events, without a quorum of their own.

pub mod at_rest;
mod file;
mod lacking;
mod master;
mod payload;
mod record;
mod rewrap;
mod saved;
mod table;
#[cfg(test)]
mod tests;

pub use lacking::Lacking;
pub use master::{Master, MasterSource, parse_keys};
pub use payload::{Plain, may_be_encrypted, names_in, plain};
pub use record::Name;
pub use saved::{Saved, SavedError, SavedObject};

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::subject::STREAM_PREFIX;
use anabranch_core::{Bundle, Command, DecodeError};
use anabranch_log::disk::{Disk, OpenMode};
use bytes::Bytes;
use memchr::memmem;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::env::{Seeds, blocking};
use file::KeyFile;
use record::Record;
use table::Table;

/// Name of the file in the data folder.
pub const FILE: &str = "keys";
/// Number of keys at which a node makes no more. All of them are in memory. Graves do not count.
const KEYS_MAX: usize = 4_000_000;
/// Pause before keys are destroyed again, after a try that failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Reason why keys cannot be read, made or stored.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// There are keys, but no master key.
    #[error("no master key is configured; set master-key-file or master-key-command")]
    NoMaster,
    /// The file or the command has given no master key.
    #[error("cannot get the master key: {0}")]
    Source(io::Error),
    /// The keys are wrapped by another master key. Nothing was changed.
    #[error("the master key is not the one that wraps these keys")]
    WrongMaster,
    /// Bytes that were durable have changed, or are of an unknown version.
    #[error("the file of keys is damaged at byte {at}")]
    Damaged {
        /// Offset in the file.
        at: u64,
    },
    /// Another node has sent something else than keys.
    #[error("the keys cannot be decoded: {0}")]
    Undecodable(#[from] DecodeError),
    /// The node holds as many keys as it may.
    #[error("this node holds {KEYS_MAX} keys, and makes no more")]
    TooMany,
    /// The disk has refused. Another try may succeed.
    #[error("cannot use the file of keys")]
    Disk(#[from] io::Error),
    /// Nothing is written any more until the file is opened again.
    #[error("failed to sync the file of keys: {0}")]
    SyncFailed(Arc<io::Error>),
}

fn random<const N: usize>(seeds: &dyn Seeds) -> [u8; N] {
    let mut bytes = [0; N];
    for part in bytes.chunks_mut(8) {
        part.copy_from_slice(&seeds.next_u64().to_le_bytes()[..part.len()]);
    }
    bytes
}

/// Returns the streams of a bundle, or none if it surely forgets no subject.
fn streams_that_may_forget(bundle: &Bundle) -> Vec<&str> {
    if memmem::find(bundle.encoded(), STREAM_PREFIX.as_bytes()).is_none() {
        return Vec::new();
    }
    bundle
        .try_look()
        .iter()
        .flatten()
        .flat_map(|request| &request.events)
        .map(|event| event.stream)
        .collect()
}

/// The keys that a node holds. Methods that write wait for the disk.
pub struct Keys {
    master: Master,
    seeds: Arc<dyn Seeds>,
    /// Lock order: the file, then the table. The table is never locked while the disk works.
    file: Mutex<KeyFile>,
    table: RwLock<Table>,
    /// Notified when keys are to be destroyed, and when a write has failed.
    changed: Notify,
    lacking: Arc<Lacking>,
}

impl Keys {
    /// Opens a file of keys at the root of `disk`, or creates it. If one of the master's other keys wraps the file, wraps it
    /// again.
    ///
    /// # Errors
    /// [`KeyError::WrongMaster`] and [`KeyError::Damaged`] leave the file as it is.
    pub fn open(
        disk: &dyn Disk,
        path: &Path,
        mut master: Master,
        seeds: Arc<dyn Seeds>,
    ) -> Result<Self, KeyError> {
        let (file, table) = KeyFile::open(disk, path, &mut master)?;
        Ok(Self {
            master,
            seeds,
            file: Mutex::new(file),
            table: RwLock::new(table),
            changed: Notify::new(),
            lacking: Arc::default(),
        })
    }

    /// Opens the keys in a node's data folder. Returns `None` for a node without a master key.
    ///
    /// # Errors
    /// As [`open`](Self::open); [`KeyError::NoMaster`] if such a node has keys.
    pub async fn of_node(
        disk: Arc<dyn Disk>,
        source: Option<&MasterSource>,
        seeds: Arc<dyn Seeds>,
    ) -> Result<Option<Arc<Self>>, KeyError> {
        let path = Path::new(FILE);
        let Some(source) = source else { return Self::check_master(&*disk, None).map(|()| None) };
        let master = source.read().await?;
        blocking(move || Ok(Some(Arc::new(Self::open(&*disk, path, master, seeds)?)))).await
    }

    /// Checks that a node would start with this master key, or without one. The node may be running.
    ///
    /// # Errors
    /// [`KeyError::WrongMaster`], [`KeyError::NoMaster`], [`KeyError::Disk`].
    pub fn check_master(disk: &dyn Disk, master: Option<&Master>) -> Result<(), KeyError> {
        match master {
            Some(master) => file::check_master(disk, Path::new(FILE), master),
            None if file::has_records(disk, Path::new(FILE))? => Err(KeyError::NoMaster),
            None => Ok(()),
        }
    }

    /// Adds the keys and graves of the file `from` to the file `to`. A node may be using `from`, but not `to`.
    /// Returns the number of keys that `to` then holds.
    ///
    /// # Errors
    /// As [`open`](Self::open), for both files.
    pub fn copy(
        from: (&dyn Disk, &Path),
        to: (&dyn Disk, &Path),
        master: Master,
        seeds: Arc<dyn Seeds>,
    ) -> Result<usize, KeyError> {
        Self::restore(&file::content(&*from.0.open(from.1, OpenMode::Read)?)?, to, master, seeds)
    }

    /// Does as [`copy`](Self::copy), from the content of a file.
    pub fn restore(
        from: &[u8],
        to: (&dyn Disk, &Path),
        master: Master,
        seeds: Arc<dyn Seeds>,
    ) -> Result<usize, KeyError> {
        let records = file::read(from, &master)?.records().collect();
        let keys = Self::open(to.0, to.1, master, seeds)?;
        keys.store(&mut keys.file.lock(), records)?;
        keys.destroy()?;
        Ok(keys.table.read().live())
    }

    /// Returns true if this node knows that the subject is forgotten.
    pub fn is_forgotten(&self, subject: &str) -> bool {
        self.table.read().is_forgotten(subject)
    }
    /// Returns true if this node has neither the key nor its grave.
    pub fn lacks(&self, name: &Name) -> bool {
        !self.table.read().has(name.id)
    }
    /// Returns the number of a stream's keys that are destroyed; `None` if it never had a key.
    pub fn graves_of(&self, stream: &str) -> Option<u64> {
        self.table.read().graves_of(stream)
    }
    /// Returns the first `limit` streams, by name, for which a subject has or had a key.
    pub fn streams_of(&self, subject: &str, limit: usize) -> Vec<String> {
        self.table.read().streams_of(subject, limit)
    }

    /// Returns wrapped keys or graves for another node, as far as this one has them. Adds up to `ahead` keys that
    /// came after these, because the next events are likely to need them.
    pub fn wrapped(&self, names: &BTreeSet<Name>, ahead: usize) -> Bytes {
        let records = self.table.read().find(names, ahead);
        let mut out = Vec::new();
        records.iter().for_each(|record| record.encode(&self.master, &mut out));
        out.into()
    }

    /// Stores the result of [`wrapped`](Self::wrapped) durably.
    ///
    /// # Errors
    /// [`KeyError`]; none of the keys counts as stored then.
    pub fn take(&self, wrapped: &[u8]) -> Result<(), KeyError> {
        let mut records = Record::decode_all(wrapped, &self.master)?;
        records.retain(|record| self.table.read().is_news(record));
        if records.is_empty() { Ok(()) } else { self.store(&mut self.file.lock(), records) }
    }

    fn store(&self, file: &mut KeyFile, mut records: Vec<Record>) -> Result<(), KeyError> {
        let mut ids = BTreeSet::new();
        records.retain_mut(|record| {
            let table = self.table.read();
            record.secret.take_if(|_| table.is_forgotten(&record.name.subject));
            table.is_news(record) && ids.insert(record.name.id)
        });
        let stored = file.append(&records, &self.master).map(|ends| {
            let mut table = self.table.write();
            records.into_iter().zip(ends).for_each(|(record, end)| table.insert(record, end));
        });
        self.changed.notify_one();
        stored
    }

    /// Forgets the subjects that an accepted command forgets.
    pub fn apply(&self, command: &Command) {
        for placed in command.bundles() {
            self.forget(streams_that_may_forget(&placed.bundle));
        }
    }

    /// Returns the list to which readers add the keys that they miss.
    pub fn lacking(&self) -> Arc<Lacking> {
        Arc::clone(&self.lacking)
    }

    /// Forgets the subjects that these streams of the log name. Their keys are out of use at once, and
    /// [`destroy`](Self::destroy) takes them off the disk.
    pub fn forget<'a>(&self, streams: impl IntoIterator<Item = &'a str>) {
        for subject in streams.into_iter().filter_map(|stream| stream.strip_prefix(STREAM_PREFIX)) {
            self.table.write().forget(subject);
            self.changed.notify_one();
        }
    }

    /// Overwrites the keys of all forgotten subjects on disk.
    ///
    /// # Errors
    /// [`KeyError::Disk`], [`KeyError::SyncFailed`].
    pub fn destroy(&self) -> Result<(), KeyError> {
        let mut file = self.file.lock();
        let (graves, ends): (Vec<_>, Vec<_>) = self.table.read().doomed().unzip();
        // The graves come first. Without one, a key that is overwritten counts as damage.
        file.append(&graves, &self.master)?;
        file.erase(&ends)?;
        self.table.write().destroyed(ends.len());
        Ok(())
    }

    /// Destroys keys as their subjects are forgotten. Returns only when the file cannot be written any more.
    pub async fn keep_destroying(self: Arc<Self>) -> KeyError {
        loop {
            let keys = Arc::clone(&self);
            match blocking(move || keys.destroy()).await {
                Ok(()) => self.changed.notified().await,
                Err(KeyError::Disk(error)) => {
                    tracing::warn!(%error, "cannot destroy the keys of a forgotten subject; retrying");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                Err(error) => return error,
            }
        }
    }
}

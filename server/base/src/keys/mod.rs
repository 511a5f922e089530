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
mod catalog;
mod file;
mod index;
mod lacking;
mod master;
mod payload;
pub mod quote;
mod reader;
mod record;
mod rewrap;
mod run;
mod saved;
mod table;
#[cfg(test)]
mod tests;

pub use lacking::Lacking;
pub use master::{Master, MasterSource, parse_keys};
pub use payload::{Plain, may_be_encrypted, names_in, plain};
pub use reader::Reader;
pub use record::Name;
pub use saved::{Saved, SavedError, SavedObject, part_name, part_number};

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::subject::STREAM_PREFIX;
use anabranch_core::{Bundle, Command, DecodeError};
use anabranch_log::disk::Disk;
use bytes::Bytes;
use memchr::memmem;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::env::{Seeds, blocking};
use file::KeyFile;
use index::{Index, Pace};
use reader::{Kind, Stored};
use record::{Record, SubjectHash};
use table::Table;

/// Name of the file in the data folder.
pub const FILE: &str = "keys";
/// Number of records that are copied with one sync.
const COPIED_AT_ONCE: usize = 16 * 1024;
/// Pause before keys are destroyed again, after a try that failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Pause after a merge of the index has failed. Each try may fill the disk for a moment.
const MERGE_RETRY_AFTER: Duration = Duration::from_secs(60);

/// Sizes of the memory for keys, and of the parts of their saved copy. No result depends on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Numbers that an index gathers before it writes them.
    recent: usize,
    /// Records in the cache.
    cached: usize,
    part_bytes: u64,
}

impl Sizes {
    /// Sizes that a few keys exceed, for tests and simulations.
    pub const TINY: Self = Self { recent: 6, cached: 2, part_bytes: 400 };
}

impl Default for Sizes {
    fn default() -> Self {
        Self { recent: 64 * 1024, cached: 16 * 1024, part_bytes: 8 * 1024 * 1024 }
    }
}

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
    /// The file is the first of several parts, so it cannot be changed by itself.
    #[error(
        "this file is only the first part of the keys that a schedule has saved. Give `anabranch keys save` another \
         file, and use `anabranch keys restore` to copy all parts to a node"
    )]
    InParts,
    /// The file or its index has failed after the start. The node must stop.
    #[error("cannot look up the key of a subject: {0}")]
    Unreadable(Arc<str>),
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

/// The keys that a node holds. Methods may read the disk, and those that write wait for a sync.
pub struct Keys {
    master: Master,
    seeds: Arc<dyn Seeds>,
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    /// Look-ups do not need this lock.
    file: Mutex<KeyFile>,
    table: Table,
    /// Notified when keys are to be destroyed, and when a write has failed.
    changed: Notify,
    /// Notified when the index is to be merged.
    grown: Notify,
    lacking: Arc<Lacking>,
    /// Subjects that have a grave, but that the log has not forgotten.
    unrecorded: Mutex<BTreeSet<SubjectHash>>,
}

impl Keys {
    /// Opens a file of keys at the root of `disk`, or creates it. Reads all of it, to build the index. If one of the
    /// master's other keys wraps the file, wraps it again.
    ///
    /// # Errors
    /// [`KeyError::WrongMaster`], [`KeyError::Damaged`] and [`KeyError::InParts`] leave the file as it is.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        mut master: Master,
        seeds: Arc<dyn Seeds>,
        sizes: Sizes,
    ) -> Result<Self, KeyError> {
        let (mut file, reader) = KeyFile::open(&*disk, path, &mut master)?;
        let index = Index::new(Arc::clone(&disk), file::beside(path, "index"), sizes.recent);
        let table = Table::new(reader, index, sizes.cached);
        file.recover(&table.reader, |stored| {
            if table.insert(stored) {
                table.index.try_to_merge(Pace::Filling);
            }
        })?;
        disk.sync_dir(Path::new(""))?;
        let unrecorded = (0..).map_while(|nth| table.reader.forgotten_after(nth)).collect();
        Ok(Self {
            master,
            seeds,
            disk,
            sizes,
            file: Mutex::new(file),
            table,
            changed: Notify::new(),
            grown: Notify::new(),
            lacking: Arc::default(),
            unrecorded: Mutex::new(unrecorded),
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
        sizes: Sizes,
    ) -> Result<Option<Arc<Self>>, KeyError> {
        let path = Path::new(FILE);
        let Some(source) = source else { return Self::check_master(&*disk, None).map(|()| None) };
        let master = source.read().await?;
        blocking(move || Ok(Some(Arc::new(Self::open(disk, path, master, seeds, sizes)?)))).await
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

    /// Adds the keys and graves of another file, and destroys the keys of forgotten subjects. Returns the number of keys
    /// that are then held. It must not run beside [`keep_up`](Self::keep_up).
    ///
    /// # Errors
    /// [`KeyError`], for either file. Some of the records may be stored then.
    pub fn add(&self, from: &Reader) -> Result<usize, KeyError> {
        let mut all = from.all().map(|stored| stored.map(|stored| stored.record)).peekable();
        while all.peek().is_some() {
            self.table.index.try_to_merge(Pace::Alternating);
            let records = all.by_ref().take(COPIED_AT_ONCE).collect::<Result<_, _>>()?;
            let mut file = self.file.lock();
            self.append(&mut file, self.news(records)?)?;
        }
        self.destroy()?;
        Ok(self.table.keys())
    }

    /// Returns true if this node knows that the subject is forgotten.
    pub fn is_forgotten(&self, subject: &str) -> bool {
        self.table.is_forgotten(subject)
    }
    /// Returns true if this node finds neither the key nor its grave.
    pub fn lacks(&self, name: &Name) -> bool {
        !self.table.has(name.id).unwrap_or(false)
    }
    /// Returns `None` if a stream never had a key. Otherwise, the number rises whenever one of its subjects is forgotten,
    /// and sometimes for another subject. It begins at 0 with each start.
    pub fn erasures_of(&self, stream: &str) -> Option<u64> {
        self.table.erasures_of(stream)
    }
    /// Returns the first `limit` streams, by name, for which a subject has or had a key.
    ///
    /// # Errors
    /// [`KeyError::Unreadable`].
    pub fn streams_of(&self, subject: &str, limit: usize) -> Result<Vec<String>, KeyError> {
        self.table.streams_of(subject, limit)
    }

    /// Returns wrapped keys or graves for another node, as far as this one has them. Adds up to `ahead` keys that
    /// came after these, because the next events are likely to need them.
    ///
    /// # Errors
    /// [`KeyError::Unreadable`]. The events must not be sent then.
    pub fn wrapped(&self, names: &BTreeSet<Name>, ahead: usize) -> Result<Bytes, KeyError> {
        let mut out = Vec::new();
        for record in self.table.find(names, ahead)? {
            record.encode(&self.master, &mut out);
        }
        Ok(out.into())
    }

    /// Yields all keys and graves that this node holds now, in pages for [`take`](Self::take).
    pub fn all_wrapped(self: Arc<Self>) -> impl Iterator<Item = Result<Bytes, KeyError>> {
        Arc::clone(&self).pages().map(move |page| {
            let mut out = Vec::new();
            page?.iter().for_each(|record| record.encode(&self.master, &mut out));
            Ok(out.into())
        })
    }

    /// Yields the names of the same keys and graves, in pages.
    pub fn all_names(self: Arc<Self>) -> impl Iterator<Item = Result<Vec<Name>, KeyError>> {
        self.pages().map(|page| Ok(page?.into_iter().map(|record| record.name).collect()))
    }

    fn pages(self: Arc<Self>) -> impl Iterator<Item = Result<Vec<Record>, KeyError>> {
        let mut rest = file::HEADER_BYTES..self.table.reader.end();
        std::iter::from_fn(move || (!rest.is_empty()).then(|| self.take_page(&mut rest)))
    }

    /// Returns the first records in a range of the file, and takes them off that range.
    fn take_page(&self, rest: &mut Range<u64>) -> Result<Vec<Record>, KeyError> {
        let mut page = Vec::new();
        let records = self.table.reader.from(rest.start, reader::PASS_BYTES);
        rest.start = rest.end;
        for stored in records.take(self.sizes.cached) {
            let Stored { record, place, .. } = stored?;
            page.push(record);
            rest.start = place.end;
        }
        Ok(page)
    }

    /// Stores the result of [`wrapped`](Self::wrapped) durably.
    ///
    /// # Errors
    /// [`KeyError`]; none of the keys counts as stored then.
    pub fn take(&self, wrapped: &[u8]) -> Result<(), KeyError> {
        let records = self.news(Record::decode_all(wrapped, &self.master)?)?;
        if records.is_empty() {
            return Ok(());
        }
        let mut file = self.file.lock();
        // Another call may have stored them while this one waited for the file.
        self.append(&mut file, self.news(records)?)
    }

    /// Returns the records that would change the table, each once.
    fn news(&self, records: Vec<Record>) -> Result<Vec<Record>, KeyError> {
        let (mut news, mut seen) = (Vec::new(), BTreeSet::new());
        for record in records {
            if self.table.is_news(&record)?
                && seen.insert((record.name.id, record.secret.is_some()))
            {
                news.push(record);
            }
        }
        Ok(news)
    }

    /// Stores records durably. A key of a forgotten subject becomes a grave.
    fn append(&self, file: &mut KeyFile, mut records: Vec<Record>) -> Result<(), KeyError> {
        for Record { name, secret } in &mut records {
            secret.take_if(|_| self.table.is_forgotten(&name.subject));
        }
        let places = self.write(file, &records).inspect_err(|_| self.changed.notify_one())?;
        // No look-up may find a grave whose subject is not forgotten.
        for grave in records.iter().filter(|record| record.secret.is_none()) {
            let subject = SubjectHash::of(&grave.name.subject);
            let mut unrecorded = self.unrecorded.lock();
            if self.bury(subject) {
                unrecorded.insert(subject);
            }
        }
        for (record, place) in records.into_iter().zip(places) {
            let subject = SubjectHash::of(&record.name.subject);
            let kind = if record.secret.is_some() { Kind::Key } else { Kind::Grave };
            if self.table.insert_new(Stored { record, subject, kind, place }) {
                self.grown.notify_one();
            }
        }
        Ok(())
    }

    fn write(&self, file: &mut KeyFile, records: &[Record]) -> Result<Vec<Range<u64>>, KeyError> {
        let places = file.append(records, &self.master)?;
        places.last().inspect(|last| self.table.reader.set_end(last.end));
        Ok(places)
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
            let subject = SubjectHash::of(subject);
            let mut unrecorded = self.unrecorded.lock();
            self.bury(subject);
            unrecorded.remove(&subject);
        }
    }

    /// Returns true if the subject was not forgotten before.
    fn bury(&self, subject: SubjectHash) -> bool {
        let is_new = self.table.forget(subject);
        self.changed.notify_one();
        is_new
    }

    /// Returns up to `limit` subjects that have a grave, although the log has not [forgotten](Self::forget) them.
    ///
    /// # Errors
    /// [`KeyError::Unreadable`].
    pub fn unrecorded(&self, limit: usize) -> Result<BTreeSet<Arc<str>>, KeyError> {
        let hashes = Vec::from_iter(self.unrecorded.lock().iter().take(limit).copied());
        hashes.into_iter().filter_map(|hash| self.table.name_of(hash).transpose()).collect()
    }

    /// Overwrites the keys of all forgotten subjects on disk.
    ///
    /// # Errors
    /// [`KeyError::Disk`], [`KeyError::SyncFailed`], [`KeyError::Unreadable`].
    pub fn destroy(&self) -> Result<(), KeyError> {
        let mut file = self.file.lock();
        let (subjects, keys) = self.table.doomed()?;
        let (graves, ends): (Vec<_>, Vec<_>) =
            keys.into_iter().map(|key| (key.record, key.place.end)).unzip();
        // The graves come first. Without one, a key that is overwritten counts as damage.
        self.write(&mut file, &graves)?;
        file.erase(&ends)?;
        self.table.destroyed(&subjects, ends.len());
        Ok(())
    }

    /// Destroys keys as their subjects are forgotten, and merges the index as it grows. Returns only when the file
    /// cannot be written or read any more.
    pub async fn keep_up(self: Arc<Self>) -> KeyError {
        tokio::select! {
            biased;
            error = self.table.failure() => error,
            error = self.keep_destroying() => error,
            never = self.keep_merging() => match never {},
        }
    }

    async fn keep_destroying(self: &Arc<Self>) -> KeyError {
        loop {
            let keys = Arc::clone(self);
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

    async fn keep_merging(self: &Arc<Self>) -> Infallible {
        let ended = CancellationToken::new();
        let _ends = ended.clone().drop_guard();
        loop {
            let (keys, ended) = (Arc::clone(self), ended.clone());
            let merge = move || keys.table.index.merge(Pace::Background, &|| !ended.is_cancelled());
            match blocking(merge).await {
                Ok(()) => self.grown.notified().await,
                Err(error) => {
                    tracing::warn!(%error, "cannot write the index of subject keys, so it takes memory; retrying");
                    tokio::time::sleep(MERGE_RETRY_AFTER).await;
                }
            }
        }
    }
}

//! A copy of keys whose files are replaced as a whole, as an object store requires.
//!
//! It consists of parts in the format of a node's file: `NAME`, `NAME.1`, and so on. New records go into the last part.
//! The header of each other part says that the copy continues, so a missing part is an error. Every write names the
//! version that it replaces, so two writers lose nothing of each other.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anabranch_backup::{Error, Place, Version};
use anabranch_log::disk::Disk;

use super::catalog::Catalog;
use super::file::{HEADER_BYTES, Header, beside};
use super::index::{Index, Pace};
use super::reader::{Content, Kind, PASS_BYTES, Reader};
use super::record::{Record, SubjectHash};
use super::{FILE, KeyError, Keys, Master, Sizes};

/// Largest part that is read. S3 takes no larger object in one write.
const BYTES_MAX: u64 = 5 << 30;

/// Reason why keys were not saved or read.
#[derive(Debug, thiserror::Error)]
pub enum SavedError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] Error),
    /// The part before this one says that the copy continues.
    #[error("the part {0} of the saved keys is missing")]
    MissingPart(String),
    /// The keys or their copy cannot be read.
    #[error(transparent)]
    Keys(#[from] KeyError),
}

/// A copy of keys in an object store or a folder. It need not exist yet.
pub struct SavedObject {
    /// Place that holds it.
    pub place: Place,
    /// Its name there.
    pub name: String,
}

/// Memory of a writer, from one saving to the next.
#[derive(Default)]
pub struct Saved {
    known: Option<Known>,
    has_succeeded: bool,
}

/// The copy, as its writer last saw it.
struct Known {
    catalog: Catalog,
    /// Number of keys in each part. There is at least one part, though it may not exist yet.
    keys: Vec<usize>,
    /// Version and size of the last part.
    version: Option<Version>,
    last_bytes: u64,
    /// Offset in the node's file up to which all records are in the copy.
    copied: u64,
}

/// The keys that are to be saved.
struct Source<'a> {
    reader: &'a Reader,
    master: &'a Master,
    /// Folder for the index of the catalog.
    disk: &'a Arc<dyn Disk>,
    sizes: Sizes,
}

/// Returns the name of a part of a saved copy. They count from 0.
pub fn part_name(name: &str, nth: usize) -> String {
    if nth == 0 { name.to_owned() } else { format!("{name}.{nth}") }
}

/// Returns the number of the part of `name` that has this file name, unless it is the first part.
pub fn part_number(name: &str, file: &str) -> Option<usize> {
    file.strip_prefix(name)?.strip_prefix('.')?.parse().ok()
}

impl Saved {
    /// Returns true once the keys were saved.
    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    /// Returns the number of subjects that the copy says are forgotten, and that this node has not forgotten.
    pub fn foreign_graves(&self, keys: &Keys) -> usize {
        self.known.as_ref().map_or(0, |known| known.catalog.foreign_graves(&keys.table.reader))
    }
}

impl SavedObject {
    /// Downloads a part.
    pub async fn part(&self, nth: usize, master: &Master) -> Result<Reader, SavedError> {
        match self.place.get(&part_name(&self.name, nth), BYTES_MAX).await {
            Err(Error::Missing { file }) if nth > 0 => Err(SavedError::MissingPart(file)),
            bytes => Ok(Reader::of(Content::Bytes(bytes?), master)?),
        }
    }

    /// Adds the keys of this node, and drops those of forgotten subjects. Returns the
    /// number of keys in the copy. The first call reads all parts, and so does one that follows another writer.
    pub async fn save(&self, keys: &Keys, saved: &mut Saved) -> Result<usize, SavedError> {
        let Keys { master, disk, sizes, table, .. } = keys;
        self.save_from(&Source { reader: &table.reader, master, disk, sizes: *sizes }, saved).await
    }

    /// Does as [`save`](Self::save), with the keys in the data folder of a node that may be running.
    pub async fn save_folder(
        &self,
        disk: &Arc<dyn Disk>,
        master: &Master,
    ) -> Result<usize, SavedError> {
        let reader = &Reader::open(&**disk, Path::new(FILE), master)?;
        let own = Source { reader, master, disk, sizes: Sizes::default() };
        self.save_from(&own, &mut Saved::default()).await
    }

    async fn save_from(&self, own: &Source<'_>, saved: &mut Saved) -> Result<usize, SavedError> {
        if let Some(known) = &saved.known
            && self.version(known.last()).await? != known.version
        {
            saved.known = None;
        }
        let known = match &mut saved.known {
            Some(known) => known,
            unknown => unknown.insert(self.read(own).await?),
        };
        let updated = self.update(own, known).await.map(|()| known.keys.iter().sum());
        match updated {
            Ok(_) => saved.has_succeeded = true,
            // The catalog may be damaged.
            Err(SavedError::Keys(_)) => saved.known = None,
            Err(SavedError::Store(_) | SavedError::MissingPart(_)) => {}
        }
        updated
    }

    async fn version(&self, nth: usize) -> Result<Option<Version>, Error> {
        self.place.version(&part_name(&self.name, nth)).await
    }

    async fn read(&self, own: &Source<'_>) -> Result<Known, SavedError> {
        let path = beside(Path::new(FILE), "catalog");
        let catalog = Catalog::new(Index::new(Arc::clone(own.disk), path, own.sizes.recent));
        let version = self.version(0).await?;
        let mut known =
            Known { catalog, keys: vec![0], version, last_bytes: 0, copied: HEADER_BYTES };
        while known.version.is_some() || known.last() > 0 {
            let part = self.part(known.last(), own.master).await?;
            known.note(&part, own)?;
            if !part.continues() {
                break;
            }
            known.keys.push(0);
            known.version = self.version(known.last()).await?;
        }
        known.catalog.merge();
        Ok(known)
    }

    async fn update(&self, own: &Source<'_>, known: &mut Known) -> Result<(), SavedError> {
        // Later keys wait for the next call. Under a steady load, this one would never end.
        let goal = own.reader.end();
        while known.copied < goal || known.version.is_none() {
            let room = own.sizes.part_bytes.checked_sub(known.last_bytes).filter(|room| *room > 0);
            let (news, end) = known.news(own, room.unwrap_or(own.sizes.part_bytes)).await?;
            if news.is_empty() && known.version.is_some() {
                known.copied = end;
                break;
            }
            if room.is_none() {
                self.begin_part(own, known).await?;
            }
            self.write(own, known, known.last(), &news, false).await?;
            let last = known.last();
            news.iter().for_each(|record| known.catalog.insert(record, last, Pace::Alternating));
            known.copied = end;
        }
        known.catalog.follow(own.reader).map_err(KeyError::Disk)?;
        while let Some(&nth) = known.catalog.stale.first() {
            self.write(own, known, nth, &[], nth < known.last()).await?;
        }
        Ok(())
    }

    /// Creates an empty part, and then says in the last one that the copy continues.
    async fn begin_part(&self, own: &Source<'_>, known: &mut Known) -> Result<(), SavedError> {
        let next = known.last() + 1;
        let left_over = self.version(next).await?;
        if self.version(known.last()).await? != known.version {
            return Err(Error::Overtaken.into());
        }
        let empty = Header::encode(own.master, HEADER_BYTES, false);
        let name = part_name(&self.name, next);
        let version = self.place.replace(&name, left_over, empty.into()).await?;
        self.write(own, known, known.last(), &[], true).await?;
        known.keys.push(0);
        (known.version, known.last_bytes) = (Some(version), HEADER_BYTES);
        Ok(())
    }

    /// Replaces a part by its records and the new ones, without the secrets of forgotten subjects.
    async fn write(
        &self,
        own: &Source<'_>,
        known: &mut Known,
        nth: usize,
        news: &[Record],
        continues: bool,
    ) -> Result<(), SavedError> {
        let is_last = nth == known.last();
        let before = if is_last { known.version.clone() } else { self.version(nth).await? };
        let is_new = nth == 0 && is_last && before.is_none();
        let old = if is_new { None } else { Some(self.part(nth, own.master).await?) };
        let (mut bytes, mut keys) = (vec![0; HEADER_BYTES as usize], 0);
        let mut put = |mut record: Record| {
            let subject = SubjectHash::of(&record.name.subject);
            record.secret.take_if(|_| known.catalog.is_forgotten(subject, own.reader));
            keys += usize::from(record.secret.is_some());
            record.encode(own.master, &mut bytes);
        };
        for stored in old.iter().flat_map(Reader::all) {
            let stored = stored?;
            if stored.kind != Kind::Erased {
                put(stored.record);
            }
        }
        news.iter().cloned().for_each(put);
        let size = bytes.len() as u64;
        bytes[..HEADER_BYTES as usize]
            .copy_from_slice(&Header::encode(own.master, size, continues));
        let version = self.place.replace(&part_name(&self.name, nth), before, bytes.into()).await?;
        known.keys[nth] = keys;
        known.catalog.stale.remove(&nth);
        if is_last {
            (known.version, known.last_bytes) = (Some(version), size);
        }
        Ok(())
    }
}

impl Known {
    fn last(&self) -> usize {
        self.keys.len() - 1
    }

    /// Takes the records of the last part.
    fn note(&mut self, part: &Reader, own: &Source<'_>) -> Result<(), KeyError> {
        let nth = self.last();
        let mut is_stale = !part.master.is(own.master);
        self.last_bytes = part.mark();
        for stored in part.all() {
            let stored = stored?;
            if stored.kind == Kind::Key {
                self.keys[nth] += 1;
                is_stale |= self.catalog.is_forgotten(stored.subject, own.reader);
            } else {
                is_stale |= stored.kind == Kind::Doomed;
                self.catalog.bury(stored.subject, own.reader)?;
            }
            self.catalog.insert(&stored.record, nth, Pace::Filling);
        }
        self.catalog.stale.extend(is_stale.then_some(nth));
        Ok(())
    }

    /// Returns the node's next records that the copy lacks, until they have `room` bytes, and the offset after them.
    async fn news(&mut self, own: &Source<'_>, room: u64) -> Result<(Vec<Record>, u64), KeyError> {
        let (mut news, mut ids) = (Vec::new(), BTreeSet::new());
        let (mut bytes, mut end) = (0, self.copied);
        for stored in own.reader.from(self.copied, PASS_BYTES) {
            let stored = stored?;
            end = stored.place.end;
            if stored.kind != Kind::Key {
                self.catalog.bury(stored.subject, own.reader)?;
            }
            if !self.catalog.has(stored.record.name.id)? && ids.insert(stored.record.name.id) {
                bytes += end - stored.place.start;
                news.push(stored.record);
            }
            if bytes >= room {
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok((news, end))
    }
}

#[cfg(test)]
mod tests;

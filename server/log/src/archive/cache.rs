//! Objects that were read lately: a few in memory, and more in a folder. A start empties the folder.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::marker::Marker;
use super::object::Object;
use super::{Archive, ArchiveOptions};
use crate::cache::ClockCache;
use crate::disk::{Disk, OpenMode};
use crate::error::ReadError;
use crate::record::Record;

const FOLDER: &str = "archive-cache";
/// Bytes of objects that stay in memory.
const MEMORY_BYTES: usize = if cfg!(test) { 1 } else { 32 * 1024 * 1024 };

/// An archive with its cache. Within one log, the first entry of an object identifies it.
pub(crate) struct Cached {
    pub store: Arc<dyn Archive>,
    pub marker: Marker,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes_max: u64,
    decoded: ClockCache<u64, Arc<Vec<Record>>>,
    /// Files with their sizes. The one that was used last is at the back.
    files: Mutex<VecDeque<(u64, u64)>>,
    /// Locks of the objects that are being loaded. Further readers wait for the first one.
    loading: Mutex<BTreeMap<u64, Weak<Mutex<()>>>>,
    /// Objects that were missing, damaged or refused at their last fetch, each with the error.
    pub lost: Mutex<BTreeMap<u64, (Object, String)>>,
}

impl Cached {
    pub fn open(
        ArchiveOptions { store, cache_bytes }: ArchiveOptions,
        disk: Arc<dyn Disk>,
        log: &Path,
    ) -> Self {
        let dir = log.join(FOLDER);
        for name in disk.list(&dir).unwrap_or_default() {
            // A file that stays is never read.
            let _ = disk.remove(&dir.join(name));
        }
        Self {
            store,
            marker: Marker::new(Arc::clone(&disk), log),
            disk,
            dir,
            bytes_max: cache_bytes,
            decoded: ClockCache::new(MEMORY_BYTES),
            files: Mutex::default(),
            loading: Mutex::default(),
            lost: Mutex::default(),
        }
    }

    /// Returns the records of an object, from the nearest place that has them whole.
    pub fn read(&self, object: &Object) -> Result<Arc<Vec<Record>>, ReadError> {
        let key = object.entries.start;
        if let Some(records) = self.decoded.find(&key) {
            return Ok(records);
        }
        let turn = self.turn(key);
        let _turn = turn.lock();
        if let Some(records) = self.decoded.find(&key) {
            return Ok(records);
        }
        let records = Arc::new(match self.read_file(key).and_then(|bytes| object.decode(&bytes)) {
            Some(records) => records,
            None => {
                let (bytes, records) = self.fetch(object)?;
                if let Err(error) = self.write_file(key, &bytes) {
                    tracing::debug!(%error, object = object.name, "could not cache an object of the archive");
                    self.forget(object);
                }
                records
            }
        });
        let bytes = records.iter().map(|record| record.stored_bytes() + size_of::<Record>()).sum();
        self.decoded.keep(key, Arc::clone(&records), bytes);
        Ok(records)
    }

    fn turn(&self, key: u64) -> Arc<Mutex<()>> {
        let mut loading = self.loading.lock();
        loading.retain(|_, turn| turn.strong_count() > 0);
        let turn = loading.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        loading.insert(key, Arc::downgrade(&turn));
        turn
    }

    /// Returns an object as the store has it now.
    pub fn fetch(&self, object: &Object) -> Result<(Bytes, Vec<Record>), ReadError> {
        let key = object.entries.start;
        let lost = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        let fetch = || {
            let bytes = self.store.get(&object.name)?.ok_or_else(|| lost("it is missing"))?;
            let records = object.decode(&bytes).ok_or_else(|| lost("it is damaged"))?;
            self.lost.lock().remove(&key);
            Ok((bytes, records))
        };
        fetch().map_err(|source: io::Error| {
            let is_lost = source.kind() == io::ErrorKind::InvalidData;
            let error =
                ReadError::Archive { object: object.name.clone(), source: Arc::new(source) };
            if is_lost {
                self.lost.lock().insert(key, (object.clone(), error.to_string()));
            }
            error
        })
    }

    /// Removes the copies of an object.
    pub fn forget(&self, object: &Object) {
        let key = object.entries.start;
        self.decoded.forget(|other| *other == key);
        let mut files = self.files.lock();
        files.retain(|(other, _)| *other != key);
        // There may be no such file.
        let _ = self.disk.remove(&self.path(key));
    }

    fn path(&self, key: u64) -> PathBuf {
        self.dir.join(format!("{key:020}"))
    }

    fn read_file(&self, key: u64) -> Option<Bytes> {
        let mut files = self.files.lock();
        let at = files.iter().rposition(|(other, _)| *other == key)?;
        let (_, len) = files.remove(at)?;
        files.push_back((key, len));
        drop(files);
        let mut bytes = vec![0; len as usize];
        self.disk.open(&self.path(key), OpenMode::Read).ok()?.read_exact_at(0, &mut bytes).ok()?;
        Some(bytes.into())
    }

    fn write_file(&self, key: u64, bytes: &[u8]) -> io::Result<()> {
        let Some(room) = self.bytes_max.checked_sub(bytes.len() as u64) else { return Ok(()) };
        let mut files = self.files.lock();
        files.retain(|(other, _)| *other != key);
        while files.iter().map(|(_, len)| len).sum::<u64>() > room
            && let Some((oldest, _)) = files.pop_front()
        {
            self.disk.remove(&self.path(oldest))?;
        }
        files.push_back((key, bytes.len() as u64));
        self.disk.create_dir(&self.dir)?;
        let file = self.disk.open(&self.path(key), OpenMode::ReadWrite)?;
        // An encrypted file gets a new key only if it is empty.
        file.set_len(0)?;
        file.write_all_at(0, &[bytes])
    }
}

//! Reads objects through caches, and remembers those that are lost.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::marker::Marker;
use super::object::Object;
use super::pages::{PAGE, Pages};
use super::part::{PartObject, damaged, file_of, missing};
use super::{Archive, ArchiveOptions, DiskKeys, waiting};
use crate::cache::ClockCache;
use crate::disk::{Disk, DiskFile};
use crate::error::ReadError;
use crate::record::Record;

const FOLDER: &str = "archive-cache";
/// Bytes of pages that stay in memory. Objects of format 3 get as many.
const MEMORY_BYTES: usize = if cfg!(test) { 1 } else { 16 * 1024 * 1024 };

/// Most bytes that a scan downloads when it enters a part, and that it announces of the next parts together.
const SCAN_BYTES: u64 = 768 * PAGE;
/// Most parts that it announces.
const SCAN_PARTS: usize = 4;
/// Bytes of running downloads at which further ones wait.
const DOWNLOAD_BYTES: u64 = 4 * SCAN_BYTES;

/// An archive with its caches.
pub(crate) struct Cached {
    pub store: Arc<dyn Archive>,
    pub marker: Marker,
    keys: Option<Arc<dyn DiskKeys>>,
    /// True once all nodes of the region read encrypted objects.
    pub may_encrypt: AtomicBool,
    pages: Pages,
    /// Objects of format 3, by their first entry.
    decoded: ClockCache<u64, Arc<Vec<Record>>>,
    /// Locks of the objects that are being downloaded, by their hash. Further readers wait for the first one.
    loading: Mutex<BTreeMap<u64, Weak<Mutex<()>>>>,
    /// Bytes of the running downloads, and the signal that one has ended.
    downloading: (Mutex<u64>, Condvar),
    /// Hashes of the last objects that a scan has announced, and that nobody has read since.
    announced: Mutex<VecDeque<u64>>,
    /// Errors of the objects that were missing, damaged or refused, by their first entry in the store.
    pub lost: Mutex<BTreeMap<u64, String>>,
}

impl Cached {
    pub fn open(
        ArchiveOptions { store, cache_bytes, keys }: ArchiveOptions,
        disk: Arc<dyn Disk>,
        log: &Path,
    ) -> Self {
        Self {
            store,
            keys,
            may_encrypt: AtomicBool::new(false),
            marker: Marker::new(Arc::clone(&disk), log),
            pages: Pages::open(disk, log.join(FOLDER), MEMORY_BYTES, cache_bytes),
            decoded: ClockCache::new(MEMORY_BYTES),
            loading: Mutex::default(),
            downloading: Default::default(),
            announced: Mutex::default(),
            lost: Mutex::default(),
        }
    }

    /// Returns the keys, if new objects are encrypted.
    pub fn keys_to_write(&self) -> Option<&dyn DiskKeys> {
        self.keys.as_deref().filter(|_| self.may_encrypt.load(Ordering::Relaxed))
    }

    /// Does as [`PartObject::find_key`].
    pub fn find_key(&self, object: &PartObject) -> io::Result<()> {
        object.find_key(&*self.store, self.keys.as_deref())
    }

    /// Reads and decrypts a range of an object, past the cache.
    pub fn read_plain(&self, object: &PartObject, range: Range<u64>) -> io::Result<Bytes> {
        self.decrypt(object, range.start, object.read(&*self.store, range)?)
    }

    /// Does as [`PartObject::decrypt`].
    pub fn decrypt(&self, object: &PartObject, offset: u64, stored: Bytes) -> io::Result<Bytes> {
        object.decrypt(&*self.store, self.keys.as_deref(), offset, stored)
    }

    /// Returns some bytes of an object as a file. Its reader has to check them.
    pub fn file(
        self: &Arc<Self>,
        object: &Arc<PartObject>,
        bytes: Range<u64>,
    ) -> Arc<dyn DiskFile> {
        let (archive, object) = (Arc::clone(self), Arc::clone(object));
        file_of(bytes.end - bytes.start, move |offset, mut buf| {
            let mut offset = bytes.start + offset;
            let end = offset + buf.len() as u64;
            while offset < end {
                let bytes = archive.bytes_from(&object, offset, end)?;
                let (filled, rest) = buf.split_at_mut(bytes.len().min(buf.len()));
                filled.copy_from_slice(&bytes[..filled.len()]);
                (offset, buf) = (offset + filled.len() as u64, rest);
            }
            Ok(())
        })
    }

    /// Downloads the beginning of the first of these objects in one request, and announces the next few.
    pub fn begin_scan<'a>(
        &self,
        mut objects: impl Iterator<Item = &'a PartObject>,
    ) -> io::Result<()> {
        let Some(object) = objects.next() else { return Ok(()) };
        let mut bytes = 0;
        for next in objects.take(SCAN_PARTS) {
            if bytes < SCAN_BYTES / 2 && self.lacks_beginning(next) {
                self.store.expect(&next.name(), beginning(next));
                let mut announced = self.announced.lock();
                announced.retain(|hash| *hash != next.hash);
                announced.push_front(next.hash);
                announced.truncate(2 * SCAN_PARTS);
            }
            bytes += next.bytes;
        }
        if !self.lacks_beginning(object) {
            // Nothing is downloaded, so the reader need not wait for anyone.
            self.announced.lock().retain(|hash| *hash != object.hash);
            return Ok(());
        }
        self.in_turn(object.hash, || self.download_beginning(object))
    }

    fn lacks_beginning(&self, object: &PartObject) -> bool {
        !self.pages.has((object.hash, 0))
    }

    fn download_beginning(&self, object: &PartObject) -> io::Result<()> {
        self.announced.lock().retain(|hash| *hash != object.hash);
        if self.lacks_beginning(object) {
            self.download(object, beginning(object))?;
        }
        Ok(())
    }

    /// Downloads whole pages into the cache.
    fn download(&self, object: &PartObject, range: Range<u64>) -> io::Result<Bytes> {
        let (running, ended) = &self.downloading;
        let size = range.end - range.start;
        let mut bytes = running.lock();
        ended.wait_while(&mut bytes, |bytes| *bytes >= DOWNLOAD_BYTES);
        *bytes += size;
        drop(bytes);
        let content = self.read_plain(object, range.clone());
        content.iter().for_each(|it| self.pages.keep((object.hash, range.start / PAGE), it));
        *running.lock() -= size;
        ended.notify_all();
        content
    }

    /// Returns at least one byte from `offset` on, for a reader that wants them up to `end`.
    fn bytes_from(&self, object: &PartObject, offset: u64, end: u64) -> io::Result<Bytes> {
        let page = offset / PAGE;
        let cached =
            || Some(self.pages.find((object.hash, page))?.slice((offset % PAGE) as usize..));
        if let Some(bytes) = cached() {
            return Ok(bytes);
        }
        self.in_turn(object.hash, || {
            // A scan asks the index of a part before it reads the first record.
            if self.announced.lock().contains(&object.hash) {
                self.download_beginning(object)?;
            }
            if let Some(bytes) = cached() {
                return Ok(bytes);
            }
            let count = object.bytes.div_ceil(PAGE);
            let pages = self.pages.to_download(object.hash, page..end.div_ceil(PAGE), count);
            let start = pages.start * PAGE;
            let bytes = self.download(object, start..object.bytes.min(pages.end * PAGE))?;
            Ok(bytes.slice((offset - start) as usize..))
        })
    }

    /// Removes the pages of the objects whose hash `doomed` accepts.
    pub fn forget_parts(&self, doomed: impl Fn(u64) -> bool) {
        self.pages.forget(doomed);
    }

    /// Returns the error for a failed read of the object that begins with `entry`, and notes if that is lost.
    pub fn failure(&self, entry: u64, object: String, source: Arc<io::Error>) -> ReadError {
        let is_lost = source.kind() == io::ErrorKind::InvalidData;
        let error = ReadError::Archive { object, source };
        if is_lost {
            self.lost.lock().insert(entry, error.to_string());
        }
        error
    }

    /// Returns the records of an object of format 3.
    pub fn read(&self, object: &Object) -> Result<Arc<Vec<Record>>, ReadError> {
        let key = object.entries.start;
        if let Some(records) = self.decoded.find(&key) {
            return Ok(records);
        }
        self.in_turn(object.tag, || {
            if let Some(records) = self.decoded.find(&key) {
                return Ok(records);
            }
            let records = Arc::new(self.fetch(object)?);
            let bytes = records.iter().map(|it| it.stored_bytes() + size_of::<Record>()).sum();
            self.decoded.keep(key, Arc::clone(&records), bytes);
            Ok(records)
        })
    }

    /// Does the same, past the cache.
    pub fn fetch(&self, object: &Object) -> Result<Vec<Record>, ReadError> {
        let fetch = || {
            let bytes = self.store.get(&object.name)?.ok_or_else(missing)?;
            object.decode(&bytes).ok_or_else(damaged)
        };
        fetch()
            .map_err(|error| self.failure(object.entries.start, object.name.clone(), error.into()))
    }

    /// Runs a download from an object, after the other ones from that object.
    fn in_turn<T>(&self, key: u64, download: impl FnOnce() -> T) -> T {
        let mut loading = self.loading.lock();
        loading.retain(|_, turn| turn.strong_count() > 0);
        let turn = loading.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        loading.insert(key, Arc::downgrade(&turn));
        drop(loading);
        waiting(|| {
            let _turn = turn.lock();
            download()
        })
    }
}

/// Returns the bytes that a scan downloads when it enters an object.
fn beginning(object: &PartObject) -> Range<u64> {
    0..object.bytes.min(SCAN_BYTES)
}

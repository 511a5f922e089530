//! An object store in memory, for tests and the simulation.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Archive;

/// Objects in memory.
#[derive(Debug, Default)]
pub struct MemoryArchive {
    objects: Mutex<BTreeMap<String, Bytes>>,
    removed: Mutex<BTreeMap<String, Bytes>>,
    is_down: AtomicBool,
    reads: AtomicU64,
}

impl MemoryArchive {
    /// Lets all calls fail, or work again.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }

    /// Brings back the removed objects whose names begin with `prefix`, as the operator of a versioned bucket can.
    pub fn undelete(&self, prefix: &str) {
        let mut removed = self.removed.lock();
        self.objects.lock().extend(removed.extract_if(.., |name, _| name.starts_with(prefix)));
    }

    /// Returns the number of objects that are removed.
    pub fn removed(&self) -> usize {
        self.removed.lock().len()
    }

    /// Returns the number of ranges that were read.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Returns the objects by their names, unless the store is down.
    pub fn objects(&self) -> io::Result<MutexGuard<'_, BTreeMap<String, Bytes>>> {
        if self.is_down.load(Ordering::Relaxed) {
            Err(io::ErrorKind::HostUnreachable.into())
        } else {
            Ok(self.objects.lock())
        }
    }
}

impl Archive for MemoryArchive {
    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(self.objects()?.get(name).cloned())
    }
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Ok(self.get(name)?.map(|bytes| {
            let within = |offset: u64| bytes.len().min(offset as usize);
            bytes.slice(within(range.start)..within(range.end))
        }))
    }
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        Ok(self.get(name)?.map(|bytes| bytes.len() as u64))
    }
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let objects = self.objects()?;
        let names = objects.keys().filter_map(|name| name.strip_prefix(folder)?.strip_prefix('/'));
        Ok(names.filter(|name| !name.contains('/')).map(str::to_owned).collect())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        let object = self.objects()?.remove_entry(name);
        self.removed.lock().extend(object);
        Ok(())
    }
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.objects()?.entry(name.to_owned()).or_insert(bytes);
        Ok(())
    }
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.objects()?.insert(name.to_owned(), bytes);
        Ok(())
    }
}

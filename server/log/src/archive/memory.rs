//! An object store in memory, for tests and the simulation.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Archive;

/// Objects in memory.
#[derive(Debug, Default)]
pub struct MemoryArchive {
    objects: Mutex<BTreeMap<String, Bytes>>,
    is_down: AtomicBool,
}

impl MemoryArchive {
    /// Lets all calls fail, or work again.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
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
    fn has(&self, name: &str) -> io::Result<bool> {
        Ok(self.objects()?.contains_key(name))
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

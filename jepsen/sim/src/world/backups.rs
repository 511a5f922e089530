//! Object store for backups, which all nodes share.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anabranch_backup::{Error, Place};

/// Time of each read and write. A node may purge or crash meanwhile.
const DELAY: Duration = Duration::from_millis(10);

/// The store. Clones share it.
#[derive(Clone)]
pub struct SimBackups {
    root: Place,
    is_down: Arc<AtomicBool>,
}

impl Default for SimBackups {
    fn default() -> Self {
        Self { root: Place::in_memory(DELAY), is_down: Arc::default() }
    }
}

impl SimBackups {
    /// Returns the place at an address.
    ///
    /// # Errors
    /// The store is down.
    pub fn open(&self, address: &str) -> Result<Place, Error> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::Folder(address.into(), io::ErrorKind::NotConnected.into()));
        }
        Ok(self.root.child(&address.replace("://", "/")))
    }

    /// Makes the store fail, or work again.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }
}

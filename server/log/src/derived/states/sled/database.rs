//! The sled database that holds the states. This code does not trust it.
//!
//! After a power loss, a full disk or a flipped bit, sled 0.34 may lose flushed data, return an error, or
//! panic, both on opening and later. So every call into sled is guarded, and every value has its own
//! checksum. A folder that cannot be opened or read completely is removed and replaced by an empty one.
//! Nothing important is lost: the content is rebuilt from the log.
//!
//! After a failed write, sled cannot continue. States above 128 KiB go into the folder `blobs`. If there is
//! no room there, sled leaves a hole in its log, and every later flush waits for this hole for ever. Closing
//! flushes too. So after the first failure the database is neither used again nor closed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::StateError;

const CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// Number of times that a locked folder is tried again, and the pause between two tries: two seconds in all.
const LOCK_TRIES: u32 = 100;
const LOCK_RETRY_AFTER: Duration = Duration::from_millis(20);
/// Name of the tree that holds the states.
const STATES: &str = "states";

/// Condition of the folder when it was opened.
#[derive(Debug, PartialEq, Eq)]
pub enum Opened {
    /// All of it could be read, or it did not exist yet.
    Whole,
    /// It was damaged, and was removed. The store starts empty.
    Removed {
        /// Error of sled.
        reason: String,
    },
}

/// Reason why no store could be opened at all.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A damaged folder could not be removed.
    #[error("failed to remove the damaged states in {path}")]
    Remove {
        /// The damaged folder.
        path: PathBuf,
        /// Error of the disk.
        source: std::io::Error,
    },
    /// An empty folder cannot be opened either.
    #[error("failed to create an empty store of states in {path}: {reason}")]
    Empty {
        /// The folder.
        path: PathBuf,
        /// Error of sled.
        reason: String,
    },
}

/// A database in its own folder. After the first failure inside, no part of it is used any more.
pub(super) struct Database {
    folder: PathBuf,
    /// `Some` until this is dropped.
    open: Option<Open>,
    broken: AtomicBool,
    writing: Mutex<()>,
}

struct Open {
    states: ::sled::Tree,
    /// Dropping this closes the database.
    database: ::sled::Db,
}

/// An earlier failure inside the database; it is not used any more.
pub(super) struct OutOfUse;

impl From<OutOfUse> for StateError {
    fn from(_: OutOfUse) -> Self {
        Self::OutOfUse
    }
}

impl Database {
    /// Opens the database in `path`, and reads all of it.
    pub(super) fn open(path: &Path) -> Result<(Self, Opened), OpenError> {
        let with = |open| Self {
            folder: path.to_owned(),
            open: Some(open),
            broken: AtomicBool::new(false),
            writing: Mutex::new(()),
        };
        match open_and_read(path) {
            Ok(open) => Ok((with(open), Opened::Whole)),
            Err(reason) => {
                // The files may have deleted values, so they are not kept for a look at the damage.
                if let Err(source) = std::fs::remove_dir_all(path)
                    && path.exists()
                {
                    return Err(OpenError::Remove { path: path.to_owned(), source });
                }
                let open = open_and_read(path)
                    .map_err(|reason| OpenError::Empty { path: path.to_owned(), reason })?;
                Ok((with(open), Opened::Removed { reason }))
            }
        }
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn states(&self) -> &::sled::Tree {
        &self.open.as_ref().expect("not dropped").states
    }

    /// Returns the size of the files.
    pub(super) fn bytes(&self) -> Result<u64, String> {
        guarded(|| self.open.as_ref().expect("not dropped").database.size_on_disk())
    }

    /// Returns a lock to hold during every write and flush. A caller that waited for it learns of an earlier
    /// failure here, before it starts a flush that would never end.
    pub(super) fn write(&self) -> Result<MutexGuard<'_, ()>, OutOfUse> {
        let alone = self.writing.lock();
        self.usable()?;
        Ok(alone)
    }

    pub(super) fn usable(&self) -> Result<(), OutOfUse> {
        if self.broken.load(Ordering::Acquire) { Err(OutOfUse) } else { Ok(()) }
    }

    /// Runs `work` on the tree. A panic in `work` becomes an error.
    pub(super) fn guarded<T>(
        &self,
        work: impl FnOnce() -> Result<T, ::sled::Error>,
    ) -> Result<T, String> {
        let result = guarded(work);
        if let Err(reason) = &result {
            tracing::error!(
                reason,
                "the store of states failed and is not used until the node restarts"
            );
            self.broken.store(true, Ordering::Release);
        }
        result
    }

    #[cfg(test)]
    pub(super) fn panic_inside(&self) {
        let result: Result<(), String> = self.guarded(|| panic!("as sled does on damaged pages"));
        assert!(result.is_err());
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if self.usable().is_err() {
            // Closing would flush, which may never end. The process keeps the files open until it ends.
            std::mem::forget(self.open.take());
        }
    }
}

fn guarded<T>(work: impl FnOnce() -> Result<T, ::sled::Error>) -> Result<T, String> {
    // sled may be left in an inconsistent state after a panic. That is safe, because it is not used again.
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(text.unwrap_or("panicked").to_owned())
        }
    }
}

/// Opens a database and reads every pair, so that damage shows now and not when a state is needed.
fn open_and_read(path: &Path) -> Result<Open, String> {
    let work = || {
        let database = open_unlocked(path)?;
        // Earlier releases kept checkpoints in the unnamed tree. Nothing else would ever remove them.
        if !database.is_empty() {
            database.clear()?;
            database.flush()?;
        }
        let states = database.open_tree(STATES)?;
        for pair in &states {
            pair?;
        }
        Ok(Open { states, database })
    };
    guarded(work)
}

/// Opens a database, and waits if it is still locked. A closed database stays locked until a thread of sled
/// has ended, a moment later. That is not damage.
#[expect(clippy::disallowed_methods, reason = "sled does not report when it releases its lock")]
pub(super) fn open_unlocked(path: &Path) -> Result<::sled::Db, ::sled::Error> {
    // Every write flushes; the timer would only add more writes.
    let config = ::sled::Config::new().path(path).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    for _ in 0..LOCK_TRIES {
        match config.open() {
            Err(::sled::Error::Io(error)) if error.to_string().contains("acquire lock") => {
                std::thread::sleep(LOCK_RETRY_AFTER);
            }
            opened => return opened,
        }
    }
    config.open()
}

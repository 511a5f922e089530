//! States in sled.

mod database;
mod folders;
mod rewrite;
#[cfg(test)]
mod tests;
mod wholeness;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::database::Database;
pub use self::database::{OpenError, Opened};
use self::rewrite::Rewrite;
use self::wholeness::Wholeness;
use super::seal::{opened, sealed};
use super::{Change, StateError, States, check_changes, check_key, first};

/// Number of keys that are removed at a time when a whole prefix is removed.
const REMOVED_AT_A_TIME: usize = 1_000;

/// Keeps states in a sled database in its own folder. Clones share the states.
///
/// States should be small. sled stores up to sixteen neighbours together, and writes them together from time
/// to time. If they exceed 128 KiB, they go into a separate file.
#[derive(Clone)]
pub struct SledStates {
    root: PathBuf,
    /// Locked for writing while a copy replaces it.
    shared: Arc<RwLock<Shared>>,
}

struct Shared {
    database: Database,
    /// Locked for reading while states are read, so that no reader sees half a write.
    wholeness: RwLock<Wholeness>,
    /// True if the files may have earlier values.
    is_written: AtomicBool,
    /// Copy that is under way. It gets each change too.
    rewrite: Mutex<Option<Rewrite>>,
}

impl SledStates {
    /// Opens the database in `path`, and reads all of it.
    ///
    /// # Errors
    /// [`OpenError`] if a damaged folder cannot be removed, or if an empty one cannot be opened.
    pub fn open(path: &Path) -> Result<(Self, Opened), OpenError> {
        let (database, opened) = Database::open(&folders::current(path))?;
        folders::remove_others(path, database.folder());
        // If this fails, the states are treated as in doubt.
        let empty = database.guarded(|| Ok(database.states().is_empty())).unwrap_or(false);
        let wholeness = Wholeness::read(database.folder(), empty);
        let shared = Shared { is_written: true.into(), ..Shared::of(database, wholeness) };
        Ok((Self { root: path.to_owned(), shared: Arc::new(shared.into()) }, opened))
    }

    #[cfg(test)]
    fn tree(&self) -> ::sled::Tree {
        self.shared.read().database.states().clone()
    }
}

impl Shared {
    fn of(database: Database, wholeness: Wholeness) -> Self {
        Self {
            database,
            wholeness: wholeness.into(),
            is_written: false.into(),
            rewrite: Mutex::default(),
        }
    }

    /// Call it only inside `guarded`.
    fn apply(&self, batch: ::sled::Batch) -> Result<(), ::sled::Error> {
        self.is_written.store(true, Ordering::Relaxed);
        if let Some(rewrite) = &mut *self.rewrite.lock() {
            rewrite.repeat(batch.clone());
        }
        self.database.states().apply_batch(batch)
    }

    fn usable(&self, wholeness: &Wholeness) -> Result<(), StateError> {
        self.database.usable()?;
        if wholeness.is_lost() { Err(StateError::InDoubt) } else { Ok(()) }
    }

    fn flush(&self) -> Result<(), String> {
        self.database.guarded(|| self.database.states().flush().map(|_| ()))
    }

    /// Returns true if none of the changes would change anything. Call it only inside `guarded`.
    fn holds(&self, changes: &[Change]) -> Result<bool, ::sled::Error> {
        for (key, state) in changes {
            let wanted = state.as_ref().map(|state| sealed(key, state));
            if self.database.states().get(key)?.as_deref() != wanted.as_deref() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the keys after `after` with their values. Iterate only inside `guarded`.
    fn range(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = Result<(::sled::IVec, ::sled::IVec), ::sled::Error>> {
        let range = (first(prefix, after), Bound::Unbounded);
        self.database
            .states()
            .range::<&[u8], _>(range)
            .take_while(move |pair| pair.as_ref().map_or(true, |(key, _)| key.starts_with(prefix)))
    }

    /// Removes some states after `after`. Returns the last key removed, or `None` if there were no more.
    fn remove_some(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
    ) -> Result<Option<::sled::IVec>, ::sled::Error> {
        let mut batch = ::sled::Batch::default();
        let mut last = None;
        for pair in self.range(prefix, after).take(REMOVED_AT_A_TIME) {
            let (key, _) = pair?;
            batch.remove(&key);
            last = Some(key);
        }
        self.apply(batch)?;
        Ok(last)
    }
}

impl States for SledStates {
    fn write(&self, changes: &[Change]) -> Result<(), StateError> {
        check_changes(changes)?;
        let mut batch = ::sled::Batch::default();
        for (key, state) in changes {
            match state {
                Some(state) => batch.insert(&key[..], sealed(key, state)),
                None => batch.remove(&key[..]),
            }
        }
        let shared = self.shared.read();
        let Shared { database, wholeness, .. } = &*shared;
        let failed = |reason| StateError::Write { changes: changes.len(), reason };
        let _alone = database.write()?;
        let unseen = wholeness.write();
        shared.usable(&unseen)?;
        // Views save their progress at intervals, and sled would write even an unchanged one.
        let apply = || {
            if shared.holds(changes)? { Ok(()) } else { shared.apply(batch) }
        };
        if let Err(reason) = database.guarded(apply) {
            unseen.lose();
            return Err(failed(reason));
        }
        // Readers may see what is not durable yet. If it is lost, they fold the log again and get the same.
        drop(unseen);
        shared.flush().map_err(failed)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        check_key(key)?;
        let shared = self.shared.read();
        let Shared { database, wholeness, .. } = &*shared;
        let whole = wholeness.read();
        shared.usable(&whole)?;
        let failed = |reason| StateError::Read { key: key.to_vec(), reason };
        let found = database.guarded(|| database.states().get(key)).map_err(failed)?;
        found.map(|found| opened(key, &found)).transpose()
    }

    fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StateError> {
        let shared = self.shared.read();
        let Shared { database, wholeness, .. } = &*shared;
        let whole = wholeness.read();
        shared.usable(&whole)?;
        let failed = |reason| StateError::Read { key: prefix.to_vec(), reason };
        let pairs = || shared.range(prefix, after).take(limit).collect();
        let found: Vec<_> = database.guarded(pairs).map_err(failed)?;
        drop(whole);
        found.iter().map(|(key, found)| Ok((key.to_vec(), opened(key, found)?))).collect()
    }

    fn remove_all(&self, prefix: &[u8]) -> Result<(), StateError> {
        let failed = |reason| StateError::Remove { prefix: prefix.to_vec(), reason };
        let shared = self.shared.read();
        let Shared { database, wholeness, .. } = &*shared;
        let mut after: Option<::sled::IVec> = None;
        loop {
            let _alone = database.write()?;
            let unseen = wholeness.write();
            match shared.usable(&unseen) {
                Err(StateError::InDoubt) if prefix.is_empty() => (),
                usable => usable?,
            }
            let some = || shared.remove_some(prefix, after.as_deref());
            after = database.guarded(some).map_err(failed)?;
            if after.is_some() {
                continue;
            }
            shared.flush().map_err(failed)?;
            // Nothing is written while states are in doubt, so nothing is left now.
            if unseen.is_lost() {
                unseen.restore();
            }
            return Ok(());
        }
    }

    fn rewrite(&self, free_bytes: u64) -> bool {
        self.step(free_bytes).unwrap_or_else(|reason| {
            tracing::warn!(
                reason,
                "the files of the states keep deleted values until the next try"
            );
            let shared = self.shared.read();
            shared.rewrite.lock().take();
            folders::remove_others(&self.root, shared.database.folder());
            false
        })
    }
}

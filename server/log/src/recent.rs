//! Keeps a few files open out of many.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Number of files that stay open, however long the log is.
const OPEN_MAX: usize = 32;

/// Recently read files by key, the latest first.
pub(crate) struct Recent<K, F>(Mutex<VecDeque<(K, F)>>);

impl<K, F> Default for Recent<K, F> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: PartialEq, F: Clone> Recent<K, F> {
    /// Returns the file named `key`. Opens it if it is not open yet.
    pub(crate) fn get<E>(&self, key: K, open: impl FnOnce() -> Result<F, E>) -> Result<F, E> {
        if let Some(file) = self.find(&key) {
            return Ok(file);
        }
        // Opened without the lock, so that others can read in the meantime.
        let file = open()?;
        let mut recent = self.0.lock();
        recent.retain(|(other, _)| *other != key);
        recent.push_front((key, file.clone()));
        recent.truncate(OPEN_MAX);
        Ok(file)
    }

    /// Returns the file named `key`, if it is open.
    pub(crate) fn find(&self, key: &K) -> Option<F> {
        let mut recent = self.0.lock();
        let at = recent.iter().position(|(other, _)| other == key)?;
        let found = recent.remove(at)?;
        let file = found.1.clone();
        recent.push_front(found);
        Some(file)
    }

    /// Closes all of them, because they are about to be changed or moved.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

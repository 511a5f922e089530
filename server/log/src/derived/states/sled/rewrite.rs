//! Copies the states into a new database. sled keeps replaced values in its files for an unlimited time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::database::Database;
use super::wholeness::Wholeness;
use super::{Shared, SledStates, folders};

/// Size of the states that one step copies. Writes wait for it.
const STEP_BYTES: usize = if cfg!(test) { 64 } else { 256 * 1024 };
/// Longest time for which readers wait until a long removal lets the copy take over.
const SWITCH_WITHIN: Duration = Duration::from_millis(100);

/// A copy that is under way.
pub(super) struct Rewrite {
    database: Database,
    /// Last key that was copied.
    after: Option<::sled::IVec>,
    /// True if a value has been replaced in the copy too.
    is_written: bool,
    failure: Option<String>,
}

impl Rewrite {
    /// Makes a change of the states in the copy too.
    pub(super) fn repeat(&mut self, batch: ::sled::Batch) {
        self.is_written = true;
        self.apply(batch);
    }

    fn apply(&mut self, batch: ::sled::Batch) {
        if self.failure.is_none() {
            self.failure =
                self.database.guarded(|| self.database.states().apply_batch(batch)).err();
        }
    }

    fn flush(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)?;
        self.database.guarded(|| self.database.states().flush().map(drop))
    }
}

impl SledStates {
    /// Returns true if there are more steps.
    pub(super) fn step(&self, free_bytes: u64) -> Result<bool, String> {
        {
            let shared = self.shared.read();
            if shared.rewrite.lock().is_none() {
                return self.begin(&shared, free_bytes);
            }
            if shared.copy_some()? {
                return Ok(true);
            }
        }
        let Some(mut shared) = self.shared.try_write_for(SWITCH_WITHIN) else { return Ok(true) };
        shared.check_whole()?;
        let Some(rewrite) = shared.rewrite.get_mut().take() else { return Ok(false) };
        rewrite.flush()?;
        let wholeness = Wholeness::begin(rewrite.database.folder());
        let new = Shared {
            is_written: rewrite.is_written.into(),
            ..Shared::of(rewrite.database, wholeness)
        };
        let old = std::mem::replace(&mut *shared, new);
        old.wholeness.read().lose();
        let current = shared.database.folder().to_owned();
        drop(shared);
        drop(old);
        folders::remove_others(&self.root, &current);
        Ok(false)
    }

    fn begin(&self, shared: &Shared, free_bytes: u64) -> Result<bool, String> {
        if !shared.is_written.load(Ordering::Relaxed) {
            return Ok(false);
        }
        shared.check_whole()?;
        let bytes = shared.database.bytes()?;
        if bytes > free_bytes / 2 {
            return Err(format!(
                "they have {bytes} bytes, and a copy needs twice that much free space"
            ));
        }
        let folder = folders::next(&self.root, shared.database.folder());
        let (database, _) = Database::open(&folder).map_err(|error| error.to_string())?;
        if !database.guarded(|| Ok(database.states().is_empty()))? {
            return Err("an earlier copy is in the way".to_owned());
        }
        *shared.rewrite.lock() =
            Some(Rewrite { database, after: None, is_written: false, failure: None });
        Ok(true)
    }
}

impl Shared {
    fn check_whole(&self) -> Result<(), String> {
        self.usable(&self.wholeness.read()).map_err(|error| error.to_string())
    }

    /// Returns false once no state is left to copy.
    fn copy_some(&self) -> Result<bool, String> {
        let _alone = self.database.write().map_err(|_| "the states are out of use")?;
        self.check_whole()?;
        let mut rewrite = self.rewrite.lock();
        let Some(rewrite) = &mut *rewrite else { return Ok(false) };
        let (mut batch, mut bytes) = (::sled::Batch::default(), 0);
        let after = rewrite.after.clone();
        self.database.guarded(|| {
            for pair in self.range(&[], after.as_deref()) {
                let (key, value) = pair?;
                bytes += key.len() + value.len();
                batch.insert(key.clone(), value);
                rewrite.after = Some(key);
                if bytes >= STEP_BYTES {
                    break;
                }
            }
            Ok(())
        })?;
        rewrite.apply(batch);
        rewrite.flush()?;
        Ok(bytes >= STEP_BYTES)
    }
}

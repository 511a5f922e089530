//! Many small states under keys: results of folding the log, and the place up to which it was folded.
//!
//! States are derived, so losing one only costs time. But a damaged state must never be used, and two states
//! that belong together must never differ in age. An example is an aggregate and the place in the log up to
//! which it was folded. Both go into one [`write`](States::write), which is stored as a whole or not at all.
//! Every value has a checksum over its key and content. So a value that was changed, or that is stored under
//! the wrong key, is an error.

pub mod conformance;
mod memory;
mod seal;
mod sled;
#[cfg(test)]
mod tests;

use std::ops::Bound;

use bytes::Bytes;

pub use self::memory::MemoryStates;
pub use self::sled::{OpenError, Opened, SledStates};

/// Largest length of a key, in bytes. The smallest is one byte.
pub const KEY_BYTES_MAX: usize = 1024;
/// Largest size of a state, in bytes.
pub const STATE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Largest number of changes in one write.
pub const CHANGES_MAX: usize = 10_000;

/// A key, and the state to store under it. `None` removes the state.
pub type Change = (Vec<u8>, Option<Bytes>);

/// Reason why states were not written, or could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// Refused: the key is empty or too long.
    #[error("the key has {bytes} bytes, but must have 1 to {}", KEY_BYTES_MAX)]
    Key {
        /// Length of the given key.
        bytes: usize,
    },
    /// Refused: a state is too large. Nothing was written.
    #[error(
        "the state for key \"{}\" has {bytes} bytes, the limit is {}",
        .key.escape_ascii(),
        STATE_BYTES_MAX
    )]
    TooLarge {
        /// Key of the state.
        key: Vec<u8>,
        /// Size of the state in bytes.
        bytes: usize,
    },
    /// Refused: there are too many changes. Nothing was written.
    #[error("the write has {changes} changes, the limit is {}", CHANGES_MAX)]
    TooMany {
        /// Number of changes given.
        changes: usize,
    },
    /// The value under the key is not the one that was stored there. Store it again, or remove it.
    #[error("the state under key \"{}\" is damaged: its checksum is wrong", .key.escape_ascii())]
    Damaged {
        /// Key of the damaged value.
        key: Vec<u8>,
    },
    /// The underlying store failed to read.
    #[error("failed to read states from key \"{}\" on: {reason}", .key.escape_ascii())]
    Read {
        /// Key or prefix of the read.
        key: Vec<u8>,
        /// Error of the underlying store.
        reason: String,
    },
    /// The underlying store failed to write, and accepts no more calls. When it is opened again, either it
    /// holds all of the changes or none of them, or it reports [`InDoubt`](Self::InDoubt).
    #[error("failed to write {changes} states: {reason}")]
    Write {
        /// Number of changes given.
        changes: usize,
        /// Error of the underlying store.
        reason: String,
    },
    /// The underlying store failed to remove states. Some may have been removed.
    #[error("failed to remove the states under \"{}\": {reason}", .prefix.escape_ascii())]
    Remove {
        /// Prefix of their keys.
        prefix: Vec<u8>,
        /// Error of the underlying store.
        reason: String,
    },
    /// States that belong together may differ in age: a write failed half-way before the store was opened, or a
    /// snapshot has replaced the log. No state is read or written until all of them are removed.
    #[error("the states may not fit the log, after a failed write or a received snapshot")]
    InDoubt,
    /// The states of another node are being loaded. Afterwards, the caller gets [`InDoubt`](Self::InDoubt).
    #[error("the states of another node are being loaded")]
    Loading,
    /// The underlying store failed earlier, and is not used until it is opened again.
    #[error("the store of states failed earlier and is not used until it is opened again")]
    OutOfUse,
}

/// Keeps many small states under keys, all derived from the log. Every implementation passes
/// [`conformance::check`].
///
/// Shape: keys have 1 to [`KEY_BYTES_MAX`] bytes and are sorted by their bytes. A state has up to
/// [`STATE_BYTES_MAX`] bytes and may be empty.
///
/// After [`StateError::InDoubt`], the caller must call [`remove_all`](Self::remove_all) with the empty prefix
/// and fold the log again from its beginning.
pub trait States: Send + Sync + 'static {
    /// Applies all of `changes` or none, even if the process crashes. When this returns, they are durable as
    /// far as the underlying store can be trusted.
    ///
    /// Shape: up to [`CHANGES_MAX`] changes. If two changes have the same key, the later one counts. Removing
    /// a state that does not exist changes nothing.
    /// # Errors
    /// [`StateError::Key`], [`StateError::TooLarge`] and [`StateError::TooMany`] if a limit is exceeded;
    /// nothing is written then. [`StateError::Write`] if the underlying store fails. [`StateError::InDoubt`],
    /// [`StateError::OutOfUse`].
    fn write(&self, changes: &[Change]) -> Result<(), StateError>;

    /// Returns the state under `key`.
    ///
    /// Shape: `None` if there is none: it was never stored, was removed, or was lost.
    /// # Errors
    /// [`StateError::Damaged`] if the value has a wrong checksum; [`StateError::Key`] if the key is not
    /// valid; [`StateError::Read`] if the underlying store fails; [`StateError::InDoubt`],
    /// [`StateError::OutOfUse`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Returns the states whose keys begin with `prefix` and come after `after`, sorted by key.
    ///
    /// Shape: up to `limit` states, fewer only if there are no more. `after` is exclusive; without it, the
    /// scan begins with the first key. The empty prefix matches every key. One scan sees each write as a
    /// whole or not at all. Between two scans, other writes may happen.
    /// # Errors
    /// [`StateError::Damaged`] with the first key whose value has a wrong checksum, and no states: continue
    /// after that key. [`StateError::Read`] if the underlying store fails. [`StateError::InDoubt`],
    /// [`StateError::OutOfUse`].
    fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StateError>;

    /// Removes every state whose key begins with `prefix`, including damaged ones.
    ///
    /// Shape: removes in steps of limited size, so others may see some states removed and some not. States
    /// that are written under the prefix at the same time may be removed or stay.
    /// # Errors
    /// [`StateError::Remove`] if the underlying store fails; [`StateError::InDoubt`] unless the prefix is
    /// empty; [`StateError::OutOfUse`].
    fn remove_all(&self, prefix: &[u8]) -> Result<(), StateError>;

    /// Takes one step towards a copy of the states that replaces their files, which may still have earlier values.
    ///
    /// Shape: returns true until the copy is finished. It begins only if something was written since the last one, and
    /// if it needs at most half of the `free_bytes`. A copy that fails is dropped. States without files need none.
    fn rewrite(&self, _free_bytes: u64) -> bool {
        false
    }
}

fn check_key(key: &[u8]) -> Result<(), StateError> {
    let bytes = key.len();
    if (1..=KEY_BYTES_MAX).contains(&bytes) { Ok(()) } else { Err(StateError::Key { bytes }) }
}

fn check_changes(changes: &[Change]) -> Result<(), StateError> {
    if changes.len() > CHANGES_MAX {
        return Err(StateError::TooMany { changes: changes.len() });
    }
    for (key, state) in changes {
        check_key(key)?;
        let bytes = state.as_ref().map_or(0, Bytes::len);
        if bytes > STATE_BYTES_MAX {
            return Err(StateError::TooLarge { key: key.clone(), bytes });
        }
    }
    Ok(())
}

/// Returns the start of a search for keys that begin with `prefix` and come after `after`.
fn first<'a>(prefix: &'a [u8], after: Option<&'a [u8]>) -> Bound<&'a [u8]> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

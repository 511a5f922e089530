//! Keys that events need, and that are not at hand. That happens if a log is restored with older keys, or with none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anabranch_core::subject::STREAM_PREFIX;
use anabranch_core::{Command, DecodeError};
use bytes::Bytes;
use parking_lot::Mutex;

use super::record::{KeyId, Record};
use super::table::Table;
use super::{KeyError, Keys, Name, Reader, names_in, streams_that_may_forget};

/// Names of such keys.
#[derive(Default)]
pub struct Lacking {
    names: Mutex<BTreeMap<KeyId, Name>>,
    /// Subjects that the log or a saved file forgets. A caller with [`Keys`] asks those instead.
    forgotten: Mutex<BTreeSet<Arc<str>>>,
    /// Those of them whose keys are needed, and that only a saved file forgets.
    only_saved: Mutex<BTreeSet<Arc<str>>>,
}

impl Lacking {
    /// Notes the keys that a command needs, unless `keys` has them.
    pub fn note(&self, command: &Command, keys: Option<&Keys>) {
        for placed in command.bundles() {
            let mut names = names_in(&placed.bundle);
            if let Some(keys) = keys {
                names.retain(|name| keys.table.misses(name));
            } else {
                let streams = streams_that_may_forget(&placed.bundle).into_iter();
                let subjects = streams.filter_map(|stream| stream.strip_prefix(STREAM_PREFIX));
                self.forgotten.lock().extend(subjects.map(Arc::from));
            }
            self.add(names);
        }
    }

    /// Returns the subjects whose events cannot be read with `keys`.
    pub fn subjects(&self, keys: Option<&Keys>) -> BTreeSet<Arc<str>> {
        self.prune(keys.map(|keys| &keys.table));
        self.names.lock().values().map(|name| Arc::clone(&name.subject)).collect()
    }

    /// Removes the keys that a file has, and those of the subjects that it knows to be forgotten.
    ///
    /// # Errors
    /// [`KeyError::Damaged`], [`KeyError::Disk`].
    pub fn find_in(&self, saved: &Reader) -> Result<(), KeyError> {
        for stored in saved.all() {
            let Record { name, secret } = stored?.record;
            let is_needed = self.names.lock().remove(&name.id).is_some();
            if secret.is_none() && self.forgotten.lock().insert(name.subject.clone()) && is_needed {
                self.only_saved.lock().insert(name.subject);
            }
        }
        Ok(())
    }

    /// Returns the subjects of events that a saved file forgets, and that the noted commands do not.
    pub fn forgotten_only_in_saved(&self) -> BTreeSet<Arc<str>> {
        self.only_saved.lock().clone()
    }

    pub(super) fn add(&self, names: impl IntoIterator<Item = Name>) {
        self.names.lock().extend(names.into_iter().map(|name| (name.id, name)));
    }

    /// Removes the keys that `table` has, and those of forgotten subjects.
    fn prune(&self, table: Option<&Table>) {
        let forgotten = self.forgotten.lock();
        self.names.lock().retain(|_, name| {
            !forgotten.contains(&name.subject) && table.is_none_or(|table| table.misses(name))
        });
    }

    /// Returns the names as bytes; none if there is no name.
    pub fn encode(&self) -> Bytes {
        self.prune(None);
        Name::encode_all(&self.names.lock().values().cloned().collect::<Vec<_>>())
    }

    /// Adds the result of [`encode`](Self::encode).
    pub fn load(&self, bytes: &[u8]) -> Result<(), DecodeError> {
        Name::decode_all(bytes, usize::MAX).map(|names| self.add(names))
    }
}

//! Results of long searches in the log. Losing one only costs time.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Number of results in a generation.
const GENERATION: usize = 8192;

/// Map that keeps the results that were stored last, in two generations.
pub(super) struct Memo<K, V>(Mutex<[BTreeMap<K, V>; 2]>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Clone> Memo<K, V> {
    pub(super) fn of(&self, key: &K) -> Option<V> {
        self.0.lock().iter().find_map(|generation| generation.get(key)).cloned()
    }

    pub(super) fn keep(&self, key: K, value: V) {
        let [new, old] = &mut *self.0.lock();
        if new.len() >= GENERATION {
            *old = std::mem::take(new);
        }
        new.insert(key, value);
    }
}

//! Replicated settings: a map in which the last writer wins.
//!
//! The content depends only on the *set* of values that were merged. So regions agree once they hold the same events.
//! A removal is a value too, because an earlier value may still come.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use crate::id::Dot;
use crate::stamp::Stamp;

/// Place of a value among those of its key. The fields are compared in their order, and the highest rank wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank<'a> {
    /// Version that the value names; 0 if its kind has no versions.
    pub version: u32,
    /// Stamp of the event that set it.
    pub stamp: Stamp,
    /// Event that set it.
    pub dot: &'a Dot,
}

/// Value of a setting, with the event that set it.
pub trait Ranked {
    /// Returns the rank. It is the same in every region.
    fn rank(&self) -> Rank<'_>;
}

impl<T> Ranked for (Stamp, Dot, T) {
    fn rank(&self) -> Rank<'_> {
        Rank { version: 0, stamp: self.0, dot: &self.1 }
    }
}

impl<T: Ranked> Ranked for Arc<T> {
    fn rank(&self) -> Rank<'_> {
        T::rank(self)
    }
}

/// Map that keeps the value with the highest [`Rank`] for each key. It is read like a [`BTreeMap`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LwwMap<K, V>(BTreeMap<K, V>);

impl<K: Ord, V: Ranked> LwwMap<K, V> {
    /// Takes in a value. Returns true if it has won.
    pub fn merge(&mut self, key: K, value: V) -> bool {
        let wins = self.0.get(&key).is_none_or(|known| known.rank() < value.rank());
        if wins {
            self.0.insert(key, value);
        }
        wins
    }

    /// Lets the next value of a key win, whatever its rank. Only planted bugs do that.
    pub(crate) fn forget(&mut self, key: &K) {
        self.0.remove(key);
    }
}

impl<K, V> Default for LwwMap<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K, V> Deref for LwwMap<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Seq;
    use crate::sample::origin;

    impl Ranked for Rank<'_> {
        fn rank(&self) -> Rank<'_> {
            *self
        }
    }

    #[test]
    fn version_then_stamp_then_dot_decide_in_any_order_of_arrival() {
        let [eu, us] = ["eu", "us"].map(|name| Dot { origin: origin(name), seq: Seq(1) });
        let rising = [(1, 8, &us), (1, 9, &eu), (1, 9, &us), (2, 7, &eu)]
            .map(|(version, stamp, dot)| Rank { version, stamp: Stamp(stamp), dot });
        let mut map = LwwMap::default();
        for first in 0..rising.len() {
            for second in 0..rising.len() {
                let key = (first, second);
                assert!(map.merge(key, rising[first]));
                assert_eq!(map.merge(key, rising[second]), second > first);
                assert_eq!(map[&key], rising[first.max(second)]);
            }
        }
    }
}

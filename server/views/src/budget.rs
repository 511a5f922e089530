//! Memory that the caches of all views of a node share. Each gets what it needs, and those that need too much get equal parts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

/// Bytes that a cache asks for besides a quarter more than it uses. It can grow that far before it asks again.
const SPARE_BYTES: usize = 16 * 1024;

/// Bytes for all caches. Clones share them.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes: usize,
    /// Bytes that each cache has asked for, by its number.
    asked: Mutex<BTreeMap<u64, usize>>,
    /// Most bytes for one cache.
    level: AtomicUsize,
}

impl Shared {
    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<u64, usize>) -> T) -> T {
        let mut asked = self.asked.lock();
        let done = change(&mut asked);
        let mut rising = Vec::from_iter(asked.values().copied());
        rising.sort_unstable();
        let (mut left, mut sharing) = (self.bytes, rising.len().max(1));
        for bytes in rising {
            if sharing == 1 || bytes > left / sharing {
                break;
            }
            (left, sharing) = (left - bytes, sharing - 1);
        }
        self.level.store(left / sharing, Relaxed);
        done
    }
}

impl Budget {
    /// Returns a budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Shared { bytes, asked: Mutex::default(), level: bytes.into() }))
    }

    /// Returns the part of one more cache, which has no use for more than `bytes_max`.
    pub(crate) fn part(&self, bytes_max: usize) -> Part {
        let number = self.0.change(|asked| {
            let number = asked.last_key_value().map_or(0, |(last, _)| last + 1);
            asked.insert(number, 0);
            number
        });
        Part { shared: Arc::clone(&self.0), number, bytes_max, asked: AtomicUsize::new(0) }
    }
}

impl Default for Budget {
    /// Returns a budget for views that run outside of a node.
    fn default() -> Self {
        Self::new(64 << 20)
    }
}

/// One cache's part. The others may grow when it is dropped.
pub(crate) struct Part {
    shared: Arc<Shared>,
    number: u64,
    bytes_max: usize,
    asked: AtomicUsize,
}

impl Part {
    /// Returns the bytes that the cache may take now.
    pub(crate) fn bytes(&self) -> usize {
        self.shared.level.load(Relaxed).min(self.bytes_max)
    }

    /// Notes that the cache has `used` bytes, and returns true if it may keep them.
    pub(crate) fn holds(&self, used: usize) -> bool {
        let (asked, enough) = (self.asked.load(Relaxed), used + used / 4 + SPARE_BYTES);
        if used > asked || 2 * enough < asked {
            self.asked.store(enough, Relaxed);
            self.shared.change(|all| all.insert(self.number, enough.min(self.bytes_max)));
        }
        used <= self.bytes()
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.shared.change(|asked| asked.remove(&self.number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn idle_caches_leave_their_memory_to_busy_ones_which_share_it() {
        let budget = Budget::new(100 * MIB);
        let idle = [(); 30].map(|()| budget.part(usize::MAX));
        assert!(idle.iter().all(|part| part.holds(100)));
        let (first, second) = (budget.part(usize::MAX), budget.clone().part(usize::MAX));
        assert!(first.holds(99 * MIB));
        assert!(second.holds(49 * MIB) && !second.holds(51 * MIB) && !first.holds(51 * MIB));
        assert!(second.holds(MIB) && first.holds(95 * MIB));
        drop((idle, second));
        assert_eq!(first.bytes(), 100 * MIB);
        assert_eq!(budget.part(MIB).bytes(), MIB);
    }
}

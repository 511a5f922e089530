//! Tells the owner of a thread when that thread waits for the archive, so that it can let other work run meanwhile.

use std::cell::RefCell;
use std::sync::Arc;

/// The owner of some work that may read from the archive.
pub trait Waiter {
    /// Takes note that the thread is about to wait.
    fn pause(&self);
    /// Takes note that the wait is over. It may block for a limited time.
    fn resume(&self);
}

thread_local! {
    static WAITER: RefCell<Option<Arc<dyn Waiter>>> = const { RefCell::new(None) };
}

/// Puts the earlier waiter back, also after a panic.
struct Restore(Option<Arc<dyn Waiter>>);

impl Drop for Restore {
    fn drop(&mut self) {
        WAITER.set(self.0.take());
    }
}

/// Runs `work`, and tells `waiter` of each wait in it.
pub fn with_waiter<T>(waiter: Arc<dyn Waiter>, work: impl FnOnce() -> T) -> T {
    let _restore = Restore(WAITER.replace(Some(waiter)));
    work()
}

/// Runs `wait`, which asks the archive or waits for another thread that does.
pub fn waiting<T>(wait: impl FnOnce() -> T) -> T {
    let outer = Restore(WAITER.take());
    outer.0.iter().for_each(|waiter| waiter.pause());
    let answer = wait();
    outer.0.iter().for_each(|waiter| waiter.resume());
    answer
}

//! Counts the records that are looked at, so that tests can check how work grows.

#[cfg(test)]
thread_local!(static STEPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });

/// Counts one record. Outside of tests it does nothing.
#[inline]
pub(super) fn count() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

/// Returns the number of records that `work` looks at.
#[cfg(test)]
pub(super) fn of<T>(work: impl FnOnce() -> T) -> u64 {
    STEPS.set(0);
    work();
    STEPS.get()
}

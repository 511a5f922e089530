//! Waits for the first of several watches.

use futures_util::future::select_all;
use tokio::sync::watch;

/// Watches of several shards or names.
pub struct Moved<T>(Vec<watch::Receiver<T>>);

impl<T> Moved<T> {
    /// Marks all changes so far as seen.
    pub fn mark_seen(&mut self) {
        self.0.iter_mut().for_each(watch::Receiver::mark_unchanged);
    }

    /// Returns true if there is a change that was not seen yet, or if a watch is closed.
    pub fn has_changed(&self) -> bool {
        self.0.iter().any(|one| one.has_changed().unwrap_or(true))
    }

    /// Waits for a change that was not seen yet.
    ///
    /// # Errors
    /// A shard is closed.
    pub async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        match &mut self.0[..] {
            [] => std::future::pending().await,
            [one] => one.changed().await,
            all => select_all(all.iter_mut().map(|one| Box::pin(one.changed()))).await.0,
        }
    }
}

impl<T> FromIterator<watch::Receiver<T>> for Moved<T> {
    fn from_iter<I: IntoIterator<Item = watch::Receiver<T>>>(watches: I) -> Self {
        Self(watches.into_iter().collect())
    }
}

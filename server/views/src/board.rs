//! The place between the follower of a view and the view's readers.

use std::sync::Arc;
use std::time::Duration;

use anabranch_log::derived::states::StateError;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

const CATCH_UP_WITHIN: Duration = Duration::from_millis(100);

/// A view's content as readers see it, with the position that the view has reached.
pub(super) struct Board<T> {
    content: RwLock<T>,
    /// Position before which every event is in the content. None until the follower has compared the states
    /// on disk with the log.
    next: watch::Sender<Option<u64>>,
    /// Wakes the follower when a reader begins to watch `next`.
    asked: Notify,
    /// Error that a reader met. The reader may be the only one who ever looks at the damaged state.
    reported: Mutex<Option<StateError>>,
}

impl<T: Default> Board<T> {
    pub(super) fn new() -> Self {
        Self {
            content: RwLock::default(),
            next: watch::Sender::new(None),
            asked: Notify::new(),
            reported: Mutex::default(),
        }
    }
    pub(super) fn look<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&self.content.read())
    }
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        change(&mut self.content.write())
    }

    /// Publishes the position that the view has reached.
    ///
    /// Returns false, and wakes no one, if the position is the old one.
    pub(super) fn publish(&self, next: Option<u64>) -> bool {
        self.next.send_if_modified(|held| std::mem::replace(held, next) != next)
    }
    /// Wakes everyone who waits on [`next`](Self::next), although the position is the old one.
    pub(super) fn wake(&self) {
        self.next.send_modify(|_| {});
    }
    pub(super) fn next(&self) -> watch::Receiver<Option<u64>> {
        let next = self.next.subscribe();
        self.asked.notify_one();
        next
    }
    /// Waits until a reader has called [`next`](Self::next). Each call ends one such wait at most.
    pub(super) async fn asked(self: Arc<Self>) {
        self.asked.notified().await;
    }
    pub(super) fn is_watched(&self) -> bool {
        self.next.receiver_count() > 0
    }

    /// Gives the follower a moment to reach `position`. For readers that also answer while the view is being built.
    pub(super) async fn catch_up(&self, position: u64) {
        let _ =
            timeout(CATCH_UP_WITHIN, self.next().wait_for(|next| *next >= Some(position))).await;
    }

    /// Tells the follower that a reader could not read the states on disk.
    pub(super) fn report(&self, error: StateError) {
        *self.reported.lock() = Some(error);
    }
    pub(super) fn take_reported(&self) -> Option<StateError> {
        self.reported.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_reader_wakes_the_follower_once_and_watches_until_it_leaves() {
        let board = Arc::new(Board::<()>::new());
        let mut asked = Arc::clone(&board).asked().boxed();
        assert!((&mut asked).now_or_never().is_none());
        let reader = board.next();
        assert!(asked.now_or_never().is_some() && board.is_watched());
        assert!(Arc::clone(&board).asked().now_or_never().is_none());
        drop(reader);
        assert!(!board.is_watched());
    }
}

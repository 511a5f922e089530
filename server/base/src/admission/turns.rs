//! Turns for the work of one caller. Work that waits for the archive gives its turn up for that time.

use std::sync::Arc;
use std::time::Duration;

use anabranch_log::archive::{Waiter, with_waiter};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Most threads that wait for the archive without a turn: of one caller, and of all. Further ones keep their turn. Tokio
/// has 512 threads for blocking work, and others need some too.
const WAITING_OF_ONE: usize = 256;
pub(super) const WAITING_OF_ALL: usize = 384;
/// Longest wait to get a turn back. The thread may hold a lock that the owner of that turn needs.
const BACK_WITHIN: Duration = Duration::from_secs(1);

/// The places for a caller's threads that wait for the archive.
#[derive(Debug, Clone)]
pub(super) struct WaitingRoom {
    own: Arc<Semaphore>,
    all: Arc<Semaphore>,
}

impl WaitingRoom {
    pub(super) fn within(all: &Arc<Semaphore>) -> Self {
        Self { own: Arc::new(Semaphore::new(WAITING_OF_ONE)), all: Arc::clone(all) }
    }

    fn try_enter(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        let [own, all] = [&self.own, &self.all].map(|it| Arc::clone(it).try_acquire_owned().ok());
        Some([own?, all?])
    }
}

/// One turn, until it is dropped.
#[derive(Debug)]
pub(super) struct Seat {
    turns: Arc<Semaphore>,
    room: WaitingRoom,
    place: Mutex<Place>,
}

#[derive(Debug)]
enum Place {
    Turn { _permit: OwnedSemaphorePermit },
    Waiting { _permits: [OwnedSemaphorePermit; 2] },
}

impl Seat {
    /// Waits for one of the turns.
    pub(super) async fn take(turns: &Arc<Semaphore>, room: &WaitingRoom) -> Arc<Self> {
        let _permit = Arc::clone(turns).acquire_owned().await.expect("it is never closed");
        let place = Mutex::new(Place::Turn { _permit });
        Arc::new(Self { turns: Arc::clone(turns), room: room.clone(), place })
    }

    /// Runs work on a thread for blocking work.
    pub(super) fn run<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        // In a simulation, nothing else runs until the work is done.
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return work();
        }
        with_waiter(Arc::clone(self) as _, work)
    }
}

impl Waiter for Seat {
    fn pause(&self) {
        let mut place = self.place.lock();
        if matches!(*place, Place::Turn { .. })
            && let Some(_permits) = self.room.try_enter()
        {
            *place = Place::Waiting { _permits };
        }
    }

    fn resume(&self) {
        let mut place = self.place.lock();
        if matches!(*place, Place::Turn { .. }) {
            return;
        }
        // A task waits, because this thread must not touch the timers of a runtime that is shutting down.
        let (back, wait) = std::sync::mpsc::sync_channel(1);
        let turns = Arc::clone(&self.turns);
        Handle::current().spawn(async move {
            drop(back.send(timeout(BACK_WITHIN, turns.acquire_owned()).await))
        });
        if let Ok(Ok(Ok(_permit))) = wait.recv() {
            *place = Place::Turn { _permit };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use anabranch_log::archive::waiting;

    use super::*;
    use crate::admission::{Admission, Caller};

    #[tokio::test(flavor = "multi_thread")]
    async fn work_that_waits_for_the_archive_delays_no_other_work_of_its_caller() {
        let account = Admission::new(400).account(Caller::User("shop".into()));
        let answer = Arc::new(Barrier::new(21));
        let (asked, asking) = mpsc::channel();
        let cold = Vec::from_iter((0..20).map(|_| {
            let (account, answer, asked) = (account.clone(), answer.clone(), asked.clone());
            let ask = move || asked.send(()).map(|()| answer.wait());
            tokio::spawn(async move { account.long_work(move |_| waiting(ask).is_ok()).await })
        }));
        for _ in 0..20 {
            asking.recv_timeout(Duration::from_secs(20)).expect("all wait at the same time");
        }
        assert_eq!(account.long_work(|_| 7).await, 7);
        answer.wait();
        for work in cold {
            assert!(work.await.unwrap());
        }
        assert_eq!(account.waiting.own.available_permits(), WAITING_OF_ONE);
        assert_eq!(account.long.available_permits(), 1);
    }
}

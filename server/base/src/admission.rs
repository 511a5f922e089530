//! Limits on the memory and work that callers can cause on this node, for all of them together and for each.
//!
//! Bytes are counted here before they are held, and released when their holder is dropped. A caller that has
//! used up its share is refused, or waits, while the others continue. Calls of one caller take turns for
//! expensive work, so that no caller has to wait behind another.

mod calls;
mod stalled;
mod turns;
mod window;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anabranch_core::{Refusal, RegionName};
use anabranch_proto::convert::refusal_status;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::env::{Awaited, blocking_while_awaited};
pub use calls::{Calls, Method, Outcome};
use stalled::Deposits;
pub use stalled::{Deposit, Evicted};
use turns::{Seat, WAITING_OF_ALL, WaitingRoom};
use window::{Entry, Window};

/// Divisor for the share of one caller: each may hold this part of the total limit.
const SHARES: usize = 4;
/// Largest number of open connections of a caller, and the bytes that each counts as, even if it is idle.
const CONNECTIONS: usize = 1024;
const CONNECTION_BYTES: usize = 32 * 1024;
/// Largest number of steps of a caller's reads that run at the same time. Each uses a thread for a moment.
const STEPS: usize = 4;

/// Longest wait for room, while the caller reads data that was already sent.
const READ_WITHIN: Duration = Duration::from_secs(10);
/// Time between two looks for stalled calls, while a call waits for room.
const EVICT_EVERY: Duration = Duration::from_millis(250);

/// A caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    /// A user, from any address.
    User(Arc<str>),
    /// All clients at an address that are not logged in as a user.
    Address(IpAddr),
    /// Another region, on behalf of its clients.
    Region(RegionName),
}

/// Error for a caller that has used up its share, or if all callers together have reached the limit. Nothing
/// was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{whose} use {held} bytes of this node's memory, the limit is {allowed}; try again later")]
pub struct Full {
    /// The callers that hold too much.
    pub whose: &'static str,
    /// Bytes held.
    pub held: usize,
    /// The limit in bytes.
    pub allowed: usize,
}

/// Time to wait before the next attempt while callers hold too much memory.
const ROOM_RETRY: Duration = Duration::from_millis(100);

impl From<Full> for Refusal {
    fn from(full: Full) -> Self {
        let what = "bytes held".to_owned();
        let why = format!("{full}; retry after {ROOM_RETRY:?}");
        Self::Overloaded { what, is_queue: false, retry_after: ROOM_RETRY, why }
    }
}

impl From<Full> for tonic::Status {
    fn from(full: Full) -> Self {
        refusal_status(full.into())
    }
}

/// The accounts of all callers. Clones share them.
#[derive(Debug, Clone)]
pub struct Admission(Arc<Ledger>);

#[derive(Debug)]
struct Ledger {
    bytes_max: usize,
    held: AtomicUsize,
    /// Notified whenever there may be room again.
    freed: Notify,
    accounts: Mutex<BTreeMap<Caller, Weak<Account>>>,
    /// Number of requests and connections that were refused since the start.
    refused: AtomicU64,
    calls: Calls,
    window: Mutex<Window>,
    /// Places for the threads that wait for the archive.
    waiting: Arc<Semaphore>,
}

impl Ledger {
    fn share(&self) -> usize {
        self.bytes_max / SHARES
    }
}

impl Admission {
    /// Sets the limit for all callers together to `bytes_max`, and for each to a quarter of it.
    pub fn new(bytes_max: usize) -> Self {
        let (held, freed, accounts, refused, calls, window) = Default::default();
        let waiting = Arc::new(Semaphore::new(WAITING_OF_ALL));
        Self(Arc::new(Ledger { bytes_max, held, freed, accounts, refused, calls, window, waiting }))
    }

    /// Returns the account of a caller. It stays the same as long as the caller holds bytes or has work
    /// running.
    pub fn account(&self, caller: Caller) -> Arc<Account> {
        let mut accounts = self.0.accounts.lock();
        if let Some(account) = accounts.get(&caller).and_then(Weak::upgrade) {
            return account;
        }
        let account = Arc::new(Account {
            ledger: Arc::clone(&self.0),
            caller: caller.clone(),
            held: AtomicUsize::new(0),
            unsent: AtomicUsize::new(0),
            deposits: Mutex::default(),
            connections: Arc::new(Semaphore::new(CONNECTIONS)),
            steps: Arc::new(Semaphore::new(STEPS)),
            long: Arc::new(Semaphore::new(1)),
            log_ins: Arc::new(Semaphore::new(1)),
            appends: Arc::new(Semaphore::new(STEPS)),
            waiting: WaitingRoom::within(&self.0.waiting),
        });
        accounts.insert(caller, Arc::downgrade(&account));
        account
    }

    /// Returns the bytes held for all callers.
    pub fn held(&self) -> usize {
        self.0.held.load(Ordering::SeqCst)
    }

    /// Returns the number of requests and connections that were refused since the start, because their
    /// callers held or queued too much.
    pub fn refused(&self) -> u64 {
        self.0.refused.load(Ordering::Relaxed)
    }

    /// Returns the counts of all calls since the start.
    pub fn calls(&self) -> &Calls {
        &self.0.calls
    }
}

/// Bytes and work of one caller.
#[derive(Debug)]
pub struct Account {
    ledger: Arc<Ledger>,
    caller: Caller,
    held: AtomicUsize,
    /// The part of `held` that evictions can free: events that were read, and are not sent yet.
    unsent: AtomicUsize,
    deposits: Mutex<Deposits>,
    connections: Arc<Semaphore>,
    steps: Arc<Semaphore>,
    long: Arc<Semaphore>,
    appends: Arc<Semaphore>,
    log_ins: Arc<Semaphore>,
    waiting: WaitingRoom,
}

impl Account {
    /// Returns the owner of the account.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Fails if the caller has used up its share, or holds more than is left for all. So callers that stall leave
    /// room for those that hold less. The last request may exceed both limits, so even the largest one can be made.
    /// Unsent events have a share of their own, so readers that stall leave room for requests.
    ///
    /// # Errors
    /// [`Full`].
    pub fn check(&self) -> Result<(), Full> {
        self.check_beside(0)
    }

    fn check_beside(&self, own: usize) -> Result<(), Full> {
        let unsent = self.unsent.load(Ordering::SeqCst).min(self.ledger.share());
        self.check_holding(self.held().saturating_sub(unsent + own))
    }

    fn check_for_reads(&self) -> Result<(), Full> {
        self.check_holding(self.held())
    }

    /// Returns the bytes that the caller may hold.
    pub fn share(&self) -> usize {
        self.ledger.share()
    }

    /// Returns true while the caller uses less than a quarter of what it may hold.
    pub fn has_plenty(&self) -> bool {
        self.check_holding(self.held().saturating_mul(4)).is_ok()
    }

    fn check_holding(&self, held: usize) -> Result<(), Full> {
        let held_by_all = self.ledger.held.load(Ordering::SeqCst);
        let share = self.ledger.share();
        if held >= share {
            return Err(Full {
                whose: "requests and answers of this caller",
                held,
                allowed: share,
            });
        }
        if held_by_all + held >= self.ledger.bytes_max {
            let allowed = self.ledger.bytes_max - held;
            return Err(Full { whose: "all callers", held: held_by_all, allowed });
        }
        Ok(())
    }

    /// Counts bytes that are about to be held.
    ///
    /// # Errors
    /// [`Full`].
    pub fn take(self: &Arc<Self>, bytes: usize) -> Result<Held, Full> {
        self.check().map_err(|full| self.refuse(full))?;
        Ok(self.count(bytes))
    }

    /// Admits an append to the leader's queue, unless that is too long. Keep the result until the append is committed.
    pub fn try_queue(&self, bytes: usize) -> Option<Queued<'_>> {
        let entry = self.ledger.window.lock().try_enter(Instant::now(), &self.caller, bytes);
        self.ledger.refused.fetch_add(entry.is_none().into(), Ordering::Relaxed);
        entry.map(|entry| Queued { account: self, entry })
    }

    fn refuse(&self, full: Full) -> Full {
        self.ledger.refused.fetch_add(1, Ordering::Relaxed);
        full
    }

    /// Returns the counts of all calls since the start, of every caller.
    pub fn calls(&self) -> &Calls {
        &self.ledger.calls
    }

    /// Counts bytes that are already held, even beyond the limit.
    pub fn count(self: &Arc<Self>, bytes: usize) -> Held {
        let mut held = Held { account: Arc::clone(self), bytes: 0, is_unsent: false };
        held.set(bytes);
        held
    }

    /// Does the same as [`count`](Self::count), for bytes of an answer that an eviction would free.
    pub fn count_unsent(self: &Arc<Self>, bytes: usize) -> Held {
        let mut held = Held { account: Arc::clone(self), bytes: 0, is_unsent: true };
        held.set(bytes);
        held
    }

    /// Counts a connection until the returned value is dropped. Returns `None` if the caller has too many
    /// connections. A caller that only holds too many bytes still gets the connection, and its requests are
    /// refused there.
    pub fn connection(self: &Arc<Self>) -> Option<(OwnedSemaphorePermit, Held)> {
        let Ok(place) = Arc::clone(&self.connections).try_acquire_owned() else {
            self.ledger.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        Some((place, self.count(CONNECTION_BYTES)))
    }

    /// Returns true while the caller uses at most half of the connections that it may have.
    pub fn has_spare_connections(&self) -> bool {
        self.connections.available_permits() >= CONNECTIONS / 2
    }

    /// Returns bytes to pass on. They count until the last copy is dropped.
    pub fn lend(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let held = self.count(bytes.len());
        Bytes::from_owner(Lent { bytes, _held: held })
    }

    /// Waits until there is room, but no longer than a caller may take to read the data that was sent to it.
    /// Evicts calls of the caller that have stalled.
    ///
    /// # Errors
    /// [`Full`].
    pub async fn room(&self) -> Result<(), Full> {
        self.room_until(Instant::now() + READ_WITHIN).await
    }

    async fn room_until(&self, until: Instant) -> Result<(), Full> {
        while self.check_for_reads().is_err() {
            self.evict_stalled();
            let mut freed = std::pin::pin!(self.ledger.freed.notified());
            // From here on no notification is missed.
            freed.as_mut().enable();
            let full = match self.check_for_reads() {
                Ok(()) => return Ok(()),
                Err(full) => full,
            };
            // As long as evictions make room, the queue of reads still moves.
            let evicted = self.deposits.lock().evicted;
            let until = evicted.map_or(until, |at| until.max(at + READ_WITHIN));
            let now = Instant::now();
            if now >= until {
                return Err(self.refuse(full));
            }
            let _ = timeout_at(until.min(now + EVICT_EVERY), freed).await;
        }
        Ok(())
    }

    /// Waits for the turn of this read among the reads of the caller, and for room for the data that the step
    /// finds.
    ///
    /// # Errors
    /// Same as [`room`](Self::room).
    pub async fn step(self: &Arc<Self>) -> Result<Turn, Full> {
        // The time in the queue counts too.
        let until = Instant::now() + READ_WITHIN;
        let seat = Seat::take(&self.steps, &self.waiting).await;
        self.room_until(until).await?;
        Ok(Turn { account: Arc::clone(self), seat })
    }

    /// Runs work that may take long, away from the threads that drive tasks. The work of one caller runs one
    /// after another. It ends early once its result is no longer awaited.
    pub async fn long_work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Awaited) -> T + Send + 'static,
    ) -> T {
        in_turn(Seat::take(&self.long, &self.waiting).await, work).await
    }

    /// Does the same as [`long_work`](Self::long_work), for work that an append waits for. It has turns of its own.
    pub async fn append_work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Awaited) -> T + Send + 'static,
    ) -> T {
        in_turn(Seat::take(&self.appends, &self.waiting).await, work).await
    }

    /// Waits for the turn to have a password checked.
    pub async fn log_in(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.log_ins).acquire_owned().await.expect("it is never closed")
    }

    /// Returns the bytes held for this caller.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::SeqCst)
    }
}

async fn in_turn<T: Send + 'static>(
    seat: Arc<Seat>,
    work: impl FnOnce(&Awaited) -> T + Send + 'static,
) -> T {
    blocking_while_awaited(move |awaited| seat.run(|| work(awaited))).await
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut accounts = self.ledger.accounts.lock();
        // The caller may already have a new account.
        if accounts.get(&self.caller).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.caller);
        }
    }
}

/// Place of an append in the leader's queue.
#[derive(Debug)]
pub struct Queued<'a> {
    account: &'a Account,
    entry: Entry,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.account.ledger.window.lock().leave(Instant::now(), &self.account.caller, self.entry);
    }
}

/// Permission for a read to do its next step.
#[derive(Debug)]
pub struct Turn {
    account: Arc<Account>,
    seat: Arc<Seat>,
}

impl Turn {
    /// Runs the step, on a thread for blocking work. Other reads get the turn while it waits for the archive.
    pub fn run<T>(&self, step: impl FnOnce() -> T) -> T {
        self.seat.run(step)
    }

    /// Ends the turn, and counts the bytes that were found. They count before the next turn begins.
    pub fn end(self, bytes: usize) -> Held {
        self.account.count_unsent(bytes)
    }
}

/// Bytes that are held for a caller. They are released when this is dropped.
#[derive(Debug)]
pub struct Held {
    account: Arc<Account>,
    bytes: usize,
    is_unsent: bool,
}

impl Held {
    /// Returns the number of held bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the number of held bytes to `bytes`.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let ledger = &self.account.ledger;
        if self.is_unsent {
            self.account.unsent.fetch_add(bytes, Ordering::SeqCst);
            self.account.unsent.fetch_sub(before, Ordering::SeqCst);
        }
        // Below these, every caller has room.
        let counts = [
            (&self.account.held, ledger.share()),
            (&ledger.held, ledger.bytes_max - ledger.share()),
        ];
        let mut was_full = false;
        for (held, most) in counts {
            held.fetch_add(bytes, Ordering::SeqCst);
            was_full |= held.fetch_sub(before, Ordering::SeqCst) >= most;
        }
        if bytes < before && was_full {
            ledger.freed.notify_waiters();
        }
    }

    /// Does the same as [`set`](Self::set), but fails if there is no room for more bytes. Its own bytes so far do not
    /// count, so a request that arrives in pieces is treated like one that announces its size.
    ///
    /// # Errors
    /// [`Full`].
    pub fn try_set(&mut self, bytes: usize) -> Result<(), Full> {
        if bytes > self.bytes {
            self.account.check_beside(self.bytes).map_err(|full| self.account.refuse(full))?;
        }
        self.set(bytes);
        Ok(())
    }

    /// Does the same as [`set`](Self::set), but first waits for room if there are more bytes than before.
    ///
    /// # Errors
    /// Same as [`Account::room`].
    pub async fn set_with_room(&mut self, bytes: usize) -> Result<(), Full> {
        if bytes > self.bytes && self.account.check().is_err() {
            self.account.room().await?;
        }
        self.set(bytes);
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}

struct Lent {
    bytes: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn caller(last: u8) -> Caller {
        Caller::Address(IpAddr::from([10, 0, 0, last]))
    }

    #[test]
    fn a_caller_with_a_used_up_share_is_refused_and_others_are_not() {
        let admission = Admission::new(400);
        let greedy = admission.account(caller(1));
        let other = admission.account(caller(2));
        let most = greedy.take(99).unwrap();
        let beyond = greedy.take(1_000).expect("a caller below its share gets one more");
        assert_eq!(admission.refused(), 0);
        let full = greedy.take(1).unwrap_err();
        assert_eq!((full.held, full.allowed, admission.refused()), (1_099, 100, 1));
        drop(beyond);
        greedy.take(1).unwrap();
        let rest: Vec<_> = (2..5).map(|at| admission.account(caller(at)).count(100)).collect();
        assert_eq!(other.take(1).unwrap_err().held, 100);
        drop((most, rest));
        assert_eq!((admission.held(), greedy.held()), (0, 0));
    }

    #[test]
    fn a_request_that_grows_is_not_refused_for_its_own_bytes() {
        let account = Admission::new(400).account(caller(1));
        let mut growing = account.take(90).unwrap();
        [120, 150].into_iter().try_for_each(|bytes| growing.try_set(bytes)).unwrap();
        assert!(account.count(0).try_set(1).is_err());
    }

    #[tokio::test]
    async fn all_callers_together_cannot_exceed_the_limit() {
        let admission = Admission::new(400);
        let mut held: Vec<_> = (0..4).map(|at| admission.account(caller(at)).count(100)).collect();
        let late = admission.account(caller(9));
        assert_eq!(late.take(1).unwrap_err().whose, "all callers");
        let mut room = std::pin::pin!(late.room());
        assert!(room.as_mut().now_or_never().is_none());
        held.pop();
        assert!(room.now_or_never().is_some());
        assert!(late.take(1).is_ok());
    }

    #[test]
    fn many_callers_that_stall_leave_room_for_one_that_holds_little() {
        let admission = Admission::new(4_000);
        let stalled =
            (0..4_000).filter_map(|nth| admission.account(caller((nth % 20) as u8)).take(1).ok());
        let stalled: Vec<_> = stalled.collect();
        assert!(stalled.len() > 3_500);
        let other = admission.account(caller(99));
        let _some = other.take(50).unwrap();
        other.take(50).unwrap();
    }

    #[test]
    fn an_account_is_kept_while_anything_is_held_and_no_longer() {
        let admission = Admission::new(400);
        let held = admission.account(caller(1)).count(7);
        assert_eq!(admission.account(caller(1)).held(), 7);
        let lent = admission.account(caller(1)).lend(Bytes::from_static(b"answer"));
        let copy = lent.slice(1..3);
        drop((held, lent));
        assert_eq!((admission.held(), &copy[..]), (6, &b"ns"[..]));
        drop(copy);
        assert_eq!((admission.held(), admission.0.accounts.lock().len()), (0, 0));
    }

    #[test]
    fn the_limit_of_connections_of_a_caller_holds() {
        let admission = Admission::new(400);
        let greedy = admission.account(caller(1));
        let other = admission.account(caller(2));
        let mut open: Vec<_> = (0..CONNECTIONS).map_while(|_| greedy.connection()).collect();
        assert_eq!((open.len(), greedy.held()), (CONNECTIONS, CONNECTIONS * CONNECTION_BYTES));
        assert!(greedy.connection().is_none() && other.connection().is_some());
        open.pop();
        assert!(greedy.connection().is_some());
    }

    #[tokio::test]
    async fn long_work_of_one_caller_runs_in_turn_and_does_not_delay_others() {
        let admission = Admission::new(400);
        let busy = admission.account(caller(1));
        let other = admission.account(caller(2));
        let turn = Arc::clone(&busy.long).acquire_owned().await;
        let mut next = std::pin::pin!(busy.long_work(|awaited| awaited.still()));
        assert!(next.as_mut().now_or_never().is_none());
        assert!(other.long_work(|awaited| awaited.still()).await);
        drop(turn);
        assert!(next.await);
    }
}

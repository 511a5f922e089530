//! Ends calls whose callers have stopped reading, once other calls of the same caller need their memory.
//!
//! Nothing drives a call while it waits for its caller, so it cannot end itself. It leaves what it holds with the
//! account for that time, and the call that needs room drops it.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Account;

/// Time for which a caller must have taken nothing from a call, before that call may be evicted.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Bytes of an answer that [`Account::send`] writes at a time.
const WRITE_BYTES: usize = 256 * 1024;

/// Error of a call that was ended to make room.
#[derive(Debug, thiserror::Error)]
#[error(
    "the caller stopped reading this answer, and its other calls needed the memory; continue after the last event received"
)]
pub struct Evicted;

/// Calls that wait for their caller, oldest first.
#[derive(Debug, Default)]
pub(super) struct Deposits {
    values: BTreeMap<(Instant, u64), Box<dyn Any + Send>>,
    count: u64,
    /// Time of the last eviction.
    pub(super) evicted: Option<Instant>,
}

/// Claim to a value that its account may drop.
#[derive(Debug)]
pub struct Deposit<T> {
    account: Arc<Account>,
    key: (Instant, u64),
    value: PhantomData<T>,
}

impl<T: 'static> Deposit<T> {
    /// Takes the value back.
    ///
    /// # Errors
    /// [`Evicted`].
    pub fn withdraw(self) -> Result<T, Evicted> {
        Ok(*self.remove().ok_or(Evicted)?.downcast().expect("each key has one value"))
    }
}

impl<T> Deposit<T> {
    fn remove(&self) -> Option<Box<dyn Any + Send>> {
        self.account.deposits.lock().values.remove(&self.key)
    }
}

impl<T> Drop for Deposit<T> {
    fn drop(&mut self) {
        self.remove();
    }
}

impl Account {
    /// Keeps what a call holds while it waits for its caller to read.
    pub fn deposit<T: Send + 'static>(self: &Arc<Self>, value: T) -> Deposit<T> {
        let mut deposits = self.deposits.lock();
        deposits.count += 1;
        let key = (Instant::now(), deposits.count);
        deposits.values.insert(key, Box::new(value));
        Deposit { account: Arc::clone(self), key, value: PhantomData }
    }

    /// Evicts stalled calls until reads have room again. The call that has waited longest goes first.
    pub fn evict_stalled(&self) {
        while self.check_for_reads().is_err() {
            let now = Instant::now();
            let mut deposits = self.deposits.lock();
            let oldest = deposits.values.first_entry();
            let Some(stalled) = oldest.filter(|one| one.key().0 + STALLED_AFTER <= now) else {
                return;
            };
            let value = stalled.remove();
            deposits.evicted = Some(now);
            // The value may hold deposits itself.
            drop(deposits);
            drop(value);
            tracing::info!(caller = ?self.caller, "ended a call whose caller has stopped reading");
        }
    }

    /// Writes an answer to a connection, and counts it until then.
    ///
    /// # Errors
    /// The connection's own, or [`Evicted`]. The connection must be closed then.
    pub async fn send(
        self: &Arc<Self>,
        to: &mut (impl AsyncWrite + Unpin),
        answer: &[u8],
    ) -> io::Result<()> {
        let (alive, mut evicted) = oneshot::channel::<()>();
        let mut held = (self.count_unsent(answer.len()), alive);
        for piece in answer.chunks(WRITE_BYTES) {
            let deposit = self.deposit(held);
            tokio::select! {
                biased;
                written = to.write_all(piece) => written?,
                _ = &mut evicted => {}
            }
            held = deposit.withdraw().map_err(io::Error::other)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Admission, Caller};

    fn account() -> Arc<Account> {
        Admission::new(400).account(Caller::User("alice".into()))
    }

    #[tokio::test(start_paused = true)]
    async fn only_as_many_stalled_calls_are_evicted_as_a_read_needs() {
        let account = account();
        let deposits = [(); 3].map(|()| account.deposit(account.count_unsent(40)));
        account.take(1).expect("requests still have room");
        account.evict_stalled();
        assert_eq!(account.held(), 120, "no call has stalled yet");
        account.step().await.unwrap();
        assert_eq!(deposits.map(|one| one.withdraw().is_ok()), [false, true, true]);
        assert_eq!(account.held(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_reads_gives_way() {
        let account = account();
        let (mut near, _far) = tokio::io::duplex(10);
        let (sent, turn) = tokio::join!(biased; account.send(&mut near, &[0; 100]), account.step());
        assert_eq!(sent.unwrap_err().to_string(), Evicted.to_string());
        turn.unwrap();
    }
}

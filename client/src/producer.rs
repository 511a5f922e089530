//! Producers, which identify appends so that a retry cannot write twice.
//!
//! A region remembers the sequences of a producer, and forgets the oldest first. It must not forget an
//! append that is still being retried. So a producer limits the number of appends in progress, and also
//! how far apart their sequences are.

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::ProducerId;
use anabranch_core::event::ProducerTag;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::append::{Append, RetryKey};
use crate::client::Client;
use crate::event::IntoEvents;

/// Most appends of one producer in progress. The next one waits.
const IN_FLIGHT_MAX: usize = 256;
/// Largest distance between the oldest and the newest sequence in progress.
const SPAN_MAX: u64 = 1000;
const _: () = assert!(IN_FLIGHT_MAX as u64 <= SPAN_MAX);

/// Sequences of one producer. Each append gets the next one as soon as there is room.
pub(crate) struct Line {
    id: ProducerId,
    epoch: u32,
    permits: Arc<Semaphore>,
    window: Mutex<Window>,
    freed: Notify,
}

struct Window {
    next: u64,
    in_flight: BTreeSet<u64>,
}

impl Window {
    fn take(&mut self) -> Option<u64> {
        let oldest = self.in_flight.first().copied().unwrap_or(self.next);
        if self.next - oldest >= SPAN_MAX {
            return None;
        }
        let sequence = self.next;
        self.next += 1;
        self.in_flight.insert(sequence);
        Some(sequence)
    }
}

/// Sequence in use. Dropping it makes room for another.
pub(crate) struct Slot {
    line: Arc<Line>,
    pub(crate) tag: ProducerTag,
    _permit: OwnedSemaphorePermit,
}

impl Slot {
    /// Returns the producer's sequences.
    pub(crate) fn line(&self) -> Arc<Line> {
        Arc::clone(&self.line)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.line.window.lock().in_flight.remove(&self.tag.sequence);
        self.line.freed.notify_waiters();
    }
}

impl Line {
    pub(crate) fn new(id: ProducerId, epoch: u32, next: u64) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        let window = Mutex::new(Window { next: next.max(1), in_flight: BTreeSet::new() });
        Arc::new(Self { id, epoch, permits, window, freed: Notify::new() })
    }

    /// Returns the next sequence as soon as there is room.
    ///
    /// If the future is dropped while it waits, no sequence is used.
    pub(crate) async fn take(self: &Arc<Self>) -> Slot {
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        loop {
            // The notification must be requested before the check. Otherwise room that is freed in
            // between would be missed.
            let freed = self.freed.notified();
            let taken = self.window.lock().take();
            if let Some(sequence) = taken {
                return Slot { line: self.clone(), tag: self.tag(sequence), _permit: permit };
            }
            freed.await;
        }
    }

    fn tag(&self, sequence: u64) -> ProducerTag {
        ProducerTag { id: self.id, epoch: self.epoch, sequence }
    }
    fn next(&self) -> ProducerTag {
        self.tag(self.window.lock().next)
    }
}

/// Producer whose identity you can keep after the process ends.
///
/// Every client has producers of its own, so a retry *inside* a client never writes twice. For retries
/// after a restart, store [`next`](Self::next) together with your work. After the restart, call
/// [`Client::producer_with`] with the stored values and a higher epoch. The servers then refuse appends
/// of the old process, in case it is still running. With several shards, each of them does so once the new process has
/// appended there.
#[derive(Clone)]
pub struct Producer {
    client: Client,
    line: Arc<Line>,
}

impl Producer {
    pub(crate) fn new(client: Client, line: Arc<Line>) -> Self {
        Self { client, line }
    }
    /// Returns the id of the producer.
    pub fn id(&self) -> ProducerId {
        self.line.id
    }
    /// Returns the epoch of the producer.
    pub fn epoch(&self) -> u32 {
        self.line.epoch
    }
    /// Returns the id, epoch and sequence that the next append will get.
    pub fn next(&self) -> ProducerTag {
        self.line.next()
    }
    /// Appends events with the next sequence of this producer.
    pub fn append(&self, stream: impl Into<String>, events: impl IntoEvents) -> Append {
        Append::new(self.client.clone(), stream.into(), events.into_events())
            .of_line(self.line.clone())
    }
    /// Appends events with a sequence that may have been used before. The request must be the same as
    /// then.
    ///
    /// If the events were already written, the result is that of the first append. The request goes only
    /// to the client's own region, which must be the region of the first attempt. If you know how old the
    /// work is, set [`first_sent`](Append::first_sent). Without it, a region that has forgotten the
    /// producer cannot tell an old request from a new one.
    pub fn append_again(
        &self,
        sequence: u64,
        stream: impl Into<String>,
        events: impl IntoEvents,
    ) -> Append {
        let region = self.client.home().name.clone();
        let retry_key = RetryKey { region, tag: self.line.tag(sequence), first_sent: None };
        Append::new(self.client.clone(), stream.into(), events.into_events()).retry_of(retry_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn line() -> Arc<Line> {
        Line::new(ProducerId([1; 16]), 1, 1)
    }

    /// Returns a sequence if there is room now. Runs outside tokio's task budget, which could also make
    /// the future wait.
    fn at_once(line: &Arc<Line>) -> Option<Slot> {
        tokio::task::unconstrained(line.take()).now_or_never()
    }

    #[tokio::test]
    async fn the_next_append_waits_when_the_window_is_full() {
        let line = line();
        let mut slots = Vec::new();
        for _ in 0..IN_FLIGHT_MAX {
            slots.push(line.take().await);
        }
        assert!(at_once(&line).is_none(), "no room");
        slots.pop();
        let slot = at_once(&line).expect("room for one");
        assert_eq!(slot.tag.sequence, IN_FLIGHT_MAX as u64 + 1, "no sequence is used twice");
    }

    #[tokio::test]
    async fn a_slow_append_never_falls_out_of_what_the_server_remembers() {
        let line = line();
        let slow = line.take().await;
        let mut newest = slow.tag.sequence;
        while let Some(slot) = at_once(&line) {
            newest = slot.tag.sequence;
        }
        assert_eq!(newest - slow.tag.sequence, SPAN_MAX - 1);
        let waiting = tokio::spawn({
            let line = line.clone();
            async move { line.take().await.tag.sequence }
        });
        tokio::task::yield_now().await;
        drop(slow);
        assert_eq!(waiting.await.unwrap(), newest + 1, "it continues when the slow one is done");
    }
}

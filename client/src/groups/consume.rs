//! The loop of a member. Fetching, handling and settling run beside each other, in the caller's task.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anabranch_core::groups::{HELD_MAX, Why};
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::{Delivery, Group, Member, Outcome};
use crate::error::ReadError;

/// Time after which a busy member tells the leader that it is still there.
const BUSY: Duration = Duration::from_millis(100);
/// Pause after a call has failed at all nodes.
const PAUSE: Duration = Duration::from_millis(500);

/// Loop of a member that is being prepared.
#[must_use = "nothing is consumed before `until` is awaited"]
pub struct Consume<H> {
    member: Member,
    handler: H,
    at_once: usize,
    /// Time after which a handler no longer counts against `at_once`, and the number of such handlers.
    overdue_after: Option<watch::Receiver<Duration>>,
    overdue: AtomicUsize,
    problem: watch::Sender<Option<Arc<ReadError>>>,
}

impl Group {
    /// Calls `handler` for each event that a new member gets, and settles the event as it says.
    ///
    /// A handler that is not done within the group's time-out is dropped, and its event is retried.
    pub fn consume<H, F>(&self, handler: H) -> Consume<H>
    where
        H: Fn(Delivery) -> F,
        F: Future<Output = Outcome>,
    {
        Consume {
            member: self.member(),
            handler,
            at_once: 16,
            overdue_after: None,
            overdue: AtomicUsize::new(0),
            problem: watch::Sender::default(),
        }
    }
}

impl<H: Fn(Delivery) -> F, F: Future<Output = Outcome>> Consume<H> {
    /// Sets the number of events that are handled at the same time, from 1 to 500. The default is 16.
    pub fn at_once(self, events: usize) -> Self {
        Self { at_once: events.clamp(1, HELD_MAX), ..self }
    }

    /// Takes a further event for each handler that runs for longer than this.
    #[doc(hidden)]
    pub fn overdue_after(self, time: watch::Receiver<Duration>) -> Self {
        Self { overdue_after: Some(time), ..self }
    }

    /// Returns a watch on the error after which the member keeps trying. It is `None` while nodes answer.
    #[doc(hidden)]
    pub fn problems(&self) -> watch::Receiver<Option<Arc<ReadError>>> {
        self.problem.subscribe()
    }

    /// Runs until `stop` is done. Then lets the handlers finish, settles their events, and leaves the group.
    ///
    /// # Errors
    /// Only those that waiting cannot mend, such as a group that does not exist. After `stop`, also
    /// [`ReadError::Unavailable`]. Events that are not settled then go to other members.
    pub async fn until(self, stop: impl Future) -> Result<(), ReadError> {
        let stop = stop.map(drop).shared();
        let freed = Notify::new();
        // The credits bound both queues.
        let (fetched, deliveries) = mpsc::unbounded_channel();
        let (handled, outcomes) = mpsc::unbounded_channel();
        let fetching = async {
            tokio::select! {
                biased;
                () = stop.clone() => {}
                error = self.fetch(fetched, &freed) => return error,
            }
            self.stay().await
        };
        let working = async {
            tokio::try_join!(biased; self.handle(deliveries, handled, &freed), self.settle(outcomes, &freed, &stop))
        };
        tokio::select! {
            biased;
            error = fetching => return Err(error),
            worked = working => worked?,
        };
        self.member.leave().await
    }

    async fn fetch(
        &self,
        fetched: mpsc::UnboundedSender<Vec<Delivery>>,
        freed: &Notify,
    ) -> ReadError {
        loop {
            let places = (self.at_once + self.overdue.load(Ordering::Relaxed)).min(HELD_MAX);
            let credits = places.saturating_sub(self.member.held());
            if credits == 0 {
                tokio::select! {
                    biased;
                    () = freed.notified() => continue,
                    error = self.stay() => return error,
                }
            }
            match self.member.fetch(credits).await {
                Ok(deliveries) => {
                    self.problem.send_if_modified(|problem| problem.take().is_some());
                    drop(fetched.send(deliveries));
                }
                Err(error) if may_pass(&error) => self.pause_after(error).await,
                Err(error) => return error,
            }
        }
    }

    /// Keeps the events that the member holds, and takes no more.
    async fn stay(&self) -> ReadError {
        loop {
            sleep(BUSY).await;
            if let Err(error) = self.member.fetch(0).await
                && !may_pass(&error)
            {
                return error;
            }
        }
    }

    async fn handle(
        &self,
        mut deliveries: mpsc::UnboundedReceiver<Vec<Delivery>>,
        handled: mpsc::UnboundedSender<(Bytes, Outcome)>,
        freed: &Notify,
    ) -> Result<(), ReadError> {
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(outcome) = running.next() => drop(handled.send(outcome)),
                Some(more) = deliveries.recv() => running.extend(more.into_iter().map(|one| self.handle_one(one, freed))),
                else => return Ok(()),
            }
        }
    }

    async fn handle_one(&self, delivery: Delivery, freed: &Notify) -> (Bytes, Outcome) {
        let receipt = delivery.receipt.clone();
        let limit = delivery.timeout;
        let mut handling = pin!(timeout(limit, (self.handler)(delivery)));
        let outcome = match self.overdue_after.as_ref().map(|time| *time.borrow()) {
            None => handling.await,
            Some(time) if let Ok(outcome) = timeout(time, &mut handling).await => outcome,
            Some(_) => {
                self.overdue.fetch_add(1, Ordering::Relaxed);
                freed.notify_one();
                let outcome = handling.await;
                self.overdue.fetch_sub(1, Ordering::Relaxed);
                outcome
            }
        };
        (
            receipt,
            outcome
                .unwrap_or_else(|_| Outcome::Retry(format!("it was not handled within {limit:?}"))),
        )
    }

    async fn settle(
        &self,
        mut outcomes: mpsc::UnboundedReceiver<(Bytes, Outcome)>,
        freed: &Notify,
        stop: &(impl Future + Clone),
    ) -> Result<(), ReadError> {
        let mut batch = Vec::new();
        while outcomes.recv_many(&mut batch, HELD_MAX).await > 0 {
            let refused = loop {
                match self.member.settle(&batch).await {
                    Ok(refused) => break refused,
                    Err(error) if may_pass(&error) && stop.clone().now_or_never().is_none() => {
                        self.pause_after(error).await
                    }
                    Err(error) => return Err(error),
                }
            };
            for late in refused.iter().filter(|one| one.why == Why::NotOwner) {
                tracing::warn!(%late, "a handler has ended too late, so its event comes again");
            }
            batch.clear();
            freed.notify_one();
        }
        Ok(())
    }

    async fn pause_after(&self, error: ReadError) {
        tracing::warn!(%error, "a member of a group cannot work now, and keeps trying");
        self.problem.send_replace(Some(Arc::new(error)));
        sleep(PAUSE).await;
    }
}

/// Returns true if the error may end without a change of this program.
fn may_pass(error: &ReadError) -> bool {
    match error {
        ReadError::Group(refused) => refused.why == Why::Full,
        ReadError::Refused { code, .. } => *code == Code::Unavailable,
        other => other.retryable(),
    }
}

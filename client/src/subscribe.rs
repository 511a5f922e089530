//! Subscriptions: reads that do not end.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use anabranch_core::{Cursor, ReadOrder};
use anabranch_proto::v1::read_request::Target;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, ready};

use crate::client::Client;
use crate::error::ReadError;
use crate::event::Event;
use crate::feed::{Feed, Frames, Plan, Sign};
use crate::progress::{Mark, Progress};
use crate::read::{Filter, From};

/// Message of a subscription.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all messages are events, and a box for each would cost more"
)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// An event.
    Event(Event),
    /// All existing events have been delivered, and new ones follow. This message is repeated after a
    /// reconnect.
    CaughtUp,
    /// The reader was slower than the writers, so older events are read from disk again.
    FellBehind,
    /// The node works, but has no new events.
    Heartbeat {
        /// Regions that the global order waits for. Empty in regional order.
        blocked_by: Vec<String>,
    },
}

/// Subscription that is being prepared.
#[must_use = "a subscription does nothing until it is started and polled"]
pub struct Subscribe {
    client: Client,
    plan: Plan,
}

impl Subscribe {
    pub(crate) fn new(client: Client, target: Target) -> Self {
        let mut plan = Plan::new(target, None);
        plan.follow = true;
        Self { client, plan }
    }
    /// Sets the place to begin. The default is the start.
    pub fn from(mut self, from: From) -> Self {
        self.plan.from = Some(from);
        self
    }
    /// Sets the order. The default is that of the cursor to start from, or else the regional order.
    pub fn order(mut self, order: ReadOrder) -> Self {
        self.plan.order = Some(order);
        self
    }
    /// Adds the concurrent events to each event: [`Event::concurrency`].
    pub fn with_conflicts(mut self) -> Self {
        self.plan.with_conflicts = true;
        self
    }
    /// Leaves out the events that lose under a conflict policy. An event that can lose then waits until all regions hold it.
    pub fn without_losers(mut self, without: bool) -> Self {
        self.plan.without_losers = without;
        self
    }
    /// Returns old events in their newest form, by the upcasters of their schema. A filter matches old and new types.
    pub fn upcast(mut self, upcast: bool) -> Self {
        self.plan.upcast = upcast;
        self
    }
    /// Does as [`Read::payloads_required`](crate::Read::payloads_required).
    pub fn payloads_required(mut self, required: bool) -> Self {
        self.plan.payloads_required = Some(required);
        self
    }
    /// Also delivers an event of the type `$truncated` for each deletion that leaves no marker.
    pub fn with_truncations(mut self, with: bool) -> Self {
        self.plan.with_truncations = with;
        self
    }
    /// Does as [`Read::with_copies`](crate::Read::with_copies).
    pub fn with_copies(mut self) -> Self {
        self.plan.with_copies = true;
        self
    }
    /// Sets the filter.
    pub fn filter(mut self, filter: Filter) -> Self {
        self.plan.filter = Some(filter.into_wire());
        self
    }
    /// Sets the interval at which a node without new events sends a heartbeat. The default is 1 s.
    ///
    /// If a node is silent for three intervals and 2 s more, the client treats it as failed.
    pub fn heartbeat(mut self, every: Duration) -> Self {
        self.plan.heartbeat = every;
        self
    }
    /// Sets how long to look for a node before giving up, at the start and after each lost connection.
    /// There is no limit by default.
    pub fn give_up_after(mut self, patience: Duration) -> Self {
        self.plan.patience = Some(patience);
        self
    }
    /// Returns the subscription. It connects when it is first polled.
    pub fn start(self) -> Subscription {
        let at = Progress::new(self.plan.first_cursor());
        let frames = Feed::frames(self.client.clone(), self.plan);
        Subscription {
            client: self.client,
            at,
            region: String::new(),
            events: VecDeque::new(),
            after: None,
            gap: None,
            frames,
        }
    }
}

/// Endless stream of events, with an exact cursor.
///
/// If a node fails, the subscription continues at another one, or in another region if the client has
/// fallback regions. It continues at its cursor, without skipping or repeating an event. It holds at most
/// one batch; the server waits for a slow reader. An error ends the subscription.
pub struct Subscription {
    client: Client,
    at: Progress,
    region: String,
    events: VecDeque<(Event, Option<Mark>)>,
    /// Message that follows the events of the frame, and the cursor at the frame's end.
    after: Option<(Option<Message>, Option<Cursor>)>,
    gap: Option<String>,
    frames: Frames,
}

impl Subscription {
    /// Returns the next message. If the future is dropped, no message is lost.
    pub async fn next(&mut self) -> Option<Result<Message, ReadError>> {
        StreamExt::next(self).await
    }
    /// Returns the next event, and skips other messages.
    pub async fn next_event(&mut self) -> Option<Result<Event, ReadError>> {
        loop {
            match self.next().await? {
                Ok(Message::Event(event)) => return Some(Ok(event)),
                Ok(_) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
    /// Returns a stream in which retention has deleted events before this reader got them, once for each such gap.
    pub fn take_gap(&mut self) -> Option<String> {
        self.gap.take()
    }
    /// Returns the region that is followed now, under the client's name for it, or `None` before the
    /// first message. The revisions and regional positions of the events are valid in this region.
    pub fn region(&self) -> Option<&str> {
        Some(&*self.region).filter(|region| !region.is_empty())
    }
    /// Asks the followed region which other regions it is cut off from. Their events are late.
    ///
    /// The future borrows nothing, so it can run beside [`next`](Self::next).
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] if no node or no leader answers within the client's patience for a region.
    pub fn cut_off_from(&self) -> BoxFuture<'static, Result<Vec<String>, ReadError>> {
        let there = self.client.in_region(&self.region);
        Box::pin(there.unwrap_or_else(|| self.client.clone()).cut_off_from())
    }
    /// Returns the cursor after the last delivered message. It covers exactly the events that were
    /// delivered so far.
    ///
    /// Store it together with the results of your processing. Later, resume there in any region, with
    /// [`From::Cursor`] or [`From::saved`]. Returns `None` only before the first message of a
    /// subscription that began neither at the start nor at a cursor.
    pub fn cursor(&self) -> Option<Cursor> {
        self.at.cursor().cloned()
    }

    fn pop(&mut self) -> Option<Message> {
        if let Some((event, mark)) = self.events.pop_front() {
            if let Some(mark) = mark {
                self.at.delivered(&event.dot, mark);
            }
            return Some(Message::Event(event));
        }
        let (message, end) = self.after.take()?;
        if let Some(end) = end {
            self.at = Progress::new(Some(end));
        }
        message
    }
}

impl Stream for Subscription {
    type Item = Result<Message, ReadError>;

    fn poll_next(self: Pin<&mut Self>, task: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(message) = this.pop() {
                return Poll::Ready(Some(Ok(message)));
            }
            let frame = match ready!(this.frames.poll_next_unpin(task)) {
                None => return Poll::Ready(None),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                Some(Ok(frame)) => frame,
            };
            if let Some(start) = frame.start {
                this.at = Progress::new(Some(start));
            }
            this.gap = this.gap.take().or(frame.gap);
            (this.events, this.region) = (frame.events, frame.region);
            let message = match frame.sign {
                Sign::Events => None,
                Sign::CaughtUp => Some(Message::CaughtUp),
                Sign::FellBehind => Some(Message::FellBehind),
                Sign::Heartbeat { blocked_by } => Some(Message::Heartbeat { blocked_by }),
            };
            this.after = Some((message, frame.end));
        }
    }
}

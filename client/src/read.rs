//! Reads that end.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use anabranch_core::{Cursor, DecodeError, ReadOrder};
use anabranch_proto::convert::required;
use anabranch_proto::v1;
use anabranch_proto::v1::read_request::Target;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, ready};

use crate::client::Client;
use crate::error::ReadError;
use crate::event::{AppendPart, Event};
use crate::feed::{Direction, Feed, Frames, Plan};

/// Place where a read begins. A forward read starts with the first event at or after this place, a
/// backward read with the last event at or before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum From {
    /// Before the first event.
    Start,
    /// After the last event that the node shows. A backward read starts with the last event.
    End,
    /// Revision in a stream, from 0. Only for regional order.
    Revision(u64),
    /// Position in the order that is read, regional or global.
    Position(u64),
    /// After all events that the cursor covers. Only for forward reads.
    ///
    /// The cursor also sets the order. With another target or filter, the read is refused if it would skip events
    /// that the first one left out. [`Cursor::unscoped`] skips them on purpose.
    Cursor(Cursor),
    /// First event with a stamp at or after this time, in milliseconds since the Unix epoch.
    Time(u64),
}

impl From {
    /// Returns the place of a cursor that was saved with [`Cursor::encode`].
    ///
    /// # Errors
    /// If the bytes are not a cursor.
    pub fn saved(bytes: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self::Cursor(Cursor::decode(Bytes::copy_from_slice(bytes))?))
    }
}

/// Filter for events. An event must match one entry of each list. An empty list matches all events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    types: Vec<String>,
    stream_prefixes: Vec<String>,
    start_unix_ms: Option<u64>,
    end_unix_ms: Option<u64>,
}

impl Filter {
    /// Returns a filter that matches all events.
    pub fn new() -> Self {
        Self::default()
    }
    /// Adds types of events.
    pub fn types<T: Into<String>>(mut self, types: impl IntoIterator<Item = T>) -> Self {
        self.types.extend(types.into_iter().map(Into::into));
        self
    }
    /// Adds prefixes of stream names.
    pub fn stream_prefixes<T: Into<String>>(
        mut self,
        prefixes: impl IntoIterator<Item = T>,
    ) -> Self {
        self.stream_prefixes.extend(prefixes.into_iter().map(Into::into));
        self
    }
    /// Selects events that [happened](Event::happened_ms) at or after this time. Not for consumer groups.
    pub fn since(mut self, unix_ms: u64) -> Self {
        self.start_unix_ms = Some(unix_ms);
        self
    }
    /// Selects events that [happened](Event::happened_ms) before this time. Not for consumer groups.
    pub fn before(mut self, unix_ms: u64) -> Self {
        self.end_unix_ms = Some(unix_ms);
        self
    }
    pub(crate) fn into_wire(self) -> v1::Filter {
        let Self { types, stream_prefixes, start_unix_ms, end_unix_ms } = self;
        v1::Filter { types, stream_prefixes, start_unix_ms, end_unix_ms }
    }
}

/// Read that is being prepared. It ends at its limit, or after the last event that exists.
#[must_use = "a read does nothing until you request its events"]
pub struct Read {
    client: Client,
    plan: Plan,
}

impl Read {
    pub(crate) fn new(client: Client, target: Target) -> Self {
        let patience = Some(client.options().timeout);
        Self { client, plan: Plan::new(target, patience) }
    }
    /// Reads the newest events first.
    pub fn backwards(mut self) -> Self {
        self.plan.direction = Direction::Backwards;
        self
    }
    /// Gives a backward read a [cursor](Events::cursor), which covers all events that exist when it begins. The read
    /// must begin at the end, in regional order. A forward read has a cursor anyway.
    pub fn with_cursor(mut self) -> Self {
        self.plan.with_cursor = true;
        self
    }
    /// Sets the place to begin. The default is the start, or the end for a backward read.
    pub fn from(mut self, from: From) -> Self {
        self.plan.from = Some(from);
        self
    }
    /// Sets the order. The default is the regional order.
    pub fn order(mut self, order: ReadOrder) -> Self {
        self.plan.order = Some(order);
        self
    }
    /// Sets the number of events after which the read ends. 0 means no limit, which is the default.
    pub fn limit(mut self, events: u64) -> Self {
        self.plan.events_max = events;
        self
    }
    /// Adds the concurrent events to each event: [`Event::concurrency`].
    pub fn with_conflicts(mut self) -> Self {
        self.plan.with_conflicts = true;
        self
    }
    /// Adds the outcome so far to each event that can lose a conflict.
    pub(crate) fn with_outcomes(mut self) -> Self {
        self.plan.with_outcomes = true;
        self
    }
    /// Adds [`Event::source`] to each event.
    pub fn with_sources(mut self) -> Self {
        self.plan.with_sources = true;
        self
    }
    /// Returns every copy of an event that a retry has written in several regions, as the log has them.
    pub fn with_copies(mut self) -> Self {
        self.plan.with_copies = true;
        self
    }
    /// Returns old events in their newest form, by the upcasters of their schema. A filter matches old and new types.
    pub fn upcast(mut self, upcast: bool) -> Self {
        self.plan.upcast = upcast;
        self
    }
    /// With true, fails at the first event whose payload the region does not hold: [`ReadError::withheld`]. With false,
    /// returns a [placeholder](Event::withheld) for it. The default is true, except that
    /// [`with_copies`](Self::with_copies) shows the own region's log as it is.
    pub fn payloads_required(mut self, required: bool) -> Self {
        self.plan.payloads_required = Some(required);
        self
    }
    /// Sets the filter.
    pub fn filter(mut self, filter: Filter) -> Self {
        self.plan.filter = Some(filter.into_wire());
        self
    }
    /// Sets the longest time without progress before the read gives up. The default is the client's
    /// timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.patience = Some(timeout);
        self
    }
    /// Returns the events as a stream. The stream sends its request when it is first polled. Dropping it
    /// ends the read.
    pub fn events(self) -> Events {
        let frames = Feed::frames(self.client, self.plan);
        Events {
            at: None,
            region: String::new(),
            pending: VecDeque::new(),
            parts: VecDeque::new(),
            part: None,
            gap: None,
            frames,
        }
    }
    /// Reads all events and returns them together.
    ///
    /// # Errors
    /// The first error of the stream.
    pub async fn collect(self) -> Result<Vec<Event>, ReadError> {
        self.events().try_collect().await
    }
    /// Reads all events, and also returns the cursor after them, for [`Condition::after`](crate::Condition::after).
    ///
    /// # Errors
    /// The first error of the stream. [`ReadError::Invalid`] for a backward read that [`with_cursor`](Self::with_cursor)
    /// does not allow.
    pub async fn collect_with_cursor(self) -> Result<(Vec<Event>, Cursor), ReadError> {
        let start = (self.plan.direction == Direction::Forwards)
            .then(|| self.plan.first_cursor().unwrap_or_else(|| Cursor::start(self.plan.order())));
        let mut events = self.with_cursor().events();
        let all = events.by_ref().try_collect().await?;
        Ok((all, required("cursor", events.cursor().or(start))?))
    }
}

/// Events of a read that ends. It holds at most one batch; the server waits for the reader.
///
/// If a node fails, the read continues at another one, without skipping or repeating an event.
pub struct Events {
    at: Option<crate::progress::Progress>,
    region: String,
    pending: VecDeque<(Event, Option<crate::progress::Mark>)>,
    parts: VecDeque<AppendPart>,
    part: Option<AppendPart>,
    gap: Option<String>,
    frames: Frames,
}

impl Events {
    /// Returns the next event, or `None` at the end. If the future is dropped, no event is lost.
    pub async fn next(&mut self) -> Option<Result<Event, ReadError>> {
        StreamExt::next(self).await
    }
    /// Returns the region that answered last, under the client's name for it, or `None` before the first
    /// answer. The revisions and regional positions of the events are valid in this region.
    pub fn region(&self) -> Option<&str> {
        Some(&*self.region).filter(|region| !region.is_empty())
    }
    /// Returns a stream in which retention has deleted events before this reader got them, once for each such gap.
    pub fn take_gap(&mut self) -> Option<String> {
        self.gap.take()
    }
    /// Returns the place of the last delivered event in its append, if the read [asked for sources](Read::with_sources).
    pub fn append_part(&self) -> Option<AppendPart> {
        self.part
    }
    /// Returns the cursor after the last delivered event. [`From::Cursor`] continues there, in any
    /// region.
    ///
    /// Returns `None` before the first answer, and for backward reads without [`Read::with_cursor`].
    pub fn cursor(&self) -> Option<Cursor> {
        self.at.as_ref().and_then(|at| at.cursor().cloned())
    }
}

impl Stream for Events {
    type Item = Result<Event, ReadError>;

    fn poll_next(self: Pin<&mut Self>, task: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some((event, mark)) = this.pending.pop_front() {
                if let (Some(at), Some(mark)) = (&mut this.at, mark) {
                    at.delivered(&event.dot, mark);
                }
                this.part = this.parts.pop_front();
                return Poll::Ready(Some(Ok(event)));
            }
            let frame = match ready!(this.frames.poll_next_unpin(task)) {
                None => return Poll::Ready(None),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                Some(Ok(frame)) => frame,
            };
            // A frame without events has only an end, which covers the events that were left out.
            if let Some(start) = frame.start.or(frame.end) {
                this.at = Some(crate::progress::Progress::new(Some(start)));
            }
            this.gap = this.gap.take().or(frame.gap);
            (this.pending, this.parts, this.region) = (frame.events, frame.parts, frame.region);
        }
    }
}

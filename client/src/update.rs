//! Rounds of read, decide and append.

use std::future::IntoFuture;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_proto::convert::Expected;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::append::{Appended, Regions};
use crate::client::Client;
use crate::error::{AppendError, ReadError};
use crate::event::{Event, NewEvent};
use crate::groups::Delivery;
use crate::query::{Condition, EventQuery};
use crate::read::From;
use crate::retry::Backoff;
use crate::state_cache::{ByState, Ends, StateCache};

/// Decision of an update. It may remember the beginning of the stream.
pub(crate) trait Decider: Send {
    /// Returns true if it cannot decide by a query.
    fn needs_stream(&self) -> bool {
        false
    }
    /// Returns the ends of the events that it remembers.
    fn resume(&mut self, _stream: &str) -> Option<Ends> {
        None
    }
    /// Returns the events to append. If `is_resumed`, `events` has only those after the remembered ones. It includes
    /// the losers of conflicts.
    fn decide(&mut self, events: &[Event], is_resumed: bool) -> Vec<NewEvent>;
}

impl<D: FnMut(&[Event]) -> Vec<NewEvent> + Send> Decider for D {
    fn decide(&mut self, events: &[Event], _: bool) -> Vec<NewEvent> {
        if !events.iter().any(Event::has_lost) {
            return self(events);
        }
        self(&Vec::from_iter(events.iter().filter(|event| !event.has_lost()).cloned()))
    }
}

/// Events of a stream, for one round.
struct History {
    events: Vec<Event>,
    /// True if they follow those that the decider remembers.
    is_resumed: bool,
    /// Revision after the last event.
    end: u64,
    /// True if the client's own region has sent them all.
    is_of_own_region: bool,
}

/// Reasons why an update failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The stream could not be read. Nothing was written.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The append failed. A wrong revision or a failed condition means that other writers were faster until the time-out.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// Update that is being prepared. `.await` runs it, and gives `None` if there was nothing to append.
#[must_use = "an update does nothing until it is awaited"]
pub struct Update<'a> {
    client: Client,
    stream: String,
    decider: Box<dyn Decider + 'a>,
    query: Option<EventQuery>,
    strict: bool,
    upcast: bool,
    regions: Regions,
    within: Duration,
    timeout: Duration,
    expect_elsewhere: bool,
    done: Option<&'a Delivery>,
}

impl Client {
    /// Reads a whole stream, and appends the events that `decide` returns for it, at the revision that was read.
    /// `decide` does not get the events that have lost a conflict.
    ///
    /// If another writer was faster, it begins again, so keep side effects out of `decide`. It never decides again
    /// after an unknown outcome. It fails if a payload is [withheld](ReadError::withheld).
    pub fn update<'a>(
        &self,
        stream: impl Into<String>,
        decide: impl FnMut(&[Event]) -> Vec<NewEvent> + Send + 'a,
    ) -> Update<'a> {
        self.update_by(stream.into(), Box::new(decide))
    }

    /// Does as [`update`](Self::update), but `decide` gets the stream's state. If `cache` has one, only the newer
    /// events are read. It cannot be combined with a [query](Update::query).
    pub fn update_state<'a, S: Default + Send>(
        &self,
        stream: impl Into<String>,
        cache: &'a StateCache<S>,
        decide: impl FnMut(&S) -> Vec<NewEvent> + Send + 'a,
    ) -> Update<'a> {
        self.update_by(stream.into(), Box::new(ByState::new(cache, decide)))
    }

    fn update_by<'a>(&self, stream: String, decider: Box<dyn Decider + 'a>) -> Update<'a> {
        Update {
            client: self.clone(),
            stream,
            decider,
            query: None,
            strict: false,
            upcast: false,
            regions: Regions(1),
            within: Duration::ZERO,
            timeout: self.options().timeout,
            expect_elsewhere: false,
            done: None,
        }
    }
}

impl<'a> Update<'a> {
    /// Decides by the events of a query instead of the stream, and appends only if no further one matches it.
    pub fn query(self, query: EventQuery) -> Self {
        Self { query: Some(query), ..self }
    }
    /// Does as [`Condition::strict`]. It needs a [query](Self::query).
    pub fn strict(self, strict: bool) -> Self {
        Self { strict, ..self }
    }
    /// Does as [`Read::upcast`](crate::Read::upcast).
    pub fn upcast(self, upcast: bool) -> Self {
        Self { upcast, ..self }
    }
    /// Does as [`Append::acknowledge`](crate::Append::acknowledge).
    pub fn acknowledge(self, regions: Regions, within: Duration) -> Self {
        Self { regions, within, ..self }
    }
    /// Sets the time after which no new round begins, and the limit of each call. The default is the client's timeout.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
    /// Does as [`Append::expect_elsewhere`](crate::Append::expect_elsewhere).
    pub fn expect_elsewhere(self, expect_elsewhere: bool) -> Self {
        Self { expect_elsewhere, ..self }
    }
    /// Does as [`Append::done`](crate::Append::done), if there is something to append.
    pub fn done(self, delivery: &'a Delivery) -> Self {
        Self { done: Some(delivery), ..self }
    }

    async fn run(mut self) -> Result<Option<Appended>, UpdateError> {
        match self.query.take() {
            Some(_) if self.decider.needs_stream() => {
                Err(AppendError::invalid("query", "has no cached state; use `update`").into())
            }
            Some(query) => self.by_query(query).await,
            None if self.strict => Err(AppendError::invalid("strict", "needs a query").into()),
            None => self.by_revision().await,
        }
    }

    async fn by_query(mut self, query: EventQuery) -> Result<Option<Appended>, UpdateError> {
        let started = Instant::now();
        let mut backoff = Backoff::default();
        loop {
            let read_at = Instant::now();
            let read = self.whole(self.client.read_query(query.clone()));
            let (history, cursor) = read.collect_with_cursor().await?;
            let events = self.decider.decide(&history, false);
            if self.has_given_up_after(read_at) {
                continue;
            }
            if events.is_empty() {
                return Ok(None);
            }
            let condition = Condition::new(query.clone()).after(cursor).strict(self.strict);
            match self.append(events).condition(condition).await {
                Err(error)
                    if error.condition_failed().is_some() && started.elapsed() < self.timeout => {}
                result => return Ok(Some(result?)),
            }
            sleep(backoff.next(self.client.jitter())).await;
        }
    }

    async fn by_revision(mut self) -> Result<Option<Appended>, UpdateError> {
        let started = Instant::now();
        let mut backoff = Backoff::default();
        let mut refused = None;
        loop {
            let read_at = Instant::now();
            let History { events, is_resumed, end: seen, is_of_own_region } =
                self.history().await?;
            let mut next = seen;
            // Reads hide the stream's last revisions if they are deleted. Revisions differ between regions.
            if refused == Some(seen) && (is_of_own_region || self.expect_elsewhere) {
                next +=
                    self.client.count_deleted(&self.stream, seen, self.expect_elsewhere).await?;
            }
            let events = self.decider.decide(&events, is_resumed);
            if self.has_given_up_after(read_at) {
                continue;
            }
            if events.is_empty() {
                return Ok(None);
            }
            let expected = next.checked_sub(1).map_or(Expected::NoStream, Expected::Revision);
            match self.append(events).expect(expected).await {
                Err(AppendError::Refused(Refusal::WrongRevision { .. }))
                    if started.elapsed() < self.timeout => {}
                result => return Ok(Some(result?)),
            }
            refused = Some(seen);
            sleep(backoff.next(self.client.jitter())).await;
        }
    }

    async fn history(&mut self) -> Result<History, ReadError> {
        if let Some(ends) = self.decider.resume(&self.stream)
            && let Some(newer) = self.read_after(&ends).await?
        {
            return Ok(newer);
        }
        self.read(self.client.read_stream(&self.stream)).await
    }

    /// Returns the events after remembered ones, unless some of those are lost or deleted.
    async fn read_after(&mut self, ends: &Ends) -> Result<Option<History>, ReadError> {
        for (nth, first) in ends.firsts.iter().enumerate() {
            // Only a read from the start can move to another region.
            let from = if nth == 0 { From::Start } else { From::Revision(first.revision) };
            let found =
                self.read(self.client.read_stream(&self.stream).from(from).limit(1)).await?;
            if !found.is_of_own_region || found.events.first() != Some(first) {
                return Ok(None);
            }
        }
        let from = From::Revision(ends.last.revision);
        let mut tail = self.read(self.client.read_stream(&self.stream).from(from)).await?;
        if tail.events.first() != Some(&ends.last) {
            return Ok(None);
        }
        tail.events.remove(0);
        // A deletion may have come after the first reads, and a remembered event may have lost.
        let is_stale = tail.events.iter().any(|it| it.kind.starts_with('$') || it.is_contested());
        Ok((!is_stale).then_some(History { is_resumed: true, ..tail }))
    }

    async fn read(&mut self, read: crate::Read) -> Result<History, ReadError> {
        let mut events = self.whole(read).events();
        let mut history = Vec::new();
        let mut is_of_own_region = true;
        while let Some(event) = events.next().await {
            history.push(event?);
            is_of_own_region &= events.region() == Some(&self.client.home().name);
        }
        let end = history.last().map_or(0, |last| last.revision + 1);
        Ok(History { events: history, is_resumed: false, end, is_of_own_region })
    }

    /// Sets the options of a read. A decision on a placeholder would ignore its event.
    fn whole(&self, read: crate::Read) -> crate::Read {
        read.with_outcomes().upcast(self.upcast).payloads_required(true).timeout(self.timeout)
    }

    /// Returns true if a history that was read at this time may have lost events. Others can take their revisions.
    fn has_given_up_after(&self, read_at: Instant) -> bool {
        !self.client.session().given_up_after(Some(read_at)).is_empty()
    }

    fn append(&self, events: Vec<NewEvent>) -> crate::Append {
        let append = self
            .client
            .append(&self.stream, events)
            .expect_elsewhere(self.expect_elsewhere)
            .acknowledge(self.regions, self.within)
            .timeout(self.timeout);
        match self.done {
            Some(delivery) => append.done(delivery),
            None => append,
        }
    }
}

impl<'a> IntoFuture for Update<'a> {
    type Output = Result<Option<Appended>, UpdateError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

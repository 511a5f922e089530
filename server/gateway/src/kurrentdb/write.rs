//! Appends with KurrentDB's expectations.
//!
//! The sequencer decides each append, in the home of its streams if they have one. KurrentDB accepts more than it does: a
//! deleted stream counts as no stream, and events that already stand where they were expected count as written. So after
//! a refusal, this node waits for the events that the sequencer has seen, and looks at the stream itself.

use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::event::{ContentHash, LINK, Spare};
use anabranch_core::region::{Known, RequestKey};
use anabranch_core::retention::{DELETED, SETTINGS_PREFIX, settings_of};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::{Context, Dot, Event, EventId, Refusal, Request, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, Store, StoreError};
use anabranch_views::read::{View, is_deleted, revisions};
use tokio::time::Instant;
use tonic::Status;

use super::error::{keeps_changing, plain, unreadable};
use super::marker::only_markers_follow;
use super::settings::{Kept, is_soft_deleted, last_kept};
use super::{Streams, link};
use crate::{Append, AppendError, Appended, Call, Pass, is_repeat};

/// Number of events at the end of a stream in which a retry without an expected revision is looked for.
const SEARCHED: u64 = 10_000;

/// State of a stream, as KurrentDB has them. The numbers are the last revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Absent,
    At(u64),
    Deleted(u64),
    Tombstoned(u64),
}

impl State {
    pub fn revision(self) -> Option<u64> {
        match self {
            Self::Absent => None,
            Self::At(last) | Self::Deleted(last) | Self::Tombstoned(last) => Some(last),
        }
    }

    /// Returns the expectation that holds until the stream gets another event.
    pub(super) fn exactly(self) -> Expected {
        self.revision().map_or(Expected::NoStream, Expected::Revision)
    }

    pub(super) fn meets(self, expected: Expected) -> bool {
        match (expected, self) {
            (Expected::Revision(revision), Self::At(last) | Self::Deleted(last)) => {
                revision == last
            }
            (Expected::NoStream, state) => !matches!(state, Self::At(_)),
            (Expected::Any, _) | (Expected::Exists, Self::At(_)) => true,
            (Expected::Revision(_) | Expected::Exists, _) => false,
        }
    }
}

/// Expectation that does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub stream: String,
    pub expected: Expected,
    pub actual: State,
}

impl Violation {
    /// Returns true if clients must hear that the stream is deleted, and not that its revision is another one.
    pub fn is_of_deleted(&self) -> bool {
        matches!(
            (self.actual, self.expected),
            (State::Tombstoned(_), _) | (State::Deleted(_), Expected::Exists)
        )
    }
}

/// Reason why an append was not acknowledged.
#[derive(Debug)]
pub enum Fault {
    /// At least one expectation does not hold.
    Wrong(Vec<Violation>),
    /// A stream to write to is closed for good.
    Tombstoned(String),
    Other(Status),
}

impl From<Status> for Fault {
    fn from(status: Status) -> Self {
        Self::Other(status)
    }
}

/// An append that this node holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// Last revision of each stream, in the order in which the append names them.
    pub revisions: Vec<(String, u64)>,
    /// Position of the last event; `None` if the append has no events.
    pub position: Option<u64>,
    /// True if this very call has written the events, one right after the other.
    pub is_new: bool,
}

impl Streams {
    /// Returns the state of a stream at this node.
    pub async fn state_of(&self, stream: &str) -> Result<State, Status> {
        let (head, is_tombstoned, may_be_deleted) = self.gateway.region(|region| {
            let has_settings = region.stream(&[SETTINGS_PREFIX, stream].concat()).is_some();
            (
                region.stream(stream),
                region.retention().deleted().is_tombstoned(stream),
                has_settings || !region.retention().deleted().of_stream(stream).is_empty(),
            )
        });
        let Some(last) = head.map(|head| head.next_revision - 1) else { return Ok(State::Absent) };
        if is_tombstoned {
            return Ok(State::Tombstoned(last));
        }
        if !may_be_deleted {
            return Ok(State::At(last));
        }
        let state = Arc::clone(self.state());
        let stream = stream.to_owned();
        let is_deleted =
            blocking(move || is_soft_deleted(&*state, &stream, last)).await.map_err(unreadable)?;
        Ok(if is_deleted { State::Deleted(last) } else { State::At(last) })
    }

    /// Appends what a client has sent. `checks` are about any streams.
    pub async fn append_events(
        &self,
        call: &Call,
        events: Vec<Event>,
        checks: Vec<Expectation>,
    ) -> Result<Written, Fault> {
        let deadline = self.deadline(call);
        match (events.iter().find(|event| event.stream.starts_with('$')), &checks[..]) {
            (None, [check]) if events.is_empty() => self.append_nothing(call, check).await,
            (None, _) => {
                let events = self.pin_links(&call.pass, events, &checks).await?;
                self.write(call, deadline, events, checks).await
            }
            (Some(own), [check]) if settings_of(&check.stream).is_some() && own.stream == check.stream => {
                self.write_settings(call, deadline, events, check).await
            }
            (Some(own), _) => Err(Status::invalid_argument(format!(
                "{:.80} belongs to the store; of the streams that begin with '$', clients append only to `$$STREAM`, by itself",
                own.stream
            ))
            .into()),
        }
    }

    async fn pin_links(
        &self,
        pass: &Pass,
        events: Vec<Event>,
        checks: &[Expectation],
    ) -> Result<Vec<Event>, Status> {
        if events.iter().all(|event| event.kind != LINK) {
            return Ok(events);
        }
        let state = Arc::clone(self.state());
        let checks = checks.to_vec();
        pass.account
            .append_work(move |_| link::pin_all(&*state, events, &checks))
            .await
            .map_err(unreadable)
    }

    async fn append_nothing(&self, call: &Call, check: &Expectation) -> Result<Written, Fault> {
        let Expectation { stream, expected } = check.clone();
        call.pass
            .check_on(anabranch_core::atlas::access::Verb::Append, &stream)
            .map_err(super::error::refused)?;
        let actual = self.state_of(&stream).await?;
        if !actual.meets(expected) || matches!(actual, State::Tombstoned(_)) {
            return Err(Fault::Wrong(vec![Violation { stream, expected, actual }]));
        }
        Ok(Written {
            revisions: Vec::from_iter(actual.revision().map(|last| (stream, last))),
            position: None,
            is_new: false,
        })
    }

    /// Appends events if all checks hold, and waits until this node holds them.
    pub(super) async fn write(
        &self,
        call: &Call,
        deadline: Instant,
        mut events: Vec<Event>,
        checks: Vec<Expectation>,
    ) -> Result<Written, Fault> {
        let mut expectations = self.first_expectations(&checks).await?;
        let spare = Spare::of(&events);
        // Expectations that stand for such checks are this protocol's own.
        let regional_checks =
            checks.iter().all(|on| matches!(on.expected, Expected::Any | Expected::Exists));
        loop {
            let request = Request { producer: None, events };
            let submission = Submission { expectations, regional_checks, ..request.into() };
            let within = Some(deadline.saturating_duration_since(Instant::now()));
            let failed = match self
                .gateway
                .appends()
                .submit(Call { within, ..call.clone() }, Append::from(submission))
                .await
            {
                Ok(appended) => {
                    return self.acknowledge(appended, deadline, &spare, &checks).await;
                }
                Err(failed) => failed,
            };
            events = spare.events();
            let is_reused = is_repeat(&failed.error);
            match &*failed.error {
                AppendError::Refused(Refusal::Tombstoned { stream }) => {
                    return Err(Fault::Tombstoned(stream.clone()));
                }
                AppendError::Refused(Refusal::WrongRevision { found, .. }) => {
                    for wrong in found {
                        self.await_revision(&wrong.expectation.stream, wrong.actual, deadline)
                            .await?;
                    }
                }
                _ if is_reused => self.await_ids(&events, deadline).await?,
                _ => return Err(plain(failed.into()).into()),
            }
            if let Some(written) = self.find_written(&events, &checks).await? {
                return Ok(written);
            }
            self.check_not_purged(&events, &checks).await?;
            expectations = self.judge(&checks).await?;
            if is_reused {
                return Err(plain(failed.into()).into());
            }
            if Instant::now() >= deadline {
                return Err(keeps_changing().into());
            }
        }
    }

    /// Returns the expectations for the sequencer. It would take a deleted stream for one that exists. So such a stream
    /// is expected to be absent: either that fails, and the checks are judged here, or it has no events.
    async fn first_expectations(&self, checks: &[Expectation]) -> Result<Vec<Expectation>, Status> {
        let mut expectations = checks.to_vec();
        for on in expectations.iter_mut().filter(|on| on.expected == Expected::Exists) {
            if matches!(self.state_of(&on.stream).await?, State::Deleted(_) | State::Tombstoned(_))
            {
                on.expected = Expected::NoStream;
            }
        }
        Ok(expectations)
    }

    /// Judges the checks by what this node holds. If all hold, returns expectations that hold as long as that is so.
    async fn judge(&self, checks: &[Expectation]) -> Result<Vec<Expectation>, Fault> {
        let mut expectations = Vec::new();
        let mut wrong = Vec::new();
        for Expectation { stream, expected } in checks.iter().cloned() {
            let actual = self.state_of(&stream).await?;
            let has_read_all = self.is_last_shown(&stream, expected, actual).await?;
            match expected {
                _ if has_read_all => {
                    expectations.push(Expectation { stream, expected: actual.exactly() })
                }
                _ if !actual.meets(expected) => wrong.push(Violation { stream, expected, actual }),
                Expected::NoStream => {
                    expectations.push(Expectation { stream, expected: actual.exactly() })
                }
                _ => expectations.push(Expectation { stream, expected }),
            }
        }
        if wrong.is_empty() { Ok(expectations) } else { Err(Fault::Wrong(wrong)) }
    }

    /// Returns true if only deleted events and markers follow the expected one. A client cannot read their revisions.
    async fn is_last_shown(
        &self,
        stream: &str,
        expected: Expected,
        actual: State,
    ) -> Result<bool, Status> {
        let (Expected::Revision(revision), State::At(last) | State::Deleted(last)) =
            (expected, actual)
        else {
            return Ok(false);
        };
        if self.gateway.region(|region| region.retention().deleted().of_stream(stream).is_empty()) {
            return Ok(false);
        }
        let state = Arc::clone(self.state());
        let stream = stream.to_owned();
        let is_last = move || match actual {
            State::Deleted(_) => only_markers_follow(&*state, &stream, revision, last),
            _ => last_kept(&*state, &stream, last).map(|kept| kept == Kept::Event(revision)),
        };
        blocking(is_last).await.map_err(unreadable)
    }

    /// Waits for the event that has made an append fail. A client reads the stream next, and must find it.
    async fn await_revision(
        &self,
        stream: &str,
        last: Option<u64>,
        deadline: Instant,
    ) -> Result<(), Status> {
        if self
            .await_state(deadline, |region| {
                region.stream(stream).map(|head| head.next_revision - 1) >= last
            })
            .await
        {
            return Ok(());
        }
        Err(Status::unavailable(format!(
            "{stream:.80} has events that have not reached this node yet; nothing was written"
        )))
    }

    /// Waits for an earlier event with one of these ids. The home may have written it a moment ago.
    async fn await_ids(&self, events: &[Event], deadline: Instant) -> Result<(), Status> {
        let ids = Vec::from_iter(
            events.iter().filter_map(|event| Some((event.stream.as_str(), event.id?))),
        );
        let key = RequestKey {
            producer: None,
            ids: &ids,
            content: ContentHash(0),
            first_sent: Stamp::MAX,
        };
        if self.await_state(deadline, |region| region.known(&key) != Known::New).await {
            return Ok(());
        }
        Err(Status::unavailable(
            "events with these ids were written, but have not reached this node yet",
        ))
    }

    async fn acknowledge(
        &self,
        appended: Appended,
        deadline: Instant,
        spare: &Spare,
        checks: &[Expectation],
    ) -> Result<Written, Fault> {
        let Appended { first, events: count, position, revisions, repeated, .. } = appended;
        let last = Dot { seq: first.seq.plus(u64::from(count) - 1), ..first };
        self.await_written(&Context::from_iter([(last.origin.clone(), last.seq)]), deadline)
            .await?;
        // The sequencer knows a retry by its events alone. With another expected revision, it is a different append.
        if repeated
            && let [Expectation { stream, expected: Expected::Revision(after) }] = checks
            && let events = spare.events()
            && only_to(stream, &events)
            && !self.is_purged_after(*after, count, &revisions).await?
        {
            if let Some(written) = self.find_written(&events, checks).await? {
                return Ok(written);
            }
            self.judge(checks).await?;
            return Err(Status::invalid_argument(format!(
                "{stream:.80} already has events with these ids, at other revisions"
            ))
            .into());
        }
        let before =
            if !repeated && self.gateway.region(|region| region.origin() == Some(&last.origin)) {
                Some(position + u64::from(count) - 1)
            } else {
                let store = self.state().store().clone();
                blocking(move || position_of(&store, &last)).await.map_err(unreadable)?
            };
        let mark = self.mark()?;
        Ok(Written {
            revisions,
            position: before.map(|before| mark.position(before)),
            is_new: !repeated,
        })
    }

    /// Returns true if a remembered append to one stream stood right after a revision, and a purge has taken some of it.
    async fn is_purged_after(
        &self,
        after: u64,
        events: u32,
        last_revisions: &[(String, u64)],
    ) -> Result<bool, Status> {
        let [(stream, last)] = last_revisions else { return Ok(false) };
        let end = self.gateway.region(|region| revisions(region, stream));
        if after.checked_add(events.into()) != Some(*last) || *last >= end {
            return Ok(false);
        }
        let store = self.state().store().clone();
        let stream = stream.clone();
        let first = blocking(move || store.read_revision(&stream, after + 1)).await;
        Ok(first.map_err(unreadable)?.is_none())
    }

    /// Refuses the retry of an append that began a stream, once a purge has left only its first id. A deleted stream
    /// would take it as a new beginning.
    async fn check_not_purged(
        &self,
        events: &[Event],
        checks: &[Expectation],
    ) -> Result<(), Fault> {
        let [Expectation { stream, expected: Expected::NoStream }] = checks else { return Ok(()) };
        let Some(id) = events.first().and_then(|first| first.id) else { return Ok(()) };
        let actual @ State::Deleted(_) = self.state_of(stream).await? else { return Ok(()) };
        let store = self.state().store().clone();
        let name = stream.clone();
        let first = blocking(move || store.read_revision(&name, 0)).await.map_err(unreadable)?;
        let kept_end = self.state().store().kept_end();
        if first.is_some_and(|first| first.event.id == Some(id) && first.position < kept_end) {
            let wrong = Violation { stream: stream.clone(), expected: Expected::NoStream, actual };
            return Err(Fault::Wrong(vec![wrong]));
        }
        Ok(())
    }

    /// Returns the result of earlier appends that have written these very events, in whichever grouping.
    pub(super) async fn find_written(
        &self,
        events: &[Event],
        checks: &[Expectation],
    ) -> Result<Option<Written>, Status> {
        let [Expectation { stream, expected }] = checks else { return Ok(None) };
        let ids: Option<Vec<_>> = events.iter().map(|event| event.id).collect();
        let Some(ids) = ids.filter(|_| only_to(stream, events)) else { return Ok(None) };
        let end = self.gateway.region(|region| revisions(region, stream));
        let count = ids.len() as u64;
        let revisions = match *expected {
            Expected::NoStream => 0..count,
            Expected::Revision(last) => last.saturating_add(1)..last.saturating_add(1 + count),
            Expected::Any | Expected::Exists => end.saturating_sub(SEARCHED + count)..end,
        };
        if revisions.end > end {
            return Ok(None);
        }
        let state = Arc::clone(self.state());
        let name = stream.clone();
        let last =
            blocking(move || find(&*state, &name, revisions, &ids)).await.map_err(unreadable)?;
        let mark = self.mark()?;
        Ok(last.map(|last| Written {
            revisions: vec![(stream.clone(), last.revision)],
            position: Some(mark.position(last.position)),
            is_new: false,
        }))
    }
}

/// Returns the position of an event. For a purged one, that is a position between the same remaining events.
fn position_of(store: &Store, dot: &Dot) -> Result<Option<u64>, StoreError> {
    let slice = store.read_origin(&dot.origin, dot.seq, 1)?.pop();
    Ok(slice.map(|slice| slice.source.position + dot.seq.0 - slice.bundle().first().0))
}

fn only_to(stream: &str, events: &[Event]) -> bool {
    events.iter().all(|event| event.stream == stream)
}

/// Returns the last of the events with these ids, if all of them are within `open`, in this order. Deleted
/// or purged events and markers in the middle of the stream do not count as revisions.
fn find(
    view: &impl View,
    stream: &str,
    mut open: std::ops::Range<u64>,
    mut ids: &[EventId],
) -> Result<Option<PlacedEvent>, StoreError> {
    let store = view.store();
    let is_in_the_middle = open.start > 0;
    let end = view.region(|region| revisions(region, stream));
    while open.start < open.end.min(end) {
        let events = (open.end - open.start).min(256) as usize;
        let page =
            store.read_applied(stream, open.start, Direction::Forward, events, 1024 * 1024)?;
        if page.is_empty() {
            break;
        }
        for one in page {
            if is_in_the_middle {
                open.end += one.revision - open.start;
            } else if one.revision >= open.end {
                return Ok(None);
            }
            open.start = one.revision + 1;
            match ids {
                [only] if one.event.id == Some(*only) => return Ok(Some(one)),
                [next, rest @ ..] if one.event.id == Some(*next) => ids = rest,
                _ if is_in_the_middle
                    && (is_deleted(view, &one) || *one.event.kind == *DELETED) =>
                {
                    open.end += 1
                }
                _ => {}
            }
        }
    }
    Ok(None)
}

//! Frames of a read, over as many connections as necessary.
//!
//! A feed remembers the end of the last frame that it delivered. If the connection is lost, it asks the
//! next node to continue there: forwards from the frame's cursor, backwards from the place of the last
//! event.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::{Cursor, ReadOrder};
use anabranch_proto::convert::Problem;
use anabranch_proto::convert::TRACEPARENT;
use anabranch_proto::v1;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_request::{From as WireFrom, Target};
use anabranch_proto::v1::read_response::{Batch, Frame as WireFrame};
use futures_util::stream::{BoxStream, Peekable, unfold};
use futures_util::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status, Streaming};

use crate::call::Route;
use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::ReadError;
use crate::event::{AppendPart, Event, of_run};
use crate::failure::ReadFailure;
use crate::nodes::Node;
use crate::progress::{self, Mark};
use crate::read::From;
use crate::watchdog::unless;

/// Duration after which a connection counts as good, even if it brought no event.
pub(crate) const LASTING: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forwards,
    Backwards,
}

/// Request of a read.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) target: Target,
    pub(crate) order: Option<ReadOrder>,
    pub(crate) direction: Direction,
    pub(crate) from: Option<From>,
    /// Most events to read; 0 means no limit.
    pub(crate) events_max: u64,
    pub(crate) follow: bool,
    pub(crate) filter: Option<v1::Filter>,
    pub(crate) heartbeat: Duration,
    pub(crate) with_conflicts: bool,
    pub(crate) with_sources: bool,
    pub(crate) with_copies: bool,
    pub(crate) with_outcomes: bool,
    pub(crate) without_losers: bool,
    pub(crate) with_truncations: bool,
    pub(crate) upcast: bool,
    /// With `None`, payloads are required in fallback regions only.
    pub(crate) payloads_required: Option<bool>,
    pub(crate) with_cursor: bool,
    /// Longest time without progress, or `None` for no limit.
    pub(crate) patience: Option<Duration>,
}

impl Plan {
    pub(crate) fn new(target: Target, patience: Option<Duration>) -> Self {
        Self {
            target,
            order: None,
            direction: Direction::Forwards,
            from: None,
            events_max: 0,
            follow: false,
            filter: None,
            heartbeat: Duration::from_secs(1),
            with_conflicts: false,
            with_sources: false,
            with_copies: false,
            with_outcomes: false,
            without_losers: false,
            with_truncations: false,
            upcast: false,
            payloads_required: None,
            with_cursor: false,
            patience,
        }
    }

    /// Returns the requested order, or else the order of the cursor where the read begins.
    pub(crate) fn order(&self) -> ReadOrder {
        match (self.order, &self.from) {
            (Some(order), _) => order,
            (None, Some(From::Cursor(cursor))) => cursor.order,
            (None, _) => ReadOrder::Regional,
        }
    }
    /// Returns the cursor where a forward read begins, if it is known before the first answer.
    pub(crate) fn first_cursor(&self) -> Option<Cursor> {
        match &self.from {
            _ if self.direction == Direction::Backwards => None,
            None | Some(From::Start) => Some(Cursor::start(self.order())),
            Some(From::Cursor(cursor)) => Some(cursor.clone()),
            Some(_) => None,
        }
    }
    /// Refuses requests that are wrong in an obvious way, without asking a node.
    fn check(&self) -> Result<(), ReadError> {
        let wrong = |field: &str, problem: &str| {
            Err(ReadError::Invalid { field: field.into(), problem: problem.into() })
        };
        match &self.from {
            Some(From::Cursor(_)) if self.direction == Direction::Backwards => {
                wrong("from.cursor", "a cursor can only resume forward reads")
            }
            Some(From::Cursor(cursor)) if cursor.order != self.order() => {
                wrong("from.cursor", "the cursor was taken in another order")
            }
            _ => Ok(()),
        }
    }
}

/// Kind of a frame.
#[derive(Debug)]
pub(crate) enum Sign {
    Events,
    CaughtUp,
    FellBehind,
    Heartbeat { blocked_by: Vec<String> },
}

/// Frame that was read. `start` and `end` are the cursors before its first event and after its last.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) events: VecDeque<(Event, Option<Mark>)>,
    /// Places of the first events in their appends, if the read asked for sources.
    pub(crate) parts: VecDeque<AppendPart>,
    /// Stream in which retention has deleted events before the reader got them.
    pub(crate) gap: Option<String>,
    pub(crate) start: Option<Cursor>,
    pub(crate) end: Option<Cursor>,
    pub(crate) sign: Sign,
    /// Region that sent the frame.
    pub(crate) region: String,
}

pub(crate) type Frames = BoxStream<'static, Result<Frame, ReadError>>;

/// Place where the next connection begins.
#[derive(Debug)]
enum Place {
    /// Start of the plan, since nothing was read yet.
    Planned,
    /// Forwards, after this cursor.
    After(Cursor),
    /// Backwards, at or before this revision or position.
    Before(WireFrom),
    /// End of the read.
    End,
}

/// Connection in use.
struct Open {
    stream: Peekable<Streaming<v1::ReadResponse>>,
    since: Instant,
}

impl Open {
    /// Sends the request to a node.
    async fn at(
        client: &Client,
        node: Arc<Node>,
        request: v1::ReadRequest,
        silence: Duration,
    ) -> Result<Self, ReadFailure> {
        let mut request = Request::new(request);
        if let Some(Ok(parent)) = client.traceparent().map(str::parse) {
            request.metadata_mut().insert(TRACEPARENT, parent);
        }
        let mut events = EventsClient::new(node.channel())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let opening = async {
            let opened = events.read(request).await;
            let opened = opened.inspect_err(|status| node.failed(client.dialer(), status));
            let mut stream = opened.map_err(ReadFailure::of)?.into_inner().peekable();
            // A node with a slow disk accepts the call at once.
            if client.options().hedge_after.is_some()
                && let Some(Err(status)) = Pin::new(&mut stream).peek().await
            {
                return Err(ReadFailure::of(status.clone()));
            }
            Ok(Self { stream, since: Instant::now() })
        };
        timeout(silence, opening).await.unwrap_or_else(|_| {
            node.renew(client.dialer());
            let silent = format!("{} did not answer within {silence:?}", node.address);
            Err(ReadFailure::Broken(Status::deadline_exceeded(silent)))
        })
    }
}

/// One read, over as many connections as necessary.
pub(crate) struct Feed {
    client: Client,
    plan: Plan,
    place: Place,
    delivered: u64,
    connected_once: bool,
    open: Option<Open>,
    route: Option<Route>,
    progressed: bool,
}

impl Feed {
    /// Returns the frames of a read. If `next` is dropped, the future inside continues later, so no frame
    /// is lost.
    pub(crate) fn frames(client: Client, plan: Plan) -> Frames {
        let place = plan.first_cursor().map_or(Place::Planned, Place::After);
        let feed = Self {
            client,
            plan,
            place,
            delivered: 0,
            connected_once: false,
            open: None,
            route: None,
            progressed: false,
        };
        unfold(Some(feed), |feed| async {
            let mut feed = feed?;
            match feed.next().await? {
                Ok(frame) => Some((Ok(frame), Some(feed))),
                Err(error) => Some((Err(error), None)),
            }
        })
        .fuse()
        .boxed()
    }

    async fn next(&mut self) -> Option<Result<Frame, ReadError>> {
        if let Err(error) = self.plan.check() {
            return Some(Err(error));
        }
        loop {
            if self.finished() {
                return None;
            }
            let portable = self.portable();
            let (client, patience) = (&self.client, self.plan.patience);
            if self.plan.follow
                && self.route.take_if(|route| route.is_left_behind(client)).is_some()
            {
                self.open = None;
            }
            let route = self.route.get_or_insert_with(|| Route::new(client, patience, portable));
            let silence = route.silence(client, portable);
            let failure = match unless(silence, self.step()).await.unwrap_or_else(Err) {
                Ok(Some(wire)) => return Some(self.accept(wire)),
                Ok(None) if !self.plan.follow => return None,
                Ok(None) => ReadFailure::Broken(Status::unavailable("the node ended the stream")),
                Err(failure) => failure,
            };
            if let Err(error) = self.recover(failure).await {
                return Some(Err(error));
            }
        }
    }

    fn finished(&self) -> bool {
        let limit = self.plan.events_max;
        matches!(self.place, Place::End) || (limit > 0 && limit <= self.delivered)
    }

    /// Returns true if the request means the same in another region.
    fn portable(&self) -> bool {
        let global = self.plan.order() == ReadOrder::Global;
        match &self.place {
            Place::After(_) | Place::End => true,
            Place::Before(_) => global,
            Place::Planned => match self.plan.from {
                Some(From::Position(_)) => global,
                Some(From::Revision(_)) => false,
                _ => true,
            },
        }
    }

    async fn step(&mut self) -> Result<Option<v1::ReadResponse>, ReadFailure> {
        let silence = self.silence();
        if self.open.is_none() {
            self.open = Some(self.connect(silence).await?);
        }
        let open = self.open.as_mut().expect("the connection was opened above");
        let silent = || {
            let text = format!("the node sent nothing for {silence:?}");
            ReadFailure::Broken(Status::deadline_exceeded(text))
        };
        let next = timeout(silence, open.stream.try_next()).await;
        next.map_err(|_| silent())?.map_err(ReadFailure::of)
    }

    /// Returns the longest time that a node may be silent. This includes the wait for the session, which
    /// only happens before the first frame.
    fn silence(&self) -> Duration {
        let options = self.client.options();
        let alive = if self.plan.follow {
            self.plan.heartbeat * 3 + Duration::from_secs(2)
        } else {
            options.attempt_timeout
        };
        alive + options.session_wait
    }

    async fn connect(&mut self, silence: Duration) -> Result<Open, ReadFailure> {
        let portable = self.portable();
        let mut request = self.request();
        let client = &self.client;
        let patience = self.plan.patience;
        let route = self.route.get_or_insert_with(|| Route::new(client, patience, portable));
        // A placeholder from a fallback region would move the cursor past a payload that the own region may hold.
        request.payloads_required.get_or_insert(!self.plan.with_copies || route.is_away(client));
        let open = |node| Open::at(client, node, request.clone(), silence);
        match client.options().hedge_after {
            Some(after) => route.hedge(client, after, open).await,
            None => open(route.node(client)).await,
        }
    }

    fn request(&self) -> v1::ReadRequest {
        let backwards = self.plan.direction == Direction::Backwards;
        // The session is only sent at the beginning of a subscription, so that "caught up" covers the
        // session. A subscription that continues from its cursor cannot go back, and will receive the
        // session's events anyway.
        let waits = !(self.plan.follow && self.connected_once);
        let direction = if backwards { v1::Direction::Backwards } else { v1::Direction::Forwards };
        v1::ReadRequest {
            target: Some(self.plan.target.clone()),
            order: v1::Order::from(self.plan.order()) as i32,
            direction: direction as i32,
            from: self.from(),
            max_events: self.plan.events_max.saturating_sub(self.delivered),
            follow: self.plan.follow,
            filter: self.plan.filter.clone(),
            session_token: if waits { self.client.session().to_send() } else { Default::default() },
            session_deadline_ms: self.client.options().session_wait.as_millis() as u32,
            heartbeat_ms: self.plan.heartbeat.as_millis() as u32,
            with_conflicts: self.plan.with_conflicts,
            with_sources: self.plan.with_sources,
            with_copies: self.plan.with_copies,
            with_outcomes: self.plan.with_outcomes,
            without_losers: self.plan.without_losers,
            with_truncations: self.plan.with_truncations,
            upcast: self.plan.upcast,
            payloads_required: self.plan.payloads_required,
            with_cursor: self.plan.with_cursor && matches!(self.place, Place::Planned),
            runs: true,
        }
    }

    fn from(&self) -> Option<WireFrom> {
        match (&self.place, &self.plan.from) {
            (Place::After(cursor), _) if cursor.context.is_empty() => {
                Some(WireFrom::Start(v1::read_request::Start {}))
            }
            (Place::After(cursor), _) => Some(WireFrom::Cursor(cursor.encode())),
            (Place::Before(place), _) => Some(place.clone()),
            (Place::Planned | Place::End, planned) => planned.as_ref().map(to_wire),
        }
    }

    fn accept(&mut self, wire: v1::ReadResponse) -> Result<Frame, ReadError> {
        self.client.session().merge_answer(&wire.session_token)?;
        self.connected_once = true;
        let end = if wire.cursor.is_empty() { None } else { Some(Cursor::decode(wire.cursor)?) };
        let (batch, sign) = match wire.frame {
            Some(WireFrame::Batch(batch)) => (batch, Sign::Events),
            Some(WireFrame::CaughtUp(_)) => (Batch::default(), Sign::CaughtUp),
            Some(WireFrame::FellBehind(_)) => (Batch::default(), Sign::FellBehind),
            Some(WireFrame::Heartbeat(beat)) => {
                (Batch::default(), Sign::Heartbeat { blocked_by: beat.blocked_by })
            }
            // This release can ignore kinds of frames that it does not know.
            None => (Batch::default(), Sign::Events),
        };
        let sources = batch.events.iter().map_while(|event| event.source.as_ref());
        let parts = sources.map(AppendPart::try_from).collect::<Result<_, _>>()?;
        let events = self.events(batch)?;
        self.delivered += events.len() as u64;
        self.progressed |= !events.is_empty();
        self.settled();
        let frame = match self.plan.direction {
            Direction::Forwards => self.forwards(events, end, sign)?,
            Direction::Backwards => self.backwards(events, end, sign),
        };
        let gap = Some(wire.gap).filter(|stream| !stream.is_empty());
        if let Some(stream) = &gap {
            tracing::warn!(stream, "retention has deleted events before this reader got them");
        }
        Ok(Frame { parts, gap, ..frame })
    }

    fn events(&self, batch: Batch) -> Result<Vec<Event>, ReadError> {
        let recorded = batch.events.into_iter().map(Event::try_from);
        let mut events = recorded.collect::<Result<Vec<_>, _>>()?;
        events.reserve(batch.runs.iter().map(|run| run.revisions.len()).sum());
        for run in batch.runs {
            of_run(run, self.plan.order(), &mut events)?;
        }
        Ok(events)
    }

    fn forwards(
        &mut self,
        events: Vec<Event>,
        end: Option<Cursor>,
        sign: Sign,
    ) -> Result<Frame, ReadError> {
        let Some(end) = end else {
            if !events.is_empty() {
                return Err(Problem::Missing.of("cursor").into());
            }
            return Ok(self.frame(VecDeque::new(), None, None, sign));
        };
        self.place = Place::After(end.clone());
        if events.is_empty() {
            return Ok(self.frame(VecDeque::new(), None, Some(end), sign));
        }
        let cuts = progress::cuts(&end.context, events.iter().map(|event| &event.dot));
        let start = end.before_batch(cuts.start);
        let events = events.into_iter().zip(cuts.marks.into_iter().map(Some)).collect();
        Ok(self.frame(events, Some(start), Some(end), sign))
    }

    fn frame(
        &self,
        events: VecDeque<(Event, Option<Mark>)>,
        start: Option<Cursor>,
        end: Option<Cursor>,
        sign: Sign,
    ) -> Frame {
        let region = self.route.as_ref().map(|route| route.region(&self.client).to_owned());
        Frame {
            events,
            parts: VecDeque::new(),
            gap: None,
            start,
            end,
            sign,
            region: region.unwrap_or_default(),
        }
    }

    fn backwards(&mut self, events: Vec<Event>, end: Option<Cursor>, sign: Sign) -> Frame {
        if let Some(last) = events.last() {
            let of_stream = match &self.plan.target {
                Target::Query(query) => matches!(query.within, Some(v1::query::Within::Stream(_))),
                target => matches!(target, Target::Stream(_)),
            };
            let regional = self.plan.order() == ReadOrder::Regional;
            let (at, from): (u64, fn(u64) -> WireFrom) = match last.global_position() {
                Some(position) => (position, WireFrom::Position),
                None if of_stream && regional => (last.revision, WireFrom::Revision),
                None => (last.position().unwrap_or_default(), WireFrom::Position),
            };
            // Position 0 of one shard is not the end of the others. Nodes refuse to resume such a read.
            let spans_shards = regional
                && !of_stream
                && self.client.session().seen().iter().any(|(origin, _)| origin.shard.0 > 0);
            let before = at.checked_sub(1).or(spans_shards.then_some(0));
            self.place = before.map_or(Place::End, |before| Place::Before(from(before)));
        }
        let events = events.into_iter().map(|event| (event, None)).collect();
        self.frame(events, None, end, sign)
    }

    fn settled(&mut self) {
        if let Some(route) = &mut self.route {
            route.settled(&self.client);
        }
    }

    /// Chooses the next node, and waits before the next attempt.
    async fn recover(&mut self, failure: ReadFailure) -> Result<(), ReadError> {
        let lasted = self.open.take().is_some_and(|open| open.since.elapsed() >= LASTING);
        let portable = self.portable();
        let client = &self.client;
        let patience = self.plan.patience;
        let route = self.route.get_or_insert_with(|| Route::new(client, patience, portable));
        // Failures before the last progress no longer count.
        if std::mem::take(&mut self.progressed) || lasted {
            route.fresh(client, patience, portable);
        }
        if self.connected_once {
            tracing::info!(?failure, "a read lost its node and continues at another one");
        }
        let after = route.after(client, failure)?;
        sleep(after).await;
        Ok(())
    }
}

fn to_wire(from: &From) -> WireFrom {
    match from {
        From::Start => WireFrom::Start(v1::read_request::Start {}),
        From::End => WireFrom::End(v1::read_request::End {}),
        From::Revision(revision) => WireFrom::Revision(*revision),
        From::Position(position) => WireFrom::Position(*position),
        From::Cursor(cursor) => WireFrom::Cursor(cursor.encode()),
        From::Time(unix_ms) => WireFrom::UnixMs(*unix_ms),
    }
}

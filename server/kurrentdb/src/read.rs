//! Reads and catch-up subscriptions. Each is one read of our own API.

mod passed;
mod stored;

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::blocking;
use anabranch_base::grpc::encoded::Messages;
use anabranch_core::atlas::access::Verb;
use anabranch_core::happened::{TIME_KEY, parse_time};
use anabranch_core::retention::{DELETED, TOMBSTONED, settings_of};
use anabranch_core::{Cursor, Incarnation, ReadOrder};
use anabranch_gateway::kurrentdb::{Coarse, Log, Overdue, Place, Side, State};
use anabranch_gateway::reads::runs::Run;
use anabranch_gateway::{Call, Pass};
use anabranch_proto::convert::read_order;
use anabranch_proto::kurrentdb::read_request::Options;
use anabranch_proto::kurrentdb::read_response::{Checkpoint, Content, Progress};
use anabranch_proto::v1::read_request::{All, End, From, Start, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::well_known::Timestamp;
use anabranch_proto::{kurrentdb as wire, v1};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use passed::Passed;
use stored::Stored;
use tonic::Status;

use super::KurrentDb;
use super::error::{deleted, missing, plain, refused};
use super::event::{IMPORTED_FROM, Uuids, dot_in, name_of, named};
use super::filter::{Filter, Source, compile, lets_pass, wanted};
use super::show::Show;
use super::streams::position;
use super::subscriptions::check_not_internal;

/// Number of events in a window of a filter, unless the client says another.
const WINDOW: u32 = 32;
/// Bytes of messages that are encoded at once. Events can still be deleted until their turn.
const PIECE_BYTES: usize = 64 * 1024;

type Frames = BoxStream<'static, Result<v1::ReadResponse, Status>>;
type Responses = BoxStream<'static, Result<Messages, Status>>;

/// Kind of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Forwards,
    Backwards,
    Following,
}

/// Place where a read begins, as the client has named it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Begin {
    Start,
    End,
    /// A revision of a stream, or a position.
    At(u64),
}

impl Begin {
    /// Returns the name of the source, and the place in it.
    pub(super) fn of(
        stream: Option<wire::StreamStart>,
        all: Option<&wire::AllStart>,
    ) -> Result<(String, Self), Status> {
        let (name, number, is_end) = match (stream, all) {
            (Some(start), _) => (name_of(start.stream)?, start.revision, start.end.is_some()),
            (None, Some(start)) => {
                (Source::ALL.to_owned(), start.position.map(|at| at.commit), start.end.is_some())
            }
            (None, None) => return Err(missing("stream")),
        };
        let begin = match number {
            Some(number) if number >= i64::MAX as u64 => Self::End,
            Some(0) if !matches!(Source::of(&name), Source::Stream(_)) => Self::Start,
            Some(number) => Self::At(number),
            None if is_end => Self::End,
            None => Self::Start,
        };
        Ok((name, begin))
    }
}

fn is_overdue(Overdue { too_many, until_ms }: &Overdue, event: &v1::RecordedEvent) -> bool {
    let imported_ms = || {
        event.metadata.get(IMPORTED_FROM).and_then(|_| parse_time(event.metadata.get(TIME_KEY)?))
    };
    (*until_ms > 0 && imported_ms().unwrap_or(event.unix_ms) <= *until_ms)
        || (!too_many.is_empty() && dot_in(event).is_some_and(|dot| too_many.covers_dot(&dot)))
}

/// Message for the client. An event is shown only when its turn comes, because its link may lead to a large one.
enum Due {
    Stored(Stored),
    Event(Box<v1::RecordedEvent>),
    Ready(Box<Content>),
    /// The end of the read.
    Failed(Status),
}

impl Due {
    fn ready(content: Content) -> Self {
        Self::Ready(Box::new(content))
    }
}

/// A read in progress.
struct Reading {
    show: Show,
    /// Incarnation of the region when the read began. Its start and its marks hold only for that one.
    life: Option<Incarnation>,
    frames: Frames,
    /// Messages of the last frame that are not sent yet.
    due: std::vec::IntoIter<Due>,
    /// True if an event was counted, and then deleted before its turn.
    is_short: bool,
    way: Way,
    order: ReadOrder,
    /// True if the client wants every event of `$all`.
    is_unfiltered: bool,
    filter: Arc<Filter>,
    overdue: Overdue,
    /// Number of events that may still be sent.
    left: u64,
    /// Payload for the next event, which stands for the newest settings of a stream.
    settings: Option<Bytes>,
    /// Number of events between two checkpoints, and the number that were looked at since the last one.
    checkpoints: Option<(u64, u64)>,
    /// Place of a filtered subscription to `$all`.
    passed: Option<Passed>,
    /// Revision and position of the last event that was looked at.
    last: Option<(u64, u64)>,
    /// Last message of the read. It is not sent if it says "not found" after an event.
    ending: Option<Content>,
}

impl KurrentDb {
    pub(super) async fn handle_read(
        &self,
        pass: Arc<Pass>,
        options: Options,
    ) -> Result<Responses, Status> {
        let (source, begin) = Begin::of(options.stream, options.all.as_ref())?;
        let way = match (options.subscription, options.backwards) {
            (Some(_), _) => Way::Following,
            (None, true) => Way::Backwards,
            (None, false) => Way::Forwards,
        };
        let left = options.count.unwrap_or(u64::MAX);
        let not_found = Content::StreamNotFound(wire::AboutStream { stream: named(&*source) });
        let life = self.streams.life();
        // Taken before the start is checked: a restore that this node learns of in between must not pass unseen.
        let global = self.streams.global_marks();
        let mut request = self.request(&pass, Source::of(&source), begin, way).await?;
        let global =
            if request.order() == v1::Order::Global { global? } else { Default::default() };
        let mut overdue = Overdue::default();
        let mut settings = None;
        let mut ending = (Source::of(&source).has_links() && !matches!(begin, Begin::At(_)))
            .then(|| not_found.clone());
        if let Source::Stream(stream) = Source::of(&source) {
            match self.readable(&pass, stream).await? {
                State::At(last) => {
                    ending = options
                        .control
                        .filter(|control| control.compatibility > 0)
                        .map(|_| Content::LastRevision(last))
                }
                _ if way != Way::Following => {
                    return Ok(stream::iter([Ok(only(not_found))]).boxed());
                }
                _ => {}
            }
            overdue = self.streams.overdue(stream).await?;
            if let Some(of) =
                settings_of(stream).filter(|_| way == Way::Backwards && begin == Begin::End)
            {
                settings = Some(self.streams.shown_settings(of).await?);
            }
        }
        let every = |filter: &wire::Filter| {
            u64::from(filter.window.unwrap_or(WINDOW).max(1))
                * u64::from(filter.windows_per_checkpoint.max(1))
        };
        let checkpoints = options
            .filter
            .as_ref()
            .filter(|_| way == Way::Following)
            .map(|filter| (every(filter), 0));
        let order = read_order("order", request.order)?;
        let is_unfiltered = source == Source::ALL && options.filter.is_none();
        let filter = match options.filter {
            Some(filter) => pass.account.long_work(move |_| compile(wanted(filter))).await?,
            None => {
                let sends_all = matches!(Source::of(&source), Source::All | Source::Stream(_))
                    && overdue.until_ms == 0
                    && overdue.too_many.is_empty();
                let most = left.saturating_add(self.streams.markers_max(&source));
                request.max_events = if sends_all { most } else { 0 };
                Filter::default()
            }
        };
        let filter = Arc::new(filter);
        let is_all = source == Source::ALL;
        let passed = (is_all && checkpoints.is_some()).then(|| Passed::before(&request));
        let coarse = match Source::of(&source) {
            Source::All => Some(filter.coarse()),
            Source::Category(_) => Some(Coarse { with_settings: true, ..Default::default() }),
            Source::Type(_) | Source::Stream(_) => None,
        };
        let frames = self
            .gateway
            .reads()
            .read(Call::new(Arc::clone(&pass), None), request, coarse)
            .await
            .map_err(plain)?;
        let uuids = Uuids::asked(options.uuids);
        let mark = match (begin, Source::of(&source)) {
            (Begin::Start | Begin::End, _) | (_, Source::Stream(_)) => self.streams.mark()?,
            (Begin::At(position), _) => self.streams.mark_after(position)?,
        };
        let show = Show {
            door: self.clone(),
            pass,
            source,
            resolves_links: options.resolve_links,
            uuids,
            mark,
            global,
        };
        let reading = Reading {
            show,
            life,
            frames: frames.map_err(plain).fuse().boxed(),
            due: Vec::new().into_iter(),
            is_short: false,
            way,
            order,
            is_unfiltered,
            filter,
            overdue,
            left,
            settings,
            checkpoints,
            passed,
            last: None,
            ending,
        };
        let confirmation =
            (way == Way::Following).then(|| Ok(only(Content::Confirmation(self.confirmation()))));
        Ok(stream::iter(confirmation).chain(reading.responses()).boxed())
    }

    pub(super) fn confirmation(&self) -> wire::Confirmation {
        wire::Confirmation {
            subscription: anabranch_core::EventId(self.gateway().seeds().next_u128().to_be_bytes())
                .to_string(),
        }
    }

    /// Begins a read of our own API.
    pub(super) async fn frames(
        &self,
        pass: &Arc<Pass>,
        request: v1::ReadRequest,
    ) -> Result<Frames, Status> {
        let frames = self
            .gateway
            .reads()
            .read(Call::new(Arc::clone(pass), None), request, None)
            .await
            .map_err(plain)?;
        Ok(frames.map_err(plain).boxed())
    }

    /// Returns the state of a stream that the caller may read, and that is not closed for good.
    async fn readable(&self, pass: &Pass, stream: &str) -> Result<State, Status> {
        pass.check_on(Verb::Read, stream).map_err(refused)?;
        check_not_internal(stream)?;
        let of = settings_of(stream).unwrap_or(stream);
        if self.streams.is_tombstoned(of) {
            return Err(deleted(stream));
        }
        let state = self.streams.state_of(stream).await?;
        if state == State::Absent
            && ["$idx-", "$bc-", "$category-", "$streams"]
                .iter()
                .any(|prefix| stream.starts_with(prefix))
        {
            return Err(Status::unimplemented(format!(
                "Anabranch does not have {stream:.80}; its built-in streams are $all, $ce-… and $et-…"
            )));
        }
        Ok(state)
    }

    /// Returns the read of our own API that finds all wanted events.
    async fn request(
        &self,
        pass: &Pass,
        source: Source<'_>,
        begin: Begin,
        way: Way,
    ) -> Result<v1::ReadRequest, Status> {
        let mut order =
            if let Source::Stream(_) = source { ReadOrder::Regional } else { self.order() };
        let from = match (begin, source) {
            (Begin::Start, Source::Stream(_)) => From::Revision(0),
            (Begin::Start, _) => From::Start(Start {}),
            (Begin::End, _) => From::End(End {}),
            (Begin::At(revision), Source::Stream(_)) => {
                From::Revision(revision + u64::from(way == Way::Following))
            }
            (Begin::At(position), _) => {
                // A subscription begins after the event. A backward read includes it in a stream, but not in `$all`.
                let is_after =
                    way == Way::Following || (way == Way::Backwards && source.has_links());
                let place = self
                    .streams
                    .place(position, if is_after { Side::After } else { Side::Before })
                    .await?;
                if place.log == Log::Global {
                    order = ReadOrder::Global;
                }
                self.start_at(pass, place, order, way).await?
            }
        };
        let (target, types) = match source {
            Source::All => (Target::All(All {}), Vec::new()),
            Source::Category(name) => (Target::Category(name.to_owned()), Vec::new()),
            Source::Type(name) => (Target::All(All {}), vec![name.to_owned()]),
            Source::Stream(name) => (Target::Stream(name.to_owned()), Vec::new()),
        };
        Ok(v1::ReadRequest {
            target: Some(target),
            order: v1::Order::from(order).into(),
            direction: if way == Way::Backwards {
                v1::Direction::Backwards
            } else {
                v1::Direction::Forwards
            }
            .into(),
            from: Some(from),
            follow: way == Way::Following,
            // The client's filter comes first. Only a withheld event that passes it ends the read.
            payloads_required: Some(false),
            filter: Some(v1::Filter { types, ..Default::default() }),
            ..Default::default()
        })
    }

    async fn start_at(
        &self,
        pass: &Pass,
        place: Place,
        order: ReadOrder,
        way: Way,
    ) -> Result<From, Status> {
        let is_same_order =
            matches!((&place.log, order), (Log::Own, ReadOrder::Regional) | (Log::Global, _));
        match (is_same_order, way) {
            (true, Way::Backwards) => {
                Ok(place.events.checked_sub(1).map_or(From::Start(Start {}), From::Position))
            }
            (true, _) => Ok(From::Position(place.events)),
            (false, Way::Backwards) => Err(Status::invalid_argument(
                "a position of another region, or of another order, is only for reading forwards",
            )),
            (false, _) => Ok(From::Cursor(
                Cursor { order, context: self.streams.cut(pass, place).await? }.encode(),
            )),
        }
    }
}

impl Reading {
    fn responses(self) -> impl futures_util::Stream<Item = Result<Messages, Status>> {
        stream::try_unfold(Box::new(self), |mut reading| async move {
            Ok(reading.next().await?.map(|messages| (messages, reading)))
        })
    }

    /// Returns the next messages, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Messages>, Status> {
        let mut out = Messages::default();
        loop {
            match self.write_due(&mut out).await {
                Err(status) if out.size() == 0 => return Err(status),
                Err(status) => self.due = vec![Due::Failed(status)].into_iter(),
                Ok(()) => {}
            }
            if out.size() > 0 {
                return Ok(Some(out));
            }
            // The client would take a short page for the last one.
            if self.left == 0 && self.is_short {
                return Err(Status::unavailable(
                    "events were deleted during this read; read again",
                ));
            }
            let frame = if self.left == 0 { None } else { self.frames.try_next().await? };
            let Some(frame) = frame else { return Ok(self.ending.take().map(only)) };
            self.due = self.step(frame).await?.into_iter();
        }
    }

    /// Writes a piece of the messages that are due. If it writes none, none are left.
    async fn write_due(&mut self, out: &mut Messages) -> Result<(), Status> {
        let Show { door, uuids, .. } = &self.show;
        let has_deletions = door.streams.has_deletions();
        out.reserve((self.due.len() * 512).min(PIECE_BYTES + PIECE_BYTES / 8));
        while out.size() < PIECE_BYTES
            && let Some(due) = self.due.next()
        {
            match due {
                Due::Stored(stored) => {
                    let event = stored.event();
                    if has_deletions && door.streams.is_cut(&stored.dot.origin, &event) {
                        self.is_short = true;
                        continue;
                    }
                    stored.write(&event, *uuids, out);
                    door.gateway().reads().count_read(1);
                }
                Due::Event(event) if door.streams.is_deleted(&event) => self.is_short = true,
                Due::Event(event) => {
                    out.push(&response(Content::Event(self.show.event(*event).await?)));
                    door.gateway().reads().count_read(1);
                }
                Due::Ready(content) => out.push(&response(*content)),
                Due::Failed(status) => return Err(status),
            }
        }
        Ok(())
    }

    /// Returns the messages for the runs of an unfiltered read.
    fn all_in(&mut self, runs: &[v1::read_response::Run]) -> Result<Vec<Due>, Status> {
        let mut messages = Vec::with_capacity(runs.iter().map(|run| run.revisions.len()).sum());
        for run in runs {
            let run = Run::read(run, self.order)?;
            for one in run.events()?.take(self.left.try_into().unwrap_or(usize::MAX)) {
                let position = self.show.position_in(self.order, one.position);
                messages.push(match Stored::of(&run, &one, position) {
                    Some(stored) => Due::Stored(stored),
                    None => Due::Event(Box::new(run.recorded(&one))),
                });
                self.last = Some((one.revision, position));
                self.left -= 1;
            }
        }
        Ok(messages)
    }

    /// Returns the messages for one frame.
    async fn step(&mut self, response: v1::ReadResponse) -> Result<Vec<Due>, Status> {
        if self.show.door.streams.life() != self.life {
            return Err(Status::unavailable("the region has begun a new incarnation; read again"));
        }
        let events = match response.frame {
            Some(Frame::Batch(batch)) if self.is_unfiltered && !batch.runs.is_empty() => {
                return self.all_in(&batch.runs);
            }
            Some(Frame::Batch(mut batch)) => {
                for run in &batch.runs {
                    let run = Run::read(run, self.order)?;
                    batch.events.extend(run.events()?.map(|one| run.recorded(&one)));
                }
                batch.events
            }
            Some(Frame::CaughtUp(_)) => {
                let due = self.pass_to(response.cursor).await?;
                return Ok(due
                    .or_else(|| self.checkpoint())
                    .into_iter()
                    .chain([Content::CaughtUp(self.progress())])
                    .map(Due::ready)
                    .collect());
            }
            Some(Frame::FellBehind(_)) => {
                return Ok(vec![Due::ready(Content::FellBehind(self.progress()))]);
            }
            Some(Frame::Heartbeat(_)) | None => Vec::new(),
        };
        let mut messages = Vec::with_capacity(events.len());
        for (mut event, passes) in sift(&self.filter, &self.show.pass.account, events).await? {
            let source = Source::of(&self.show.source);
            if self.left == 0 {
                break;
            }
            if self.way == Way::Following
                && event.r#type == TOMBSTONED
                && matches!(source, Source::Stream(_))
            {
                messages.push(Due::Failed(deleted(&event.stream)));
                break;
            }
            let position = self.show.position_of(&event);
            self.last =
                Some((if source.has_links() { position } else { event.revision }, position));
            let looked_at = self.passed.as_mut().map_or(1, |passed| passed.event(&event));
            let is_hidden = self.way != Way::Following
                && event.r#type == DELETED
                && matches!(source, Source::Stream(_));
            if passes && !is_hidden && source.has(&event) && !is_overdue(&self.overdue, &event) {
                event.payload = self.settings.take().unwrap_or(event.payload);
                messages.push(Due::Event(Box::new(event)));
                self.left -= 1;
                self.ending.take_if(|ending| matches!(ending, Content::StreamNotFound(_)));
            }
            messages.extend(self.count(looked_at).map(Due::ready));
        }
        // At the limit, the cursor may cover events that are not sent.
        if self.left > 0 {
            messages.extend(self.pass_to(response.cursor).await?.map(Due::ready));
        }
        Ok(messages)
    }

    /// Counts the events up to a cursor as looked at. Returns a checkpoint if one is due.
    async fn pass_to(&mut self, cursor: Bytes) -> Result<Option<Content>, Status> {
        let Some(passed) = &mut self.passed else { return Ok(None) };
        let Some((events, last)) = passed.cursor(&self.show, cursor).await? else {
            return Ok(None);
        };
        self.last = Some((last, last));
        Ok(self.count(events))
    }

    /// Counts events as looked at. Returns a checkpoint if one is due.
    fn count(&mut self, events: u64) -> Option<Content> {
        let (every, since) = self.checkpoints.as_mut()?;
        *since += events;
        if since >= every { self.checkpoint() } else { None }
    }

    /// Returns a checkpoint, if events were looked at since the last one.
    fn checkpoint(&mut self) -> Option<Content> {
        let since = std::mem::take(&mut self.checkpoints.as_mut()?.1);
        let (_, position) = self.last.filter(|_| since > 0)?;
        Some(Content::Checkpoint(Checkpoint {
            commit: position,
            prepare: position,
            time: self.now(),
        }))
    }

    fn progress(&self) -> Progress {
        let is_all = self.show.source == Source::ALL;
        Progress {
            time: self.now(),
            revision: self.last.filter(|_| !is_all).map(|(revision, _)| revision.cast_signed()),
            position: self.last.filter(|_| is_all).map(|(_, at)| position(at)),
        }
    }

    fn now(&self) -> Option<Timestamp> {
        let unix_ms = self.show.door.gateway().clock().unix_ms();
        Some(Timestamp {
            seconds: (unix_ms / 1_000).cast_signed(),
            nanos: (unix_ms % 1_000 * 1_000_000) as i32,
        })
    }
}

/// Says for each event if it passes the filter. A pattern may be slow, so it runs in the caller's turn.
pub(super) async fn sift(
    filter: &Arc<Filter>,
    account: &Arc<Account>,
    events: Vec<v1::RecordedEvent>,
) -> Result<Vec<(v1::RecordedEvent, bool)>, Status> {
    let has_pattern = filter.has_pattern() && !events.is_empty();
    let filter = Arc::clone(filter);
    let work = move || {
        events
            .into_iter()
            .map(|event| lets_pass(&filter, &event).map(|passes| (event, passes)))
            .collect()
    };
    if !has_pattern {
        return work();
    }
    let _turn = account.step().await.map_err(|full| plain(full.into()))?;
    blocking(work).await
}

fn response(content: Content) -> wire::ReadResponse {
    wire::ReadResponse { content: Some(content) }
}

fn only(content: Content) -> Messages {
    let mut out = Messages::default();
    out.push(&response(content));
    out
}

//! Reading events, and the lists of streams and timers.

pub(crate) mod concurrency;
pub mod cursors;
pub(crate) mod deleted;
pub(crate) mod gaps;
pub(crate) mod give_up;
pub(crate) mod includes;
pub mod outcomes;
pub mod reading;
pub mod runs;
pub(crate) mod salvage;
pub(crate) mod scope;
pub(crate) mod sources;
pub(crate) mod streams;
pub(crate) mod timers;
pub(crate) mod upcast;

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_base::traces::{Span, TraceParent};
use anabranch_core::atlas::access::Rule;
use anabranch_core::context::Scope;
use anabranch_core::limits::{
    FILTER_ENTRIES, HEARTBEAT_DEFAULT, HEARTBEAT_MIN, SESSION_WAIT_DEFAULT,
};
use anabranch_core::query::{Item, Query, Within};
use anabranch_core::{Context, Cursor, ReadOrder, SessionToken, retention};
use anabranch_log::store::PlacedEvent;
use anabranch_proto::convert::{
    Place, Problem, TRACEPARENT, beyond, invalid, read_order, recorded_event, refusal_status,
};
use anabranch_proto::v1;
use anabranch_proto::v1::read_request::{From as WireFrom, Target as WireTarget};
use anabranch_proto::v1::read_response::{
    Batch, CaughtUp, FellBehind, Frame as WireFrame, Heartbeat,
};
use anabranch_views::read::{
    Content, Delivered, Direction, Filter, Frame, From, Run, Spec, TRUNCATED, Target, truncation,
};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tonic::Status;

use self::concurrency::Annotating;
use self::cursors::stamped;
use self::reading::{NotRead, Plain, Reading, reveal};
use self::sources::{add_source, sources_in};
use super::refusal::of_read;
use crate::appends::validate::check_query;
use crate::entry::until_sealed;
use crate::sessions::session_token;
use crate::{Call, Failed, Gateway, Pass, Shards};

/// Frames on their way to a caller.
pub type Frames = BoxStream<'static, Result<v1::ReadResponse, Status>>;

/// Facts that a reader gets with its events and cursors.
#[derive(Clone)]
pub(crate) struct Extras {
    scope: Scope,
    annotating: Option<Annotating>,
    with_sources: bool,
    with_producers: bool,
    without_losers: bool,
    /// Filter of a reader that gets deletions as events.
    truncations: Option<Arc<Filter>>,
}

/// Reads and subscriptions.
#[derive(Clone)]
pub struct Reads {
    pub(crate) gateway: Gateway,
}

impl Reads {
    /// Begins a read whose frames have events, and no runs. Counts the events.
    pub async fn events(&self, call: Call, request: v1::ReadRequest) -> Result<Frames, Status> {
        let order = read_order("order", request.order)?;
        let gateway = self.gateway.clone();
        let frames = self.read(call, request, None).await?.map(move |frame| {
            let mut frame = frame?;
            runs::expand(&mut frame, order)?;
            gateway.reads().count_read(events_in(&frame));
            Ok(frame)
        });
        Ok(frames.boxed())
    }

    /// Begins a read. The protocol that sends the events counts them. A `filter` replaces that of the request.
    ///
    /// Frames may have runs even if the request asks for none. Their events then fit into one message.
    #[anabranch_base::boxed]
    pub async fn read(
        &self,
        call: Call,
        request: v1::ReadRequest,
        filter: Option<Filter>,
    ) -> Result<Frames, Status> {
        let Call { pass, trace, .. } = call;
        let v1::ReadRequest { with_conflicts, with_sources, upcast, with_cursor, runs, .. } =
            request;
        let v1::ReadRequest { with_outcomes, without_losers, .. } = request;
        let mut spec = self.spec(request)?;
        if without_losers && !spec.follow {
            let problem = "may wait for other regions, and needs `follow`; or use `with_outcomes`";
            return Err(invalid("without_losers", problem));
        }
        // KurrentDB's `$ce-a-b` comes with a filter, and is not found.
        if let (Target::Category(name), None) = (&spec.target, &filter) {
            check_category(name)?;
        }
        spec.filter = filter.unwrap_or(spec.filter);
        spec.runs = !(with_conflicts || with_outcomes || without_losers || with_sources || upcast);
        let annotating = (with_conflicts || with_outcomes).then_some(Annotating {
            order: with_conflicts.then_some(spec.order),
            within: spec.session_wait.max(SESSION_WAIT_DEFAULT),
        });
        let scope = self::scope::of_spec(&spec, upcast);
        let scope = self::scope::with_permissions(scope, &spec, &pass);
        self.check_scope(&pass, &spec, &scope).await?;
        let is_backwards = spec.direction == Direction::Backwards;
        let first =
            (with_cursor && is_backwards).then(|| self.end_of(&spec, &scope)).transpose()?;
        let with_producers = pass.may(&Rule::OPERATE);
        let reader = pass.permissions().cloned();
        let truncations = spec
            .filter
            .with_truncations
            .then(|| Arc::new(Filter { reader, ..spec.filter.clone() }));
        let extras =
            Extras { scope, annotating, with_sources, with_producers, without_losers, truncations };
        let follows = spec.follow;
        if follows || !with_sources {
            self.gateway.check_not_sealed().map_err(refusal_status)?;
        }
        let guarded = |pass, frames: Frames| {
            let frames = match first {
                Some(first) => stream::iter([Ok(first)]).chain(frames).boxed(),
                None => frames,
            };
            let frames = if follows { until_sealed(&self.gateway, frames) } else { frames };
            self.gateway.while_allowed(pass, Vec::new(), frames)
        };
        if upcast && (!spec.filter.types.is_empty() || spec.filter.query.has_types()) {
            let frames = self.upcast_by_type(Arc::clone(&pass), spec, extras, trace).await?;
            return Ok(guarded(pass, frames));
        }
        let reader = self.begin_reading(&pass, spec, &extras).await?;
        let reader = if runs { reader } else { reader.with_short_runs() };
        let frames = guarded(pass, self.frames(reader, extras, trace));
        if !upcast {
            return Ok(frames);
        }
        let reads = self.clone();
        Ok(frames.and_then(move |frame| reads.clone().upcast_frame(frame)).boxed())
    }

    #[anabranch_base::boxed]
    pub(crate) async fn begin_reading(
        &self,
        pass: &Pass,
        spec: Spec,
        extras: &Extras,
    ) -> Result<Reading, Status> {
        let reading = self.open(pass, spec).await.map_err(not_read)?;
        Ok(if extras.without_losers { reading.without_losers(&self.gateway) } else { reading })
    }

    /// Returns the frame with the cursor of a backward read. Call it before the reader opens, so that the read begins at
    /// or after every event that the cursor covers.
    fn end_of(&self, spec: &Spec, scope: &Scope) -> Result<v1::ReadResponse, Status> {
        if spec.from != From::End || spec.order != ReadOrder::Regional {
            let problem =
                "a backward read has a cursor only if it begins at the end, in regional order";
            return Err(invalid("with_cursor", problem));
        }
        let mut end = Context::new();
        let shards = self.gateway.shards().of_target(&spec.target);
        for shard in &shards {
            end.merge(&shard.state().frontier());
            // The reader waits for these.
            end.merge(&spec.session.of_shard(shard.id()));
        }
        // The caller may have to begin again at another node, which must then hold as much.
        let mut token = SessionToken { context: spec.session.clone() };
        token.context.merge(&end);
        let cursor = Cursor { order: spec.order, context: end }.with_scope(scope.clone());
        let content = Content::Batch(Vec::new());
        Ok(response(Frame { content, cursor: Some(stamped(cursor, shards)), token }, Vec::new()))
    }

    async fn upcast_frame(
        self,
        mut response: v1::ReadResponse,
    ) -> Result<v1::ReadResponse, Status> {
        if let Some(WireFrame::Batch(batch)) = &mut response.frame {
            batch.events =
                self.upcast(self.gateway.first_shard(), std::mem::take(&mut batch.events)).await?;
        }
        Ok(response)
    }

    /// Sends frames as fast as the caller takes them. The reader ends when the stream is dropped.
    fn frames(&self, reader: Reading, extras: Extras, trace: Option<TraceParent>) -> Frames {
        let reads = self.clone();
        stream::unfold(Some(reader), move |open| {
            let reads = reads.clone();
            let extras = extras.clone();
            async move {
                let mut reader = open?;
                let next = tokio::select! {
                    biased;
                    status = reads.gateway.clone().ended() => return Some((Err(status), None)),
                    next = reader.next_frame() => next,
                };
                let _span = match &next {
                    Ok(Some((frame, _))) => reads.trace_frame(trace, &frame.content),
                    _ => None,
                };
                match next {
                    Ok(Some((frame, payloads))) => {
                        match answer(frame, payloads, reads.gateway.shards(), extras).await {
                            Ok(answer) => {
                                let gap = reader.take_gap().unwrap_or_default();
                                Some((Ok(v1::ReadResponse { gap, ..answer }), Some(reader)))
                            }
                            Err(status) => Some((Err(status), None)),
                        }
                    }
                    Ok(None) => None,
                    Err(error) => Some((Err(of_read(error)), None)),
                }
            }
        })
        .boxed()
    }

    /// Begins the span of a frame with events. It links to the traces in which they were appended.
    pub(crate) fn trace_frame(
        &self,
        reader: Option<TraceParent>,
        content: &Content,
    ) -> Option<Span> {
        let span = self.gateway.traces().begin("read", reader.filter(|_| content.events() > 0))?;
        span.set("anabranch.events", content.events() as i64);
        let writer = |placed: &PlacedEvent| {
            let (_, text) =
                placed.event.metadata().into_iter().find(|(key, _)| &**key == TRACEPARENT)?;
            TraceParent::parse(&text)
        };
        match content {
            Content::Batch(events) => span.link(events.iter().filter_map(|one| writer(&one.event))),
            Content::Runs(runs) => {
                let events = runs.iter().flat_map(|run| run.slice.events());
                span.link(events.filter_map(|event| writer(&event)));
            }
            Content::CaughtUp | Content::FellBehind | Content::Heartbeat { .. } => {}
        }
        Some(span)
    }

    pub(crate) fn spec(&self, request: v1::ReadRequest) -> Result<Spec, Status> {
        let mut query = Query::default();
        let target = match request.target {
            None => return Err(Problem::Missing.of("target").into()),
            Some(WireTarget::Stream(stream)) => {
                Target::Stream(self.gateway.name("stream", stream)?)
            }
            Some(WireTarget::Category(name)) => {
                Target::Category(self.gateway.name("category", name)?)
            }
            Some(WireTarget::All(_)) => Target::All,
            Some(WireTarget::Query(wire)) => {
                let (asked, within) = <(Query, Within)>::from(wire);
                let limits = &self.gateway.settings().limits;
                check_query("query", &asked, &within, limits).map_err(Failed::from)?;
                query = asked;
                if query.items.is_empty() {
                    // The reader ends a read with items with a cursor, also if it finds nothing.
                    query.items.push(Item::default());
                }
                within.into()
            }
        };
        let direction = match v1::Direction::try_from(request.direction) {
            Ok(v1::Direction::Backwards) => Direction::Backwards,
            Ok(_) => Direction::Forwards,
            Err(_) => {
                let value = request.direction;
                return Err(Problem::UnknownValue { value }.of("direction").into());
            }
        };
        let session = session_token(request.session_token)?;
        let heartbeat = match request.heartbeat_ms {
            0 => HEARTBEAT_DEFAULT,
            ms => Duration::from_millis(ms.into()).max(HEARTBEAT_MIN),
        };
        let spec = Spec {
            target,
            order: read_order("order", request.order)?,
            direction,
            from: from(request.from, direction)?,
            max_events: Some(request.max_events).filter(|events| *events > 0),
            follow: request.follow,
            filter: Filter {
                query,
                with_truncations: request.with_truncations,
                ..self.filter(request.filter.unwrap_or_default())?
            },
            session: session.context,
            session_wait: self.gateway.session_wait_ms(request.session_deadline_ms),
            runs: request.runs,
            payloads_required: request.payloads_required.unwrap_or(true),
            with_copies: request.with_copies,
            heartbeat,
        };
        spec.check().map_err(of_read)?;
        Ok(spec)
    }

    pub(crate) fn filter(&self, filter: v1::Filter) -> Result<Filter, Status> {
        let check = |field: &str, list: Vec<String>| {
            if list.len() > FILTER_ENTRIES {
                let limit = FILTER_ENTRIES as u64;
                let actual = list.len() as u64;
                let problem = format!("has {actual} entries, at most {limit} are allowed");
                return Err(beyond(field, &problem, limit, actual));
            }
            list.into_iter().map(|name| self.gateway.name(field, name)).collect()
        };
        let times = match (filter.start_unix_ms, filter.end_unix_ms) {
            (None, None) => None,
            (Some(start), Some(end)) if end <= start => {
                let problem = "is not after the start; the end is not included";
                return Err(beyond("filter.end_unix_ms", problem, start, end));
            }
            (start, end) => Some(start.unwrap_or(0)..end.unwrap_or(u64::MAX)),
        };
        Ok(Filter {
            times,
            with_settings: false,
            with_truncations: false,
            reader: None,
            query: Query::default(),
            type_test: None,
            types: check("filter.types", filter.types)?,
            stream_prefixes: check("filter.stream_prefixes", filter.stream_prefixes)?,
        })
    }
}

/// Refuses a category that can never have events.
pub(crate) fn check_category(name: &str) -> Result<(), Status> {
    if name.contains('-') {
        return Err(invalid("category", "has a '-', so no stream belongs to it"));
    }
    Ok(())
}

fn from(wire: Option<WireFrom>, direction: Direction) -> Result<From, Status> {
    Ok(match (wire, direction) {
        (None, Direction::Forwards) | (Some(WireFrom::Start(_)), _) => From::Start,
        (None, Direction::Backwards) | (Some(WireFrom::End(_)), _) => From::End,
        (Some(WireFrom::Revision(revision)), _) => From::Revision(revision),
        (Some(WireFrom::Position(position)), _) => From::Position(position),
        (Some(WireFrom::UnixMs(unix_ms)), _) => From::UnixMs(unix_ms),
        (Some(WireFrom::Cursor(bytes)), _) => {
            let cursor = Cursor::decode(bytes);
            From::Cursor(cursor.map_err(|error| invalid("cursor", &error.to_string()))?)
        }
    })
}

pub(crate) fn not_read(error: NotRead) -> Status {
    match error {
        NotRead::Refused(refusal) => refusal_status(refusal),
        NotRead::Failed(error) => of_read(error),
    }
}

/// Returns the number of events in a frame.
pub fn events_in(response: &v1::ReadResponse) -> usize {
    let Some(WireFrame::Batch(batch)) = &response.frame else { return 0 };
    batch.events.len() + batch.runs.iter().map(|run| run.revisions.len()).sum::<usize>()
}

pub(crate) async fn answer(
    mut frame: Frame,
    payloads: Vec<Plain>,
    shards: &Shards,
    extras: Extras,
) -> Result<v1::ReadResponse, Status> {
    let concurrency = match (&frame.content, extras.annotating) {
        (Content::Batch(events), Some(annotating)) => {
            annotating.concurrency(shards, events).await?
        }
        _ => Vec::new(),
    };
    let sources = match &frame.content {
        Content::Batch(events) if extras.with_sources => {
            sources_in(shards, events, extras.with_producers)
        }
        _ => Vec::new(),
    };
    let truncations = match (&frame.content, extras.truncations) {
        (Content::Batch(events), Some(filter)) => truncations_in(shards, events, filter).await?,
        _ => Vec::new(),
    };
    frame.cursor = frame.cursor.map(|cursor| cursor.with_scope(extras.scope));
    let mut response = response(frame, payloads);
    if let Some(WireFrame::Batch(batch)) = &mut response.frame {
        for (event, concurrency) in batch.events.iter_mut().zip(concurrency) {
            event.concurrency = concurrency;
        }
        for (event, source) in batch.events.iter_mut().zip(sources) {
            add_source(event, source);
        }
        for (nth, json) in truncations {
            (batch.events[nth].r#type, batch.events[nth].payload) =
                (TRUNCATED.to_owned(), json.into());
        }
    }
    Ok(response)
}

/// Returns the places of the records of deletions among these events, each with the payload that the reader gets instead.
#[anabranch_base::boxed]
async fn truncations_in(
    shards: &Shards,
    events: &[Delivered],
    filter: Arc<Filter>,
) -> Result<Vec<(usize, String)>, Status> {
    let mut found = Vec::new();
    let records = events
        .iter()
        .enumerate()
        .filter(|(_, one)| one.event.event.stream.starts_with(retention::PREFIX));
    for (nth, Delivered { event, .. }) in records {
        let state = Arc::clone(shards.get(event.origin().shard)?.state());
        let (record, filter) = (event.clone(), Arc::clone(&filter));
        let json =
            blocking(move || truncation(&*state, &record, |stream| filter.may_have(stream))).await;
        found.extend(json.map_err(of_read)?.map(|json| (nth, json)));
    }
    Ok(found)
}

fn response(frame: Frame, payloads: Vec<Plain>) -> v1::ReadResponse {
    let content = match frame.content {
        Content::Batch(stored) => {
            let mut events: Vec<_> = stored.iter().map(recorded).collect();
            for (payload, event) in payloads.into_iter().zip(&mut events) {
                reveal(payload, event);
            }
            WireFrame::Batch(Batch { events, ..Batch::default() })
        }
        Content::Runs(runs) => {
            let runs = runs.iter().map(run).collect();
            WireFrame::Batch(Batch { runs, ..Batch::default() })
        }
        Content::CaughtUp => WireFrame::CaughtUp(CaughtUp {}),
        Content::FellBehind => WireFrame::FellBehind(FellBehind {}),
        Content::Heartbeat { blocked_by } => WireFrame::Heartbeat(Heartbeat { blocked_by }),
    };
    v1::ReadResponse {
        frame: Some(content),
        cursor: frame.cursor.map(|cursor| cursor.encode()).unwrap_or_default(),
        session_token: frame.token.encode(),
        gap: String::new(),
    }
}

fn run(run: &Run) -> v1::read_response::Run {
    v1::read_response::Run {
        bundle: run.slice.bundle().encoded().clone(),
        skipped: run.slice.range.start as u32,
        position: run.position,
        revisions: run.slice.revisions().to_vec(),
    }
}

pub(crate) fn recorded(delivered: &Delivered) -> v1::RecordedEvent {
    let event = &delivered.event;
    let place = delivered.global_position.map_or(Place::Regional(event.position), Place::Global);
    recorded_event(event.origin(), event.stamp(), &event.event, event.revision, place)
}

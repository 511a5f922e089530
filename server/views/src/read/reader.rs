//! The reader: opens a walk and turns its steps into frames.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use anabranch_base::admission::{Account, Held};
use anabranch_base::env::blocking;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Cursor, ReadOrder, SessionToken, Stamp};
use anabranch_log::index;
use anabranch_log::store::StoreError;
use tokio::time::Instant;

use super::cuts::Cuts;
use super::deleted::first_kept;
use super::error::ReadError;
use super::filter::Selection;
use super::global::{Begin, Ordered};
use super::global_back::OrderedBack;
use super::interleave::{Alone, Interleaved};
use super::life::Life;
use super::listen::Listening;
use super::place::{
    Snapshot, cut_at, first_at_time, first_revision_from, first_uncovered, order_prefix,
};
use super::regional::{Scan, ScanBack};
use super::runs::{Lane, RunOrder, RunScan};
use super::sifted::Sifted;
use super::sleep::{Passed, passed, sleep};
use super::span::Span;
use super::spec::{Direction, From, Spec, Target, Tuning};
use super::stream::{First, StreamBack, StreamEnd, StreamWalk, revisions};
use super::stretch::Stretch;
use super::view::{NotCovered, View, await_covered};
use super::walk::{Batch, Coverage, Delivered, Run, Step, Walk};
use crate::moved::Moved;

/// Content of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// Events in the direction and order of the read. Empty only in the last frame of a bounded read, whose
    /// cursor tells where the read ended.
    Batch(Vec<Delivered>),
    /// Events as runs of neighbours. Sent if the read asks for runs and reads all events forwards.
    Runs(Vec<Run>),
    /// Sent when every event that was there is delivered. New events follow.
    CaughtUp,
    /// Sent when the reader was slower than the writers.
    FellBehind,
    /// Sent when there was nothing else to send for a while.
    Heartbeat {
        /// Regions that must be heard before more events become final. Only in global order.
        blocked_by: Vec<String>,
    },
}

/// One message to the consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Its content.
    pub content: Content,
    /// Cursor after everything that was delivered or passed over. None in backward reads.
    pub cursor: Option<Cursor>,
    /// Session token of the request, merged with everything that the consumer has seen since.
    pub token: SessionToken,
}

impl Content {
    /// Returns the number of events in it.
    pub fn events(&self) -> usize {
        match self {
            Self::Batch(events) => events.len(),
            Self::Runs(runs) => runs.iter().map(|run| run.slice.len()).sum(),
            Self::CaughtUp | Self::FellBehind | Self::Heartbeat { .. } => 0,
        }
    }
}

/// A read in progress.
pub struct Reader<V: View> {
    span: Arc<Span<V>>,
    life: Life,
    spec: Spec,
    tuning: Tuning,
    applied: Moved<V::Applied>,
    listening: Listening,
    /// True if the last step has reached the end.
    has_ended: bool,
    /// Progress of the cursor while the walk stood still.
    passed: Option<Passed>,
    /// Walk through the events. None while a step is running.
    walk: Option<Box<dyn Walk<Span<V>>>>,
    token: Context,
    /// Number of events that may still be delivered.
    left: Option<u64>,
    phase: Phase,
    spoke: Instant,
    /// Cursor in the last frame.
    told: Context,
    /// Account of the caller, if the read is charged to one.
    account: Option<Arc<Account>>,
    /// Charge for the last frame, until the next one is asked for.
    held: Option<Held>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    CatchingUp,
    CaughtUp,
    Done,
}

impl<V: View> Reader<V> {
    /// Waits until this node holds everything in the session and the cursor, and finds the place to begin.
    ///
    /// # Errors
    /// [`ReadError::Invalid`], [`ReadError::NotCaughtUp`] when `spec.session_wait` is over, or
    /// [`ReadError::Store`].
    pub async fn open(
        span: impl Into<Span<V>>,
        spec: Spec,
        tuning: Tuning,
    ) -> Result<Self, ReadError> {
        spec.check()?;
        let span = Arc::new(span.into());
        if span.one().is_none()
            && spec.order == ReadOrder::Regional
            && matches!(spec.from, From::Position(_))
        {
            let problem =
                "counts within one shard; begin at a cursor or a time, or read in global order";
            return Err(ReadError::Invalid { field: "position", problem });
        }
        let applied = span.iter().map(V::applied).collect();
        let mut wanted =
            if planted::is(Bug::SessionIgnored) { Context::new() } else { spec.session.clone() };
        if let From::Cursor(cursor) = &spec.from {
            wanted.merge(&cursor.context);
        }
        let began = Instant::now();
        for (view, wanted) in Vec::from_iter(span.parts(&wanted)) {
            match await_covered(view, &wanted, began + spec.session_wait).await {
                Ok(()) => {}
                Err(NotCovered::Closed) => return Err(ReadError::Closed),
                Err(NotCovered::Missing(missing)) => {
                    return Err(ReadError::NotCaughtUp { missing, waited: began.elapsed() });
                }
            }
        }
        let mut life = Life::of(&span);
        // The usual read by query finds its beginning without the disk.
        let way = (spec.order, spec.direction, &spec.from);
        let walk = if !spec.filter.query.is_all()
            && way == (ReadOrder::Regional, Direction::Forwards, &From::Start)
        {
            open(&span, &spec)
        } else {
            let opened = (Arc::clone(&span), spec.clone());
            blocking(move || open(&opened.0, &opened.1)).await
        };
        life.check(&span)?;
        let token = spec.session.clone();
        let told = Context::new();
        let left = spec.max_events;
        let phase = Phase::CatchingUp;
        let walk = Some(walk?);
        let spoke = Instant::now();
        let account = None;
        let held = None;
        let listening =
            if spec.follow { Listening::to(&selection(&spec)) } else { Listening::default() };
        Ok(Self {
            span,
            life,
            spec,
            tuning,
            applied,
            listening,
            has_ended: false,
            passed: None,
            walk,
            token,
            left,
            phase,
            spoke,
            told,
            account,
            held,
        })
    }

    /// Charges the read to a caller. It then takes turns with the caller's other reads, and waits while the
    /// caller has used up its share.
    pub fn on_account(mut self, account: Arc<Account>) -> Self {
        self.account = Some(account);
        self
    }

    /// Adds events to the session token that the read need not wait for, because they are in other shards.
    pub fn having_seen(mut self, seen: &Context) -> Self {
        self.token.merge(seen);
        self
    }

    /// Takes events of the last frame off the count for `max_events`, because the caller has dropped them.
    pub fn uncount(&mut self, events: usize) {
        self.left = self.left.map(|left| left + events as u64);
    }

    /// Returns the next frame, or None at the end of a bounded read.
    ///
    /// Do not call it again after an error.
    ///
    /// # Errors
    /// [`ReadError::Store`] if events cannot be read, [`ReadError::Closed`] if the node is shutting down,
    /// [`ReadError::Replaced`] if the region has taken over another order.
    ///
    /// # Panics
    /// If an earlier call was cancelled, because its future was dropped before its end.
    pub async fn next(&mut self) -> Result<Option<Frame>, ReadError> {
        self.held = None;
        if self.phase == Phase::Done || self.left == Some(0) {
            return Ok(None);
        }
        if self.has_ended && !self.spec.follow && self.spec.has_query() {
            return Ok(self.finish());
        }
        let is_asleep = self.has_ended && (self.passed.is_some() || self.listening.is_quiet());
        if self.phase == Phase::CaughtUp && !is_asleep && self.behind() > self.tuning.behind_events
        {
            self.phase = Phase::CatchingUp;
            return Ok(Some(self.frame(Content::FellBehind)));
        }
        loop {
            if self.phase == Phase::CaughtUp && self.has_ended && !self.await_step().await? {
                return Ok(Some(self.heartbeat()));
            }
            // Marked as seen before the step, so that the next wait ends for every event that the step misses.
            self.applied.mark_seen();
            let (step, batch) = self.step().await?;
            self.has_ended = step == Step::End;
            if self.has_ended {
                self.passed = None;
            }
            if !batch.events.is_empty() {
                return Ok(Some(self.batch(batch.events)));
            }
            if !batch.runs.is_empty() {
                return Ok(Some(self.runs(batch.runs)));
            }
            match step {
                Step::End if !self.spec.follow => return Ok(self.finish()),
                Step::End if self.phase == Phase::CatchingUp => {
                    self.phase = Phase::CaughtUp;
                    return Ok(Some(self.frame(Content::CaughtUp)));
                }
                _ if self.heartbeat_due() => return Ok(Some(self.heartbeat())),
                _ => tokio::task::consume_budget().await,
            }
        }
    }

    /// Waits until a step is needed. Returns false if a heartbeat is due, and needs none.
    async fn await_step(&mut self) -> Result<bool, ReadError> {
        let awaited = self.walk.as_ref().and_then(|walk| walk.awaited());
        let due = self.spoke + self.spec.heartbeat;
        let is_woken =
            sleep(&self.span, &mut self.listening, &mut self.applied, awaited, due).await?;
        if is_woken || !self.applied.has_changed() {
            return Ok(is_woken);
        }
        let passed = passed(&self.span, &self.listening, self.spec.order);
        let Some(passed) = passed.filter(|_| awaited.is_none()) else { return Ok(true) };
        self.passed = Some(passed);
        Ok(false)
    }

    async fn step(&mut self) -> Result<(Step, Batch), ReadError> {
        let turn = match &self.account {
            Some(account) => Some(account.step().await?),
            None => None,
        };
        self.life.check(&self.span)?;
        let mut walk = self.walk.take().expect("the last step came to its end");
        let room = self.left.and_then(|left| usize::try_from(left).ok());
        // A run is sent with its whole bundle, so only the reader's own limit cuts it short.
        let frame = if self.spec.sends_runs() { usize::MAX } else { self.tuning.batch_events };
        let events_max = frame.min(room.unwrap_or(usize::MAX)).max(1);
        let mut batch = Batch::new(events_max, self.tuning.batch_bytes);
        let span = Arc::clone(&self.span);
        let mut listening = std::mem::take(&mut self.listening);
        let (walk, listening, held, result) = blocking(move || {
            listening.renew(&span);
            let result = walk.step(&span, &mut batch);
            let held = turn.map(|turn| turn.end(batch.bytes()));
            (walk, listening, held, result.map(|step| (step, batch)))
        })
        .await;
        (self.walk, self.listening, self.held) = (Some(walk), listening, held);
        self.life.check(&self.span)?;
        Ok(result?)
    }

    fn batch(&mut self, events: Vec<Delivered>) -> Frame {
        self.see_revisions();
        self.count(events.len());
        self.frame(Content::Batch(events))
    }

    fn runs(&mut self, runs: Vec<Run>) -> Frame {
        self.see_revisions();
        self.count(runs.iter().map(|run| run.slice.len()).sum());
        self.frame(Content::Runs(runs))
    }

    /// Adds the events to the session token that the delivered revisions count. An append that expects such a
    /// revision then means the same events in every region (ADR 0013).
    ///
    /// A walk through one shard in regional order covers these events itself. For all other walks, the region's
    /// frontier holds them.
    fn see_revisions(&mut self) {
        let is_covered = self.spec.order == ReadOrder::Regional
            && self.covered().is_some()
            && self.span.one().is_some();
        if !is_covered && !planted::is(Bug::RevisionsNotInToken) {
            self.span
                .iter()
                .for_each(|view| view.region(|region| self.token.merge(region.frontier())));
        }
    }

    fn count(&mut self, events: usize) {
        if let Some(left) = &mut self.left {
            *left = left.saturating_sub(events as u64);
        }
    }

    fn finish(&mut self) -> Option<Frame> {
        self.phase = Phase::Done;
        // A condition needs the cursor of its read, even if the store is empty.
        let is_due = self.covered().is_some_and(|covered| {
            *covered != self.told || (covered.is_empty() && self.spec.has_query())
        });
        is_due.then(|| self.frame(Content::Batch(Vec::new())))
    }

    fn heartbeat(&mut self) -> Frame {
        let walk = self.walk.as_ref().expect("no step is under way");
        let is_blocked =
            self.passed.as_ref().map_or(walk.blocked(&self.span), |passed| passed.is_blocked);
        let blocked = self.span.iter().filter(|_| is_blocked);
        let regions: BTreeSet<_> = blocked.flat_map(V::waited_for).collect();
        let blocked_by = regions.iter().map(ToString::to_string).collect();
        self.frame(Content::Heartbeat { blocked_by })
    }

    fn frame(&mut self, content: Content) -> Frame {
        self.spoke = Instant::now();
        let mut covered = self.covered().cloned();
        if let Some(covered) = &mut covered {
            if let Some(passed) = &self.passed {
                covered.merge(&passed.cut);
            }
            self.token.merge(covered);
            self.told.clone_from(covered);
        }
        // The read may have passed over deleted events. They must not come back at a node that is behind.
        for view in self.span.iter() {
            view.region(|region| {
                if !region.retention().deleted().is_empty() {
                    self.token.merge(region.frontier());
                }
            });
        }
        let order = self.spec.order;
        let cursor = covered.map(|context| Cursor { order, context });
        Frame { content, cursor, token: SessionToken { context: self.token.clone() } }
    }

    fn covered(&self) -> Option<&Context> {
        self.walk.as_ref().and_then(|walk| walk.covered())
    }
    fn behind(&self) -> u64 {
        self.walk.as_ref().map_or(0, |walk| walk.behind(&self.span))
    }
    fn heartbeat_due(&self) -> bool {
        self.spoke.elapsed() >= self.spec.heartbeat
    }
}

/// Returns the stamp of the first event of a target, in regional order, that is not deleted.
pub fn oldest<V: View>(view: &V, target: Target) -> Result<Option<Stamp>, StoreError> {
    let mut walk = open_regional(view, &Spec::of(target))?;
    let mut batch = Batch::new(1, Tuning::DEFAULT.batch_bytes);
    while walk.step(view, &mut batch)? == Step::More && batch.events.is_empty() {}
    Ok(batch.events.first().map(|first| first.event.stamp()))
}

type Opened<V> = Result<Box<dyn Walk<V>>, StoreError>;

fn open<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    match (spec.order, spec.direction, span.one()) {
        (ReadOrder::Global, Direction::Forwards, _) => open_ordered(span, spec),
        (ReadOrder::Global, Direction::Backwards, _) => open_ordered_back(span, spec),
        (ReadOrder::Regional, ..) if spec.sends_runs() => open_runs(span, spec),
        (ReadOrder::Regional, _, Some(view)) => Ok(Box::new(Alone(open_regional(view, spec)?))),
        // The walk through one shard carries the other shards' parts of a cursor along, and never changes them.
        (ReadOrder::Regional, direction, None) => {
            let walks = span.iter().map(|view| open_regional(view, spec));
            Ok(Box::new(Interleaved::new(walks.collect::<Result<_, _>>()?, direction)))
        }
    }
}

fn selection(spec: &Spec) -> Selection {
    Selection::new(spec.target.clone(), spec.filter.clone())
}

fn open_regional<V: View>(view: &V, spec: &Spec) -> Opened<V> {
    let selection = selection(spec);
    // Only a walk by position skips by the index.
    let by_revision = !selection.is_by_query();
    match (spec.direction, &spec.target) {
        (Direction::Forwards, Target::Stream(stream)) if by_revision => {
            open_stream(view, spec, stream, selection)
        }
        (Direction::Forwards, _) => open_scan(view, spec, selection),
        (Direction::Backwards, Target::Stream(stream)) if by_revision => {
            open_stream_back(view, spec, stream, selection)
        }
        (Direction::Backwards, _) => {
            let end = match (&spec.from, &spec.target) {
                (From::Revision(newest), Target::Stream(stream)) => {
                    let (snapshot, end) = stream_end(view, stream);
                    position_of(view, &snapshot, stream, newest.saturating_add(1)..end.revision)?
                }
                (from, _) => position_end(view, from)?,
            };
            Ok(Box::new(ScanBack::new(view, end, selection)))
        }
    }
}

/// Position where a walk begins, events that are covered there, and the first position that is wanted.
struct Beginning {
    position: u64,
    covered: Context,
    first_wanted: u64,
}

fn beginning(view: &impl View, snapshot: &Snapshot, from: &From) -> Result<Beginning, StoreError> {
    let store = view.store();
    let at = |position: u64| -> Result<Beginning, StoreError> {
        let first_wanted = position;
        let position = position.min(snapshot.position);
        Ok(Beginning { position, covered: cut_at(store, snapshot, position)?, first_wanted })
    };
    match from {
        From::Start => at(0),
        From::End => at(snapshot.position),
        From::Position(position) => at(*position),
        From::UnixMs(time) => at(first_at_time(store, snapshot, *time)?),
        From::Cursor(cursor) => {
            let position = first_uncovered(store, snapshot, &cursor.context)?;
            Ok(Beginning { position, covered: cursor.context.clone(), first_wanted: 0 })
        }
        // Not reached: `Spec::check` allows a revision only for streams, and those look it up themselves.
        From::Revision(_) => at(0),
    }
}

fn open_scan<V: View>(view: &V, spec: &Spec, selection: Selection) -> Opened<V> {
    let (snapshot, from, revision) = match (&spec.from, &spec.target) {
        (From::Revision(revision), Target::Stream(stream)) => {
            let (snapshot, end) = stream_end(view, stream);
            let position = position_of(view, &snapshot, stream, *revision..end.revision)?;
            (snapshot, From::Position(position), *revision)
        }
        (from, _) => (Snapshot::of(view), from.clone(), 0),
    };
    let Beginning { position, covered, first_wanted } = beginning(view, &snapshot, &from)?;
    let first = First { revision, position: first_wanted };
    let end = (!spec.follow).then_some(snapshot.position);
    Ok(Box::new(Scan::new(position, first, end, covered, selection)))
}

/// Returns the log and the end of a stream at one moment.
fn stream_end(view: &impl View, stream: &str) -> (Snapshot, StreamEnd) {
    view.region(|region| {
        let frontier = region.frontier().clone();
        let end = StreamEnd { revision: revisions(region, stream), frontier: frontier.clone() };
        (Snapshot { position: region.position(), frontier }, end)
    })
}

/// Returns the position of the first of a stream's last `revisions`, or the end of the log if there is none.
fn position_of(
    view: &impl View,
    snapshot: &Snapshot,
    stream: &str,
    revisions: Range<u64>,
) -> Result<u64, StoreError> {
    if revisions.is_empty() {
        return Ok(snapshot.position);
    }
    let found =
        view.store().read_applied(stream, revisions.start, index::Direction::Forward, 1, 1)?;
    Ok(found.first().map_or(snapshot.position, |one| one.position))
}

fn open_runs<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    let mut lanes = Vec::new();
    let mut all = Context::new();
    for view in span.iter() {
        let snapshot = Snapshot::of(view);
        let Beginning { position, covered, first_wanted } = beginning(view, &snapshot, &spec.from)?;
        lanes.push(Lane {
            next: position,
            first_wanted,
            end: (!spec.follow).then_some(snapshot.position),
        });
        all.merge(&covered);
    }
    Ok(Box::new(RunScan::new(lanes, all)))
}

fn open_stream<V: View>(view: &V, spec: &Spec, stream: &str, selection: Selection) -> Opened<V> {
    let store = view.store();
    let (snapshot, end) = stream_end(view, stream);
    let (next, first, covered) = match spec.from {
        From::Start => (0, First::default(), Context::new()),
        From::Revision(revision) => {
            let next = revision.min(end.revision);
            let position = position_of(view, &snapshot, stream, next..end.revision)?;
            let first = First { revision, position: 0 };
            (next, first, cut_at(store, &snapshot, position)?)
        }
        _ => {
            let begin = beginning(view, &snapshot, &spec.from)?;
            let next = first_revision_from(store, stream, end.revision, begin.position)?;
            let first = First { revision: 0, position: begin.first_wanted };
            (next, first, begin.covered)
        }
    };
    let next = next.max(first_kept(view, stream, end.revision));
    let end = (!spec.follow).then_some(end);
    let stream = stream.to_owned();
    Ok(Box::new(StreamWalk::new(stream, next, first, end, covered, selection)))
}

fn open_stream_back<V: View>(
    view: &V,
    spec: &Spec,
    stream: &str,
    selection: Selection,
) -> Opened<V> {
    let end = view.region(|region| revisions(region, stream));
    let end = match spec.from {
        From::End => end,
        From::Revision(newest) => newest.saturating_add(1).min(end),
        _ => {
            let position = position_end(view, &spec.from)?;
            first_revision_from(view.store(), stream, end, position)?
        }
    };
    Ok(Box::new(StreamBack::new(stream.to_owned(), first_kept(view, stream, end)..end, selection)))
}

/// Returns the position before which a backward walk begins.
fn position_end(view: &impl View, from: &From) -> Result<u64, StoreError> {
    let snapshot = Snapshot::of(view);
    match from {
        From::Start => Ok(0),
        From::Position(newest) => Ok(newest.saturating_add(1).min(snapshot.position)),
        From::UnixMs(time) => first_at_time(view.store(), &snapshot, time.saturating_add(1)),
        From::End | From::Revision(_) | From::Cursor(_) => Ok(snapshot.position),
    }
}

fn open_ordered<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    let finality = span.finality();
    let cuts = Cuts { span, finality: &finality };
    let start = Context::new();
    let begin = match spec.from {
        From::Position(first) => Begin::Position(first),
        From::UnixMs(time) => Begin::Stamp(Stamp::from_unix_ms(time)),
        From::Start | From::End | From::Revision(_) | From::Cursor(_) => Begin::Here,
    };
    let cut = match &spec.from {
        From::Cursor(cursor) => order_prefix(span, &finality, &cursor.context)?,
        From::Start | From::Revision(_) => start,
        From::End => cuts.final_end(&start)?,
        From::Position(_) | From::UnixMs(_) => {
            begin.cut(&cuts, &start, &cuts.final_end(&start)?)?
        }
    };
    let covered = match &spec.from {
        From::Cursor(cursor) => cursor.context.clone(),
        _ => cut.clone(),
    };
    let bound = (!spec.follow).then_some(finality);
    if spec.sends_runs() {
        return Ok(Box::new(RunOrder::new(cut, begin, bound, covered)));
    }
    let coverage = Coverage::new(covered, selection(spec));
    if coverage.selection.conditions().is_empty() {
        return Ok(Box::new(Ordered::new(cut, begin, bound, coverage)));
    }
    Ok(Box::new(Sifted::new(cut, begin, bound, coverage)))
}

fn open_ordered_back<V: View>(span: &Span<V>, spec: &Spec) -> Opened<Span<V>> {
    let finality = span.finality();
    let cuts = Cuts { span, finality: &finality };
    let start = Context::new();
    let end = cuts.final_end(&start)?;
    let end = match spec.from {
        From::Start => Context::new(),
        From::Position(newest) => cuts.at_position(&start, &end, newest.saturating_add(1))?,
        From::UnixMs(time) => {
            cuts.at_stamp(&start, &end, Stamp::from_unix_ms(time.saturating_add(1)))?
        }
        From::End | From::Revision(_) | From::Cursor(_) => end,
    };
    let stretch = Stretch::between(span, finality, &start..&end, index::Direction::Backward)?;
    Ok(Box::new(OrderedBack { stretch, selection: selection(spec) }))
}

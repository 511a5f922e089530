//! The reader: opens a walk and turns its steps into frames.

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_base::admission::{Account, Held};
use anabranch_base::env::blocking;
use anabranch_core::context::LastStamp;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Cursor, ReadOrder, SessionToken, Stamp};
use anabranch_log::store::StoreError;
use tokio::time::Instant;

use super::error::ReadError;
use super::given::Given;
use super::life::Life;
use super::listen::Listening;
use super::open::{open, open_regional, selection};
use super::rollback::{last_stamps, recheck};
use super::sleep::{Passed, passed, sleep};
use super::span::Span;
use super::spec::{Direction, From, Spec, Target, Tuning};
use super::view::{NotCovered, View, await_covered};
use super::walk::{Batch, Delivered, Run, Step, Walk};
use crate::moved::Moved;

/// Frames of events that one frame of short runs stands for. Each frame decodes its bundles again, so fewer are faster. But
/// with the largest run, its events must still fit into a message of 4 MiB.
const SHORT_RUN_FRAMES: usize = 3;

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
    /// Session token of the request, merged with everything that the consumer was given since.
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

/// Walk through the events, and the events that the consumer depends on.
type Walking<V> = (Box<dyn Walk<Span<V>>>, Given);

/// A read in progress.
pub struct Reader<V: View> {
    span: Arc<Span<V>>,
    life: Life,
    spec: Spec,
    tuning: Tuning,
    /// True if the consumer gets whole bundles.
    sends_bundles: bool,
    applied: Moved<V::Applied>,
    listening: Listening,
    /// True if the last step has reached the end.
    has_ended: bool,
    /// Progress of the cursor while the walk stood still.
    passed: Option<Passed>,
    /// None while a step is running.
    walk: Option<Walking<V>>,
    /// Number of events that may still be delivered.
    left: Option<u64>,
    phase: Phase,
    spoke: Instant,
    /// Cursor in the last frame.
    told: Context,
    /// Stamps of the first cursor whose events this node has not yet compared with its own.
    unchecked: Vec<LastStamp>,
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
    /// Waits until this node holds the session and the cursor's given events, and finds the place to begin.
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
        let mut unchecked = Vec::new();
        if let From::Cursor(cursor) = &spec.from {
            wanted.merge(&cursor.context.given());
            unchecked.extend(cursor.context.last_stamps());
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
        let told = Context::new();
        let left = spec.max_events;
        let phase = Phase::CatchingUp;
        let walk = walk?;
        let given = Given::new(&spec, walk.covered());
        let walk = Some((walk, given));
        let spoke = Instant::now();
        let account = None;
        let held = None;
        let listening =
            if spec.follow { Listening::to(&selection(&spec)) } else { Listening::default() };
        Ok(Self {
            span,
            life,
            sends_bundles: spec.sends_runs(),
            spec,
            tuning,
            applied,
            listening,
            has_ended: false,
            passed: None,
            walk,
            left,
            phase,
            spoke,
            told,
            unchecked,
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

    /// Limits the events in a frame of runs, because the consumer will get them one by one.
    pub fn with_short_runs(mut self) -> Self {
        self.sends_bundles = false;
        self
    }

    /// Adds events to the session token that the read need not wait for, because they are in other shards.
    pub fn having_seen(mut self, seen: &Context) -> Self {
        self.given().token.merge(seen);
        self
    }

    /// Takes events of the last frame off the count for `max_events`, because the caller has dropped them.
    pub fn uncount(&mut self, events: usize) {
        self.left = self.left.map(|left| left + events as u64);
    }

    /// Checks that the events of the last frame are still those of the log.
    ///
    /// # Errors
    /// [`ReadError::Replaced`], as for [`next`](Self::next).
    pub fn check_life(&mut self) -> Result<(), ReadError> {
        self.life.check(&self.span)
    }

    /// Returns the next frame, or None at the end of a bounded read.
    ///
    /// Do not call it again after an error.
    ///
    /// # Errors
    /// [`ReadError::Store`] if events cannot be read, [`ReadError::Closed`] if the node is shutting down,
    /// [`ReadError::Replaced`] if the region has taken over another order, [`ReadError::Withheld`] if a required payload
    /// is not in this region, [`ReadError::RolledBack`] if the cursor stands for other events than the log has.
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
            if let Some(withheld) = batch.withheld {
                return Err(withheld.into());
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
        let awaited = self.walk.as_ref().and_then(|(walk, _)| walk.awaited());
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
        let (mut walk, mut given) = self.walk.take().expect("the last step came to its end");
        let room = self.left.and_then(|left| usize::try_from(left).ok());
        // A run is sent with its whole bundle, so only the reader's own limit cuts it short.
        let frame = match (self.sends_bundles, self.spec.sends_runs()) {
            (true, _) => usize::MAX,
            (false, true) => SHORT_RUN_FRAMES * self.tuning.batch_events,
            (false, false) => self.tuning.batch_events,
        };
        let events_max = frame.min(room.unwrap_or(usize::MAX)).max(1);
        let mut batch = Batch::new(events_max, self.tuning.batch_bytes);
        batch.payloads_required = self.spec.payloads_required;
        batch.skips_copies = !self.spec.with_copies;
        batch.skips_saves = self.spec.skips_saves();
        let span = Arc::clone(&self.span);
        let mut listening = std::mem::take(&mut self.listening);
        let mut unchecked = std::mem::take(&mut self.unchecked);
        let (walk, listening, unchecked, held, result) = blocking(move || {
            listening.renew(&span);
            let mut step = || {
                let step = walk.step(&span, &mut batch)?;
                given.add(&span, &batch).map(|()| step)
            };
            let result = if let Some(turn) = &turn { turn.run(step) } else { step() };
            let held = turn.map(|turn| turn.end(batch.bytes()));
            let result = recheck(&span, &mut unchecked).and_then(|()| Ok((result?, batch)));
            ((walk, given), listening, unchecked, held, result)
        })
        .await;
        (self.walk, self.listening, self.unchecked) = (Some(walk), listening, unchecked);
        self.held = held;
        self.life.check(&self.span)?;
        result
    }

    fn batch(&mut self, events: Vec<Delivered>) -> Frame {
        self.count(events.len());
        self.frame(Content::Batch(events))
    }

    fn runs(&mut self, runs: Vec<Run>) -> Frame {
        self.count(runs.iter().map(|run| run.slice.len()).sum());
        self.frame(Content::Runs(runs))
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
        let (walk, _) = self.walk.as_ref().expect("no step is under way");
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
        // A deletion may have hidden events before the reader has come to it.
        let (_, given) = self.walk.as_ref().expect("no step is under way");
        let needs_later_event = !self.told.covers(&given.before);
        if let Some(covered) = &mut covered {
            if let Some(passed) = &self.passed {
                covered.merge(&passed.cut);
            }
            self.told.clone_from(covered);
        }
        let (_, given) = self.walk.as_mut().expect("no step is under way");
        // The read may have passed over deleted events. They must not come back at a node that is behind.
        for view in self.span.iter() {
            view.region(|region| {
                if !region.retention().deleted().is_empty() {
                    given.token.merge(&region.held_elsewhere());
                }
            });
        }
        let before = if content.events() > 0 { &given.before } else { &given.cursor };
        let cursor = covered.map(|context| {
            let stamps = self.span.iter().flat_map(|view| last_stamps(view, self.spec.order));
            let stamps = stamps.chain(self.unchecked.clone());
            let cursor = Cursor { order: self.spec.order, context }.with_stamps(stamps);
            // A reader of everything moves through a batch faster without the note.
            if self.sends_bundles && !needs_later_event && given.cursor == cursor.context {
                cursor
            } else {
                cursor.with_given(before.clone(), given.cursor.clone())
            }
        });
        let mut context = given.token.clone();
        context.add_stamps(self.span.iter().flat_map(|view| last_stamps(view, self.spec.order)));
        Frame { content, cursor, token: SessionToken { context } }
    }

    fn given(&mut self) -> &mut Given {
        &mut self.walk.as_mut().expect("no step is under way").1
    }
    fn covered(&self) -> Option<&Context> {
        self.walk.as_ref().and_then(|(walk, _)| walk.covered())
    }
    fn behind(&self) -> u64 {
        self.walk.as_ref().map_or(0, |(walk, _)| walk.behind(&self.span))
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

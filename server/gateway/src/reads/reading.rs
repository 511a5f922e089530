//! Reading for a caller: permissions, deleted events, decryption, placeholders and counts. A protocol only encodes what it gets here.
//!
//! | events are found by | function | used by |
//! |---|---|---|
//! | target and cursor | [`Reads::open`] | `Events.Read`, KurrentDB's reads, the console |
//! | lease | [`leased`] | consumer groups by gRPC and on lanes, KurrentDB's persistent subscriptions |
//! | offset | [`payload`] | Kafka's fetches |

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
pub use anabranch_base::keys::Plain;
use anabranch_base::keys::{may_be_encrypted, names_in, plain};
use anabranch_core::atlas::access::Verb;
use anabranch_core::planted::{self, Bug};
use anabranch_core::residency::{WITHHELD, placeholder_json};
use anabranch_core::subject::{FORGOTTEN, SUBJECT};
use anabranch_core::{
    Bundle, Context, Dot, Event, EventRef, EventView, ReadOrder, Refusal, Region, SessionToken,
};
use anabranch_log::store::StoreError;
use anabranch_proto::v1::RecordedEvent;
use anabranch_shard::{Shard, ShardState};
use anabranch_views::conflicts::ConflictError;
use anabranch_views::read::{
    self, Content, Delivered, Frame, ReadError, Reader, Span, Spec, Target, is_cut, is_deleted_in,
    is_left_to_twin,
};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::gaps::GapWatch;
use super::outcomes::{Settled, settled};
use crate::{Gateway, Pass, Reads, Taken, seen_in};

/// Reason why a caller gets no events.
#[derive(Debug, thiserror::Error)]
pub enum NotRead {
    /// The caller lacks a permission, has used up a quota, or has seen events that are lost.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The read has failed.
    #[error(transparent)]
    Failed(#[from] ReadError),
}

impl From<StoreError> for NotRead {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.into())
    }
}

/// A read in progress.
pub struct Reading {
    reader: Reader<ShardState>,
    /// Any shard: all of them share the keys.
    state: Arc<ShardState>,
    heartbeat: Duration,
    /// Set if losers are left out.
    judge: Option<Gateway>,
    /// Frame that waits for the outcomes of its events.
    held: Option<Frame>,
    /// Set if the reader continues a cursor, or follows.
    watch: Option<GapWatch>,
    _quotas: Vec<Taken>,
}

impl Reads {
    /// Begins a read of the events that the caller may read. The read must end when [`renew`](crate::Access::renew) finds a change.
    #[anabranch_base::boxed]
    pub async fn open(&self, pass: &Pass, mut spec: Spec) -> Result<Reading, NotRead> {
        pass.check_some(&Verb::Read.on(spec.target.streams()))?;
        spec.filter.reader = pass.permissions().cloned();
        let quotas = if spec.follow { pass.subscription()? } else { Vec::new() };
        // Positions of the global order count the events of all shards.
        let shards = self.gateway.shards().of_target(match spec.order {
            ReadOrder::Regional => &spec.target,
            ReadOrder::Global => &Target::All,
        });
        let state = Arc::clone(self.gateway.first_shard().state());
        // Runs are stored bytes, which may be encrypted.
        spec.runs &= state.keys().is_none();
        if let read::From::Cursor(cursor) = &mut spec.from {
            for shard in &shards {
                self.resume(shard, cursor).await?;
            }
            let given = seen_in_all(&cursor.context.given(), &shards)?;
            let mut passed = Context::new();
            shards.iter().for_each(|shard| passed.merge(&cursor.context.of_shard(shard.id())));
            *cursor = cursor.moved_to(passed).with_given(given.clone(), given);
        }
        let (session, heartbeat) = (spec.session, spec.heartbeat);
        self.gateway.check_session(&session).await?;
        spec.session = seen_in_all(&session, &shards)?;
        let watch = GapWatch::of(&spec, &shards);
        let states: Span<_> = shards.iter().map(|shard| Arc::clone(shard.state())).collect();
        let reader = Reader::open(states, spec, self.gateway.settings().reading.clone()).await?;
        // Events that have arrived during the wait are compared too.
        self.gateway.check_session(&session).await?;
        let reader = reader.having_seen(&session).on_account(Arc::clone(&pass.account));
        Ok(Reading { reader, state, heartbeat, judge: None, held: None, watch, _quotas: quotas })
    }

    /// Counts events that are sent to a caller. A protocol may read more than it sends.
    pub fn count_read(&self, events: usize) {
        // The count is shown for the node.
        self.gateway.first_shard().state().tally().read(events);
    }
}

/// Returns the cut of a session token for a caller who was shown the present state of these targets; see [`read::covering`].
#[anabranch_base::boxed]
pub async fn covering(shard: &Shard, targets: Vec<Target>) -> Context {
    let state = shard.state();
    let whole = state.region(|region| {
        Some(region.held_elsewhere()).filter(|surviving| surviving == region.frontier())
    });
    let mut cut = match whole {
        Some(whole) => whole,
        None => {
            let state = Arc::clone(state);
            // A token may always cover more. The answer itself has been read, and need not fail for this.
            blocking(move || read::covering(&*state, targets).unwrap_or_else(|_| state.frontier()))
                .await
        }
    };
    cut.add_stamps(read::last_stamps(&**state, ReadOrder::Regional));
    cut
}

/// Returns the part of a session or a cursor that is in these shards.
fn seen_in_all(seen: &Context, shards: &[&Shard]) -> Result<Context, Refusal> {
    let mut all = Context::new();
    for shard in shards {
        all.merge(&seen_in(seen, shard)?);
    }
    Ok(all)
}

impl Reading {
    /// Does the same as [`Reader::with_short_runs`].
    pub fn with_short_runs(self) -> Self {
        Self { reader: self.reader.with_short_runs(), ..self }
    }

    /// Holds each event that can lose a conflict until its outcome is final, and leaves the losers out. The read must have no runs.
    pub fn without_losers(self, gateway: &Gateway) -> Self {
        Self { judge: Some(gateway.clone()), ..self }
    }

    /// Returns a frame without its losers, or else holds it and returns a heartbeat without a cursor.
    #[anabranch_base::boxed]
    async fn judged(&mut self, mut frame: Frame) -> Result<Frame, ReadError> {
        let (Some(judge), Content::Batch(events)) = (&self.judge, &mut frame.content) else {
            return Ok(frame);
        };
        let due = Instant::now() + self.heartbeat;
        let settled = settled(judge.shards(), events, due).await;
        self.reader.check_life()?;
        let blocked_by = match settled {
            Ok(Settled::Lost(lost)) => {
                let mut lost = lost.into_iter();
                let found = events.len();
                events.retain(|Delivered { event: one, .. }| {
                    let state = judge.shards().of_stream(&one.event.stream).state();
                    // It may have been deleted while it was held.
                    lost.next() == Some(false)
                        && !is_cut(
                            &**state,
                            one.origin(),
                            one.seq(),
                            &one.event.stream,
                            &one.event.kind,
                        )
                });
                self.reader.uncount(found - events.len());
                if events.is_empty() {
                    frame.content = Content::Heartbeat { blocked_by: Vec::new() };
                }
                return Ok(frame);
            }
            Ok(Settled::WaitFor(blocked_by)) => blocked_by,
            Err(ConflictError::Store(error)) => return Err(error.into()),
            Err(ConflictError::Closed) => return Err(ReadError::Closed),
            Err(_) => {
                sleep_until(due).await;
                vec!["the search for conflicts".to_owned()]
            }
        };
        self.held = Some(frame);
        let token = SessionToken { context: Context::new() };
        Ok(Frame { content: Content::Heartbeat { blocked_by }, cursor: None, token })
    }

    /// Returns a stream in which retention has deleted events before the reader got them, once.
    pub fn take_gap(&mut self) -> Option<String> {
        self.watch.as_mut()?.found.take()
    }

    /// Does the same as [`Reader::uncount`].
    pub fn uncount(&mut self, events: usize) {
        self.reader.uncount(events);
    }

    /// Does the same as [`Reader::next`], and adds the payload of each event of a batch. Runs are sent as they are stored.
    #[anabranch_base::boxed]
    pub async fn next_frame(&mut self) -> Result<Option<(Frame, Vec<Plain>)>, ReadError> {
        let next = if self.held.is_some() { self.held.take() } else { self.reader.next().await? };
        let Some(mut frame) = next else { return Ok(None) };
        if self.judge.is_some() {
            frame = self.judged(frame).await?;
        }
        if let Some((watch, cursor)) = self.watch.as_mut().zip(frame.cursor.as_ref()) {
            watch.move_to(&cursor.context).await;
        }
        let mut payloads = Vec::new();
        match &frame.content {
            Content::Batch(events) => {
                payloads.reserve_exact(events.len());
                for one in events {
                    payloads.push(plain(self.state.keys(), &one.event.event)?);
                }
            }
            Content::Runs(runs) => {
                // Only a node without a master key sends runs. It may have been restored without its keys.
                if let Some(name) = runs.iter().flat_map(|run| names_in(run.slice.bundle())).next()
                {
                    return Err(StoreError::KeyMissing { subject: name.subject.to_string() }.into());
                }
            }
            Content::CaughtUp | Content::FellBehind | Content::Heartbeat { .. } => {}
        }
        Ok(Some((frame, payloads)))
    }
}

/// Returns the payload of an event for a member of a consumer group; `None` if the event is deleted.
#[inline]
pub fn leased(
    state: &ShardState,
    pass: &Pass,
    bundle: &Bundle,
    event: &EventRef<'_>,
) -> Result<Option<Plain>, NotRead> {
    // Reads still show a deleted change of rights, but without its other operations.
    let is_cut = |region: &Region| region.is_deleted(event.stream, bundle.origin(), event.seq);
    if is_deleted_in(state, bundle, event) || (event.is_of_the_store() && state.region(is_cut)) {
        return Ok(None);
    }
    pass.check_on(Verb::Consume, event.stream)?;
    if !may_be_encrypted(event.payload) {
        return Ok(Some(event.withheld().map_or(Plain::AsStored, Plain::Withheld)));
    }
    Ok(Some(plain(state.keys(), &bundle.view(event))?))
}

/// Returns the payload of an event for a caller who may read its whole category in this order; `None` if the event is deleted,
/// or is left to its twin.
#[inline]
pub fn payload(
    state: &ShardState,
    bundle: &Bundle,
    event: &EventRef<'_>,
    order: ReadOrder,
) -> Result<Option<Plain>, StoreError> {
    if is_deleted_in(state, bundle, event)
        || is_left_to_twin(state, (bundle.origin(), event.seq), order, None)
    {
        return Ok(None);
    }
    if !may_be_encrypted(event.payload) {
        return Ok(Some(event.withheld().map_or(Plain::AsStored, Plain::Withheld)));
    }
    plain(state.keys(), &bundle.view(event)).map(Some)
}

/// Returns true if `sent` is not a retry of `stored`, although their content hashes are equal. That hash has the subject in
/// place of the payload. A payload that is erased or withheld counts as equal.
pub fn has_other_payload(
    state: &ShardState,
    stored: &EventView,
    sent: &Event,
) -> Result<bool, StoreError> {
    Ok(match plain(state.keys(), stored)? {
        Plain::AsStored => {
            sent.subject().is_some() && !stored.is_stub() && stored.payload != sent.payload
        }
        Plain::Decrypted(payload) => payload != sent.payload,
        Plain::Forgotten => sent.subject().is_none(),
        Plain::Withheld(_) => false,
    })
}

/// Puts a payload into the message that was made of the stored event, marks the event as forgotten, or makes it a placeholder.
#[inline]
pub fn reveal(payload: Plain, event: &mut RecordedEvent) {
    match payload {
        Plain::AsStored => {}
        Plain::Decrypted(payload) => event.payload = payload,
        Plain::Forgotten => {
            event.payload = Bytes::new();
            let subject = event.metadata.remove(SUBJECT).unwrap_or_default();
            event.metadata.insert(FORGOTTEN.to_owned(), subject);
        }
        Plain::Withheld(_) if planted::is(Bug::WithheldReadAsEmpty) => {}
        Plain::Withheld(holders) => {
            event.payload = placeholder_json(&event.r#type, &holders).into();
            event.r#type = WITHHELD.to_owned();
            event.metadata.insert(WITHHELD.to_owned(), holders.to_string());
        }
    }
}

/// Returns the original type of a placeholder; `None` for any other event.
pub fn withheld_type(event: &RecordedEvent) -> Option<String> {
    if event.r#type != WITHHELD || !event.metadata.contains_key(WITHHELD) {
        return None;
    }
    let json: serde_json::Value = serde_json::from_slice(&event.payload).ok()?;
    json.get("type")?.as_str().map(str::to_owned)
}

/// Returns true if an event was deleted while it waited in memory for a client.
pub fn is_deleted_by_now(state: &ShardState, event: &RecordedEvent) -> bool {
    let dot = || Dot::try_from(event.dot.clone()?).ok();
    !state.region(|region| region.retention().deleted().is_empty())
        && dot()
            .is_some_and(|dot| is_cut(state, &dot.origin, dot.seq, &event.stream, &event.r#type))
}

/// Removes the payload if its subject was forgotten while the event waited in memory for a client.
pub fn redact(state: &ShardState, event: &mut RecordedEvent) {
    if let Some(keys) = state.keys()
        && event.metadata.get(SUBJECT).is_some_and(|subject| keys.is_forgotten(subject))
        && withheld_type(event).is_none()
    {
        reveal(Plain::Forgotten, event);
    }
}

//! Appends: the request, and the loop that carries out the decisions of [`AppendRetry`].

use std::collections::BTreeMap;
use std::future::{IntoFuture, pending};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anabranch_core::event::ProducerTag;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Dot, Refusal, Seq, Stamp};
use anabranch_proto::convert::{ConvertError, Expectation, Expected, LEADER, required};
use anabranch_proto::v1;
use anabranch_proto::v1::events_client::EventsClient;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Request, Status};

use crate::aggregates;
use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::AppendError;
use crate::event::{IntoEvents, NewEvent};
use crate::failure::Failure;
use crate::groups::Delivery;
use crate::nodes::Node;
use crate::producer::{Line, Slot};
use crate::query::Condition;
use crate::retry::{ATTEMPT_MIN, AppendRetry, Policy, Step, Whom};
use crate::watchdog::unless;

/// Number of regions that must store an append durably before it is acknowledged, including its own
/// region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Regions(pub u32);

/// Key that identifies an append, so that a retry cannot write it twice.
///
/// The key includes the region. Another region recognises the retry only if the first attempt has already
/// reached it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryKey {
    /// Region that received the request.
    pub region: String,
    /// Producer id, epoch and sequence.
    pub tag: ProducerTag,
    /// Time of the first attempt, or `None` if it is unknown.
    pub first_sent: Option<Instant>,
}

/// Append that was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// Identity of the first event. The others follow without gaps.
    pub first: Dot,
    /// Number of events. Of a batch whose ids were partly stored, only the new events count here and in `first`.
    pub events: u32,
    /// Regional position of the first event.
    pub position: u64,
    /// Stamp, which all events of the append share.
    pub stamp: Stamp,
    /// Last revision of each stream that was written, in this region, after the append.
    pub revisions: BTreeMap<String, u64>,
    /// Session token from the server, already merged into the client's session.
    pub session_token: Bytes,
    /// True if an earlier attempt had already written the events, and this is its result.
    pub repeated: bool,
    /// Number of regions that are known to hold the events.
    pub regions: u32,
    /// Key of this append, for retries.
    pub retry_key: RetryKey,
}

impl Appended {
    /// Returns the region that answered, under the client's name for it. Position and revisions are valid
    /// in this region.
    pub fn region(&self) -> &str {
        &self.retry_key.region
    }
    /// Returns the last revision of `stream` after this append, or `None` if the append did not write to
    /// it.
    pub fn revision_of(&self, stream: &str) -> Option<u64> {
        self.revisions.get(stream).copied()
    }
    /// Returns the identities of the events, in order.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let dot = |nth| Dot { origin: self.first.origin.clone(), seq: self.first.seq.plus(nth) };
        (0..self.events.into()).map(dot)
    }
    /// Returns the number of the last event within its origin.
    pub fn last_seq(&self) -> Seq {
        self.first.seq.plus(u64::from(self.events).saturating_sub(1))
    }

    pub(crate) fn from_wire(
        wire: v1::AppendResponse,
        retry_key: RetryKey,
    ) -> Result<Self, ConvertError> {
        let revision = |entry: v1::StreamRevision| (entry.stream, entry.last_revision);
        Ok(Self {
            first: required("first", wire.first)?.try_into()?,
            events: wire.events,
            position: wire.position,
            stamp: Stamp(wire.stamp),
            revisions: wire.revisions.into_iter().map(revision).collect(),
            session_token: wire.session_token,
            repeated: wire.repeated,
            regions: wire.regions,
            retry_key,
        })
    }
}

/// Place for the ids of inserted list elements. Programs may construct an [`Appended`], so that cannot get a further field.
pub(crate) type Inserted = Arc<OnceLock<Vec<String>>>;

/// Append that is being prepared. `.await` sends it. Either all of its events are written or none.
///
/// If the future is dropped while it runs, the outcome is unknown.
#[must_use = "an append does nothing until it is awaited"]
pub struct Append {
    client: Client,
    line: Option<Arc<Line>>,
    stream: String,
    events: Vec<v1::NewEvent>,
    expectations: Vec<Expectation>,
    /// A node refuses more than one, so none is dropped silently.
    conditions: Vec<Condition>,
    regions: Regions,
    within: Duration,
    timeout: Duration,
    retry_of: Option<RetryKey>,
    first_sent: Option<Duration>,
    retry_elsewhere: bool,
    expect_elsewhere: bool,
    own_rights_only: bool,
    regional_checks: bool,
    fail_fast: bool,
    done: Option<v1::append_request::Done>,
    operations: Option<v1::PrepareRequest>,
    inserted: Option<Inserted>,
}

impl Append {
    pub(crate) fn new(client: Client, stream: String, events: Vec<NewEvent>) -> Self {
        let events = events.into_iter().map(|event| event.into_wire(stream.clone())).collect();
        let timeout = client.options().timeout;
        Self {
            client,
            line: None,
            stream,
            events,
            expectations: Vec::new(),
            conditions: Vec::new(),
            regions: Regions(1),
            within: Duration::ZERO,
            timeout,
            retry_of: None,
            first_sent: None,
            retry_elsewhere: false,
            expect_elsewhere: false,
            own_rights_only: false,
            regional_checks: false,
            fail_fast: false,
            done: None,
            operations: None,
            inserted: None,
        }
    }
    pub(crate) fn of_line(mut self, line: Arc<Line>) -> Self {
        self.line = Some(line);
        self
    }
    /// Puts the ids of the inserted list elements there, once the append is acknowledged.
    pub(crate) fn noting(self, inserted: Option<Inserted>) -> Self {
        Self { inserted, ..self }
    }

    /// Lets the node make the event from these operations. Of the append's own event, only the id is sent.
    pub(crate) fn of_operations(self, operations: v1::PrepareRequest) -> Self {
        Self { operations: Some(operations), ..self }
    }

    /// Adds events for this stream or another one. All streams must belong to the same shard, as those with
    /// the same id do ([`shard_of`](crate::shard_of)).
    pub fn and(mut self, stream: impl Into<String>, events: impl IntoEvents) -> Self {
        let stream = stream.into();
        let added = events.into_events().into_iter().map(|event| event.into_wire(stream.clone()));
        self.events.extend(added);
        self
    }
    /// Sets a condition on the stream that was named first.
    ///
    /// The condition is checked in the client's own region, after that region has received everything
    /// that the [session](crate::Session) has seen. A revision that you have read therefore means the
    /// events that you have read, even if another region showed them. An append with a condition is sent
    /// to another region only with [`expect_elsewhere`](Self::expect_elsewhere).
    pub fn expect(self, expected: Expected) -> Self {
        let stream = self.stream.clone();
        self.expect_of(stream, expected)
    }
    /// Sets a condition on any stream, whether the append writes to it or not.
    pub fn expect_of(mut self, stream: impl Into<String>, expected: Expected) -> Self {
        self.expectations.push(Expectation { stream: stream.into(), expected });
        self
    }
    /// Sets a condition by query. An append can have one, besides its expected revisions.
    ///
    /// A [strict](Condition::strict) one may move to a fallback region, because the same home checks it. Any other needs
    /// [`expect_elsewhere`](Self::expect_elsewhere) for that.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }
    /// Lets an append with a condition move to a fallback region. Off by default.
    ///
    /// Unless the stream has a home, two regions may then both accept the same condition.
    pub fn expect_elsewhere(self, expect_elsewhere: bool) -> Self {
        Self { expect_elsewhere, ..self }
    }
    /// Waits until `regions` have stored the events durably, for at most `within` after they are durable
    /// in this region.
    ///
    /// If this takes too long, the result is [`AppendError::RegionsShort`], and the events stay written.
    /// `Regions(1)` means only the region itself, without waiting for others.
    pub fn acknowledge(mut self, regions: Regions, within: Duration) -> Self {
        self.regions = regions;
        self.within = if regions > Regions(1) { within } else { Duration::ZERO };
        self
    }
    /// Sets how long to try, not counting the wait for other regions. The default is the client's
    /// timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
    /// Repeats an append whose outcome is unknown. The events and all settings must be the same as in the
    /// first attempt.
    ///
    /// The request goes to the same region as before.
    pub fn retry_of(mut self, retry_key: RetryKey) -> Self {
        self.retry_of = Some(retry_key);
        self
    }
    /// Declares that this append may have been sent before, and at most how long ago. Use it for work
    /// that is repeated after a restart, or that comes from a queue or an outbox. Use [`Duration::MAX`]
    /// if the time is unknown.
    ///
    /// A region remembers only a limited number of appends. If it has forgotten too much, it answers
    /// [`AppendError::Forgotten`] instead of writing twice. Retries inside this client and through
    /// [`retry_of`](Self::retry_of) set this automatically.
    ///
    /// Such an append goes to the client's own region, unless [`retry_elsewhere`](Self::retry_elsewhere) is set.
    pub fn first_sent(mut self, ago: Duration) -> Self {
        self.first_sent = Some(ago);
        self
    }
    /// Allows retries in another region even after an attempt in this region was not answered. Off by
    /// default.
    ///
    /// The other region recognises the retry only if the first attempt has already reached it. Otherwise
    /// the events are written twice. The regions later mark one copy as a duplicate, but readers may have
    /// seen both.
    pub fn retry_elsewhere(mut self, allowed: bool) -> Self {
        self.retry_elsewhere = allowed;
        self
    }

    /// Takes from a bounded counter only what this region has rights for, without asking other regions
    /// for more. Off by default.
    pub fn own_rights_only(mut self, only: bool) -> Self {
        self.own_rights_only = only;
        self
    }

    /// Lets its expected revisions and its condition hold only in this region, so that they need no home and no conflict
    /// policy. This is for tools that copy events. Off by default.
    pub fn regional_checks(mut self, regional: bool) -> Self {
        self.regional_checks = regional;
        self
    }

    /// Returns [`Refusal::Overloaded`] at once, instead of waiting for room until the time-out. Off by default.
    ///
    /// That happens if the leader is busy, or if this producer has 256 appends in progress. It also happens after five
    /// such appends in a row found the store busy or away. The client then sends only ten a second, until one is answered.
    ///
    /// It also returns [`Refusal::HomeUnreachable`] at once, if the node knows that the stream's home is away. It returns
    /// [`AppendError::Unknown`] as soon as the client leaves a region that may hold the events.
    pub fn fail_fast(self, fail_fast: bool) -> Self {
        Self { fail_fast, ..self }
    }

    /// Settles an event of a consumer group as done, in the same entry of the log. So the append is written once,
    /// however often the event is delivered. If the event is no longer this member's, the append is refused.
    ///
    /// Call it again for further events of the same group. The append is made in the region that handed them out.
    pub fn done(mut self, delivery: &Delivery) -> Self {
        let done = self.done.get_or_insert_default();
        done.group = delivery.group.to_string();
        done.receipts.push(delivery.receipt.clone());
        self
    }

    async fn send(mut self) -> Result<Appended, AppendError> {
        if self.events.is_empty() {
            return Err(AppendError::invalid("events", "is empty"));
        }
        let called = Instant::now();
        let deadline = called + self.timeout + self.within;
        // An append that may have been written before must not be called refused.
        self.fail_fast &= self.retry_of.is_none() && self.first_sent.is_none();
        if !self.fail_fast {
            let slot = self.slot(deadline).await?;
            return Sending::new(self, slot, called, deadline)?.run().await;
        }
        let client = self.client.clone();
        let breaker = &client.base().breaker;
        breaker.lock().admit(Instant::now())?;
        let slot = unconstrained(self.slot(deadline)).now_or_never().ok_or_else(no_slot)??;
        let result = Sending::new(self, slot, called, deadline)?.run().await;
        breaker.lock().handle(Instant::now(), result.as_ref().err());
        result
    }

    /// Returns the token to send. An expected revision still needs the events that were given up after it was chosen,
    /// because others can take their revisions.
    fn session_token(&self, called: Instant) -> Bytes {
        let session = self.client.session();
        if self.expectations.iter().any(|one| matches!(one.expected, Expected::Revision(_))) {
            session.to_send_as_of(self.retry_of.as_ref().map_or(Some(called), |key| key.first_sent))
        } else {
            session.to_send()
        }
    }

    /// Returns a new producer sequence, or `None` if this append repeats one that has a sequence.
    async fn slot(&self, deadline: Instant) -> Result<Option<Slot>, AppendError> {
        if self.retry_of.is_some() {
            return Ok(None);
        }
        let line = match &self.line {
            Some(line) => line,
            None => self.client.line(self.regions),
        };
        timeout_at(deadline, line.take()).await.map(Some).map_err(|_| no_slot())
    }
}

fn no_slot() -> AppendError {
    let what = "appends of this producer in flight".to_owned();
    let why = format!("too many {what}");
    AppendError::Refused(Refusal::Overloaded {
        what,
        is_queue: true,
        retry_after: Duration::ZERO,
        why,
    })
}

impl IntoFuture for Append {
    type Output = Result<Appended, AppendError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// Append in progress. Carries out the decisions of [`AppendRetry`].
struct Sending {
    client: Client,
    message: v1::AppendRequest,
    operations: Option<v1::PrepareRequest>,
    inserted: Option<Inserted>,
    within: Duration,
    deadline: Instant,
    retry_key: RetryKey,
    /// Region that later calls should leave if this one is answered elsewhere. A detour for one stream has none.
    began: Option<usize>,
    region: usize,
    may_move: bool,
    /// True if the append gains from the end of an attempt in a silent region: it moves, or fails fast.
    ends_at_silence: bool,
    at: usize,
    retry: AppendRetry,
    started: Instant,
    /// Longest possible time since an earlier attempt, or `None` if there was none.
    sent_before: Option<Duration>,
    /// Sequence of this append. It is held until there is an outcome, so that the server still remembers
    /// it.
    slot: Option<Slot>,
}

impl Sending {
    fn new(
        append: Append,
        slot: Option<Slot>,
        called: Instant,
        deadline: Instant,
    ) -> Result<Self, AppendError> {
        let session_token = append.session_token(called);
        let client = append.client;
        let now = Instant::now();
        let expects = append.expectations.iter().any(|e| e.expected != Expected::Any)
            || append.conditions.iter().any(|condition| !condition.0.strict);
        // Another region may not hold an earlier attempt yet, and would write again.
        let is_repeat = append.first_sent.is_some();
        let stays = (expects && !append.expect_elsewhere) || (is_repeat && !append.retry_elsewhere);
        let policy = Policy {
            deadline: Some(deadline),
            region_patience: client.options().region_patience,
            may_move: client.regions().len() > 1 && !stays,
            move_in_doubt: append.retry_elsewhere,
            waits_for_room: !append.fail_fast,
        };
        let (region, tag, doubt) = match (&append.retry_of, &slot) {
            (Some(retry_key), _) => {
                let doubt = Status::unknown("the attempt that this one repeats");
                (client.region_named(&retry_key.region)?, retry_key.tag, Some(doubt))
            }
            (None, Some(slot)) if policy.may_move => (client.first_region(), slot.tag, None),
            (None, Some(slot)) => (client.base().home(), slot.tag, None),
            (None, None) => unreachable!("an append either has a sequence or repeats one"),
        };
        let chosen = &client.regions()[region];
        let sent_before = sent_before(now, append.first_sent, append.retry_of.as_ref());
        let first_sent = sent_before.map_or(Some(now), |before| now.checked_sub(before));
        let retry_key = RetryKey { region: chosen.name.clone(), tag, first_sent };
        let on_streams = append.expectations.into_iter().map(v1::Expectation::from);
        let by_query = append.conditions.into_iter().map(|condition| condition.0.into());
        let message = v1::AppendRequest {
            events: append.events,
            expectations: on_streams.chain(by_query).collect(),
            producer: Some(tag.into()),
            regions: append.regions.0,
            regions_deadline_ms: 0,
            own_rights_only: append.own_rights_only,
            regional_checks: append.regional_checks,
            session_token,
            session_deadline_ms: client.session_wait_ms(),
            first_sent_ms_ago: 0,
            done: append.done,
            traceparent: client.traceparent().unwrap_or_default().to_owned(),
        };
        let may_move = policy.may_move;
        let ends_at_silence = policy.move_in_doubt || !policy.waits_for_room;
        let retry = AppendRetry::new(now, chosen.size(), policy, retry_key.clone(), doubt);
        let at = chosen.turn();
        let within = append.within;
        Ok(Self {
            client,
            message,
            operations: append.operations,
            inserted: append.inserted,
            within,
            deadline,
            retry_key,
            began: Some(region),
            region,
            may_move,
            ends_at_silence,
            at,
            retry,
            started: now,
            sent_before,
            slot,
        })
    }

    async fn run(mut self) -> Result<Appended, AppendError> {
        let mut node =
            self.region().leader(self.stream()).unwrap_or_else(|| self.region().node(self.at));
        loop {
            let silence = Self::silence(
                self.client.clone(),
                self.region,
                self.may_move,
                self.ends_at_silence,
            );
            let failure = match unless(silence, self.attempt(&node)).await.unwrap_or_else(Err) {
                Ok(appended) => {
                    if let Some(began) = self.began {
                        self.client.base().settled(began, self.region);
                    }
                    return Ok(self.seen(appended));
                }
                Err(failure) => failure,
            };
            if !failure.is_of_the_leader() {
                self.region().not_leader(self.stream(), &node);
            }
            if self.was_detour(&node, &failure) {
                node = self.region().node(self.at);
                continue;
            }
            if matches!(failure, Failure::Final(AppendError::Forgotten { .. }))
                && self.message.first_sent_ms_ago == 0
                && self.take_new_sequence().await
            {
                continue;
            }
            match self.decide(failure).await {
                Step::Stop(AppendError::RegionsShort { wanted, reached, missing, appended }) => {
                    let appended = Box::new(self.seen(*appended));
                    return Err(AppendError::RegionsShort { wanted, reached, missing, appended });
                }
                Step::Stop(error) => return Err(error),
                Step::Try { whom, after } => {
                    tracing::debug!(tag = ?self.retry_key.tag, ?whom, ?after, "append is retried");
                    // If the future is dropped here, the outcome depends on the attempts so far. It may
                    // be unknown.
                    sleep(after).await;
                    if planted::is(Bug::NewSequencePerAttempt)
                        && let Some(producer) = &mut self.message.producer
                    {
                        producer.sequence += 1 << 20;
                    }
                    node = self.go(whom, node);
                }
            }
        }
    }

    /// Moves the client once no node of the region answers. Returns only with `ends_attempt`.
    async fn silence(client: Client, region: usize, may_move: bool, ends_attempt: bool) -> Failure {
        let status = client.clone().silence(region, may_move).await;
        client.leave(region);
        if ends_attempt { Failure::Silent(status) } else { pending().await }
    }

    /// Returns the step after a failure. Moves the client if the region has failed, even if this append has to stay.
    async fn decide(&mut self, failure: Failure) -> Step<AppendError> {
        let is_away = self.region != self.client.base().home();
        let failure = if is_away { failure.in_fallback() } else { failure };
        if matches!(failure, Failure::Excluded(_)) {
            self.began = None;
        }
        if failure.may_be_of_the_home()
            && let Some(failing) = self.retry.out_of_patience(Instant::now())
        {
            let check = self.client.may_wait_for_another_region(self.region, self.at + 1, failing);
            if timeout_at(self.deadline, check).await.unwrap_or(true) {
                self.retry.excuse();
            }
        }
        let step = self.retry.handle(Instant::now(), self.client.jitter(), failure);
        if self.retry.is_stranded() {
            self.client.leave(self.region);
        }
        step
    }

    /// Gives up a learned address that has failed. Returns true if the attempt does not count: it wrote nothing, and
    /// says nothing about the nodes that the client was given.
    fn was_detour(&self, node: &Node, failure: &Failure) -> bool {
        let is_unsent = matches!(failure, Failure::NotSent(_) | Failure::Misfit(_));
        let is_learned = (is_unsent || matches!(failure, Failure::NoAnswer(_))) && node.distrust();
        is_learned && is_unsent && Instant::now() + ATTEMPT_MIN < self.deadline
    }

    /// Takes a new sequence for the append.
    /// The producer has sent so many appends since that the server counts the old sequence as forgotten.
    /// Nothing was sent with it, so a new one is safe.
    async fn take_new_sequence(&mut self) -> bool {
        let Some(line) = self.slot.take().map(|slot| slot.line()) else { return false };
        let Ok(slot) = timeout_at(self.deadline, line.take()).await else { return false };
        (self.retry_key.tag, self.message.producer) = (slot.tag, Some(slot.tag.into()));
        self.retry.renamed(slot.tag);
        self.slot = Some(slot);
        true
    }

    /// Returns 0 if the append was never sent, or if no earlier attempt can have written it.
    fn first_sent_ms_ago(&self) -> u64 {
        if self.sent_before.is_none() && !self.retry.is_in_doubt() {
            return 0;
        }
        age_ms(self.sent_before.unwrap_or_default().saturating_add(self.started.elapsed()))
    }

    /// Returns a stream that tells the shard of the append. An append without events is never sent.
    fn stream(&self) -> &str {
        &self.message.events[0].stream
    }

    fn region(&self) -> &crate::nodes::Region {
        &self.client.regions()[self.region]
    }

    fn seen(&self, appended: Appended) -> Appended {
        if planted::is(Bug::OwnWritesNotInSession) {
            return appended;
        }
        // The append was written. A damaged token must not hide this.
        if let Err(error) = self.client.session().merge_answer(&appended.session_token) {
            tracing::warn!(%error, "the answer to an append has a damaged session token");
        }
        appended
    }

    fn go(&mut self, whom: Whom, node: Arc<Node>) -> Arc<Node> {
        match whom {
            Whom::Same => return node,
            Whom::Leader(address) => {
                if let Some(leader) = self.learn(&address, &node) {
                    return leader;
                }
                self.at += 1;
            }
            Whom::Next => self.at += 1,
            Whom::NextRegion => {
                self.region = (self.region + 1) % self.client.regions().len();
                let region = &self.client.regions()[self.region];
                self.at = region.turn();
                self.retry_key.region.clone_from(&region.name);
                self.retry.entered_region(Instant::now(), region.size(), &region.name);
                return region.leader(self.stream()).unwrap_or_else(|| region.node(self.at));
            }
        }
        self.region().node(self.at)
    }

    async fn attempt(&mut self, node: &Node) -> Result<Appended, Failure> {
        let left = self.deadline.duration_since(Instant::now());
        let limit = left.min(self.client.options().attempt_timeout + self.within);
        self.message.regions_deadline_ms = self.regions_deadline_ms(left);
        self.message.first_sent_ms_ago = self.first_sent_ms_ago();
        let response = match timeout(limit, self.ask(node, limit)).await {
            Ok(Ok(response)) => response,
            Ok(Err(status)) => {
                node.failed(self.client.dialer(), &status);
                self.learn(leader_in(status.metadata()), node);
                return Err(Failure::of(status, &self.retry_key));
            }
            Err(_) => {
                node.renew(self.client.dialer());
                let silent = format!("{} did not answer within {limit:?}", node.address);
                return Err(Failure::NoAnswer(Status::deadline_exceeded(silent)));
            }
        };
        self.region().learn_shards(response.shards);
        self.learn(&response.leader, node);
        if let Some(inserted) = &self.inserted {
            inserted.get_or_init(|| response.inserted.clone());
        }
        Appended::from_wire(response, self.retry_key.clone())
            .map_err(|error| Failure::NoAnswer(Status::internal(error.to_string())))
    }

    /// Sends the append.
    async fn ask(&self, node: &Node, limit: Duration) -> Result<v1::AppendResponse, Status> {
        // Time limit for the server, slightly longer than the client's own. The client must notice first:
        // it then also opens a new connection, because the node may be unreachable.
        let within = limit + limit / 8;
        if let Some(operations) = &self.operations {
            return aggregates::operate_at(&self.client, node, operations, &self.message, within)
                .await;
        }
        let by_grpc = |channel| async move {
            let mut request = Request::new(self.message.clone());
            request.set_timeout(within);
            let mut events = EventsClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX);
            events.append(request).await
        };
        let response =
            node.call(self.client.dialer(), &self.message, Some(within), by_grpc).await?;
        if response.get_ref().leader.is_empty() {
            self.learn(leader_in(response.metadata()), node);
        }
        Ok(response.into_inner())
    }

    /// Returns the time that the node may wait for other regions. The node would read 0 as "for the whole
    /// call".
    fn regions_deadline_ms(&self, left: Duration) -> u32 {
        match self.message.regions {
            0 | 1 => 0,
            _ => u32::try_from(self.within.min(left).as_millis()).unwrap_or(u32::MAX).max(1),
        }
    }

    fn learn(&self, leader: &str, witness: &Node) -> Option<Arc<Node>> {
        if leader.is_empty() {
            return None;
        }
        self.region().learn_leader(self.stream(), leader, witness, self.client.dialer())
    }
}

fn leader_in(metadata: &tonic::metadata::MetadataMap) -> &str {
    metadata.get(LEADER).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the `first_sent_ms_ago` of a retry. It is rounded up, because 0 means a first attempt.
pub(crate) fn age_ms(ago: Duration) -> u64 {
    u64::try_from(ago.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

/// Returns the longest possible time between an earlier attempt and `now`, or `None` if there was no
/// earlier attempt.
fn sent_before(now: Instant, told: Option<Duration>, again: Option<&RetryKey>) -> Option<Duration> {
    match again {
        None => told,
        Some(RetryKey { first_sent: Some(at), .. }) => {
            Some(told.unwrap_or_default().max(now.duration_since(*at)))
        }
        Some(RetryKey { first_sent: None, .. }) => Some(told.unwrap_or(Duration::MAX)),
    }
}

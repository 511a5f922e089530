//! BatchAppend: many appends in one call. Those to one stream are made in the order in which they come, and those to
//! different streams at the same time. Appends without a condition that wait for the same stream are made as one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anabranch_base::admission::{Method, Outcome};
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::{EventId, Limits};
use anabranch_gateway::kurrentdb::{Fault, Violation, Written};
use anabranch_gateway::{Call, Counted, Over, outcome_of};
use anabranch_proto::kurrentdb::Empty;
use anabranch_proto::well_known::Any;
use anabranch_proto::{Message, kurrentdb as wire};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, unfold};
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use super::KurrentDb;
use super::error::{details, plain, refused, too_large};
use super::event::{expectation_of, id_of, named, new_event};
use super::gathered::Gathered;
use super::streams::{appended, flag, revision_in};

/// Largest number of appends that one call has open. Further ones wait on the wire.
const OPEN_MAX: usize = 1_024;
/// Bytes of waiting appends that are made as one.
const JOINED_BYTES: usize = 256 * 1024;
/// Longest time for one append. Clients say "no deadline" with a very late one.
const WITHIN_MAX: Duration = Duration::from_secs(60);

/// Answer to one append, or the status that ends the call.
type Answer = Result<wire::BatchResponse, Status>;

struct Batch {
    id: wire::Uuid,
    check: Expectation,
    gathered: Gathered,
    deadline: Instant,
    /// Reason why the append will be refused once its last message is there.
    flaw: Option<Status>,
}

/// One call.
struct Batches {
    door: KurrentDb,
    call: Call,
    /// Messages of the client; `None` once no more are taken.
    asked: Option<Streaming<wire::BatchRequest>>,
    /// Appends whose last message has not come.
    partial: BTreeMap<EventId, Batch>,
    /// Streams with an append under way, each with the appends that wait for it.
    lines: BTreeMap<String, VecDeque<Batch>>,
    /// Number of appends that are under way or wait.
    open: usize,
    working: FuturesUnordered<BoxFuture<'static, (String, Vec<Answer>)>>,
    /// Answers that are not sent yet.
    answers: VecDeque<wire::BatchResponse>,
    over: BoxFuture<'static, Over>,
    /// Status with which the call ends, once all open appends are answered.
    ending: Option<Status>,
}

impl KurrentDb {
    pub(super) fn handle_batches(
        &self,
        call: Call,
        asked: Streaming<wire::BatchRequest>,
    ) -> BoxStream<'static, Result<wire::BatchResponse, Status>> {
        let batches = Batches {
            door: self.clone(),
            call,
            asked: Some(asked),
            partial: BTreeMap::new(),
            lines: BTreeMap::new(),
            open: 0,
            working: FuturesUnordered::new(),
            answers: VecDeque::new(),
            over: self.gateway().clone().over().boxed(),
            ending: None,
        };
        unfold(batches, |mut batches| async { Some((batches.next().await?, batches)) }).boxed()
    }

    /// Makes appends to one stream, in order. Stops at a failure that ends the call.
    async fn append_batches(self, call: Call, batches: Vec<Batch>) -> Vec<Answer> {
        if let Some(answers) = self.append_joined(&call, &batches).await {
            return answers;
        }
        let mut answers = Vec::new();
        for batch in batches {
            answers.push(self.append_batch(&call, batch).await);
            if answers.last().is_some_and(Result::is_err) {
                break;
            }
        }
        answers
    }

    /// Makes several appends as one. If that does not simply succeed, each is made by itself; their ids prevent doubles.
    async fn append_joined(&self, call: &Call, batches: &[Batch]) -> Option<Vec<Answer>> {
        let [first, _, ..] = batches else { return None };
        let began = Instant::now();
        let within =
            batches.iter().map(|batch| batch.deadline).min()?.checked_duration_since(began);
        let events = Vec::from_iter(batches.iter().flat_map(|batch| batch.gathered.events.clone()));
        let mut behind = events.len() as u64;
        let call = Call { within: Some(within?), ..call.clone() };
        let all = self
            .streams
            .append_events(&call, events, vec![first.check.clone()])
            .await
            .ok()
            .filter(|all| all.is_new)?;
        let answer = |batch: &Batch| {
            call.pass.account.calls().count(Method::APPEND, Outcome::Ok, began.elapsed());
            behind -= batch.gathered.events.len() as u64;
            let revisions = all
                .revisions
                .iter()
                .map(|(stream, last)| (stream.clone(), last - behind))
                .collect();
            let written = Written {
                revisions,
                position: all.position.map(|last| last - behind),
                is_new: true,
            };
            Ok(wire::BatchResponse { appended: Some(appended(&written)), ..batch.response() })
        };
        Some(batches.iter().map(answer).collect())
    }

    async fn append_batch(&self, call: &Call, mut batch: Batch) -> Answer {
        let counted = Counted::begin(self.gateway().admission(), Method::APPEND);
        let response = batch.response();
        let within = batch.deadline.saturating_duration_since(Instant::now());
        let result = match batch.flaw {
            Some(flaw) => Err(flaw.into()),
            None if within.is_zero() => {
                Err(Status::deadline_exceeded("the time was over before the append began").into())
            }
            None if batch.gathered.is_too_large => {
                counted.end_as(Outcome::Refused);
                return Ok(wire::BatchResponse {
                    error: Some(beyond(&self.gateway().settings().limits)),
                    ..response
                });
            }
            None => {
                let call = Call { within: Some(within), ..call.clone() };
                self.streams
                    .append_events(
                        &call,
                        std::mem::take(&mut batch.gathered.events),
                        vec![batch.check],
                    )
                    .await
            }
        };
        counted.end_as(match &result {
            Ok(_) => Outcome::Ok,
            Err(Fault::Other(status)) => outcome_of(status),
            Err(_) => Outcome::Refused,
        });
        Ok(match result {
            Ok(written) => wire::BatchResponse { appended: Some(appended(&written)), ..response },
            Err(fault) => wire::BatchResponse { error: Some(error_of(fault)?), ..response },
        })
    }
}

impl Batch {
    /// Returns the part of the answer that repeats the request.
    fn response(&self) -> wire::BatchResponse {
        let expected = self.check.expected;
        wire::BatchResponse {
            id: Some(self.id.clone()),
            stream: named(&*self.check.stream),
            expected: revision_in(expected),
            no_stream: flag(expected == Expected::NoStream),
            any: flag(expected == Expected::Any),
            exists: flag(expected == Expected::Exists),
            ..Default::default()
        }
    }

    fn may_be_joined(&self) -> bool {
        let is_plain =
            self.flaw.is_none() && !self.gathered.is_too_large && !self.gathered.events.is_empty();
        is_plain && self.check.expected == Expected::Any && !self.check.stream.starts_with('$')
    }
}

impl Batches {
    async fn next(&mut self) -> Option<Result<wire::BatchResponse, Status>> {
        loop {
            if let Some(answer) = self.answers.pop_front() {
                return Some(Ok(answer));
            }
            let is_open = self.asked.is_some();
            let has_room = self.open < OPEN_MAX;
            let ending = tokio::select! {
                biased;
                over = &mut self.over, if is_open => Some(Status::unavailable(over.to_string())),
                Some((stream, answers)) = self.working.next() => match self.on_done(stream, answers) {
                    Ok(()) => continue,
                    Err(status) => Some(status),
                },
                Some(message) = async { Some(self.asked.as_mut()?.message().await) }, if is_open && has_room => match message {
                    Ok(Some(message)) => match self.take(message) {
                        Ok(()) => continue,
                        Err(status) => Some(status),
                    },
                    Ok(None) => None,
                    Err(status) => Some(plain(status)),
                },
                else => return self.ending.take().map(Err),
            };
            self.asked = None;
            self.ending = self.ending.take().or(ending);
        }
    }

    fn take(&mut self, message: wire::BatchRequest) -> Result<(), Status> {
        let id = message.id.unwrap_or_default();
        let key = id_of(&id)?;
        let mut batch = match self.partial.remove(&key) {
            Some(batch) => batch,
            None => self.begin(id, message.expectation)?,
        };
        for event in message.events {
            let added = new_event(&batch.check.stream, event)
                .and_then(|event| self.door.add(&mut batch.gathered, event));
            batch.flaw = batch.flaw.or(added.err());
        }
        if !message.is_final {
            self.partial.insert(key, batch);
            let is_full = self.partial.len() > OPEN_MAX;
            return if is_full {
                Err(Status::invalid_argument(format!(
                    "at most {OPEN_MAX} appends may be incomplete"
                )))
            } else {
                Ok(())
            };
        }
        self.door.gateway().access().renew(&mut self.call.pass).map_err(refused)?;
        self.open += 1;
        match self.lines.get_mut(&batch.check.stream) {
            Some(line) => line.push_back(batch),
            None => {
                self.lines.insert(batch.check.stream.clone(), VecDeque::new());
                self.start(vec![batch]);
            }
        }
        Ok(())
    }

    fn begin(
        &self,
        id: wire::Uuid,
        expectation: Option<wire::Expectation>,
    ) -> Result<Batch, Status> {
        let gateway = self.door.gateway();
        let within = expectation.as_ref().and_then(|wire| within(wire, gateway.clock().unix_ms()));
        let within =
            within.or(self.call.within).unwrap_or(gateway.settings().append_within).min(WITHIN_MAX);
        let mut check = expectation_of(expectation)?;
        check.stream = anabranch_gateway::appends::validate::check_name(
            "stream",
            check.stream,
            &gateway.settings().limits,
        )
        .map_err(refused)?;
        Ok(Batch {
            id,
            check,
            gathered: self.door.gather(&self.call.pass),
            deadline: Instant::now() + within,
            flaw: None,
        })
    }

    fn start(&mut self, batches: Vec<Batch>) {
        let stream = batches[0].check.stream.clone();
        let appending = self.door.clone().append_batches(self.call.clone(), batches);
        self.working.push(appending.map(|answers| (stream, answers)).boxed());
    }

    /// Takes answers, and starts the next appends to their stream. After an error none starts: it would overtake.
    fn on_done(&mut self, stream: String, answers: Vec<Answer>) -> Result<(), Status> {
        for answer in answers {
            self.answers.push_back(answer?);
            self.open -= 1;
        }
        let line =
            self.lines.get_mut(&stream).expect("a stream has a line while an append is under way");
        let mut bytes = 0;
        let fits = |batch: &&Batch| {
            bytes += batch.gathered.bytes;
            batch.may_be_joined() && bytes <= JOINED_BYTES
        };
        let count = line.iter().take_while(fits).count().max(1).min(line.len());
        match Vec::from_iter(line.drain(..count)) {
            next if next.is_empty() => drop(self.lines.remove(&stream)),
            next => self.start(next),
        }
        Ok(())
    }
}

/// Returns the time that the client gives an append.
fn within(wire: &wire::Expectation, now_ms: u64) -> Option<Duration> {
    let ms = |seconds: i64, nanos: i32| {
        seconds
            .saturating_mul(1_000)
            .saturating_add(i64::from(nanos) / 1_000_000)
            .max(0)
            .cast_unsigned()
    };
    let until = wire.deadline.map(|time| ms(time.seconds, time.nanos).saturating_sub(now_ms));
    until.or(wire.within.map(|time| ms(time.seconds, time.nanos))).map(Duration::from_millis)
}

fn packed(name: &str, message: &impl Message) -> Option<Any> {
    Some(details(&format!("event_store.client.{name}"), message))
}

fn beyond(limits: &Limits) -> wire::Status {
    let limit = limits.append_bytes.try_into().unwrap_or(u32::MAX);
    let details = packed("MaximumAppendSizeExceeded", &wire::MaximumAppendSizeExceeded { limit });
    wire::Status {
        code: Code::InvalidArgument.into(),
        message: too_large(limits).message().to_owned(),
        details,
    }
}

/// Returns the error of one append.
///
/// # Errors
/// A status that ends the call, because only then clients look for another node and try again.
fn error_of(fault: Fault) -> Result<wire::Status, Status> {
    let deleted = |stream: &str| {
        let details = packed("StreamDeleted", &wire::AboutStream { stream: named(stream) });
        (Code::FailedPrecondition, format!("Event stream '{stream}' is deleted."), details)
    };
    let (code, message, details) = match fault {
        Fault::Tombstoned(stream) => deleted(&stream),
        Fault::Wrong(wrong) if wrong[0].is_of_deleted() => deleted(&wrong[0].stream),
        Fault::Wrong(wrong) => (
            Code::AlreadyExists,
            "WrongExpectedVersion".to_owned(),
            packed("WrongExpectedVersion", &wrong_of(&wrong[0])),
        ),
        Fault::Other(status) => {
            let message = status.message().to_owned();
            let details = match status.code() {
                Code::PermissionDenied => packed("AccessDenied", &Empty {}),
                Code::DeadlineExceeded => packed("Timeout", &Empty {}),
                Code::InvalidArgument | Code::FailedPrecondition => {
                    packed("BadRequest", &wire::Text { text: message.clone() })
                }
                _ => return Err(status),
            };
            (status.code(), message, details)
        }
    };
    Ok(wire::Status { code: code.into(), message, details })
}

fn wrong_of(&Violation { expected, actual, .. }: &Violation) -> wire::WrongExpectedVersion {
    wire::WrongExpectedVersion {
        actual: actual.revision(),
        actual_none: flag(actual.revision().is_none()),
        expected: revision_in(expected),
        any: flag(expected == Expected::Any),
        exists: flag(expected == Expected::Exists),
        no_stream: flag(expected == Expected::NoStream),
    }
}

//! Appends, and what comes of them, as messages of `anabranch.v1`.
//!
//! The nodes of a region pass appends on in these messages ([`super::forward`]), and so do regions
//! ([`crate::appends::carry`]). The service `anabranch.v1.Events` reads and writes the same messages with the same
//! functions.

use std::time::Duration;

use anabranch_base::traces::TraceParent;
use anabranch_core::event::{Event, EventId, ProducerTag, Request};
use anabranch_core::groups::{HELD_MAX, Outcome, Receipt, Record};
use anabranch_core::query::{Condition, drop_condition};
use anabranch_core::refusal::{Invalid, Unconfirmed};
use anabranch_core::sequencer::{Expectation, Submission};
use anabranch_core::{Refusal, SessionToken, Stamp};
use anabranch_proto::convert::{
    LEADER, read_refusal, refusal_of, refusal_status, refused, required,
};
use anabranch_proto::v1::refusal::{self, Reason};
use anabranch_proto::{Message, v1};
use bytes::Bytes;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status};

use super::{Append, AppendError, Appended, Attempt, Doubt, Failed};
use crate::appends::validate::{HOLDERS_KEY, at_most, check_group};

/// Reads an append. Payloads are not copied.
pub fn read_append(message: v1::AppendRequest) -> Result<Append, Invalid> {
    let mut events = read_events(message.events)?;
    events.extend(message.done.map(read_done).transpose()?);
    let (expectations, condition) = read_expectations(message.expectations)?;
    let producer = message.producer.map(read_producer).transpose()?;
    let first_sent = duration(message.first_sent_ms_ago);
    let request = Request { producer, events };
    Ok(Append {
        submission: Submission {
            request,
            expectations,
            condition,
            first_sent,
            regional_checks: message.regional_checks,
            searched_to: None,
            earlier_holders: Default::default(),
        },
        seen: read_token(message.session_token)?.context,
        seen_within: duration(message.session_deadline_ms.into()),
        regions: message.regions,
        regions_within: duration(message.regions_deadline_ms.into()),
        own_rights_only: message.own_rights_only,
        trace: TraceParent::parse(&message.traceparent),
    })
}

/// Reads the expectations on streams, and the condition among them.
fn read_expectations(
    wire: Vec<v1::Expectation>,
) -> Result<(Vec<Expectation>, Option<Box<Condition>>), Invalid> {
    use v1::expectation::Expected::Condition as ByQuery;
    let mut on_streams = Vec::new();
    let mut condition = None;
    for (nth, one) in wire.into_iter().enumerate() {
        let wrong = |field: &str, problem: &str| {
            Invalid::of(format!("expectations[{nth}].{field}"), problem)
        };
        match one.expected {
            Some(ByQuery(_)) if condition.is_some() => {
                return Err(wrong("condition", "is the second one; put all items into one query"));
            }
            Some(ByQuery(_)) if !one.stream.is_empty() => {
                return Err(wrong("stream", "must be empty in a condition; name it in the query"));
            }
            Some(ByQuery(wire)) => {
                let read = Condition::try_from(*wire)
                    .map_err(|error| Invalid::of(error.field, error.problem.to_string()))?;
                condition = Some(Box::new(read));
            }
            _ => on_streams.push(one.try_into().map_err(|_| wrong("expected", "is missing"))?),
        }
    }
    Ok((on_streams, condition))
}

pub fn read_events(events: Vec<v1::NewEvent>) -> Result<Vec<Event>, Invalid> {
    events.into_iter().enumerate().map(|(nth, event)| read_event(nth, event)).collect()
}

/// Reads the fields by which a request is recognised if it is sent again. No bytes mean no id.
pub fn read_attempt(id: &[u8], first_sent_ms_ago: u64) -> Result<Attempt, Invalid> {
    let wrong = |_| Invalid::new("id", "must have 16 bytes", 16, id.len() as u64);
    let id = (!id.is_empty()).then(|| id.try_into().map(EventId).map_err(wrong)).transpose()?;
    Ok(Attempt { id, first_sent: duration(first_sent_ms_ago) })
}

/// Writes the payload of a prepare. It is stored, so it has a form that the API keeps readable for good.
pub(crate) fn pack(events: Vec<Event>) -> Bytes {
    v1::AppendRequest { events: events.into_iter().map(Into::into).collect(), ..Default::default() }
        .encode_to_vec()
        .into()
}

/// Reads what [`pack`] wrote.
pub(crate) fn unpack(payload: Bytes) -> Result<Vec<Event>, Invalid> {
    let bad = |error| Invalid::of("ticket", format!("names events that cannot be read: {error}"));
    read_events(v1::AppendRequest::decode(payload).map_err(bad)?.events)
}

fn read_event(nth: usize, mut event: v1::NewEvent) -> Result<Event, Invalid> {
    // A copy of an event was not checked against the condition of its original.
    drop_condition(&mut event.metadata);
    let bytes = event.id.len();
    // Nothing else can be wrong with the form of an event.
    let event = Event::try_from(event).map_err(|_| {
        let problem = format!("has {bytes} bytes instead of 16 or none");
        Invalid::new(format!("events[{nth}].id"), problem, 16, bytes as u64)
    })?;
    let wrong = |problem: &str| Invalid::of(format!("events[{nth}].metadata"), problem);
    event.into_timer_record().map_err(wrong)
}

/// Returns the record that settles the events.
fn read_done(done: v1::append_request::Done) -> Result<Event, Invalid> {
    let receipts = read_receipts("done.receipts", done.receipts)?;
    let settled = receipts.into_iter().map(|receipt| (receipt, Outcome::Done));
    Ok(Record::Settled(settled.collect()).event(check_group("done.group", &done.group)?))
}

/// Reads the receipts of a member.
pub fn read_receipts(field: &str, receipts: Vec<Bytes>) -> Result<Vec<Receipt>, Invalid> {
    at_most(field, "receipts", HELD_MAX, receipts.len())?;
    let bad = |error| Invalid::of(field, format!("is not a receipt: {error}"));
    Receipt::decode_all(receipts).map_err(bad)
}

fn read_producer(producer: v1::Producer) -> Result<ProducerTag, Invalid> {
    let bytes = producer.id.len();
    if bytes != 16 {
        let problem = format!("has {bytes} bytes instead of 16");
        return Err(Invalid::new("producer.id", problem, 16, bytes as u64));
    }
    producer.try_into().map_err(|_| Invalid::of("producer.sequence", "is 0, the first is 1"))
}

/// Reads what a caller has seen. No bytes mean nothing.
pub fn read_token(token: Bytes) -> Result<SessionToken, Invalid> {
    if token.is_empty() {
        Ok(SessionToken::default())
    } else {
        SessionToken::decode(token).map_err(|error| Invalid::of("session_token", error.to_string()))
    }
}

/// Reads a time in milliseconds, of which 0 stands for "not given".
pub fn duration(ms: u64) -> Option<Duration> {
    (ms > 0).then(|| Duration::from_millis(ms))
}

/// Writes a time in milliseconds. One that is given is never 0.
fn ms(duration: Option<Duration>) -> u64 {
    duration.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1))
}
fn short_ms(duration: Option<Duration>) -> u32 {
    u32::try_from(ms(duration)).unwrap_or(u32::MAX)
}

/// Writes an append. Payloads are not copied.
pub(crate) fn append(append: Append) -> v1::AppendRequest {
    let Submission {
        mut request,
        expectations,
        condition,
        first_sent,
        regional_checks,
        searched_to: _,
        earlier_holders,
    } = append.submission;
    for (nth, holders) in earlier_holders {
        request.events[nth as usize].metadata.insert(HOLDERS_KEY.to_owned(), holders.to_string());
    }
    let condition = condition.map(|condition| v1::Expectation::from(*condition));
    v1::AppendRequest {
        events: request.events.into_iter().map(Into::into).collect(),
        expectations: expectations.into_iter().map(Into::into).chain(condition).collect(),
        producer: request.producer.map(Into::into),
        regions: append.regions,
        regions_deadline_ms: short_ms(append.regions_within),
        own_rights_only: append.own_rights_only,
        session_token: SessionToken { context: append.seen }.encode(),
        session_deadline_ms: short_ms(append.seen_within),
        first_sent_ms_ago: ms(first_sent),
        traceparent: append.trace.map(|trace| trace.to_string()).unwrap_or_default(),
        regional_checks,
        // Its record is among the events.
        done: None,
    }
}

/// Writes what was acknowledged.
pub fn appended(appended: Appended) -> v1::AppendResponse {
    let revision = |(stream, last_revision)| v1::StreamRevision { stream, last_revision };
    v1::AppendResponse {
        first: Some((&appended.first).into()),
        events: appended.events,
        position: appended.position,
        stamp: appended.stamp.0,
        revisions: appended.revisions.into_iter().map(revision).collect(),
        session_token: appended.token.encode(),
        repeated: appended.repeated,
        regions: appended.regions,
        leader: appended.leader,
        // The service tells its callers these two.
        shards: 0,
        inserted: Vec::new(),
    }
}

/// Reads what was acknowledged. An answer that cannot be read leaves the outcome unknown.
pub(crate) fn read_appended(response: v1::AppendResponse) -> Result<Appended, AppendError> {
    let unreadable = |why: String| {
        AppendError::lost(format!("the answer to the append cannot be read: {why}"), Duration::ZERO)
    };
    let first = required("first", response.first).and_then(TryInto::try_into);
    let token = read_token(response.session_token);
    Ok(Appended {
        first: first.map_err(|error| unreadable(error.to_string()))?,
        events: response.events,
        position: response.position,
        stamp: Stamp(response.stamp),
        revisions: response.revisions.into_iter().map(|r| (r.stream, r.last_revision)).collect(),
        token: token.map_err(|error| unreadable(error.to_string()))?,
        repeated: response.repeated,
        regions: response.regions,
        leader: response.leader,
    })
}

impl From<Failed> for Status {
    fn from(Failed { error, leader }: Failed) -> Self {
        let mut status = Self::from(*error);
        // An address that cannot be metadata is none.
        if let Some(Ok(leader)) = leader.map(AsciiMetadataValue::try_from) {
            status.metadata_mut().insert(LEADER, leader);
        }
        status
    }
}

impl From<AppendError> for Status {
    fn from(error: AppendError) -> Self {
        let words = error.to_string();
        match error {
            AppendError::Refused(refusal) => refusal_status(refusal),
            AppendError::Forgotten { until_unix_ms } => {
                let forgotten = refusal::Forgotten { until_unix_ms };
                refused(Code::FailedPrecondition, words, Reason::Forgotten(forgotten))
            }
            AppendError::RegionsShort { wanted, reached, appended: known } => {
                let appended = Some(appended(*known));
                let short =
                    refusal::RegionsShort { wanted, reached, appended, missing: Vec::new() };
                refused(Code::DeadlineExceeded, words, Reason::RegionsShort(short))
            }
            AppendError::Unconfirmed { why, appended: known } => {
                unconfirmed(why, Some(appended(*known)))
            }
            AppendError::Unknown { doubt, waited, .. } => {
                let code = match doubt {
                    Doubt::Late => Code::DeadlineExceeded,
                    Doubt::Lost => Code::Unavailable,
                };
                let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
                refused(code, words, Reason::Unknown(refusal::Unknown { waited_ms }))
            }
        }
    }
}

/// Returns the status for a change that is not in force yet.
pub fn unconfirmed(why: Unconfirmed, appended: Option<v1::AppendResponse>) -> Status {
    let words = why.to_string();
    let Unconfirmed { wanted, reached, missing } = why;
    let short = refusal::RegionsShort { wanted, reached, appended, missing };
    refused(Code::DeadlineExceeded, words, Reason::RegionsShort(short))
}

/// Reads the status by which a node, or another region, says that it has not acknowledged an append.
pub fn read_failed(status: &Status) -> Failed {
    let leader = status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok());
    let why = || status.message().to_owned();
    let unknown = |waited_ms: u32| {
        let doubt = if status.code() == Code::DeadlineExceeded { Doubt::Late } else { Doubt::Lost };
        let waited = Duration::from_millis(waited_ms.into());
        AppendError::Unknown { doubt, waited, why: why() }
    };
    let error = match refusal_of(status).and_then(|refusal| refusal.reason) {
        Some(Reason::Forgotten(refusal::Forgotten { until_unix_ms })) => {
            AppendError::Forgotten { until_unix_ms }
        }
        Some(Reason::RegionsShort(refusal::RegionsShort { wanted, reached, appended, .. })) => {
            match appended.map(read_appended) {
                Some(Ok(appended)) => {
                    AppendError::RegionsShort { wanted, reached, appended: Box::new(appended) }
                }
                // It was written, but where is not told. The answer to a retry tells.
                Some(Err(_)) | None => unknown(0),
            }
        }
        Some(Reason::Unknown(refusal::Unknown { waited_ms })) => unknown(waited_ms),
        // It is about the other node, and only its message has the cause.
        Some(Reason::NotMember(_)) => Refusal::no_leader(status.message().to_owned()).into(),
        Some(reason) => match read_refusal(status, reason) {
            Some(refusal) => refusal.into(),
            None => unnamed(status).unwrap_or_else(|| unknown(0)),
        },
        None => unnamed(status).unwrap_or_else(|| unknown(0)),
    };
    Failed { error: Box::new(error), leader: leader.map(str::to_owned) }
}

/// Reads a refusal that this release has no name for. `None` for codes that a transport makes, too, so that
/// they do not say that nothing was written.
fn unnamed(status: &Status) -> Option<AppendError> {
    let is_certain = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unimplemented
            | Code::Unauthenticated
    );
    is_certain.then(|| Refusal::no_leader(status.message().to_owned()).into())
}

//! Errors, in the form from which KurrentDB's clients make their typed exceptions. Some clients parse the texts.

use std::sync::Arc;

use anabranch_core::sequencer::Expected;
use anabranch_core::{Limits, Refusal};
use anabranch_log::store::StoreError;
use anabranch_proto::convert::{refusal_of, refusal_status};
use anabranch_proto::well_known::Any;
use anabranch_proto::{Message, kurrentdb as wire};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::write::Violation;

/// Puts a status that a layer of the API or the router has made into these clients' words.
pub(super) fn reword(path: &str, status: Status) -> Option<Status> {
    if !path.starts_with("/event_store.") && !path.starts_with("/kurrentdb.") {
        return None;
    }
    if status.code() != Code::Unimplemented || !status.message().is_empty() {
        return refusal_of(&status).map(|_| plain(status));
    }
    let advice = if path.contains(".projections.") {
        "runs no custom projections; $ce- and $et- streams are built in. Use a subscription, or aggregates"
    } else if path.contains(".users.") {
        "has users of its own; manage them with `anabranch access`"
    } else {
        "does not serve this call of KurrentDB"
    };
    Some(Status::unimplemented(format!(
        "{path:.120}: Anabranch {advice}; see docs/migrate/kurrentdb.md"
    )))
}

/// Returns a status of our API without its details. A client that does not know them would not try again.
pub(super) fn plain(status: Status) -> Status {
    let message = status.message();
    let mut plain = match status.code() {
        Code::PermissionDenied => exception(Code::PermissionDenied, message, "access-denied", &[]),
        Code::ResourceExhausted => Status::unavailable(message),
        code => Status::new(code, message),
    };
    // The metrics need the details. A source is not sent.
    plain.set_source(Arc::new(status));
    plain
}

pub(super) fn refused(refusal: impl Into<Refusal>) -> Status {
    plain(refusal_status(refusal.into()))
}

pub(super) fn unreadable(error: StoreError) -> Status {
    plain(anabranch_gateway::refusal::of_read(error.into()))
}

pub(super) fn keeps_changing() -> Status {
    Status::unavailable("the streams of the append keep changing; nothing was written")
}

pub(super) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
}

/// Returns a status with the name of an exception, and its facts. Leaves out a fact that a header cannot carry.
pub(super) fn exception(
    code: Code,
    message: &str,
    name: &str,
    facts: &[(&'static str, &str)],
) -> Status {
    let mut status = Status::new(code, message);
    for (key, value) in [("exception", name)].iter().chain(facts) {
        if let Some(value) = MetadataValue::try_from(*value).ok().filter(|_| value.is_ascii()) {
            status.metadata_mut().insert(*key, value);
        }
    }
    status
}

pub(super) fn not_leader(address: &str) -> Status {
    let (host, port) = super::discovery::host_and_port(address);
    let facts = [("leader-endpoint-host", host), ("leader-endpoint-port", &*port.to_string())];
    exception(Code::NotFound, "Leader info available", "not-leader", &facts)
}

pub(super) fn deleted(stream: &str) -> Status {
    let message = format!("Event stream '{stream}' is deleted.");
    exception(Code::FailedPrecondition, &message, "stream-deleted", &[("stream-name", stream)])
}

pub(super) fn too_large(limits: &Limits) -> Status {
    let limit = limits.append_bytes;
    let message = format!(
        "the append is too large: it may have {limit} bytes and {} events",
        limits.append_events
    );
    let facts = [("maximum-append-size", &*limit.to_string())];
    exception(Code::InvalidArgument, &message, "maximum-append-size-exceeded", &facts)
}

/// Returns the status of a deletion whose expectation does not hold.
pub(super) fn wrong_version(wrong: &Violation) -> Status {
    let stream = &wrong.stream;
    let expected = number_of(wrong.expected).to_string();
    let actual = wrong.actual.revision().map_or(-1, u64::cast_signed).to_string();
    let message = format!(
        "Delete failed due to WrongExpectedVersion. Stream: {stream}, Expected version: {expected}, Actual version: {actual}"
    );
    let facts =
        [("stream-name", &**stream), ("expected-version", &expected), ("actual-version", &actual)];
    exception(Code::FailedPrecondition, &message, "wrong-expected-version", &facts)
}

/// Returns the number that stands for an expectation.
pub(super) fn number_of(expected: Expected) -> i64 {
    match expected {
        Expected::NoStream => -1,
        Expected::Any => -2,
        Expected::Exists => -4,
        Expected::Revision(revision) => revision.cast_signed(),
    }
}

/// Returns a message as the details of an error. `name` is its full name at KurrentDB.
pub(super) fn details(name: &str, message: &impl Message) -> Any {
    Any { type_url: format!("type.googleapis.com/{name}"), value: message.encode_to_vec() }
}

/// Returns an error of the service for several streams.
pub(super) fn rich(code: Code, message: String, kind: &str, facts: &impl Message) -> Status {
    let details =
        Some(details(&format!("kurrentdb.protocol.v2.streams.errors.{kind}ErrorDetails"), facts));
    let status = wire::Status { code: code.into(), message: message.clone(), details };
    Status::with_details(code, message, status.encode_to_vec().into())
}

/// Explains why a region with several shards has none of KurrentDB's services.
pub(super) fn needs_one_shard(path: &str, _: Status) -> Option<Status> {
    let why = "KurrentDB's protocol needs a region with one shard (docs/deploy/shards.md)";
    (path.starts_with("/event_store.") || path.starts_with("/kurrentdb."))
        .then(|| Status::unimplemented(why))
}

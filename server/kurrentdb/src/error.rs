//! Errors, in the form from which KurrentDB's clients make their typed exceptions. Some clients parse the texts.

use anabranch_core::Limits;
use anabranch_core::sequencer::Expected;
use anabranch_gateway::kurrentdb::Violation;
pub(super) use anabranch_gateway::kurrentdb::{exception, plain, refused};
use anabranch_proto::convert::refusal_of;
use anabranch_proto::well_known::Any;
use anabranch_proto::{Message, kurrentdb as wire};
use tonic::{Code, Status};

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

pub(super) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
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

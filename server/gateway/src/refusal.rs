//! Turns errors into gRPC statuses. `anabranch/v1/events.proto` lists the codes and details.

use std::time::Duration;

use anabranch_core::Context;
use anabranch_core::errors::causes;
use anabranch_core::refusal::{Withheld, WriteLost};
use anabranch_log::store::StoreError;
use anabranch_proto::convert::{self, refusal_status, refused};
use anabranch_proto::v1::refusal::{self, Reason};
use anabranch_raft::{Identity, MembershipError, ProposeError};
use anabranch_views::aggregates::AggregateError;
use anabranch_views::conflicts::ConflictError;
use anabranch_views::read::ReadError;
use tonic::{Code, Status};

/// Name of the field that stands for a whole message.
pub const REQUEST: &str = "request";

/// Refuses a session or a cursor that has seen events that are lost.
pub(crate) fn write_lost(lost: WriteLost) -> Status {
    refusal_status(lost.into())
}

/// Refuses a call that needs payloads of other regions.
pub(crate) fn withheld(withheld: Withheld) -> Status {
    refusal_status(withheld.into())
}

/// Returns a time in milliseconds; the largest number if it does not fit.
pub fn short_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Refuses because this node is not the leader. `leader` is the address of the one that is, if it is known.
pub fn not_leader(message: impl Into<String>, leader: Option<&str>) -> Status {
    let leader = leader.unwrap_or_default().to_owned();
    refused(Code::Unavailable, message, Reason::NotLeader(refusal::NotLeader { leader }))
}

/// Describes a node that has left its region.
pub(crate) fn has_left(identity: &Identity) -> String {
    let node = identity.node();
    let region = identity.region();
    format!("node {node} is not a member of region {region}, and shows the past: ask another node")
}

/// Refuses because this node does not hold `missing` after `waited`.
pub(crate) fn not_caught_up(
    message: impl Into<String>,
    missing: &Context,
    waited: Duration,
) -> Status {
    let behind =
        refusal::NotCaughtUp { missing: Some(missing.into()), waited_ms: short_ms(waited) };
    refused(Code::Unavailable, message, Reason::NotCaughtUp(behind))
}

/// Says that the request may have been carried out, as there was no answer in time.
pub fn unknown(message: impl Into<String>, waited: Duration) -> Status {
    let waited_ms = short_ms(waited);
    refused(Code::DeadlineExceeded, message, Reason::Unknown(refusal::Unknown { waited_ms }))
}

/// Returns the status for a field that is only wrong at the moment.
pub(crate) fn not_now(field: &str, problem: impl AsRef<str>) -> Status {
    convert::invalid_as(Code::FailedPrecondition, field, problem.as_ref(), 0, 0)
}

/// Returns the status that ends a read.
pub fn of_read(error: impl Into<ReadError>) -> Status {
    let error = error.into();
    let message = error.to_string();
    match error {
        ReadError::Invalid { field, problem } => convert::invalid(field, problem),
        ReadError::NotCaughtUp { missing, waited } => not_caught_up(message, &missing, waited),
        ReadError::Store(error) => of_store(message, &error),
        ReadError::Withheld(event) => withheld(event),
        ReadError::Full(full) => full.into(),
        ReadError::Replaced | ReadError::RolledBack | ReadError::Closed => {
            Status::unavailable(message)
        }
    }
}

fn of_store(message: String, error: &StoreError) -> Status {
    let text = format!("{message}: {}", causes(error));
    let page = if error.is_out_of_files() {
        "docs/runbooks/open-files.md"
    } else if error.is_of_archive() {
        "docs/manage-data/tiered-storage.md"
    } else if matches!(error, StoreError::KeyMissing { .. }) {
        "docs/manage-data/crypto-shredding.md"
    } else {
        "docs/runbooks/damaged-record.md"
    };
    tracing::error!(error = %text, "events cannot be read; see {page}");
    if error.is_damage() { Status::data_loss(text) } else { Status::unavailable(text) }
}

/// Returns the status of a question about aggregates that has no answer after `waited`.
pub(crate) fn of_aggregate(error: AggregateError, waited: Duration) -> Status {
    let message = error.to_string();
    match error {
        AggregateError::NoDefinition { category } => Status::not_found(format!(
            "{message}; declare one: anabranch aggregate define ({category})"
        )),
        AggregateError::NotCaughtUp { missing } => not_caught_up(message, &missing, waited),
        AggregateError::Building { .. }
        | AggregateError::Trying { .. }
        | AggregateError::Behind { .. }
        | AggregateError::Keys(_)
        | AggregateError::Abandoned
        | AggregateError::Closed => Status::unavailable(message),
        AggregateError::States { source, .. } => {
            Status::unavailable(format!("{message}: {source}"))
        }
        AggregateError::TooLong { .. } | AggregateError::Unsettled { .. } => {
            Status::failed_precondition(message)
        }
        AggregateError::Store(error) => of_store(message, &error),
    }
}

/// Returns the status of a question about conflicts that has no answer after `waited`.
pub(crate) fn of_conflict(error: ConflictError, waited: Duration) -> Status {
    let message = error.to_string();
    match error {
        ConflictError::NotCaughtUp { missing } => {
            let missing = Some((&missing).into());
            let waited_ms = short_ms(waited);
            let behind = refusal::NotCaughtUp { missing, waited_ms };
            refused(Code::Unavailable, message, Reason::NotCaughtUp(behind))
        }
        ConflictError::OfAnotherRegion => convert::invalid("after", &message),
        ConflictError::Behind { .. } | ConflictError::Closed => Status::unavailable(message),
        ConflictError::States(source) => Status::unavailable(format!("{message}: {source}")),
        ConflictError::Store(error) => of_store(message, &error),
    }
}

/// Returns the status of a change of the members that failed.
pub(crate) fn of_membership(error: MembershipError) -> Status {
    let message = error.to_string();
    match error {
        MembershipError::Refused(ProposeError::NotLeader { leader }) => {
            let address = leader.map(|(_, node)| node.api_address);
            not_leader(message, address.as_deref())
        }
        MembershipError::Refused(_) => not_leader(message, None),
        MembershipError::Empty => convert::invalid("voters", "is empty"),
        MembershipError::AddressChanged { .. } => convert::invalid("voters", &message),
        MembershipError::NotNow { .. } | MembershipError::Behind { .. } => {
            Status::failed_precondition(message)
        }
        MembershipError::Unknown { .. } => unknown(message, Duration::ZERO),
    }
}

/// Refuses bytes that are not the message of their call.
pub fn unreadable(why: &str) -> Status {
    convert::invalid(REQUEST, &format!("cannot be read: {why}"))
}

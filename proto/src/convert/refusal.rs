//! Refusals inside gRPC statuses. The server writes them, and the client reads them.
//!
//! They use gRPC's rich error model: `grpc-status-details-bin` contains a `google.rpc.Status`, and
//! its details contain the [`v1::Refusal`] as an `Any`. So the status package of any language can
//! read it.

use std::time::Duration;

use anabranch_core::class::Home;
use anabranch_core::event::Holders;
use anabranch_core::refusal::{
    ConditionFailed, Inactive, Invalid, Refusal, TimerState, Withheld, WriteLost, WrongRevision,
};
use anabranch_core::rights::Counter;
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::{Context, Limits, RegionName, Seq};
use prost::Message;
use tonic::{Code, Status};

use crate::convert::ConvertError;
use crate::v1;
use crate::v1::refusal::inactive::Why;
use crate::v1::refusal::producer_fault::Kind;
use crate::v1::refusal::{self, Reason};

/// Type of the detail, as its `Any` names it.
pub const REFUSAL_TYPE_URL: &str = "type.googleapis.com/anabranch.v1.Refusal";

/// Message `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

impl From<Reason> for v1::Refusal {
    fn from(reason: Reason) -> Self {
        Self { reason: Some(reason) }
    }
}

/// Trailer that tells a retry policy of gRPC how long to wait (gRFC A6).
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// Returns a status that carries the refusal as a detail.
pub fn refused(code: Code, message: impl Into<String>, refusal: impl Into<v1::Refusal>) -> Status {
    let message = message.into();
    let refusal: v1::Refusal = refusal.into();
    let value = refusal.encode_to_vec();
    let detail = prost_types::Any { type_url: REFUSAL_TYPE_URL.to_owned(), value };
    let rich = RpcStatus { code: code as i32, message: message.clone(), details: vec![detail] };
    let mut status = Status::with_details(code, message, rich.encode_to_vec().into());
    if let Some(Reason::Overload(overload)) = refusal.reason
        && overload.retry_after_ms > 0
    {
        status.metadata_mut().insert(PUSHBACK, overload.retry_after_ms.into());
    }
    status
}

/// Returns the refusal that a status carries, if there is one.
///
/// Foreign or damaged details are ignored. The caller then only has the code.
pub fn refusal_of(status: &Status) -> Option<v1::Refusal> {
    let rich = RpcStatus::decode(status.details()).ok()?;
    let ours = rich.details.iter().find(|detail| detail.type_url == REFUSAL_TYPE_URL)?;
    v1::Refusal::decode(&*ours.value).ok()
}

/// Returns the status for a request whose `field` is wrong: INVALID_ARGUMENT.
pub fn invalid(field: &str, problem: &str) -> Status {
    invalid_as(Code::InvalidArgument, field, problem, 0, 0)
}

/// Returns the same status for a field whose `actual` number is on the wrong side of a `limit`.
pub fn beyond(field: &str, problem: &str, limit: u64, actual: u64) -> Status {
    invalid_as(Code::InvalidArgument, field, problem, limit, actual)
}

/// Returns the same status with another code. Use it if the field is only wrong at the moment.
pub fn invalid_as(code: Code, field: &str, problem: &str, limit: u64, actual: u64) -> Status {
    let message = format!("{field}: {problem}");
    refused(code, message, Reason::Invalid(Invalid::new(field, problem, limit, actual).into()))
}

impl From<ConvertError> for Status {
    fn from(error: ConvertError) -> Self {
        invalid(error.field, &error.problem.to_string())
    }
}

/// Number of bytes that wrong revisions may take in a status. A status travels in the headers that end a
/// call, and many clients take 8 KiB of them. With more they see a broken call, and cannot tell that
/// nothing was written.
const WRONG_REVISION_BYTES: usize = 3 * 1024;
/// Number of bytes of tags, lengths and numbers of a wrong revision.
const WRONG_REVISION_FRAMING: usize = 32;
const _: () = assert!(
    Limits::DEFAULT.name_bytes + WRONG_REVISION_FRAMING <= WRONG_REVISION_BYTES,
    "one always fits"
);

/// Names of what a full disk and a full table of files lack, in an [`refusal::Overload`].
const DISK: &str = "space on the disk";
const FILES: &str = "files that may be open";

/// Returns the status by which a client learns of a refusal.
pub fn refusal_status(refusal: Refusal) -> Status {
    let words = refusal.to_string();
    match to_wire(refusal, &words) {
        Some((code, Reason::Invalid(wrong))) => {
            refused(code, format!("{}: {}", wrong.field, wrong.problem), Reason::Invalid(wrong))
        }
        Some((code, reason)) => refused(code, words, reason),
        None => Status::failed_precondition(words),
    }
}

/// Returns the code and the detail that stand for a refusal. `events.proto` lists them.
///
/// `Refusal` is not exhaustive, so the compiler does not ask for the arm of a new variant. Clippy and a test do.
#[deny(clippy::wildcard_enum_match_arm)]
fn to_wire(refusal: Refusal, words: &str) -> Option<(Code, Reason)> {
    let field = |name: &str| refusal::Invalid {
        field: name.to_owned(),
        problem: words.to_owned(),
        ..refusal::Invalid::default()
    };
    let retry_after_ms = short_ms(refusal.retry_after().unwrap_or_default());
    let is_queue = refusal.is_queue_full();
    let overload = |what: &str| {
        Reason::Overload(refusal::Overload { what: what.to_owned(), retry_after_ms, is_queue })
    };
    Some(match refusal {
        Refusal::Invalid(wrong) => (Code::InvalidArgument, Reason::Invalid(wrong.into())),
        Refusal::IdReused { .. } => (Code::InvalidArgument, Reason::Invalid(field("events.id"))),
        Refusal::SequenceReused { .. } => {
            (Code::InvalidArgument, Reason::Invalid(field("producer.sequence")))
        }
        Refusal::HomesDiffer { .. } => {
            (Code::InvalidArgument, Reason::Invalid(field("events.stream")))
        }
        Refusal::BadRights(_) => (Code::InvalidArgument, Reason::Invalid(field("events.payload"))),
        Refusal::NotNow(wrong) => (Code::FailedPrecondition, Reason::Invalid(wrong.into())),
        Refusal::ConditionFailed(failed) => {
            let ConditionFailed { event, stream, kind } = *failed;
            let event = Some((&event).into());
            let failed = refusal::ConditionFailed { event, stream, r#type: kind };
            (Code::FailedPrecondition, Reason::ConditionFailed(failed))
        }
        Refusal::Withheld(withheld) => (Code::FailedPrecondition, Reason::Invalid(withheld.into())),
        Refusal::TimerState { state, why } => {
            let wrong = Invalid::new(state.field(), why, 0, 0);
            (Code::FailedPrecondition, Reason::Invalid(wrong.into()))
        }
        Refusal::NotLoggedIn(why) => (Code::Unauthenticated, Reason::NotLoggedIn(why)),
        Refusal::Denied(why) => (Code::PermissionDenied, Reason::Denied(why)),
        Refusal::Class(_) => (Code::FailedPrecondition, Reason::Invalid(field("class"))),
        Refusal::VersionLeaps { version, next, .. } => {
            let limit = next.into();
            let actual = version.into();
            let wrong = refusal::Invalid { limit, actual, ..field("version") };
            (Code::FailedPrecondition, Reason::Invalid(wrong))
        }
        Refusal::WrongRevision { found, more } => {
            let found = with_room(found, more);
            (Code::FailedPrecondition, Reason::WrongRevisions(found))
        }
        Refusal::Fenced { epoch } => {
            let fault = refusal::ProducerFault { kind: Kind::Fenced.into(), epoch };
            (Code::FailedPrecondition, Reason::Producer(fault))
        }
        Refusal::RightsShort { counter, wanted, held, asked } => {
            let short = refusal::RightsShort {
                stream: counter.stream.into(),
                field: counter.field.into(),
                wanted,
                held: u64::try_from(held).unwrap_or(u64::MAX),
                asked: names(&asked),
            };
            (Code::FailedPrecondition, Reason::RightsShort(short))
        }
        Refusal::Forgetful { region, theirs, ours, .. } => {
            let region = region.to_string();
            let forgetful = refusal::Forgetful { region, theirs, ours };
            (Code::FailedPrecondition, Reason::Forgetful(forgetful))
        }
        Refusal::Tombstoned { stream } => (Code::FailedPrecondition, Reason::Tombstoned(stream)),
        Refusal::Group(refused) => (Code::FailedPrecondition, Reason::Group(refused.into())),
        Refusal::Overloaded { what, .. } => (Code::ResourceExhausted, overload(&what)),
        Refusal::DiskFull => (Code::ResourceExhausted, overload(DISK)),
        Refusal::FilesShort => (Code::ResourceExhausted, overload(FILES)),
        Refusal::NotHome { stream, home: Home { region, epoch } } => {
            let home = region.to_string();
            (Code::Unavailable, Reason::NotHome(refusal::NotHome { stream, home, epoch }))
        }
        Refusal::HomeUnreachable { stream, home: Home { region: home, epoch }, region, .. } => {
            let home = home.to_string();
            let region = region.to_string();
            let unreachable = refusal::HomeUnreachable { stream, home, epoch, region };
            (Code::Unavailable, Reason::HomeUnreachable(unreachable))
        }
        Refusal::HomeUnconfirmed { category, waits_for } => {
            let waits_for = names(&waits_for);
            let unconfirmed = refusal::HomeUnconfirmed { category, waits_for };
            (Code::Unavailable, Reason::HomeUnconfirmed(unconfirmed))
        }
        Refusal::NotCaughtUp { missing, waited } => {
            let missing = Some((&missing).into());
            let behind = refusal::NotCaughtUp { missing, waited_ms: short_ms(waited) };
            (Code::Unavailable, Reason::NotCaughtUp(behind))
        }
        Refusal::WriteLost(WriteLost { first, last }) => {
            let lost = refusal::WriteLost { first: Some((&first).into()), last: last.0 };
            (Code::FailedPrecondition, Reason::WriteLost(lost))
        }
        Refusal::Inactive { region, why } => {
            let why = match why {
                Inactive::Guest => Why::Guest,
                Inactive::Standby => Why::Standby,
                Inactive::Sealed => Why::Sealed,
            };
            (
                Code::Unavailable,
                Reason::Inactive(refusal::Inactive { region: region.to_string(), why: why.into() }),
            )
        }
        Refusal::NotLeader { leader } => {
            (Code::Unavailable, Reason::NotLeader(refusal::NotLeader { leader }))
        }
        Refusal::NoLeader { .. } => {
            (Code::Unavailable, Reason::NotLeader(refusal::NotLeader::default()))
        }
        Refusal::NotMember { node } => {
            (Code::Unavailable, Reason::NotMember(refusal::NotMember { node }))
        }
        Refusal::ClockWrong { off, allowed, .. } => {
            let ahead_ms = ms(off);
            let allowed_ms = ms(allowed);
            (Code::Unavailable, Reason::Clock(refusal::ClockFault { ahead_ms, allowed_ms }))
        }
        _ => return None,
    })
}

/// Reads a refusal from the detail of a status.
///
/// Returns `None` if the detail says that something was written or may have been, or if this release cannot
/// read it.
pub fn read_refusal(status: &Status, reason: Reason) -> Option<Refusal> {
    let why = || status.message().to_owned();
    Some(match reason {
        Reason::Unknown(_) | Reason::RegionsShort(_) | Reason::Forgotten(_) => return None,
        Reason::Invalid(wrong) if status.code() == Code::FailedPrecondition => not_now(wrong),
        Reason::Invalid(wrong) => Refusal::Invalid(wrong.into()),
        Reason::WrongRevisions(refusal::WrongRevisions { found, more }) => {
            Refusal::WrongRevision { found: found.into_iter().map(wrong_revision).collect(), more }
        }
        Reason::ConditionFailed(refusal::ConditionFailed { event, stream, r#type: kind }) => {
            ConditionFailed { event: event?.try_into().ok()?, stream, kind }.into()
        }
        Reason::Producer(fault) => match fault.kind() {
            Kind::Fenced => Refusal::Fenced { epoch: fault.epoch },
            Kind::Unspecified => return None,
        },
        Reason::RightsShort(refusal::RightsShort { stream, field, wanted, held, asked }) => {
            let counter = Counter { stream: stream.into(), field: field.into() };
            Refusal::RightsShort { counter, wanted, held: held.into(), asked: regions(asked) }
        }
        Reason::Forgetful(refusal::Forgetful { region, theirs, ours }) => {
            Refusal::Forgetful { region: RegionName::new(&region).ok()?, theirs, ours, why: why() }
        }
        Reason::Overload(refusal::Overload { what, retry_after_ms, is_queue }) => match &*what {
            DISK => Refusal::DiskFull,
            FILES => Refusal::FilesShort,
            _ => {
                let retry_after = Duration::from_millis(retry_after_ms.into());
                Refusal::Overloaded { what, is_queue, retry_after, why: why() }
            }
        },
        Reason::NotHome(refusal::NotHome { stream, home, epoch }) => {
            Refusal::NotHome { stream, home: read_home(&home, epoch)? }
        }
        Reason::HomeUnreachable(refusal::HomeUnreachable { stream, home, epoch, region }) => {
            let home = read_home(&home, epoch)?;
            let region = RegionName::new(&region).ok()?;
            Refusal::HomeUnreachable { stream, home, region, why: why() }
        }
        Reason::HomeUnconfirmed(refusal::HomeUnconfirmed { category, waits_for }) => {
            Refusal::HomeUnconfirmed { category, waits_for: regions(waits_for) }
        }
        Reason::NotCaughtUp(refusal::NotCaughtUp { missing, waited_ms }) => {
            let missing = Context::try_from(missing.unwrap_or_default()).unwrap_or_default();
            let waited = Duration::from_millis(waited_ms.into());
            Refusal::NotCaughtUp { missing, waited }
        }
        Reason::NotLeader(refusal::NotLeader { leader }) if leader.is_empty() => {
            Refusal::no_leader(why())
        }
        Reason::NotLeader(refusal::NotLeader { leader }) => Refusal::NotLeader { leader },
        Reason::WriteLost(refusal::WriteLost { first, last }) => {
            WriteLost { first: first?.try_into().ok()?, last: Seq(last) }.into()
        }
        Reason::NotLoggedIn(why) => Refusal::NotLoggedIn(why),
        Reason::Denied(why) => Refusal::Denied(why),
        Reason::Tombstoned(stream) => Refusal::Tombstoned { stream },
        Reason::Group(refused) => Refusal::Group(refused.try_into().ok()?),
        Reason::Inactive(inactive) => {
            let why = match inactive.why() {
                Why::Guest => Inactive::Guest,
                Why::Standby => Inactive::Standby,
                Why::Sealed => Inactive::Sealed,
                Why::Unspecified => return None,
            };
            Refusal::Inactive { region: RegionName::new(&inactive.region).ok()?, why }
        }
        Reason::NotMember(refusal::NotMember { node }) => Refusal::NotMember { node },
        Reason::Clock(refusal::ClockFault { ahead_ms, allowed_ms }) => {
            let off = Duration::from_millis(ahead_ms);
            let allowed = Duration::from_millis(allowed_ms);
            Refusal::ClockWrong { off, allowed, why: why() }
        }
    })
}

/// Reads the refusals that share the detail `invalid` and the code FAILED_PRECONDITION.
fn not_now(wrong: refusal::Invalid) -> Refusal {
    if let Some(withheld) = wrong.read_withheld() {
        Refusal::Withheld(withheld)
    } else if let Some(state) = TimerState::of_field(&wrong.field) {
        Refusal::TimerState { state, why: wrong.problem }
    } else {
        Refusal::NotNow(wrong.into())
    }
}

impl refusal::Invalid {
    /// Returns the payloads and their holders, if a residency rule is the reason.
    pub fn read_withheld(&self) -> Option<Withheld> {
        let refusal::Withheld { stream, holders } = self.withheld.clone()?;
        Some(Withheld { stream, holders: Holders::new(regions(holders)).ok()? })
    }
}

impl From<Withheld> for refusal::Invalid {
    fn from(withheld: Withheld) -> Self {
        let wrong = Invalid::new("residency", withheld.to_string(), 0, 0);
        let Withheld { stream, holders } = withheld;
        let holders = holders.names().map(str::to_owned).collect();
        Self { withheld: Some(refusal::Withheld { stream, holders }), ..wrong.into() }
    }
}
impl From<Invalid> for refusal::Invalid {
    fn from(Invalid { field, problem, limit, actual }: Invalid) -> Self {
        Self { field, problem, limit, actual, withheld: None }
    }
}
impl From<refusal::Invalid> for Invalid {
    fn from(refusal::Invalid { field, problem, limit, actual, .. }: refusal::Invalid) -> Self {
        Self { field, problem, limit, actual }
    }
}

/// Returns as many wrong revisions as fit beside the rest of a status.
fn with_room(found: Vec<WrongRevision>, more: u32) -> refusal::WrongRevisions {
    let count = found.len();
    let mut room = WRONG_REVISION_BYTES;
    let fits = |wrong: &WrongRevision| {
        let bytes = wrong.expectation.stream.len() + WRONG_REVISION_FRAMING;
        let fits = bytes <= room;
        room = room.saturating_sub(bytes);
        fits
    };
    let wire = |wrong: WrongRevision| refusal::WrongRevision {
        expectation: Some(wrong.expectation.into()),
        actual: wrong.actual,
    };
    let found: Vec<_> = found.into_iter().take_while(fits).map(wire).collect();
    let left_out = u32::try_from(count - found.len()).unwrap_or(u32::MAX);
    refusal::WrongRevisions { found, more: more.saturating_add(left_out) }
}

fn wrong_revision(wire: refusal::WrongRevision) -> WrongRevision {
    let expectation = wire.expectation.unwrap_or_default();
    let stream = expectation.stream.clone();
    // An expectation that this release cannot name is one that it did not send. What counts is `actual`.
    let expected = Expectation::try_from(expectation).map_or(Expected::Any, |e| e.expected);
    WrongRevision { expectation: Expectation { stream, expected }, actual: wire.actual }
}

fn read_home(region: &str, epoch: u32) -> Option<Home> {
    Some(Home { region: RegionName::new(region).ok()?, epoch })
}

fn names(regions: &[RegionName]) -> Vec<String> {
    regions.iter().map(ToString::to_string).collect()
}

fn regions(names: Vec<String>) -> Vec<RegionName> {
    names.iter().filter_map(|name| RegionName::new(name).ok()).collect()
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
fn short_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;

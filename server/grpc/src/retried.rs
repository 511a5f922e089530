//! Writes that a retry policy of gRPC has sent again. Such a policy repeats the same bytes, and the application sees only
//! the last answer. So the node does what a client of ours would do (docs/develop/other-languages.md).

use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_gateway::forward::within;
use anabranch_gateway::refusal::{short_ms, unknown};
use anabranch_proto::convert::{refusal_of, refused};
use anabranch_proto::v1;
use anabranch_proto::v1::refusal::{Reason, Unknown};
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

/// Header of each attempt but the first.
///
/// Source: gRFC A6, "Exposed Retry Metadata".
const PREVIOUS_ATTEMPTS: &str = "grpc-previous-rpc-attempts";
/// Longest deadline of a call that still limits the age of its first attempt.
const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// Calls with one answer, whose requests are [`Keyed`].
const WRITES: [&str; 6] = [
    "/anabranch.v1.Events/Append",
    "/anabranch.v1.Aggregates/Operate",
    "/anabranch.v1.Conflicts/Resolve",
    "/anabranch.v1.Transactions/Prepare",
    "/anabranch.v1.Groups/Change",
    "/anabranch.v1.Access/Change",
];

/// Request that is written only once if it has a key.
pub(super) trait Keyed {
    fn has_key(&self) -> bool;
    fn first_sent_ms_ago(&mut self) -> &mut u64;
}

macro_rules! keyed {
    ($($message:ty),+ => $has_key:expr) => {$(
        impl Keyed for $message {
            fn has_key(&self) -> bool {
                let has_key: fn(&Self) -> bool = $has_key;
                has_key(self)
            }
            fn first_sent_ms_ago(&mut self) -> &mut u64 {
                &mut self.first_sent_ms_ago
            }
        }
    )+};
}

keyed!(v1::AppendRequest => |it| it.producer.is_some() || it.events.iter().any(|one| !one.id.is_empty()));
keyed!(v1::OperateRequest => |it| it.producer.is_some() || !it.id.is_empty());
keyed!(v1::ResolveRequest, v1::PrepareTransactionRequest, v1::ChangeGroupRequest, v1::ChangeAccessRequest => |it| !it.id.is_empty());

/// Attempt of a call that is not the first.
#[derive(Clone, Copy)]
pub(super) struct Retry {
    /// Longest time that may have passed since the first attempt.
    age_ms: u64,
}

impl Retry {
    pub(super) fn of(metadata: &MetadataMap) -> Option<Self> {
        let is_ignored = planted::is(Bug::RetryHeaderIgnored);
        (metadata.contains_key(PREVIOUS_ATTEMPTS) && !is_ignored).then(|| {
            let is_limited = within(metadata).is_some_and(|left| left <= DEADLINE_MAX);
            Self { age_ms: if is_limited { short_ms(DEADLINE_MAX).into() } else { u64::MAX } }
        })
    }

    /// Refuses a request that could be written twice, and gives any other one its age.
    pub(super) fn admit(self, message: &mut impl Keyed) -> Result<(), Status> {
        if !message.has_key() {
            let message = "gRPC has sent this request again, and it has no id or producer; the first attempt may have been \
                           written, and this one was not. Give each request an id (docs/develop/other-languages.md)";
            return Err(unknown(message, Duration::ZERO));
        }
        let age_ms = message.first_sent_ms_ago();
        *age_ms = age_ms.saturating_add(self.age_ms);
        Ok(())
    }
}

/// Does as [`Retry::admit`], if the request is a retry.
pub(super) fn keyed<T: Keyed>(mut request: Request<T>) -> Result<Request<T>, Status> {
    if let Some(retry) = Retry::of(request.metadata()) {
        retry.admit(request.get_mut())?;
    }
    Ok(request)
}

/// Returns true if the answer to this call needs [`answer_in_doubt`].
pub(super) fn is_retried_write(request: &http::Request<Body>) -> bool {
    request.headers().contains_key(PREVIOUS_ATTEMPTS) && WRITES.contains(&request.uri().path())
}

/// Does as [`in_doubt`], if the call has failed.
pub(super) fn answer_in_doubt(answer: http::Response<Body>) -> http::Response<Body> {
    let failure = Status::from_header_map(answer.headers()).filter(|it| it.code() != Code::Ok);
    failure.map_or(answer, |status| in_doubt(status).into_http())
}

/// Turns the refusal of a retry into an unknown outcome, because an earlier attempt may have been written.
pub(super) fn in_doubt(status: Status) -> Status {
    let reason = refusal_of(&status).and_then(|refusal| refusal.reason);
    if matches!(reason, Some(Reason::Unknown(_) | Reason::Forgotten(_) | Reason::RegionsShort(_))) {
        return status;
    }
    // With these codes, the policy tries again.
    let passes = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
    let code = if passes { status.code() } else { Code::DeadlineExceeded };
    let message = format!(
        "gRPC has sent this request before, and that attempt may have been written; this one was refused: {}",
        status.message()
    );
    let mut unknown = refused(code, message, Reason::Unknown(Unknown::default()));
    unknown.metadata_mut().clone_from(status.metadata());
    unknown
}

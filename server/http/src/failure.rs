//! Errors: a status, a name for programs, a message for people, and details.

use std::fmt::Display;

use anabranch_core::refusal::TimerState;
use anabranch_proto::convert::refusal_of;
use anabranch_proto::v1::refusal::group::Why;
use anabranch_proto::v1::refusal::{Invalid, Reason, Withheld};
use axum::Extension;
use axum::http::StatusCode;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::show;

const CHALLENGE: &str = r#"Basic realm="Anabranch", charset="UTF-8""#;
/// Answer to a token. `Basic` would make a browser ask for a password.
const TOKEN_CHALLENGE: &str = r#"Bearer realm="Anabranch", error="invalid_token""#;
/// Longest name of a field that is repeated to the caller, in characters.
const FIELD_CHARS: usize = 200;

#[derive(Debug, Clone)]
pub(crate) struct Failure {
    status: StatusCode,
    pub body: Box<Value>,
    /// Way to log in that status 401 asks for.
    challenge: &'static str,
}

impl Failure {
    pub fn new(status: StatusCode, name: &str, message: impl Display) -> Self {
        let body = Box::new(json!({ "error": name, "message": message.to_string() }));
        Self { status, body, challenge: CHALLENGE }
    }

    /// Translates the status of a log-in, which was made with a token or without one.
    pub fn of_log_in(status: Status, has_token: bool) -> Self {
        let challenge = if has_token { TOKEN_CHALLENGE } else { CHALLENGE };
        Self { challenge, ..status.into() }
    }

    pub fn invalid(field: &str, problem: impl Display) -> Self {
        let field: String = field.chars().take(FIELD_CHARS).collect();
        Self::new(StatusCode::BAD_REQUEST, "invalid", format!("{field}: {problem}"))
            .with("field", field)
    }

    pub fn beyond(field: &str, unit: &str, limit: usize) -> Self {
        Self::invalid(field, format!("has too many {unit}, at most {limit} are allowed"))
            .with("limit", limit)
    }

    pub fn named(self, status: StatusCode, name: &str) -> Self {
        Self { status, ..self.with("error", name) }
    }

    fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body[name] = value.into();
        self
    }

    /// Returns true if the same request may succeed later.
    pub fn may_pass(&self) -> bool {
        matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Translates the status of a call that writes. Only a refusal proves that nothing was written.
    pub fn of_write(status: Status) -> Self {
        let is_refusal = refusal_of(&status).is_some();
        let failure = Self::from(status);
        if failure.status.is_server_error() && !is_refusal {
            return failure.named(StatusCode::GATEWAY_TIMEOUT, "unknown");
        }
        failure
    }

    fn because(self, reason: Reason) -> Self {
        let called = |name: &str| self.clone().with("error", name);
        match reason {
            Reason::Invalid(Invalid { withheld: Some(Withheld { stream, holders }), .. }) => {
                called("withheld").with("stream", stream).with("regions", holders)
            }
            Reason::Invalid(wrong) if let Some(state) = TimerState::of_field(&wrong.field) => {
                called("timer").with("message", wrong.problem).with("state", state.name())
            }
            Reason::Invalid(wrong) => self.of_field(wrong),
            Reason::WrongRevisions(wrong) => called("wrong_revision")
                .with("revision", wrong.found.first().and_then(|one| one.actual)),
            Reason::ConditionFailed(found) => called("condition_failed")
                .with("dot", show::dot(found.event.as_ref()))
                .with("stream", found.stream)
                .with("type", found.r#type),
            Reason::Overload(load) => self.with("retry_after_ms", load.retry_after_ms),
            Reason::Unknown(_) => self.named(StatusCode::GATEWAY_TIMEOUT, "unknown"),
            Reason::RegionsShort(short) => self
                .named(StatusCode::GATEWAY_TIMEOUT, "regions_short")
                .with("regions", short.missing)
                .with("appended", show::appended(&short.appended.unwrap_or_default())),
            Reason::Group(group) if group.why() == Why::Unknown => {
                self.named(StatusCode::NOT_FOUND, "not_found")
            }
            Reason::Group(group) => called("group").with("why", show::why(&group)),
            Reason::Tombstoned(_) => called("tombstoned"),
            Reason::RightsShort(short) => {
                called("rights_short").with("field", short.field).with("held", short.held)
            }
            Reason::NotHome(moving) => called("not_home").with("home", moving.home),
            Reason::HomeUnreachable(away) => called("home_unreachable").with("home", away.home),
            Reason::HomeUnconfirmed(_) => called("home_unconfirmed"),
            Reason::NotCaughtUp(_) => called("not_caught_up"),
            // Without an address it stands for many causes, and the message names the one.
            Reason::NotLeader(other) if other.leader.is_empty() => self,
            Reason::NotLeader(_) => called("not_leader"),
            Reason::NotMember(_) => called("not_member"),
            Reason::Inactive(_) => called("inactive"),
            Reason::Clock(_) => called("clock"),
            Reason::Forgetful(_) => called("forgetful"),
            Reason::Forgotten(_) => called("forgotten"),
            Reason::WriteLost(lost) => called("write_lost").with("lost", show::lost(&lost)),
            Reason::Producer(_) | Reason::NotLoggedIn(_) | Reason::Denied(_) => self,
        }
    }

    /// Names a field of `anabranch.v1` as this API does.
    fn of_field(self, Invalid { field, problem, limit, .. }: Invalid) -> Self {
        let field = match field.as_str() {
            "producer.sequence" => {
                let failure =
                    Self::invalid("Idempotency-Key", "was used for other events of this stream");
                return failure.named(StatusCode::UNPROCESSABLE_ENTITY, "key_reused");
            }
            "filter.types" => "type",
            "filter.stream_prefixes" => "stream_prefix",
            "filter.end_unix_ms" => "before",
            "events[0].stream" => "stream",
            "credits" => "limit",
            "settlements" => "receipts",
            other => &other.replace(".payload", ".data").replace("query.items", "query"),
        };
        let failure = self.with("message", format!("{field}: {problem}")).with("field", field);
        if limit > 0 { failure.with("limit", limit) } else { failure }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let (code, name) = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => (StatusCode::BAD_REQUEST, "invalid"),
            Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "not_logged_in"),
            Code::PermissionDenied => (StatusCode::FORBIDDEN, "denied"),
            Code::NotFound => (StatusCode::NOT_FOUND, "not_found"),
            Code::FailedPrecondition | Code::AlreadyExists => (StatusCode::CONFLICT, "not_now"),
            Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "overload"),
            Code::DataLoss | Code::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        let failure = Self::new(code, name, status.message());
        match refusal_of(&status).and_then(|refusal| refusal.reason) {
            Some(reason) => failure.because(reason),
            None => failure,
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let seconds = self.body["retry_after_ms"].as_u64().unwrap_or(0).div_ceil(1_000).max(1);
        let retry = self.may_pass().then_some([(RETRY_AFTER, seconds)]);
        let challenge = (self.status == StatusCode::UNAUTHORIZED)
            .then_some([(WWW_AUTHENTICATE, self.challenge)]);
        let body = show::json(&self.body);
        (self.status, retry, challenge, Extension(self), body).into_response()
    }
}

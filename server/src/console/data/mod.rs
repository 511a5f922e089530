//! Data of the pages, as JSON. Each path has one question; its parameters are in the query.

mod access;
mod aggregates;
mod append;
mod conflicts;
mod events;
mod group_actions;
mod groups;
mod live;
mod proof;
mod regions;
mod schemas;
mod sent;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_proto::convert::REGION;
use anabranch_proto::v1::access_client::AccessClient;
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use anabranch_proto::v1::cluster_client::ClusterClient;
use anabranch_proto::v1::conflicts_client::ConflictsClient;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::groups_client::GroupsClient;
use axum::Router;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::{Value, json};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status};

use super::Services;
use super::log_in::Visitor;
use crate::hex::from_hex;
use crate::telemetry::Readings;

/// Largest message that is taken from the node's own services.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Time that a region has to answer a question of a page.
const WITHIN: Duration = Duration::from_secs(3);

/// Source of all data, for one visitor.
#[derive(Clone)]
pub(super) struct Data {
    visitor: Visitor,
    services: Services,
    readings: Readings,
    takes_appends: bool,
    /// Newest overview. All open pages share it.
    overview: Arc<tokio::sync::Mutex<live::Latest>>,
}

type Shared = (super::Parts, Arc<tokio::sync::Mutex<live::Latest>>);

impl FromRequestParts<Shared> for Data {
    type Rejection = StatusCode;

    async fn from_request_parts(
        request: &mut Parts,
        (node, overview): &Shared,
    ) -> Result<Self, StatusCode> {
        let visitor: Visitor = request.extensions.remove().ok_or(StatusCode::UNAUTHORIZED)?;
        let services = visitor.clone().calling(node.services.clone());
        Ok(Self {
            visitor,
            services,
            readings: node.readings.clone(),
            takes_appends: node.takes_appends,
            overview: Arc::clone(overview),
        })
    }
}

pub(super) fn router(parts: super::Parts) -> Router {
    Router::new()
        .route("/data/live", get(live::live))
        .route("/data/regions", get(live::once))
        .route("/data/region", get(regions::region))
        .route("/data/streams", get(events::streams))
        .route("/data/events", get(events::events))
        .route("/data/append", get(append::offer).post(append::append))
        .route("/data/schema", get(schemas::current))
        .route("/data/definitions", get(aggregates::definitions))
        .route("/data/aggregate", get(aggregates::in_each_region))
        .route("/data/conflicts", get(conflicts::list))
        .route("/data/resolve", post(conflicts::resolve))
        .route("/data/groups", get(groups::list))
        .route("/data/group", get(groups::one).post(group_actions::act))
        .route("/data/proof", get(proof::proof))
        .route("/data/access", get(access::list))
        .route("/data/explain", get(access::explain))
        .route("/data/audit", get(access::audit))
        .with_state((parts, Arc::default()))
}

impl Data {
    fn access(&self) -> AccessClient<Services> {
        AccessClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
    fn events(&self) -> EventsClient<Services> {
        EventsClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
    fn aggregates(&self) -> AggregatesClient<Services> {
        AggregatesClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
    fn conflicts(&self) -> ConflictsClient<Services> {
        ConflictsClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
    fn groups(&self) -> GroupsClient<Services> {
        GroupsClient::new(self.services.clone())
    }
    fn cluster(&self) -> ClusterClient<Services> {
        ClusterClient::new(self.services.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

/// Makes a request that the leader of `region` answers.
fn of_region<T>(region: &str, message: T) -> Result<Request<T>, Status> {
    let mut request = Request::new(message);
    let name = region
        .parse::<AsciiMetadataValue>()
        .map_err(|_| Status::invalid_argument("region: is not a name"))?;
    request.metadata_mut().insert(REGION, name);
    request.set_timeout(WITHIN);
    Ok(request)
}

/// Parameters of a question.
struct Asked(BTreeMap<String, String>);

impl Asked {
    fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    /// Returns the text of a parameter; empty if it is missing.
    fn text(&self, name: &str) -> String {
        self.0.get(name).cloned().unwrap_or_default()
    }
    fn is(&self, name: &str, value: &str) -> bool {
        self.0.get(name).is_some_and(|found| found == value)
    }
    /// Returns the number of a parameter, if it is there.
    fn number(&self, name: &str) -> Result<Option<u64>, Failure> {
        let Some(text) = self.0.get(name).filter(|text| !text.is_empty()) else { return Ok(None) };
        text.parse()
            .map(Some)
            .map_err(|_| Failure::bad(format!("{name}: {text:?} is not a number")))
    }
    /// Returns the bytes of a parameter in hexadecimal form; empty if it is missing.
    fn bytes(&self, name: &str) -> Result<bytes::Bytes, Failure> {
        from_hex(&self.text(name))
            .ok_or_else(|| Failure::bad(format!("{name}: is not hexadecimal")))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Asked {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self::parse(parts.uri.query().unwrap_or_default()))
    }
}

/// Answer to a question.
type Answer = Result<Json, Failure>;

/// JSON that no one keeps.
struct Json(Value);

impl IntoResponse for Json {
    fn into_response(self) -> Response {
        let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
        (headers, self.0.to_string()).into_response()
    }
}

/// Reason why there is no answer, for the person in front of the page.
#[derive(Debug)]
struct Failure {
    code: StatusCode,
    message: String,
}

impl Failure {
    fn bad(message: String) -> Self {
        Self { code: StatusCode::BAD_REQUEST, message }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
            Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { code, message: status.message().to_owned() }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.code, Json(json!({ "message": self.message }))).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read_as_browsers_write_them() {
        let asked = Asked::parse("stream=caf%C3%A9-1+b&before=7&x&token=0aff&bad=0a%20f");
        assert_eq!(asked.text("stream"), "café-1 b");
        assert_eq!(asked.number("before").unwrap(), Some(7));
        assert_eq!((asked.number("x").unwrap(), asked.number("y").unwrap()), (None, None));
        assert!(asked.number("stream").is_err());
        assert_eq!(asked.bytes("token").unwrap(), vec![10, 255]);
        assert!(asked.bytes("bad").is_err() && asked.bytes("before").is_err());
    }
}

//! Protection against other sites, and CORS for those that the operator names.
//!
//! Any page can make its visitor's browser send requests to this port. Browsers name the page's origin in every request
//! that is not a GET, so the content type need not be checked. A site can also point its own name at this address
//! ("DNS rebinding"). Without TLS, the name in the request must therefore be one that no stranger can own.

use std::net::IpAddr;
use std::sync::Arc;

use anabranch_base::env::Remote;
use axum::extract::{Request, State};
use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::{CONTRACT_PATH, Failure, Node};

/// Without `no-transform`, a proxy that compresses would hold back the events of a subscription.
pub(crate) const ALWAYS: [(&str, &str); 3] = [
    ("cache-control", "no-store, no-transform"),
    ("x-content-type-options", "nosniff"),
    ("vary", "origin"),
];
const CORS: [(&str, &str); 2] = [
    ("access-control-allow-credentials", "true"),
    ("access-control-expose-headers", "retry-after"),
];
const PREFLIGHT: [(&str, &str); 3] = [
    ("access-control-allow-methods", "GET, POST, PUT, DELETE"),
    (
        "access-control-allow-headers",
        "anabranch-fallback, anabranch-linearizable, authorization, content-type, idempotency-key, last-event-id, traceparent, tracestate",
    ),
    ("access-control-max-age", "600"),
];

/// Serves the request, unless an unknown site may have caused it.
pub(crate) async fn known_sites_only(
    State(node): State<Arc<Node>>,
    request: Request,
    next: Next,
) -> Response {
    let is_listed = |origin: &&HeaderValue| node.origins.iter().any(|listed| *origin == listed);
    let listed = request.headers().get(ORIGIN).filter(is_listed).cloned();
    let response = match refusal(&node, &request, listed.is_some()) {
        Some(why) => Failure::new(StatusCode::FORBIDDEN, "denied", why).into_response(),
        None if listed.is_some() && request.method() == Method::OPTIONS => {
            (StatusCode::NO_CONTENT, PREFLIGHT).into_response()
        }
        None => next.run(request).await,
    };
    let cors = listed.map(|origin| ([(ACCESS_CONTROL_ALLOW_ORIGIN, origin)], CORS));
    (ALWAYS, cors, response).into_response()
}

fn refusal(node: &Node, request: &Request, is_listed: bool) -> Option<String> {
    let text = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    let host =
        request.uri().authority().map(|name| name.as_str()).or(text("host")).unwrap_or_default();
    if !Remote::of(request.extensions()).is_encrypted {
        if node.gateway.tls().is_some_and(|tls| tls.is_required) {
            return Some("this node takes requests only over TLS: use https://".into());
        }
        if !is_own_name(host) && !node.origins.iter().any(|origin| is_of_host(origin, host)) {
            return Some(format!(
                "without https, this node does not answer to the name {host:?}: use its IP address, or add \"http://{host}\" to http-origins"
            ));
        }
    }
    let is_own = is_same_site(request.headers(), host);
    let is_link_to_contract =
        request.uri().path() == CONTRACT_PATH && text("sec-fetch-mode") == Some("navigate");
    (!is_own && !is_listed && !is_link_to_contract)
        .then(|| "another site has sent this request, and http-origins does not list it".into())
}

fn is_of_host(origin: &str, host: &str) -> bool {
    origin.split_once("://").is_some_and(|(_, name)| name.eq_ignore_ascii_case(host))
}

/// Returns true unless a browser says that a page of another site than `host` has sent the request.
pub fn is_same_site(headers: &HeaderMap, host: &str) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        // Browsers leave the first header out if the connection has no TLS and is not local.
        (None, origin) => origin.is_none_or(|origin| is_of_host(origin, host)),
    }
}

/// Returns true if no site on the internet can have this name.
pub fn is_own_name(host: &str) -> bool {
    let without_port = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let name = without_port.trim_start_matches('[').trim_end_matches(']');
    let is_reserved = [".localhost", ".internal"].iter().any(|domain| name.ends_with(domain));
    !name.is_empty() && (name.parse::<IpAddr>().is_ok() || !name.contains('.') || is_reserved)
}

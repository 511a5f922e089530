//! Protection against other sites. Any page that a person opens can send requests to this port from the
//! person's browser.
//!
//! - A site can point its own name at this address, and so read answers ("DNS rebinding"). So the name in the
//!   `Host` header must be one that no site can own, such as an IP address or `localhost`.
//!   With TLS any name will do, because the browser compares it with the certificate.
//! - A site can send requests without reading the answers. So data is only given to requests that the browser
//!   marks as coming from these pages. Changes also need a JSON body, which other sites cannot send.

use anabranch_http::{is_own_name, is_same_site};
use axum::extract::{ConnectInfo, Request};
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::env::Remote;

/// Serves the request, unless another site may have caused it.
pub(super) async fn own_pages_only(
    ConnectInfo(remote): ConnectInfo<Remote>,
    request: Request,
    next: Next,
) -> Response {
    let is_data = request.uri().path().starts_with("/data/");
    match refusal(&remote, request.method(), request.headers(), is_data) {
        None => next.run(request).await,
        Some(problem) => (StatusCode::FORBIDDEN, format!("{problem}\n")).into_response(),
    }
}

fn refusal(
    remote: &Remote,
    method: &Method,
    headers: &HeaderMap,
    is_data: bool,
) -> Option<&'static str> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let host = text(HOST.as_str()).unwrap_or_default();
    if !remote.is_encrypted && !is_own_name(host) {
        return Some(
            "without https, the console answers to IP addresses, to names without a dot and to those in .internal: open it \
             with one of these, or let your proxy send such a name as the Host header",
        );
    }
    if !is_data {
        return None;
    }
    if !is_same_site(headers, host) {
        return Some("another site has sent this request");
    }
    let is_json = text(CONTENT_TYPE.as_str()).is_some_and(|kind| kind == "application/json");
    (*method != Method::GET && !is_json).then_some("send the request as application/json")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(method: &Method, path_is_data: bool, headers: &[(&'static str, &str)]) -> bool {
        let headers = headers.iter().map(|(name, value)| {
            (axum::http::HeaderName::from_static(name), value.parse().unwrap())
        });
        refusal(Remote::of(&Default::default()), method, &headers.collect(), path_is_data).is_some()
    }

    #[test]
    fn only_names_that_no_site_can_own_are_answered() {
        for own in ["127.0.0.1:7104", "localhost", "[::1]:7104", "eu-1:7104", "a.localhost:1"] {
            assert!(!refused(&Method::GET, false, &[("host", own)]), "{own}");
        }
        for other in ["", "evil.example", "evil.example:7104", "127.0.0.1.evil.example", ":7104"] {
            assert!(refused(&Method::GET, false, &[("host", other)]), "{other}");
        }
    }

    #[test]
    fn data_is_only_given_to_these_pages_and_to_programs() {
        let here = ("host", "localhost:7104");
        let json = ("content-type", "application/json");
        let origin = ("origin", "http://localhost:7104");
        let own = ("sec-fetch-site", "same-origin");
        assert!(!refused(&Method::GET, true, &[here]), "a program");
        assert!(!refused(&Method::GET, true, &[here, own]));
        assert!(!refused(&Method::POST, true, &[here, own, origin, json]));
        assert!(refused(&Method::POST, true, &[here, own, origin]), "a form");
        for site in ["cross-site", "same-site"] {
            assert!(refused(&Method::GET, true, &[here, ("sec-fetch-site", site)]));
        }
        for site in ["http://evil.example", "http://localhost:1", "null"] {
            assert!(refused(&Method::POST, true, &[here, ("origin", site), json]), "{site}");
        }
    }
}

//! Logs the caller in, before its body is read. Counts the memory of request and answer on its account.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::{Evicted, Held};
use anabranch_base::env::Remote;
use anabranch_base::grpc::leaving;
use anabranch_gateway::Credentials;
use anabranch_proto::convert::refusal_status;
use axum::RequestPartsExt;
use axum::body::{Body, HttpBody};
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_ENCODING};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::BodyStream;
use tokio::time::timeout;
use tonic::Status;

use crate::call::Call;
use crate::query::Query;
use crate::{Answer, Failure, Node, follow};

/// Bytes of a body besides its payloads, which take twice their size as hexadecimal digits.
const FRAMING_BYTES: usize = 2 * 1024 * 1024;
/// Longest pause within a body.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Longest time for which the rest of a refused body is discarded.
const DISCARD_FOR: Duration = Duration::from_secs(5);
/// Headers of other APIs, and what to send instead. Ignoring them would drop a protection that the caller relies on.
const FOREIGN: [(&str, &str); 6] = [
    ("if-match", "expected_revision in the body"),
    ("if-none-match", "expected_revision in the body"),
    ("expected-revision", "expected_revision in the body"),
    ("es-expectedversion", "expected_revision in the body"),
    ("x-idempotency-key", "the header Idempotency-Key"),
    ("session-token", "the parameter session_token"),
];

/// Serves the request with a [`Call`] as its extension, if the caller is let in.
pub(crate) async fn users_only(
    State(node): State<Arc<Node>>,
    request: Request,
    next: Next,
) -> Response {
    let is_event_source = follows(request.uri().path())
        && request.headers().get(ACCEPT).is_some_and(|kind| kind == follow::EVENT_STREAM);
    let (head, mut body) = request.into_parts();
    let mut response = serve(node, head, &mut body, next).await.into_response();
    if !body.is_end_stream() {
        // Closing with unread bytes resets the connection, and the caller would lose the refusal.
        let discard = body.into_data_stream().try_for_each(|_| std::future::ready(Ok(())));
        tokio::spawn(timeout(DISCARD_FOR, discard));
    }
    match response.extensions_mut().remove::<Failure>() {
        // After any status but 200, a browser never connects again.
        Some(failure) if is_event_source && failure.may_pass() => follow::failed(failure),
        _ => response,
    }
}

fn follows(path: &str) -> bool {
    path.ends_with("/follow")
}

async fn serve(
    node: Arc<Node>,
    mut head: axum::http::request::Parts,
    body: &mut Body,
    next: Next,
) -> Answer {
    let mut query = Query::parse(head.uri.query().unwrap_or_default())?;
    let mut headers = std::mem::take(&mut head.headers);
    if head.method == Method::GET
        && follows(head.uri.path())
        && let Some(token) = query.text("access_token")?
    {
        let bearer = HeaderValue::try_from(format!("Bearer {token}"));
        headers.insert(
            AUTHORIZATION,
            bearer.map_err(|_| Failure::invalid("access_token", "is not a token"))?,
        );
    }
    let gateway = &node.gateway;
    let remote = Remote::of(&head.extensions).clone();
    let credentials = Credentials::of_request(headers.get(AUTHORIZATION), &remote);
    let has_token = matches!(credentials, Credentials::Token(_));
    let pass = gateway.access().log_in(credentials, remote.address).await;
    let pass = pass.map_err(|refusal| Failure::of_log_in(refusal_status(refusal), has_token))?;
    gateway.check_member().map_err(refusal_status)?;
    check_headers(&headers, &head.method)?;
    let names = head
        .extract::<RawPathParams>()
        .await
        .map_err(|_| Failure::invalid("path", "is not UTF-8"))?;
    let (kind, name) = names.iter().next().unwrap_or_default();

    let account = Arc::clone(&pass.account);
    let mut held = account.count(0);
    let takes_body = matches!(head.method, Method::POST | Method::PUT);
    let bytes_max =
        if takes_body { 2 * gateway.settings().limits.append_bytes + FRAMING_BYTES } else { 0 };
    account.evict_stalled();
    let call = Call {
        body: receive(body, bytes_max, &mut held).await?,
        session_token: query.bytes("session_token")?.unwrap_or_default(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        writes: !head.method.is_safe(),
        node,
        pass,
        headers,
        query,
    };
    head.extensions.insert(call);
    held.set(0);
    let response = next.run(Request::from_parts(head, Body::empty())).await;
    Ok(response.map(|body| {
        let frames = BodyStream::new(leaving(tonic::body::Body::new(body), &account, held));
        // An eviction must break the connection, so that half an answer does not look like a whole one.
        Body::from_stream(
            frames.map(|frame| frame.ok().and_then(|frame| frame.into_data().ok()).ok_or(Evicted)),
        )
    }))
}

fn check_headers(headers: &HeaderMap, method: &Method) -> Result<(), Failure> {
    if headers.get(CONTENT_ENCODING).is_some_and(|name| name != "identity") {
        let failure =
            Failure::invalid("Content-Encoding", "is not supported; send the body uncompressed");
        return Err(failure.named(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid"));
    }
    // Caches add conditions to reads.
    let is_meant =
        |name: &str| headers.contains_key(name) && !(method.is_safe() && name.starts_with("if-"));
    match FOREIGN.iter().find(|(name, _)| is_meant(name)) {
        Some((name, instead)) => {
            Err(Failure::invalid(name, format!("is not a header of this API; use {instead}")))
        }
        None => Ok(()),
    }
}

/// Reads a body. One that announces too many bytes is refused before they arrive.
async fn receive(body: &mut Body, bytes_max: usize, held: &mut Held) -> Result<Bytes, Failure> {
    let mut all = Vec::new();
    loop {
        let known = body.size_hint().lower().saturating_add(all.len() as u64);
        if known > bytes_max as u64 {
            let failure = Failure::beyond("body", "bytes", bytes_max);
            return Err(failure.named(StatusCode::PAYLOAD_TOO_LARGE, "too_large"));
        }
        held.try_set(known as usize).map_err(Status::from)?;
        match timeout(PAUSE_MAX, http_body_util::BodyExt::frame(body)).await {
            Ok(None) => return Ok(all.into()),
            Ok(Some(Ok(frame))) => all.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Ok(Some(Err(error))) => {
                return Err(Failure::invalid("body", format!("is cut short: {error}")));
            }
            Err(_) => {
                return Err(Failure::invalid(
                    "body",
                    format!("has paused for more than {PAUSE_MAX:?}"),
                ));
            }
        }
    }
}

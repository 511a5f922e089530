//! Logs the caller of every call in, and gives its pass to the service.

use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use anabranch_base::admission::Caller;
use anabranch_base::env::Remote;
use anabranch_core::Refusal;
use anabranch_gateway::entry::is_linearizable;
use anabranch_gateway::forward::{FORWARDED, HOPS, ON_BEHALF, forwarded_for};
use anabranch_gateway::{Credentials, Gateway, Pass};
use anabranch_proto::convert::{LINEARIZABLE, REGION, invalid, refusal_status};
use futures_util::future::BoxFuture;
use futures_util::stream::{self};
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::Service;

use super::retried;

/// Beginnings of the paths that need no log-in. They tell nothing about the data.
const PUBLIC: [&str; 2] = ["/grpc.health.", "/grpc.reflection."];
/// Calls that KurrentDB's client for Node makes without its password. A caller without credentials gets no pass.
const BEFORE_LOG_IN: [&str; 2] = [
    "/event_store.client.server_features.ServerFeatures/GetSupportedMethods",
    "/event_store.client.gossip.Gossip/Read",
];
/// Calls that renew their pass for each message.
const SHARED: [&str; 2] =
    ["/anabranch.v1.Events/AppendMany", "/anabranch.v1.Aggregates/OperateMany"];

/// Serves what `inner` serves, to callers that are let in.
#[derive(Clone)]
pub(crate) struct Guarded<S> {
    pub(super) inner: S,
    pub(super) gateway: Gateway,
}

impl<S> Service<Request<Body>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if PUBLIC.iter().any(|path| request.uri().path().starts_with(path)) {
            return self.inner.call(request).boxed();
        }
        // The service that is ready goes with the call.
        let Self { mut inner, gateway } = std::mem::replace(self, self.clone());
        let is_retry = retried::is_retried_write(&request);
        let answer = async move {
            let path = request.uri().path();
            if let Err(status) = gateway.check_serves(path).await {
                return Ok(status.into_http());
            }
            if BEFORE_LOG_IN.contains(&request.uri().path()) && is_anonymous(&gateway, &request) {
                return inner.call(request).await;
            }
            let mut pass = match log_in(&gateway, &mut request).await {
                Ok(pass) => pass,
                Err(refusal) => return Ok(refusal_status(refusal).into_http()),
            };
            if is_linearizable(request.headers()) {
                if let Err(status) = await_acknowledged(&gateway, request.headers()).await {
                    return Ok(status.into_http());
                }
                // The node may have applied a change of the permissions meanwhile.
                if let Err(refusal) = gateway.access().renew(&mut pass) {
                    return Ok(refusal_status(refusal).into_http());
                }
            }
            request.extensions_mut().insert(Arc::clone(&pass));
            if pass.permissions().is_none() || SHARED.contains(&request.uri().path()) {
                return inner.call(request).await;
            }
            let uri = request.uri().clone();
            let request = request.map(|body| in_time(body, gateway.clone(), Arc::clone(&pass)));
            let answer = inner.call(request).await?;
            let still_allowed = gateway.check_after(uri.path(), &mut pass);
            Ok(still_allowed.map_or_else(Status::into_http, |()| answer))
        };
        if is_retry { answer.map_ok(retried::answer_in_doubt).boxed() } else { answer.boxed() }
    }
}

/// Lets a request fail if the pass has changed by its end. Otherwise a caller could log in now, and send the request days later.
fn in_time(body: Body, gateway: Gateway, mut pass: Arc<Pass>) -> Body {
    let end = stream::once(async move { gateway.check_unchanged(&mut pass).err().map(Err) });
    Body::new(StreamBody::new(
        BodyStream::new(body)
            .take_while(|frame| ready(!frame.as_ref().is_ok_and(|frame| frame.is_trailers())))
            .chain(end.filter_map(ready)),
    ))
}

fn is_anonymous(gateway: &Gateway, request: &Request<Body>) -> bool {
    gateway.settings().access.is_some()
        && !request.headers().contains_key(AUTHORIZATION)
        && Remote::of(request.extensions()).certified.is_none()
}

async fn log_in(gateway: &Gateway, request: &mut Request<Body>) -> Result<Arc<Pass>, Refusal> {
    let header = request.headers_mut().remove(AUTHORIZATION);
    let remote = Remote::of(request.extensions());
    let from = remote.address;
    let pass =
        gateway.access().log_in(Credentials::of_request(header.as_ref(), remote), from).await?;
    let headers = request.headers_mut();
    if !pass.is_of_node {
        for of_nodes in [FORWARDED, HOPS, ON_BEHALF] {
            headers.remove(of_nodes);
        }
    }
    let for_user = |user: &HeaderValue| {
        gateway
            .access()
            .pass_of_node(Caller::Address(from.ip()), &String::from_utf8_lossy(user.as_bytes()))
    };
    Ok(headers.get(ON_BEHALF).map_or(pass, for_user))
}

async fn await_acknowledged(gateway: &Gateway, headers: &HeaderMap) -> Result<(), Status> {
    if headers.contains_key(REGION) {
        return Err(invalid(LINEARIZABLE, &format!("cannot be combined with {REGION}")));
    }
    gateway.await_acknowledged(forwarded_for(&MetadataMap::from_headers(headers.clone()))).await
}

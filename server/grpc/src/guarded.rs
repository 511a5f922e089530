//! Logs the caller of every call in, and gives its pass to the service.

use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use anabranch_base::admission::Caller;
use anabranch_base::env::Remote;
use anabranch_core::Refusal;
use anabranch_gateway::forward::{FORWARDED, HOPS, ON_BEHALF};
use anabranch_gateway::{Credentials, Gateway, Pass, Taken};
use anabranch_proto::convert::{LINEARIZABLE, refusal_status};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt, TryFutureExt};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::Service;

use super::elsewhere::METHODS;
use super::linearizable::await_acknowledged;
use super::{Api, retried};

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
pub struct Guarded<S> {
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
            if let Err(status) = super::withheld::check(&gateway, path).await {
                return Ok(status.into_http());
            }
            if BEFORE_LOG_IN.contains(&request.uri().path()) && is_anonymous(&gateway, &request) {
                return inner.call(request).await;
            }
            let mut pass = match log_in(&gateway, &mut request).await {
                Ok(pass) => pass,
                Err(refusal) => return Ok(refusal_status(refusal).into_http()),
            };
            if is_on(&request, LINEARIZABLE) {
                let metadata = MetadataMap::from_headers(request.headers().clone());
                if let Err(status) = await_acknowledged(&gateway, metadata).await {
                    return Ok(status.into_http());
                }
                // The node may have applied a change of the permissions meanwhile.
                if let Err(refusal) = gateway.renew(&mut pass) {
                    return Ok(refusal_status(refusal).into_http());
                }
            }
            request.extensions_mut().insert(Arc::clone(&pass));
            if pass.permissions().is_none() || SHARED.contains(&request.uri().path()) {
                return inner.call(request).await;
            }
            let only_reads = METHODS.contains(&request.uri().path());
            let request = request.map(|body| in_time(body, gateway.clone(), Arc::clone(&pass)));
            let answer = inner.call(request).await?;
            // A read may have waited for events from after a revocation.
            let still_allowed =
                if only_reads { check_unchanged(&gateway, &mut pass) } else { Ok(()) };
            Ok(still_allowed.map_or_else(Status::into_http, |()| answer))
        };
        if is_retry { answer.map_ok(retried::answer_in_doubt).boxed() } else { answer.boxed() }
    }
}

/// Returns true if a header turns its option on. Generated clients send `false` for one that is off.
fn is_on(request: &Request<Body>, header: &str) -> bool {
    request
        .headers()
        .get(header)
        .is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(b"false"))
}

/// Lets a request fail if the pass has changed by its end. Otherwise a caller could log in now, and send the request days later.
fn in_time(body: Body, gateway: Gateway, mut pass: Arc<Pass>) -> Body {
    let end = stream::once(async move { check_unchanged(&gateway, &mut pass).err().map(Err) });
    Body::new(StreamBody::new(
        BodyStream::new(body)
            .take_while(|frame| ready(!frame.as_ref().is_ok_and(|frame| frame.is_trailers())))
            .chain(end.filter_map(ready)),
    ))
}

fn check_unchanged(gateway: &Gateway, pass: &mut Arc<Pass>) -> Result<(), Status> {
    if gateway.renew(pass).map_err(refusal_status)? {
        return Err(refusal_status(Refusal::no_leader(
            "the permissions of the user have changed; call again",
        )));
    }
    Ok(())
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
    let pass = gateway.log_in(Credentials::of_request(header.as_ref(), remote), from).await?;
    let headers = request.headers_mut();
    if !pass.is_of_node {
        for of_nodes in [FORWARDED, HOPS, ON_BEHALF] {
            headers.remove(of_nodes);
        }
    }
    let for_user = |user: &HeaderValue| {
        gateway.pass_of_node(Caller::Address(from.ip()), &String::from_utf8_lossy(user.as_bytes()))
    };
    Ok(headers.get(ON_BEHALF).map_or(pass, for_user))
}

impl Api {
    /// Sends answers until the caller's permissions change. The client then calls again from its cursor, and is checked anew.
    ///
    /// The pass is renewed after an answer is made. So no answer has an event from after a change that it was not checked for.
    pub fn while_allowed<T>(
        &self,
        mut pass: Arc<Pass>,
        quotas: Vec<Taken>,
        answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<T, Status>> {
        let gateway = self.gateway.clone();
        let mut has_changed = false;
        let checked = answers.map(move |answer| {
            let _as_long_as_it_answers = &quotas;
            has_changed |= gateway.renew(&mut pass).map_err(refusal_status)?;
            if has_changed {
                Err(Status::unavailable("the permissions of the user have changed; call again"))
            } else {
                answer
            }
        });
        super::metered::one_by_one(checked).boxed()
    }
}

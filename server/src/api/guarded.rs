//! Logs the caller of every call in, and gives its pass to the service.

use std::sync::Arc;
use std::task::{Context, Poll};

use anabranch_core::Refusal;
use anabranch_proto::convert::refusal_status;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::Api;
use crate::admission::Caller;
use crate::env::Remote;
use crate::gateway::forward::{FORWARDED, HOPS, ON_BEHALF};
use crate::gateway::{Credentials, Gateway, Pass, Taken};

/// Beginnings of the paths that need no log-in. They tell nothing about the data.
const PUBLIC: [&str; 2] = ["/grpc.health.", "/grpc.reflection."];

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
        async move {
            match log_in(&gateway, &mut request).await {
                Ok(pass) => request.extensions_mut().insert(pass),
                Err(refusal) => return Ok(refusal_status(refusal).into_http()),
            };
            inner.call(request).await
        }
        .boxed()
    }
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
    pub(super) fn while_allowed<T>(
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
        checked.boxed()
    }
}

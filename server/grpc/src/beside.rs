//! Services of another protocol, on the same port.

use std::task::{Context, Poll};
use std::time::Duration;

use anabranch_gateway::forward::within;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use http::{Request, Response};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::Service;

/// Serves what `inner` serves, and lets the other protocol reword its errors.
#[derive(Clone)]
pub(super) struct Reworded<S> {
    pub(super) inner: S,
    pub(super) reword: fn(&str, Status) -> Option<Status>,
}

impl<S> Service<Request<Body>> for Reworded<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path().starts_with("/anabranch.") {
            return Either::Left(self.inner.call(request));
        }
        let uri = request.uri().clone();
        let reword = self.reword;
        // tonic would end the call a moment later, as CANCELLED.
        let within = within(&MetadataMap::from_headers(request.headers().clone()));
        let answering = timeout(within.unwrap_or(Duration::MAX), self.inner.call(request));
        let reworded = async move {
            let Ok(answer) = answering.await else {
                return Ok(Status::deadline_exceeded("no answer in time").into_http());
            };
            let answer = answer?;
            let failed = Status::from_header_map(answer.headers());
            Ok(failed
                .and_then(|status| reword(uri.path(), status))
                .map_or(answer, Status::into_http))
        };
        Either::Right(reworded.boxed())
    }
}

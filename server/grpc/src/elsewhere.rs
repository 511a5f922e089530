//! Passes on calls that name a region in their metadata. Browsers need this: they reach one node only.

use std::convert::Infallible;
use std::task::{Context, Poll};

use anabranch_gateway::Gateway;
use anabranch_gateway::route::{COORDINATE, Outgoing, Raw};
use anabranch_proto::convert::REGION;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::util::BoxCloneSyncService;
use tower::{Service, service_fn};

use crate::Api;
use crate::guarded::Guarded;
use crate::routes::add_services;

/// Largest request that is passed on. The largest ones carry session tokens and receipts.
const REQUEST_BYTES_MAX: usize = 128 * 1024;

/// Services of `anabranch.v1`, to be called within the process.
pub type Services = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// Serves what `inner` serves, and passes on calls that name a region.
#[derive(Clone)]
pub(crate) struct Elsewhere<S> {
    pub(super) inner: S,
    pub(super) gateway: Gateway,
}

impl<S> Service<Request<Body>> for Elsewhere<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !request.headers().contains_key(REGION) {
            return self.inner.call(request).boxed();
        }
        let gateway = self.gateway.clone();
        async move {
            let path = request.uri().path().to_owned();
            let bytes_max = if path == COORDINATE {
                gateway.settings().limits.message_bytes()
            } else {
                REQUEST_BYTES_MAX
            };
            let answer = service_fn(move |request: tonic::Request<Bytes>| {
                let gateway = gateway.clone();
                let path = path.clone();
                async move {
                    let answer = gateway.answer_for_region(&path, request).await?;
                    Ok::<_, Status>(tonic::Response::new(Outgoing::from(answer)))
                }
            });
            let mut grpc = tonic::server::Grpc::new(Raw)
                .max_decoding_message_size(bytes_max)
                .max_encoding_message_size(usize::MAX);
            Ok(grpc.unary(answer, request).await)
        }
        .boxed()
    }
}

/// Returns this node's services, to be called within the process.
pub fn services(gateway: &Gateway) -> Services {
    let routes = add_services(Routes::default(), &Api { gateway: gateway.clone() }, |_| Ok(()));
    let inner = Elsewhere { inner: routes, gateway: gateway.clone() };
    Services::new(Guarded { inner, gateway: gateway.clone() })
}

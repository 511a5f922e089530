//! Passes on calls that name a region in their metadata. Browsers need this: they reach one node only.

use std::convert::Infallible;
use std::task::{Context, Poll};

use anabranch_base::grpc::encoded::with_bodies;
use anabranch_gateway::Gateway;
use anabranch_gateway::route::{COORDINATE, Outgoing, Raw};
use anabranch_proto::convert::REGION;
use anabranch_proto::v1::access_server::AccessServer;
use anabranch_proto::v1::aggregates_server::AggregatesServer;
use anabranch_proto::v1::classes_server::ClassesServer;
use anabranch_proto::v1::cluster_server::ClusterServer;
use anabranch_proto::v1::conflicts_server::ConflictsServer;
use anabranch_proto::v1::events_server::EventsServer;
use anabranch_proto::v1::groups_server::GroupsServer;
use anabranch_proto::v1::residency_server::ResidencyServer;
use anabranch_proto::v1::retention_server::RetentionServer;
use anabranch_proto::v1::timers_server::TimersServer;
use anabranch_proto::v1::transactions_server::TransactionsServer;
use anabranch_proto::v1::workers_server::WorkersServer;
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
    let inner =
        Elsewhere { inner: routes(&Api { gateway: gateway.clone() }), gateway: gateway.clone() };
    Services::new(Guarded { inner, gateway: gateway.clone() })
}

fn routes(api: &Api) -> Routes {
    let bytes_max = api.gateway.settings().limits.message_bytes();
    Routes::new(ClusterServer::new(api.clone()))
        .add_service(with_bodies(
            EventsServer::new(api.clone())
                .max_decoding_message_size(bytes_max)
                .max_encoding_message_size(usize::MAX),
        ))
        .add_service(AggregatesServer::new(api.clone()).max_encoding_message_size(usize::MAX))
        .add_service(ConflictsServer::new(api.clone()).max_encoding_message_size(usize::MAX))
        .add_service(AccessServer::new(api.clone()))
        .add_service(ClassesServer::new(api.clone()))
        .add_service(GroupsServer::new(api.clone()))
        .add_service(ResidencyServer::new(api.clone()))
        .add_service(RetentionServer::new(api.clone()))
        .add_service(TimersServer::new(api.clone()))
        .add_service(TransactionsServer::new(api.clone()))
        .add_service(WorkersServer::new(api.clone()))
}

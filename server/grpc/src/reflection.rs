//! gRPC's reflection, by which tools such as grpcurl learn the interface.

use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use anabranch_proto::v1::DESCRIPTORS;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};
use tower::Service;

/// Adds both versions of the service.
pub(super) fn add_to(routes: Routes) -> Routes {
    routes
        .add_service(OnDemand::new(|| descriptors().build_v1()))
        .add_service(OnDemand::new(|| descriptors().build_v1alpha()))
}

fn descriptors() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Service that is built for its first call. Reading the descriptors would be the largest part of a node's start,
/// and most nodes are never asked for them.
#[derive(Clone)]
struct OnDemand<S>(Arc<LazyLock<S, Box<dyn FnOnce() -> S + Send>>>);

impl<S: 'static> OnDemand<S> {
    fn new(build: fn() -> Result<S, Error>) -> Self {
        Self(Arc::new(LazyLock::new(Box::new(move || {
            build().expect("the compiled descriptors are valid")
        }))))
    }
}

impl<S: NamedService> NamedService for OnDemand<S> {
    const NAME: &'static str = S::NAME;
}

impl<R, S: Service<R> + Clone> Service<R> for OnDemand<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    /// Returns ready, as tonic's generated services always do.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> S::Future {
        S::clone(&self.0).call(request)
    }
}

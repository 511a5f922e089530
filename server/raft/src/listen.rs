//! Serves the Raft service on the node's Raft port.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Listener, Secured, connections};
use anabranch_gossip::{Callers, LiveTls};
use tonic::Request;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;

use super::caller::{Alarm, check_region};
use super::link::WINDOW_BYTES;
use super::service::RaftService;

/// Largest number of connections: two from each other node of the region, and some that are being closed.
const CONNECTIONS_MAX: usize = 256;
/// Pause between two checks of an idle connection, and the time that a check may take.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(20));
/// Largest number of open streams on one connection: a few for each shard, and some that are being closed.
const STREAMS_MAX: u32 = 4096;

/// Serves `service` on `listener` until `stop` completes.
///
/// # Errors
/// Serving failed. A broken connection does not affect the others.
pub async fn serve(
    listener: Box<dyn Listener>,
    service: RaftService,
    tls: Option<&LiveTls>,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    serve_beside(listener, service, Routes::default(), tls, stop).await
}

/// Does the same as [`serve`], and also serves `others` to callers with a certificate of the region.
///
/// Without `tls` every caller is trusted. A node's configuration does not allow that, but tests use it.
/// # Errors
/// Same as [`serve`].
pub async fn serve_beside(
    listener: Box<dyn Listener>,
    service: RaftService,
    others: Routes,
    tls: Option<&LiveTls>,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    serve_until(listener, service, others, tls, &mut Box::pin(stop)).await
}

#[anabranch_base::boxed]
async fn serve_until(
    listener: Box<dyn Listener>,
    service: RaftService,
    others: Routes,
    tls: Option<&LiveTls>,
    stop: &mut (dyn Future<Output = ()> + Send + Unpin),
) -> Result<(), tonic::transport::Error> {
    let server = Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE.0))
        .http2_keepalive_timeout(Some(KEEP_ALIVE.1));
    let region = tls.map(|_| service.identity().region().clone());
    let alarm = Arc::new(Alarm::default());
    let of_region = InterceptorLayer::new(move |call: Request<()>| match &region {
        Some(region) => check_region(region, call.extensions(), &alarm).map(|()| call),
        None => Ok(call),
    });
    let connections = connections(listener, "raft", CONNECTIONS_MAX, |_| Some(Box::new(())));
    let connections = tls
        .map_or(Secured::No, |tls| Secured::Always(tls.clone(), Callers::Nodes))
        .apply(connections);
    let services = server.layer(of_region).add_routes(others.add_service(service.server()));
    services.serve_with_incoming_shutdown(connections, stop).await
}

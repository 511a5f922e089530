//! Serves the interface on a listener.

use std::future::{Future, ready};
use std::io;
use std::time::Duration;

use anabranch_base::env::{Connection, Listener};
use anabranch_base::grpc::Beside;
use anabranch_gateway::Gateway;
use anabranch_proto::lane::GREETING;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};
use tower::layer::layer_fn;

use super::beside::Reworded;
use super::malformed::in_our_words;
use super::measured::Measured;
use super::metered::Metered;
use super::{Api, reflection};
use crate::elsewhere::Elsewhere;
use crate::guarded::Guarded;
use crate::routes::add_services;

/// Largest number of bytes of a request's headers.
const HEADER_BYTES_MAX: u32 = 32 * 1024;
/// Largest number of streams that a connection may reset before they are looked at. More is an attack.
const RESETS_PENDING_MAX: usize = 64;
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(20);
const KEEP_ALIVE_WITHIN: Duration = Duration::from_secs(10);
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Names that callers ask about health: the empty one for the server, and its services.
const NAMES: [&str; 13] = [
    "",
    "anabranch.v1.Events",
    "anabranch.v1.Aggregates",
    "anabranch.v1.Conflicts",
    "anabranch.v1.Classes",
    "anabranch.v1.Groups",
    "anabranch.v1.Residency",
    "anabranch.v1.Retention",
    "anabranch.v1.Timers",
    "anabranch.v1.Transactions",
    "anabranch.v1.Workers",
    "anabranch.v1.Access",
    "anabranch.v1.Cluster",
];

/// Serves our services and those `beside` them on `listener` until `stop` is done. Then it ends reads, and lets appends finish.
///
/// # Errors
/// The listener failed. A connection that breaks does not end the others.
pub async fn serve(
    listener: Box<dyn Listener>,
    gateway: Gateway,
    beside: Beside,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), tonic::transport::Error> {
    serve_until(listener, Api { gateway }, beside, &mut Box::pin(stop)).await
}

#[anabranch_base::boxed]
async fn serve_until(
    listener: Box<dyn Listener>,
    api: Api,
    beside: Beside,
    stop: &mut (dyn Future<Output = ()> + Send + Unpin),
) -> Result<(), tonic::transport::Error> {
    let settings = api.gateway.settings();
    let bytes_max = settings.limits.message_bytes();
    let (health, health_service) = health_reporter();
    let admission = api.gateway.admission().clone();
    let metered = layer_fn(move |inner| Metered {
        inner,
        admission: admission.clone(),
        message_bytes_max: bytes_max,
    });
    let admission = api.gateway.admission().clone();
    let measured = layer_fn(move |inner| Measured { inner, admission: admission.clone() });
    let of_regions = api.gateway.clone();
    let elsewhere = layer_fn(move |inner| Elsewhere { inner, gateway: of_regions.clone() });
    let door = api.gateway.clone();
    let guarded = layer_fn(move |inner| Guarded { inner, gateway: door.clone() });
    let Beside { routes, reword } = beside;
    let router = http2(settings.streams_per_connection)
        .layer(layer_fn(move |inner| Reworded { inner, reword }))
        .layer(measured)
        .layer(guarded)
        .layer(metered)
        .layer(in_our_words(bytes_max))
        .layer(elsewhere)
        .add_routes(add_services(reflection::add_to(routes), &api, Gateway::check_member))
        .add_service(health_service);
    let gateway = api.gateway.clone();
    let stop = async move {
        stop.await;
        // A followed read has no end of its own to wait for.
        gateway.stop();
    };
    let lanes = TaskTracker::new();
    let connections = api.gateway.connections(listener, "api");
    let connections = without_lanes(connections, api.clone(), lanes.clone());
    let serving = async {
        router.serve_with_incoming_shutdown(connections, stop).await?;
        lanes.close();
        lanes.wait().await;
        Ok(())
    };
    tokio::select! {
        biased;
        served = serving => served,
        () = report_health(&api.gateway, &health) => unreachable!("health is reported for ever"),
    }
}

fn http2(streams_per_connection: u32) -> Server {
    Server::builder()
        .max_concurrent_streams(streams_per_connection)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(RESETS_PENDING_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_WITHIN))
}

/// Serves the connections that begin as lanes in `tasks`, and returns the others.
fn without_lanes(
    connections: BoxStream<'static, io::Result<Connection>>,
    api: Api,
    tasks: TaskTracker,
) -> BoxStream<'static, io::Result<Connection>> {
    let sort = move |connection: io::Result<Connection>| {
        let (api, tasks) = (api.clone(), tasks.clone());
        async move {
            let mut connection = connection.ok()?;
            if connection.peek().await.ok()? != GREETING[0] {
                return Some(Ok(connection));
            }
            tasks.spawn(api.serve_lane(connection));
            None
        }
    };
    // The listener limits the number of connections, and the time until their first bytes.
    connections.map(sort).buffer_unordered(usize::MAX).filter_map(ready).boxed()
}

/// Tells those who ask about health whether appends have a chance here, and reads show the present. Never returns.
async fn report_health(gateway: &Gateway, reporter: &HealthReporter) {
    let report = |is_ready| async move {
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for name in NAMES {
            reporter.set_service_status(name, status).await;
        }
    };
    gateway.watch_health(report).await;
}

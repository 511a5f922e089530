//! The port for people and for machines that watch a node: pages, metrics and probes, over HTTP.
//!
//! A node opens it only if `listen.console` is set. It serves HTTP and HTTPS alike. With access control, the pages need a
//! log-in ([`log_in`]); metrics and probes never do.
//!
//! The pages show what the same user can ask for as a client. They use the HTTP API where it has the call. Other data comes from the
//! node's own services, which are called within the process ([`Services`]). These also pass questions on to other regions,
//! so that a browser needs to reach one node only.

mod data;
mod guard;
mod listener;
mod log_in;
mod pages;
mod probes;

use std::future::Future;
use std::io;

use anabranch_gossip::LiveTls;
use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};

use crate::env::{Listener, Remote};
use crate::gateway::Gateway;
use crate::telemetry::Readings;
use listener::Bounded;

pub use crate::grpc::Services;

/// Parts of a node that the console shows.
#[derive(Clone)]
pub struct Parts {
    /// Health and metrics of the node.
    pub readings: Readings,
    /// Services of the node.
    pub services: Services,
    /// Door for the users of the pages.
    pub gateway: Gateway,
    /// Certificates of the node.
    pub tls: LiveTls,
    /// True if users may append events here.
    pub takes_appends: bool,
}

/// Serves the console on `listener` until `stop` is done. Requests that have begun may end. An answer without
/// an end, such as a stream of changes, must watch [`Readings::stopping`].
///
/// # Errors
/// None today: a connection that breaks does not end the others.
pub async fn serve(
    listener: Box<dyn Listener>,
    parts: Parts,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let listener = Bounded::new(listener, parts.tls.clone())?;
    // Only for such a listener does axum pass on an address of any type.
    let listener = axum::serve::ListenerExt::tap_io(listener, |_| {});
    axum::serve(listener, router(parts).into_make_service_with_connect_info::<Remote>())
        .with_graceful_shutdown(stop)
        .await
}

/// Returns everything that the port serves. Each part of it is a router of its own, merged here.
fn router(parts: Parts) -> Router {
    let api = anabranch_http::for_console(parts.gateway.clone());
    let for_people = pages::router().merge(data::router(parts.clone())).nest("/data", api);
    let for_people =
        for_people.layer(from_fn_with_state(parts.gateway.clone(), log_in::users_only));
    probes::router(parts).merge(for_people.layer(from_fn(guard::own_pages_only)))
}

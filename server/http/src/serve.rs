//! Serves HTTP/1.1 and HTTP/2 on a listener.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Connection, Listener, Secured};
use anabranch_gateway::Gateway;
use axum::{Extension, Router};
use futures_util::StreamExt;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::Layer;

use crate::{Node, router};

/// Largest number of bytes of a request's address and headers. The longest session token takes half of it.
const HEAD_BYTES_MAX: u32 = 64 * 1024;
/// Time after which an idle connection is closed, or is pinged in HTTP/2. Load balancers commonly keep theirs for 60 s.
const IDLE: Duration = Duration::from_secs(75);

/// Serves the API until `stop`, and then lets running requests finish. Pages of `origins` may use it in a browser.
#[anabranch_base::boxed]
pub async fn serve(
    listener: Box<dyn Listener>,
    gateway: Gateway,
    origins: Vec<String>,
    stop: CancellationToken,
) {
    let router = router(Arc::new(Node { gateway: gateway.clone(), origins }));
    let mut accepted = gateway.secured_connections(listener, "http", |tls| {
        Secured::ForHttp(tls.certificates.clone(), tls.callers)
    });
    let mut tasks = JoinSet::new();
    while let Some(Some(connection)) = stop.run_until_cancelled(accepted.next()).await {
        while tasks.try_join_next().is_some() {}
        if let Ok(connection) = connection {
            tasks.spawn(serve_one(connection, router.clone(), stop.clone()));
        }
    }
    drop(accepted);
    while tasks.join_next().await.is_some() {}
}

async fn serve_one(mut connection: Connection, router: Router, stop: CancellationToken) {
    let withdrawn = connection.take_ending();
    let service = TowerToHyperService::new(Extension(connection.remote().clone()).layer(router));
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .max_buf_size(HEAD_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(IDLE)
        .max_header_list_size(HEAD_BYTES_MAX);
    let mut serving = pin!(builder.serve_connection(TokioIo::new(connection), service));
    // A connection that breaks concerns only its caller.
    tokio::select! {
        biased;
        () = withdrawn => {}
        _ = serving.as_mut() => {}
        () = stop.cancelled() => {
            serving.as_mut().graceful_shutdown();
            let _ = serving.await;
        }
    }
}

//! The probe and the metrics of a webhook's process.

use std::sync::Arc;

use anabranch_procedures::webhook::{Health, Webhook};
use anyhow::{Context, Result};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::net::TcpListener;

use super::target::Url;

type Shared = State<Arc<Webhook<Url>>>;

/// Serves them until the process ends.
pub async fn serve(address: &str, webhook: Arc<Webhook<Url>>) -> Result<()> {
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("listen on {address}"))?;
    let routes = Router::new().route("/ready", get(ready)).route("/metrics", get(metrics));
    tokio::spawn(axum::serve(listener, routes.with_state(webhook)).into_future());
    Ok(())
}

/// A target that is down does not count: another process could not reach it either.
async fn ready(State(webhook): Shared) -> impl IntoResponse {
    if webhook.health().lacks_store {
        (StatusCode::SERVICE_UNAVAILABLE, "the store hands out no events; see the log\n")
    } else {
        (StatusCode::OK, "ready\n")
    }
}

async fn metrics(State(webhook): Shared) -> impl IntoResponse {
    let Health { accepted, failed, failing, is_outage, lacks_store } = webhook.health();
    let metrics = [
        ("accepted_posts_total", "counter", "Posts that the target has accepted", accepted),
        ("failed_posts_total", "counter", "Posts that have failed", failed),
        ("failing_events", "gauge", "Events whose streams wait", failing),
        ("target_down", "gauge", "1 while the target seems to be down", is_outage.into()),
        ("store_down", "gauge", "1 while the store hands out no events", lacks_store.into()),
    ];
    let lines = metrics.map(|(name, kind, meaning, value)| {
        let name = format!("anabranch_webhook_{name}");
        format!("# HELP {name} {meaning}.\n# TYPE {name} {kind}\n{name} {value}\n")
    });
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], lines.concat())
}

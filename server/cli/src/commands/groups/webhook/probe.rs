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
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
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
    let mut all = Registry::with_prefix("anabranch_webhook");
    let flag = |is_set: bool| ConstGauge::new(u64::from(is_set));
    all.register(
        "accepted_posts",
        "Posts that the target has accepted",
        ConstCounter::new(accepted),
    );
    all.register("failed_posts", "Posts that have failed", ConstCounter::new(failed));
    all.register("failing_events", "Events whose streams wait", ConstGauge::new(failing));
    all.register("target_down", "1 while the target seems to be down", flag(is_outage));
    all.register("store_down", "1 while the store hands out no events", flag(lacks_store));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &all).expect("a string takes all text");
    ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], text)
}

//! The overview of all regions, once or as a stream of updates.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anabranch_proto::convert::refusal_status;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::regions::overview;
use super::{Answer, Data, Failure, Json};

/// Time between two updates.
const EVERY: Duration = Duration::from_secs(1);
/// Age up to which an overview is new enough for another page.
const FRESH: Duration = Duration::from_millis(800);

/// Newest overview, and the time when it was made.
#[derive(Debug, Default)]
pub(super) struct Latest(Option<(Instant, Arc<Value>)>);

impl Data {
    /// Returns an overview. Pages that ask at the same time get the same one.
    async fn overview(&self) -> Result<Arc<Value>, Failure> {
        // An open page outlives the log-in with which it began.
        self.visitor.check().await.map_err(refusal_status)?;
        let mut latest = self.overview.lock().await;
        if let Some((made, overview)) = &latest.0
            && made.elapsed() < FRESH
        {
            return Ok(Arc::clone(overview));
        }
        let overview = Arc::new(overview(self).await?);
        latest.0 = Some((Instant::now(), Arc::clone(&overview)));
        Ok(overview)
    }
}

pub(super) async fn once(data: Data) -> Answer {
    Ok(Json(Value::clone(&*data.overview().await?)))
}

/// Sends an overview every second, until the page is closed or the node stops.
pub(super) async fn live(data: Data) -> impl IntoResponse {
    let readings = data.readings.clone();
    let stopping = async move { readings.stopping().await };
    let updates = stream::unfold(true, move |is_first| {
        let data = data.clone();
        async move {
            if !is_first {
                sleep(EVERY).await;
            }
            let overview = match data.overview().await {
                Ok(overview) => overview.to_string(),
                Err(failure) => json!({ "error": failure.message }).to_string(),
            };
            Some((Ok::<_, Infallible>(Event::default().data(overview)), false))
        }
    });
    // A proxy that compresses would hold back the updates.
    ([(CACHE_CONTROL, "no-store, no-transform")], Sse::new(updates.take_until(stopping).boxed()))
}

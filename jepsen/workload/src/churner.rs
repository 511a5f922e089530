//! Churners: they delete most of what they append at once, so that purging pays. A few survivors lie within their appends.

use std::time::Duration;

use anabranch_client::event;
use anabranch_history::checks::deletion::TRUNCATED;
use rand::Rng;

use crate::home::Home;

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(mut home: Home, nth: u32) {
    let client = home.client("churner", nth, false);
    let mut rng = home.rng("churner", nth);
    while !home.stopped() {
        // Long names make large stubs.
        let stream = format!("{TRUNCATED}-{:0200}", rng.random_range(0..3));
        let mut append = client.append(&stream, event("Churned"));
        for _ in 0..rng.random_range(0..16) {
            let to = if rng.random_ratio(1, 30) { "stays" } else { &stream };
            append = append.and(to, event("Churned"));
        }
        drop(append.await);
        if rng.random_bool(0.5)
            && let Ok(newest) = client.read_stream(&stream).backwards().limit(3).collect().await
            && let Some(kept) = newest.last()
        {
            drop(client.truncate(&stream, kept.revision).await);
        }
        home.pause(Duration::from_millis(rng.random_range(0..600))).await;
    }
}

//! Waits for tests. Each one panics after [`SOON`].

use std::time::{Duration, Instant};

/// Longest wait for a quick result, on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Repeats an attempt until it succeeds, or panics with its last error.
#[track_caller]
pub fn retry<T>(pause: Duration, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + SOON;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "this took too long: {error}"),
        }
        std::thread::sleep(pause);
    }
}

/// Blocks until `happened` returns true.
#[track_caller]
pub fn eventually(what: &str, mut happened: impl FnMut() -> bool) {
    retry(Duration::from_millis(50), || if happened() { Ok(()) } else { Err(what.to_owned()) });
}

/// Does the same as [`eventually`] in a task.
pub async fn until(what: &str, happened: impl AsyncFn() -> bool) {
    let polled = async {
        while !happened().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON, polled).await.expect(what);
}

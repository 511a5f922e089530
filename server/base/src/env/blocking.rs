//! Runs work that may wait for the disk, away from the threads that drive tasks.

use std::any::Any;
use std::sync::{Arc, Weak};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work` on the thread pool for blocking work. On a single-threaded runtime (a simulation), runs it
/// right here, so that no second thread can change the order of events.
///
/// # Panics
/// If `work` panics.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => {
            let result = on_pool(Box::new(|| Box::new(work()))).await;
            *result.downcast().expect("it is the result of this work")
        }
    }
}

type AnyResult = Box<dyn Any + Send>;

/// Takes boxes, because tokio's code for a task is compiled again for each type of work and of result.
async fn on_pool(work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and this task ends at this very await.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Tells long work if its result is still needed.
#[derive(Debug)]
pub struct Awaited(Weak<()>);

impl Awaited {
    /// Returns false once the caller is gone.
    pub fn still(&self) -> bool {
        self.0.strong_count() > 0
    }
}

/// Does the same as [`blocking`], for work that may take long. The work checks from time to time if its
/// result is still awaited, and ends early if not. Dropping the future tells it.
pub async fn blocking_while_awaited<T: Send + 'static>(
    work: impl FnOnce(&Awaited) -> T + Send + 'static,
) -> T {
    let waiting = Arc::new(());
    let awaited = Awaited(Arc::downgrade(&waiting));
    let done = blocking(move || work(&awaited)).await;
    drop(waiting);
    done
}

/// Starts `work` in the background. On a single-threaded runtime, runs it right here.
pub fn in_background(work: impl FnOnce() + Send + 'static) {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => drop(tokio::task::spawn_blocking(work)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn long_work_ends_when_its_result_is_no_longer_awaited() {
        let (begun, beginning) = mpsc::channel();
        let (ended, ending) = mpsc::channel();
        let work = tokio::spawn(blocking_while_awaited(move |awaited| {
            begun.send(awaited.still()).unwrap();
            while awaited.still() {
                std::thread::yield_now();
            }
            ended.send(()).unwrap();
        }));
        assert!(beginning.recv().unwrap(), "the result is awaited when the work begins");
        work.abort();
        ending.recv().unwrap();
    }
}

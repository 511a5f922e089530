//! Plumbing for the protocols that are served over gRPC or HTTP/2.

pub mod encoded;
mod leaving;

pub use leaving::leaving;

use tonic::Status;
use tonic::service::Routes;

/// Services of another protocol. Their callers log in, and are counted, like ours.
pub struct Beside {
    /// The services.
    pub routes: Routes,
    /// Returns another status for a call with this path that has failed at once, or `None` to keep it.
    pub reword: fn(&str, Status) -> Option<Status>,
}

impl Default for Beside {
    fn default() -> Self {
        Self { routes: Routes::default(), reword: |_, _| None }
    }
}

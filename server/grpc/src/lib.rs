//! The gRPC services of `anabranch.v1`, and lanes. They only translate: each call is one of the [gateway](anabranch_gateway).
//!
//! Every node serves everything. The layers in [`serve()`] log callers in, and count their calls and their memory.

mod append_many;
mod beside;
mod elsewhere;
mod guarded;
mod keda;
mod lane;
mod malformed;
mod measured;
mod metered;
mod operator;
mod reflection;
mod retried;
mod routes;
mod serve;
mod services;
#[cfg(test)]
mod tests;

use anabranch_gateway::Gateway;
pub use elsewhere::{Services, services};
pub use operator::operator;
pub use serve::serve;

/// The services of `anabranch.v1`. Clones share everything.
#[derive(Clone)]
struct Api {
    gateway: Gateway,
}

//! The parts of a node that every layer uses: its environment, admission control, keys and traces.

pub mod admission;
pub mod env;
pub mod grpc;
pub mod hex;
pub mod keys;
pub mod text;
pub mod traces;
pub mod utc;

/// Makes an `async fn` return a boxed future. Without it, each crate that awaits the function compiles it again,
/// with everything that it awaits, and at that crate's level of optimisation (ADR 0038).
pub use async_recursion::async_recursion as boxed;

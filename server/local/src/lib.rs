//! Launcher of clusters on this machine, for `anabranch dev`, the demo, benches and tests.
//!
//! A [`Plan`] gives addresses, certificates and configurations. A node then runs in this process ([`Running`]), or in
//! a child process ([`Process`]).

mod plan;
pub mod ports;
pub mod process;
mod running;
pub mod wait;

pub use plan::{Plan, short_toml};
pub use process::Process;
pub use running::Running;

//! A node of Anabranch, put together from the crates of its layers.

pub mod config;
pub mod console;
pub mod identity;
pub mod node;
pub mod telemetry;

pub use anabranch_base::{admission, env, hex, keys, text, traces, utc};
pub use anabranch_gateway as gateway;
pub use anabranch_grpc as grpc;
pub use anabranch_kafka as kafka;
pub use anabranch_kurrentdb as kurrentdb;
pub use anabranch_raft as raft;
pub use anabranch_shard as shard;
pub use anabranch_views as views;

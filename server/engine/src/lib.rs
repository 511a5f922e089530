//! The shards of a node, the gateway that all protocols call, and the procedures for regions.

pub mod gateway;
pub mod regions;
pub mod shard;

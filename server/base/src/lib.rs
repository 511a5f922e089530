//! The parts of a node that every layer uses: its environment, admission control, keys and traces.

pub mod admission;
pub mod env;
pub mod hex;
pub mod keys;
pub mod traces;
pub mod utc;

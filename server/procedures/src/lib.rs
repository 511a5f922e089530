//! The procedures that bring events into a store, or back into it: import, restore and recovery.
//!
//! Each one takes clients or an [`Environment`](anabranch_server::node::Environment), and tells its steps to a callback.
//! Nothing here prints or parses flags, so the command line and the simulation run the same code.

pub mod archive;
pub mod complete;
pub mod date;
pub mod errors;
pub mod history;
pub mod holds;
pub mod import;
pub mod input;
pub mod move_back;
pub mod partitions;
pub mod recover;
pub mod recovered;
pub mod region;
pub mod rejoin;
pub mod replay;
pub mod residency;
pub mod restore;
pub mod spread;
pub mod steps;
pub mod survivor;
pub mod verify;
mod waiting;
pub mod webhook;

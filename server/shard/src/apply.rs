//! Applying: the state machine that Raft gives committed commands to, and the state that everyone else reads.

pub(crate) mod adoption;
pub(crate) mod base;
pub mod copies;
pub(crate) mod invariants;
pub(crate) mod machine;
pub(crate) mod missing_payloads;
pub mod order;
pub(crate) mod remedies;
pub(crate) mod siblings;
pub mod snapshot;
pub mod state;
pub(crate) mod tally;
pub(crate) mod terms;

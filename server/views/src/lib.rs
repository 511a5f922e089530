//! Views: everything that is folded from a shard's log and never writes to it. Readers, aggregates,
//! conflicts.
//!
//! A view brings a handler, which [`follow`] runs; the handler shows its results on a [`board`].

pub mod aggregates;
mod board;
pub mod budget;
pub mod conflicts;
mod follow;
pub mod moved;
pub mod offsets;
pub mod pace;
mod policy;
pub mod read;
pub mod retention;
pub mod schemas;
mod stability;
pub mod states;
pub mod timers;
pub mod twins;

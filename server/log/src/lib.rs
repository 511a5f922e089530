//! The durable log of one shard: segments, index and checkpoints. This crate knows no network protocol.
//!
//! The Raft log *is* the event log, and is written once. [`disk`] is the interface to the file system that
//! all other modules use. [`log`] keeps Raft entries in segment files, with group commit and rules for
//! crashes. [`index`] finds events in the segments, and [`store`] reads them back. [`derived`] keeps data
//! that can always be rebuilt from the log.
#![deny(missing_docs)]

pub mod archive;
mod cache;
pub mod compressed;
pub mod derived;
pub mod disk;
pub mod error;
mod failure;
mod hard_state;
pub mod index;
pub mod log;
mod offsets;
pub mod options;
mod purge;
mod reader;
mod recent;
pub mod record;
mod recovery;
mod repair;
mod reserve;
mod rewrite;
mod roll;
mod segment;
mod stall;
mod state;
pub mod store;
#[cfg(test)]
mod testing;
pub mod writer;

pub use error::{LogError, OpenError, ReadError};
pub use failure::Lack;
pub use hard_state::{HARD_STATE_PART_MAX, HardState};
pub use log::{Done, Log, Opened, Room, SegmentInfo, Sizes, TornTail};
pub use options::LogOptions;
pub use record::{Record, RecordId, RecordKind};
pub use repair::Repair;
pub use writer::Writer;

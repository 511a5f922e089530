//! Raft, within a region: one group for each shard. Its log is the event log.
//!
//! Only this folder uses openraft. [`RaftGroup`] is the handle for the rest of the server: it proposes
//! commands, and knows the leader and the members. The files below it:
//!
//! - storage.rs connects openraft's log to ours, and machine.rs applies committed entries.
//! - network.rs and pipeline.rs send messages to the other nodes, and service.rs receives them.
//! - caller.rs, identity.rs, memory.rs and terms.rs check the senders.
//! - healing.rs and debt.rs bring a node back that has lost its disk, or a part of its log.
//! - history.rs, roll_call.rs and commit_mark.rs protect the last copy when a majority of the disks forgets.
//! - formats.rs keeps older releases away from a finalized log.
//! - purge.rs removes old entries, and snapshot.rs serves a node that still needs them.
//! - repair.rs supplies entries that are damaged on one node.
//! - vacancy.rs replaces a leader whose process has ended.
//! - encoding.rs and wire.rs keep openraft's types off the disk and the wire.
//!
//! The bytes of a command are final when it is proposed; nothing here changes them.

mod caller;
mod commit_mark;
mod config;
mod debt;
mod encoding;
mod fatal;
mod formats;
mod group;
mod healing;
mod history;
mod identity;
mod link;
mod listen;
mod machine;
mod members;
mod memory;
mod moves;
mod network;
mod passage;
mod pipeline;
mod propose;
mod purge;
mod repair;
pub mod restore;
mod roll_call;
mod service;
mod snapshot;
mod status;
mod storage;
mod terms;
mod times;
mod types;
mod vacancy;
mod wire;

pub use config::{GroupConfig, InvalidTimings, Timings};
pub use formats::Announced;
pub use group::{RaftGroup, StartError};
pub use history::Diverged;
pub use identity::{Identity, Misdirected};
pub use listen::{serve, serve_beside};
pub use machine::{Machine, MachineFailed, Resume};
pub use members::{MembershipError, TransferError};
pub use memory::LOG_LOST;
pub use passage::Passage;
pub use propose::{ProposeError, Proposed, ReadIndexError};
pub use repair::SupplyError;
pub use service::RaftService;
pub use snapshot::transfer::Fetcher;
pub use snapshot::{SnapshotFailed, SnapshotPart, SnapshotParts, SnapshotSink, Snapshots, Staged};
pub use status::{FollowerStatus, GroupStatus, Leadership, Role};
pub use times::{TimeAnswer, TimeAsker};
pub use types::Node;
pub use wire::is_message;

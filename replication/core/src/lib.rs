//! All decisions of Anabranch's protocol, as plain data and synchronous state machines.
//!
//! This crate does no I/O, owns no task, reads no clock and draws no random number. The time `now`,
//! bytes and random values come in as arguments; decisions go out as values. So tests check the
//! protocol as arithmetic, and the simulation repeats a run from one seed.
//!
//! Read the modules in this order:
//!
//! - [`id`] and [`stamp`]: names of regions, nodes and events, and the clock that orders events
//! - [`context`]: sets of events, as a version vector
//! - [`event`] and [`bundle`]: what is stored and sent between regions, byte for byte
//! - [`command`]: the content of one Raft entry
//! - [`region`]: applies commands. It is deterministic, and it has the last word on every command
//! - [`sequencer`], [`import`] and [`order`]: decide about appends, about bundles of other regions,
//!   and about the global order
//! - [`signing`]: keeps regions from speaking in each other's name
#![deny(missing_docs)]

pub mod aggregate;
pub mod atlas;
pub mod bundle;
mod chain;
pub mod claim;
pub mod class;
pub mod codec;
pub mod command;
pub mod compare;
pub mod conflict;
pub mod context;
pub mod cursor;
pub mod declared;
pub mod digest;
pub mod durations;
pub mod errors;
pub mod event;
pub mod feed;
mod fingerprint;
pub mod format;
pub mod groups;
pub mod happened;
pub mod id;
pub mod import;
pub mod json;
pub mod kafka;
#[cfg(test)]
mod layers;
pub mod limits;
pub mod lww;
pub mod names;
pub mod opaque;
pub mod order;
pub mod planted;
pub mod prepared;
pub mod purge;
pub mod query;
#[cfg(test)]
mod recorded;
pub mod refusal;
pub mod region;
pub mod residency;
pub mod retention;
pub mod rights;
#[cfg(test)]
mod sample;
pub mod sequencer;
pub mod shard;
mod signature;
pub mod signing;
pub mod stamp;
pub mod subject;
mod submission;
pub mod system;
pub mod timer;
pub mod topic;
pub mod twins;

pub use bundle::{Bundle, Chain};
pub use codec::DecodeError;
pub use command::Command;
pub use context::Context;
pub use cursor::{Cursor, ReadOrder, SessionToken};
pub use digest::Digest;
pub use durations::Durations;
pub use event::{Event, EventId, EventRef, EventView, Request, RequestRef};
pub use format::Format;
pub use id::{Dot, Incarnation, NodeId, Origin, ProducerId, RegionName, Seq, ShardId};
pub use limits::Limits;
pub use refusal::Refusal;
pub use region::Region;
pub use stamp::Stamp;

//! Backups: copies of a region's log in a folder or an object store (docs/adr/0025-backups.md).
//!
//! ```text
//! manifest                             owner, anchors, and the list of chunks; replaced as a whole
//! pages/<hash>.page                    older parts of that list, if it is very long; never changed
//! chunks/<first entry>-<hash>.chunk    committed Raft entries, or a part of a snapshot; never changed
//! earlier/<hash>.manifest              a manifest from before a snapshot; never changed
//! disk-keys/<id>-under-<id>            an earlier disk key, wrapped by a later one; beside the generations of a schedule
//! ```
//!
//! Every prefix of a log is a state that the region has had. The manifest is written after the chunks that it
//! names. So a backup is consistent whenever the copy stops.
//!
//! This is the only crate that knows object stores. So it also connects a log to its archive.
#![deny(missing_docs)]

mod archive;
mod chunk;
mod copy;
mod encryption;
mod error;
mod generation;
mod life;
mod manifest;
mod objects;
mod pages;
mod parts;
mod place;
mod point_in_time;
mod snapshot;
#[cfg(test)]
mod tests;
mod writer;

pub use archive::RealArchive;
pub use chunk::{Chunk, command_in, newest_stamp};
pub use copy::{Copied, Source, check_continues, copy};
pub use error::Error;
pub use generation::{Generation, Whole};
pub use manifest::{Anchor, Manifest, Owner};
pub use objects::{Version, Write};
pub use parts::{Copies, Part};
pub use place::{Place, is_inside};
pub use snapshot::{Offered, Piece};
pub use writer::Writer;

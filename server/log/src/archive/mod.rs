//! Old records in an object store.
//!
//! An [`object`] holds a few megabytes of committed records, in a form that belongs to no node. So the nodes of a region
//! share one copy. The file of a segment that has moved is replaced by a small [`pointer`](mod@pointer), which lists
//! its objects. The index stays on the disk. Readers get objects through a [`cache`].
//!
//! Source: docs/adr/0027-archive.md.

pub(crate) mod cache;
pub(crate) mod marker;
mod memory;
pub(crate) mod object;
pub(crate) mod pointer;

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
pub use marker::was_used;
pub use memory::MemoryArchive;

/// An object store. Each call waits for its answer, for a limited time. A write is whole and durable, or absent.
///
/// An error of the kind [`io::ErrorKind::InvalidData`] concerns only that object.
pub trait Archive: Debug + Send + Sync + 'static {
    /// Returns an object, if it exists.
    fn get(&self, name: &str) -> io::Result<Option<Bytes>>;
    /// Returns true if an object exists.
    fn has(&self, name: &str) -> io::Result<bool>;
    /// Writes an object, unless it exists. Of several nodes that do this at once, only one has an effect.
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()>;
    /// Writes an object, also if it exists.
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()>;
}

/// Settings of a log's archive.
#[derive(Debug, Clone)]
pub struct ArchiveOptions {
    /// The object store.
    pub store: Arc<dyn Archive>,
    /// Bytes of objects that stay on the disk after they were read.
    pub cache_bytes: u64,
}

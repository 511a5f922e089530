//! Access to old history in an object store. [`Archiver`](crate::store::Archiver) decides what lies there.
//!
//! Each [`part`] of a snapshot is one object, which all nodes of a region share. Readers get its [`pages`] through a
//! [`cache`].
//!
//! In format 3, an [`object`] holds a few megabytes of records, and a [`pointer`](mod@pointer) takes the place of a
//! segment's file. Both are only read.
//!
//! Source: docs/adr/0051-parts-in-the-archive.md.

pub(crate) mod cache;
mod claim;
mod keys;
pub(crate) mod marker;
mod memory;
pub(crate) mod object;
mod pages;
pub(crate) mod part;
pub(crate) mod pointer;
mod waiting;

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
pub use claim::{Claim, Claimed};
pub use keys::{DiskKeys, KeyId, LINKS, MissingKey, write_links};
pub use marker::{marker_of, was_used};
pub use memory::MemoryArchive;
pub use part::ManifestId;
pub use waiting::{Waiter, waiting, with_waiter};

/// An object store. Each call waits for its answer, for a limited time. A write is whole and durable, or absent.
///
/// An error of the kind [`io::ErrorKind::InvalidData`] concerns only that object.
pub trait Archive: Debug + Send + Sync + 'static {
    /// Returns an object, if it exists.
    fn get(&self, name: &str) -> io::Result<Option<Bytes>>;
    /// Returns some bytes of an object, if it exists. They are fewer if the object ends early.
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>>;
    /// Announces a [`read`](Self::read) of exactly this range, so that its download can begin. Does not wait.
    fn expect(&self, _name: &str, _range: Range<u64>) {}
    /// Returns the size of an object, if it exists.
    fn size(&self, name: &str) -> io::Result<Option<u64>>;
    /// Returns true if an object exists.
    fn has(&self, name: &str) -> io::Result<bool> {
        Ok(self.size(name)?.is_some())
    }
    /// Returns the names of the objects in a folder, without the folder and without those in its subfolders.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;
    /// Removes an object, if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Writes an object, unless it exists. Of several nodes that do this at once, only one has an effect.
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()>;
    /// Writes an object, also if it exists.
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()>;
    /// Returns the number of calls that one job should make at a time, each on a thread of its own.
    fn concurrency(&self) -> usize {
        1
    }
}

/// Makes a call for each item, as many at a time as the store asks for.
pub(crate) fn for_each<T: Sync>(
    store: &dyn Archive,
    items: &[T],
    call: impl Fn(&T) -> io::Result<()> + Sync,
) -> io::Result<()> {
    let run = |share: &[T]| share.iter().try_for_each(&call);
    let mut shares = items.chunks(items.len().div_ceil(store.concurrency()).max(1));
    let own = shares.next().unwrap_or_default();
    thread::scope(|scope| {
        let spawn = |share| thread::Builder::new().spawn_scoped(scope, move || run(share));
        let others = shares.map(spawn).collect::<io::Result<Vec<_>>>()?;
        run(own)?;
        others.into_iter().try_for_each(|it| it.join().unwrap_or_else(|why| resume_unwind(why)))
    })
}

/// Settings of a log's archive.
#[derive(Debug, Clone)]
pub struct ArchiveOptions {
    /// The object store.
    pub store: Arc<dyn Archive>,
    /// Bytes of objects that stay on the disk after they were read.
    pub cache_bytes: u64,
    /// The node's disk keys, if it has any.
    pub keys: Option<Arc<dyn DiskKeys>>,
}

//! The interface to the disk, small enough to simulate.
//!
//! The log accesses files only through [`Disk`] and [`DiskFile`]. [`RealDisk`] uses the operating system.
//! [`MemoryDisk`] keeps a live and a durable image apart and injects faults. Both pass the same conformance
//! suite.

pub mod conformance;
mod image;
mod memory;
mod real;

use std::any::Any;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub use memory::MemoryDisk;
pub use real::RealDisk;

/// Most bytes that [`DiskFile::write_salted`] adds to a block.
pub const SALT_BYTES_MAX: usize = 32;

/// Way to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Read only. The file must exist. Writes fail.
    Read,
    /// Read and write. Creates an empty file if it does not exist.
    ReadWrite,
    /// Read and write. Fails with `AlreadyExists` if the file exists.
    CreateNew,
}

/// A tree of files.
///
/// Paths are relative to the disk's root. Written data survives a crash only after [`DiskFile::sync`].
/// Creating, renaming or removing a name survives only after [`sync_dir`](Self::sync_dir) of its folder.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound` for [`OpenMode::Read`] if the file is missing; `AlreadyExists` for [`OpenMode::CreateNew`]
    /// if it exists; `StorageFull` if there is no room for it; [`is_out_of_files`] if too many files are
    /// open.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Returns the names of the files and folders in `dir`, sorted. Fails with `NotFound` if there is no such
    /// folder.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a folder and its parents. Does nothing if it exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Renames a file or a folder, and replaces any file with the new name. The change is atomic, even if the process
    /// crashes.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty folder.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;
    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks the file `path` for this process, and creates it if it is missing. The lock is held until the
    /// returned value is dropped or the process ends.
    ///
    /// # Errors
    /// `WouldBlock` if another process, or this one, holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Lock>;
}

/// Returns true if the process or the whole system has reached its limit of open files (EMFILE, ENFILE).
/// Nothing is wrong with the disk, and another try may succeed. The standard library has no error kind for
/// this.
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(23 | 24))
}

/// Returns true if the disk, or the user's quota, has no space left.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A file that this process has locked. Dropping it releases the lock.
pub type Lock = Box<dyn Any + Send + Sync>;

/// An open file. Safe to share; reads and writes may run at the same time.
#[allow(clippy::len_without_is_empty)] // No caller needs `is_empty`.
pub trait DiskFile: Send + Sync {
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Fills `buf` from `offset` on. Fails with `UnexpectedEof` if the file ends too early.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;
    /// Writes all of `parts`, one after the other, from `offset` on. Extends the file if needed.
    ///
    /// # Errors
    /// `StorageFull` if there is no room; any first part may have been written.
    fn write_all_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()>;
    /// Overwrites a block within the file. An encrypted file uses a new key stream each time, and needs up to
    /// [`SALT_BYTES_MAX`] more bytes for that. Only [`read_salted`](Self::read_salted) can read the block.
    fn write_salted(&self, offset: u64, block: &[u8]) -> io::Result<()> {
        self.write_all_at(offset, &[block])
    }
    /// Fills `buf` with the block at `offset`. Bytes beyond its end are arbitrary.
    fn read_salted(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(offset, buf)
    }
    /// Makes the file's content and length durable.
    ///
    /// # Errors
    /// After any error it is unknown what is durable, and **no later sync of this file may be trusted**: the
    /// kernel may have marked the lost pages clean.
    fn sync(&self) -> io::Result<()>;
    /// Cuts the file to `len` bytes, or extends it with zeroes.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

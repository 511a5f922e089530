//! Durable storage of a node, and the threads that write its logs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anabranch_backup::Place;
use anabranch_log::Writer;
use anabranch_log::archive::Archive;
use anabranch_log::derived::states::{MemoryStates, SledStates, States};
use anabranch_log::derived::{Checkpoints, FileCheckpoints, OpenError, Opened};
use anabranch_log::disk::{Disk, RealDisk};
use futures_util::future::LocalBoxFuture;
use tokio::runtime::Builder;

/// Name of the folder with the checkpoints, in the data folder.
pub const CHECKPOINTS: &str = "checkpoints";
/// Name of the folder with the states, beside it.
const STATES: &str = "states";

/// Work that begins on the thread that is to run it.
pub type Detached = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

/// Durable storage.
pub trait Storage: Send + Sync + 'static {
    /// Returns the disk below a data folder. The folder need not exist yet.
    fn disk(&self, folder: &Path) -> Arc<dyn Disk>;
    /// Returns the checkpoints in a data folder, with the states beside them. May wait for the disk.
    ///
    /// # Errors
    /// The store of states could neither be opened nor removed. A store without room on the disk is not
    /// an error: states are derived, and then stay in memory.
    fn checkpoints(&self, data_dir: &Path) -> Result<(Arc<dyn Checkpoints>, Opened), OpenError>;
    /// Returns the object store at an address. Does not ask it anything yet.
    ///
    /// # Errors
    /// The address or the options are wrong.
    fn archive(&self, address: &str) -> io::Result<Arc<dyn Archive>>;

    /// Returns the place of backups at an address. Does not ask it anything yet.
    ///
    /// # Errors
    /// As [`Place::open`].
    fn backups(&self, address: &str) -> Result<Place, anabranch_backup::Error> {
        Place::open(address)
    }

    /// Runs the scheduled backups on threads of their own, so that no append waits while they hash.
    ///
    /// # Errors
    /// No thread can be started.
    fn drive_backups(&self, work: Detached) -> io::Result<()> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("backup").enable_all().build()?;
        std::thread::spawn(move || runtime.block_on(work()));
        Ok(())
    }

    /// Returns the free bytes on the disk with a data folder, if they are known.
    fn free_bytes(&self, _data_dir: &Path) -> Option<u64> {
        None
    }

    /// Drives a log's writer until the log is closed.
    ///
    /// # Errors
    /// No thread can be started.
    fn drive(&self, writer: Writer) -> io::Result<()>;
}

/// The file system of the machine. Each log is written by its own thread.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealStorage;

impl Storage for RealStorage {
    fn disk(&self, folder: &Path) -> Arc<dyn Disk> {
        Arc::new(RealDisk::new(folder))
    }
    fn checkpoints(&self, data_dir: &Path) -> Result<(Arc<dyn Checkpoints>, Opened), OpenError> {
        let (states, opened) = open_states(&data_dir.join(STATES))?;
        let checkpoints = FileCheckpoints::new(self.disk(data_dir), CHECKPOINTS, states);
        Ok((Arc::new(checkpoints), opened))
    }
    fn archive(&self, address: &str) -> io::Result<Arc<dyn Archive>> {
        Ok(Arc::new(anabranch_backup::RealArchive::open(address)?))
    }

    fn free_bytes(&self, data_dir: &Path) -> Option<u64> {
        let disk = rustix::fs::statvfs(data_dir).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn drive(&self, writer: Writer) -> io::Result<()> {
        let began = Instant::now();
        writer.measure_syncs(Arc::new(move || began.elapsed()));
        writer.spawn_thread()
    }
}

fn open_states(folder: &Path) -> Result<(Arc<dyn States>, Opened), OpenError> {
    match SledStates::open(folder) {
        Ok((states, opened)) => Ok((Arc::new(states), opened)),
        Err(OpenError::Empty { path, reason }) => {
            tracing::error!(
                ?path,
                reason,
                "the store of states cannot be opened; states stay in memory until the next start"
            );
            Ok((Arc::new(MemoryStates::new()), Opened::Whole))
        }
        Err(error) => Err(error),
    }
}

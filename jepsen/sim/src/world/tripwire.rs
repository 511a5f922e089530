//! Stops a node at one step of a purge, or of the installation of a snapshot.
//!
//! Many such steps happen within one step of simulated time, so a fault with a time never falls between them. The
//! tripwire copies the disk at that step, closes the node's gate, and cuts it off from the archive. The run then kills the
//! node and gives it the copy.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anabranch_log::archive::{Archive, MemoryArchive};
use anabranch_log::disk::{Disk, DiskFile, Lock, MemoryDisk, OpenMode};
use bytes::Bytes;
use parking_lot::Mutex;

use super::SimStorage;
use super::storage::SNAPSHOT;

/// Kind of change to the names on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A file of a snapshot is opened for writing.
    Create,
    /// A file of a snapshot is renamed.
    Rename,
    /// A folder of a snapshot is synced.
    Sync,
    /// A file of a snapshot is removed.
    Remove,
    /// A segment of the Raft log is removed.
    Shorten,
}

/// Tripwire of one node. Clones share it.
#[derive(Clone, Default)]
pub struct Tripwire(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    armed: Option<(Step, u32)>,
    tripped: Option<Tripped>,
}

/// Moment at which a node has stopped.
pub struct Tripped {
    /// Kind of the step.
    pub step: Step,
    /// Description of the moment.
    pub words: String,
    /// Copy of the disk.
    pub disk: MemoryDisk,
}

impl Tripwire {
    /// Sets the kind of step, and the number of moments that pass first. There is a moment before and after each step.
    pub fn set(&self, armed: Option<(Step, u32)>) {
        self.0.lock().armed = armed;
    }

    /// Returns the moment at which the node has stopped, once.
    pub fn take(&self) -> Option<Tripped> {
        self.0.lock().tripped.take()
    }
}

/// Disk and archive of a node, with its tripwire.
pub(super) struct Wired(pub(super) SimStorage);

impl std::fmt::Debug for Wired {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.archive.fmt(f)
    }
}

impl Wired {
    /// Returns the archive for a change. A node that has tripped runs on until its next wait, and would remove objects
    /// that the copy of its disk still needs.
    fn changed_archive(&self) -> io::Result<&MemoryArchive> {
        match self.0.tripwire.0.lock().tripped {
            Some(_) => Err(io::ErrorKind::NotConnected.into()),
            None => Ok(&self.0.archive),
        }
    }

    fn pass(&self, when: &str, step: Step, path: &Path) {
        let mut state = self.0.tripwire.0.lock();
        match &mut state.armed {
            Some((wanted, 0)) if *wanted == step => {
                let words = format!("{when} the step {step:?} of {}", path.display());
                let tripped = Some(Tripped { step, words, disk: self.0.disk.fork(0) });
                *state = State { armed: None, tripped };
                self.0.gate.close();
            }
            Some((wanted, left)) if *wanted == step => *left -= 1,
            _ => {}
        }
    }

    fn around<T>(&self, step: Step, path: &Path, act: impl FnOnce(&MemoryDisk) -> T) -> T {
        let step = match step {
            _ if path.starts_with(SNAPSHOT) => step,
            Step::Remove if path.extension().is_some_and(|ending| ending == "seg") => Step::Shorten,
            _ => return act(&self.0.disk),
        };
        self.pass("before", step, path);
        let done = act(&self.0.disk);
        self.pass("after", step, path);
        done
    }
}

impl Disk for Wired {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::Read {
            return self.0.disk.open(path, mode);
        }
        self.around(Step::Create, path, |disk| disk.open(path, mode))
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.disk.list(dir)
    }
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.disk.create_dir(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.around(Step::Rename, to, |disk| disk.rename(from, to))
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.around(Step::Remove, path, |disk| disk.remove(path))
    }
    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.around(Step::Remove, dir, |disk| disk.remove_dir(dir))
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.around(Step::Sync, dir, |disk| disk.sync_dir(dir))
    }
    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.0.disk.lock(path)
    }
}

impl Archive for Wired {
    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.0.archive.get(name)
    }
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        self.0.archive.read(name, range)
    }
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        self.0.archive.size(name)
    }
    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.0.archive.list(folder)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.changed_archive()?.remove(name)
    }
    fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.changed_archive()?.create(name, bytes)
    }
    fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.changed_archive()?.replace(name, bytes)
    }
}

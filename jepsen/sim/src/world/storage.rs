//! Disk and states of a node, which outlive its processes, and the task that drives the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anabranch_backup::Place;
use anabranch_core::shard::SHARDS_MAX;
use anabranch_log::Writer;
use anabranch_log::archive::{Archive, MemoryArchive};
use anabranch_log::compressed::is_compressed;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::derived::{Checkpoints, FileCheckpoints, OpenError, Opened};
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_server::env::{CHECKPOINTS, Detached, Storage};
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::Notify;

use super::tripwire::{Tripwire, Wired};
use super::{Gate, SimBackups};

/// Folder of a node's snapshots.
pub(super) const SNAPSHOT: &str = "shard-0/snapshot";

/// Time that a disk takes to sync. Clones share it.
#[derive(Debug, Clone)]
pub struct DiskPace(Arc<Mutex<Pace>>);

#[derive(Debug)]
struct Pace {
    healthy: Duration,
    now: Duration,
    random: SmallRng,
}

impl DiskPace {
    /// Creates a healthy disk. A sync takes up to twice `healthy`.
    pub fn new(healthy: Duration, random: SmallRng) -> Self {
        Self(Arc::new(Mutex::new(Pace { healthy, now: healthy, random })))
    }
    /// Makes the disk slow. From now on a sync takes up to twice `pace`.
    pub fn slow(&self, pace: Duration) {
        self.0.lock().now = pace;
    }
    /// Makes the disk healthy again.
    pub fn heal(&self) {
        let mut pace = self.0.lock();
        pace.now = pace.healthy;
    }
    fn draw(&self) -> Duration {
        let mut pace = self.0.lock();
        let longest = pace.now * 2;
        pace.random.random_range(Duration::ZERO..=longest)
    }
}

/// Storage of one node, shared by all its lives.
#[derive(Clone)]
pub struct SimStorage {
    /// Log, index, checkpoints and identity.
    pub disk: MemoryDisk,
    /// States that are stored beside the checkpoints. In production they are in sled.
    pub states: MemoryStates,
    /// Object store, which all nodes share.
    pub archive: Arc<MemoryArchive>,
    /// Object store for backups, which all nodes share.
    pub backups: SimBackups,
    /// Speed of the disk.
    pub pace: DiskPace,
    /// Gate that is closed while the node is paused.
    pub gate: Gate,
    /// Step of a purge at which the node stops.
    pub tripwire: Tripwire,
}

impl SimStorage {
    /// Deletes the checkpoints and all states for good.
    pub fn lose_checkpoints(&self) {
        let folder = Path::new(CHECKPOINTS);
        // The folder does not exist before the first checkpoint.
        if let Ok(files) = self.disk.list(folder) {
            let remove = |file: &String| self.disk.remove(&folder.join(file));
            let removed = files.iter().try_for_each(remove);
            removed
                .and_then(|()| self.disk.sync_dir(folder))
                .expect("files in the list can be removed");
        }
        self.states.clear();
    }

    /// Returns the files with this ending in one folder of each shard.
    pub fn files(&self, folder: &str, ending: &str) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for shard in 0..SHARDS_MAX {
            let folder = PathBuf::from(format!("shard-{shard}/{folder}"));
            let names = self.disk.list(&folder).unwrap_or_default().into_iter();
            files.extend(names.filter(|name| name.ends_with(ending)).map(|name| folder.join(name)));
        }
        files
    }

    /// Returns the files of all snapshots.
    pub fn snapshot_files(&self) -> Vec<PathBuf> {
        self.below(Path::new(SNAPSHOT)).unwrap_or_default()
    }

    /// Returns the content of each file.
    pub fn contents(&self) -> impl Iterator<Item = Vec<u8>> {
        self.below(Path::new("")).into_iter().flatten().filter_map(|file| self.disk.content(&file))
    }

    /// Returns all files in a folder and its subfolders, or `None` if it is no folder.
    fn below(&self, folder: &Path) -> Option<Vec<PathBuf>> {
        let paths = self.disk.list(folder).ok()?.into_iter().map(|name| folder.join(name));
        Some(paths.flat_map(|path| self.below(&path).unwrap_or(vec![path])).collect())
    }

    /// Deletes the indexes of the first shard's log and snapshot.
    pub fn lose_indexes(&self) {
        let files = self.below(Path::new("shard-0")).unwrap_or_default();
        let is_index =
            |file: &&PathBuf| file.extension().is_some_and(|it| it == "idx" || it == "sum");
        for file in files.iter().filter(is_index) {
            self.disk.remove(file).expect("files in the list can be removed");
        }
    }

    /// Returns the number of compressed segments. On an encrypted disk, none can be recognised.
    pub fn compressed(&self) -> usize {
        let segments = self.files("log", ".seg").into_iter();
        segments.filter(|file| self.disk.content(file).is_some_and(|it| is_compressed(&it))).count()
    }

    /// Resets the disk to the contents of another disk, and deletes all states.
    pub fn set_back(&self, to: &MemoryDisk) {
        self.disk.restore(to);
        self.states.clear();
    }

    /// Deletes everything.
    pub fn lose(&self) {
        self.set_back(&MemoryDisk::new(0));
    }
}

impl Storage for SimStorage {
    fn disk(&self, _: &Path) -> Arc<dyn Disk> {
        Arc::new(Wired(self.clone()))
    }

    fn checkpoints(&self, _: &Path) -> Result<(Arc<dyn Checkpoints>, Opened), OpenError> {
        let states = Arc::new(self.states.clone());
        let checkpoints = FileCheckpoints::new(Arc::new(self.disk.clone()), CHECKPOINTS, states);
        Ok((Arc::new(checkpoints), Opened::Whole))
    }

    fn archive(&self, _: &str) -> io::Result<Arc<dyn Archive>> {
        Ok(Arc::new(Wired(self.clone())))
    }

    fn backups(&self, address: &str) -> Result<Place, anabranch_backup::Error> {
        self.backups.open(address)
    }

    fn drive_backups(&self, work: Detached) -> io::Result<()> {
        tokio::task::spawn_local(work());
        Ok(())
    }

    /// Drives the log. Some time passes between a write and its sync, and the power may fail during that
    /// time.
    fn drive(&self, mut writer: Writer) -> io::Result<()> {
        let work = Arc::new(Notify::new());
        let gate = self.gate.clone();
        let pace = self.pace.clone();
        let wake = Arc::clone(&work);
        writer.on_work(Arc::new(move || wake.notify_one()));
        tokio::spawn(async move {
            while !writer.is_finished() {
                if writer.write_pending() {
                    tokio::time::sleep(pace.draw()).await;
                    gate.passed().await;
                    writer.sync_written();
                } else {
                    work.notified().await;
                }
            }
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rand::SeedableRng;

    use super::*;

    fn storage(seed: u64) -> SimStorage {
        SimStorage {
            archive: Arc::default(),
            backups: SimBackups::default(),
            disk: MemoryDisk::new(seed),
            states: MemoryStates::new(),
            pace: DiskPace::new(Duration::ZERO, SmallRng::seed_from_u64(seed)),
            gate: Gate::new(),
            tripwire: Tripwire::default(),
        }
    }

    #[test]
    fn a_node_that_has_tripped_changes_no_object() {
        let storage = storage(0);
        let archive = Storage::archive(&storage, "").unwrap();
        archive.create("part", Bytes::from_static(b"events")).unwrap();
        storage.tripwire.set(Some((crate::world::tripwire::Step::Sync, 0)));
        let _ = Storage::disk(&storage, Path::new("")).sync_dir(Path::new(SNAPSHOT));
        assert!(archive.remove("part").is_err());
        assert!(archive.replace("part", Bytes::new()).is_err());
        assert!(storage.tripwire.take().is_some());
        assert_eq!(archive.get("part").unwrap().unwrap(), "events");
        archive.remove("part").expect("its next life may");
    }

    /// Returns whether there is a checkpoint, and whether there is a state.
    fn held(storage: &SimStorage) -> (bool, bool) {
        let (checkpoints, _) = storage.checkpoints(Path::new("")).unwrap();
        let state = checkpoints.beside().get(b"key").unwrap();
        (checkpoints.latest("region-0").is_some(), state.is_some())
    }

    #[test]
    fn deleted_files_do_not_come_back_after_a_power_loss() {
        for seed in 0..10 {
            let storage = storage(seed);
            storage.lose_checkpoints();
            for lose in [SimStorage::lose_checkpoints, SimStorage::lose] {
                let (checkpoints, _) = storage.checkpoints(Path::new("")).unwrap();
                checkpoints.put("region-0", 1, &[]).unwrap();
                let state = Some(Bytes::from_static(b"state"));
                checkpoints.beside().write(&[(b"key".to_vec(), state)]).unwrap();
                storage.disk.crash();
                assert_eq!(held(&storage), (true, true), "both survive a power loss");
                lose(&storage);
                storage.disk.crash();
                assert_eq!(held(&storage), (false, false));
            }
        }
    }
}

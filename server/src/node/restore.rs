//! Makes a data folder from the entries of a backup (docs/adr/0025-backups.md).
//!
//! The log grows under another name, and is renamed when it is whole. A restore that fails removes what it
//! wrote. One that is killed leaves that name. No node starts beside it, and the next restore removes it.

mod fill;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_core::{Command, DecodeError, Incarnation, Origin, ShardId};
use anabranch_log::archive::ArchiveOptions;
use anabranch_log::compressed::Compressor;
use anabranch_log::disk::Disk;
use anabranch_log::store::FirstParts;
use anabranch_log::{Log, LogError, LogOptions, OpenError, Record, RecordKind};
use tokio::sync::oneshot;

use super::after_restore::{self, AfterRestore};
use super::stopped::Stopped;
use super::{Environment, open_archive, shard_config};
use crate::config::ValidConfig;
use crate::env::{Seeds, Storage};
use crate::identity::{DataFolder, FolderError, IDENTITY_FILE, LOCK_FILE, UNFINISHED};
use crate::keys::at_rest::{self, AtRest, AtRestError};
use crate::raft::restore::{TakeOver, commit_all, nodes_in};
use crate::shard::ShardConfig;
use crate::shard::snapshot::{Filling, SnapshotError};
pub use fill::{Copied, Filled};

/// Files that a restore writes besides the identity and the logs.
const BESIDE_LOGS: [&str; 4] =
    [at_rest::FILE, at_rest::NEW_FILE, after_restore::FILE, after_restore::NEW_FILE];

/// Part of an installation that is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scope {
    /// One more node of a region that runs
    Node,
    /// The first node of a lost region, while other regions run
    Region,
    /// The first node after all regions were lost
    Installation,
}

impl Scope {
    /// Returns a new incarnation, unless the region still runs. The old one may have given out more numbers.
    pub(super) fn incarnation(self, seeds: &dyn Seeds) -> Option<Incarnation> {
        let incarnation = match self {
            Self::Node => return None,
            Self::Region => Incarnation::of_guest(seeds.next_u64()),
            Self::Installation => Incarnation::of_restorer(seeds.next_u64()),
        };
        Some(incarnation.with_rising_positions())
    }

    pub(super) fn check_peers(self, config: &ValidConfig) -> Result<(), RestoreError> {
        if self == Self::Region && config.peers.is_empty() {
            return Err(RestoreError::NoOtherRegion);
        }
        Ok(())
    }
}

/// Returns the start of an incarnation, with this node as its only voter.
pub(super) fn take_over(config: &ValidConfig, incarnation: Incarnation) -> TakeOver {
    let command = Command::Renew { incarnation }.encode();
    TakeOver { id: config.node.0, node: config.addresses.clone(), command }
}

/// Reason why no data folder was made.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The folder holds files.
    #[error("data directory {path} is not empty")]
    NotEmpty {
        /// The folder.
        path: PathBuf,
    },
    /// The log knows a node with this id. A new node would take that node's vote for its own.
    #[error(
        "node id {node} was used in this region before; start it with an empty data directory, or give it an id \
         that was never used"
    )]
    UsedId {
        /// The id.
        node: u64,
    },
    /// Only one node may begin the new life of a region.
    #[error(
        "node {first} has the lowest id, so it begins the region; start the others with empty data directories"
    )]
    NotFirst {
        /// Node that may do so.
        first: u64,
    },
    /// No region could admit the restored one.
    #[error("the configuration names no other region; the only region needs `--as installation`")]
    NoOtherRegion,
    /// The entries end before the first command.
    #[error("the backup ends before its region was born")]
    Unborn,
    /// An entry cannot be read.
    #[error("failed to read an entry of the backup")]
    Entry(#[from] DecodeError),
    /// The snapshot cannot be read or written.
    #[error("failed to restore the snapshot of the backup")]
    Snapshot(#[from] SnapshotError),
    /// The address of the archive is wrong.
    #[error("failed to open the archive")]
    Archive(#[source] io::Error),
    /// The identity cannot be written.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The disk key cannot be used.
    #[error(transparent)]
    AtRest(#[from] AtRestError),
    /// The log cannot be created.
    #[error("failed to create the log")]
    Open(#[from] OpenError),
    /// The log cannot be written.
    #[error("failed to write the log")]
    Write(#[from] LogError),
    /// The operating system reported an error.
    #[error("failed to use the data directory")]
    Io(#[from] io::Error),
}

/// A data folder that is being restored. Dropping it before [`finish`](Self::finish) empties the folder again.
pub struct Restore {
    config: ValidConfig,
    scope: Scope,
    seeds: Arc<dyn Seeds>,
    storage: Arc<dyn Storage>,
    disk: Arc<dyn Disk>,
    /// Shard that is being restored, and its log.
    shard: ShardId,
    log: Log,
    /// Incarnation that this log is going to take.
    incarnation: Option<Incarnation>,
    /// Compressor of the log, which may be larger than the disk while it is plain.
    compressor: Compressor,
    /// Outcome of the newest write. The caller fetches more entries meanwhile.
    written: Option<oneshot::Receiver<Result<(), LogError>>>,
    claim: Claim,
}

/// A locked folder that was empty before.
struct Claim {
    folder: DataFolder,
    /// Its disk, without encryption.
    disk: Arc<dyn Disk>,
    /// Present if old events go to the archive, with the origins that may have objects there.
    archive: Option<ArchiveOptions>,
    lives: Vec<Origin>,
    is_kept: bool,
}

impl Restore {
    /// Locks the data folder of `config`, which must be empty or missing.
    ///
    /// # Errors
    /// [`RestoreError`], as for all steps.
    pub async fn begin(
        config: ValidConfig,
        scope: Scope,
        environment: Environment,
    ) -> Result<Self, RestoreError> {
        let Environment { seeds, storage, .. } = environment;
        let disk = storage.disk(&config.data_dir);
        remove_unfinished(&*disk)?;
        check(&config, &*disk, scope)?;
        let folder = DataFolder::open(&config.data_dir, disk.clone(), &config.owner(), &*seeds)?;
        let mut claim =
            Claim { folder, disk: disk.clone(), archive: None, lives: Vec::new(), is_kept: false };
        let at_rest =
            AtRest::of_node(disk.clone(), config.disk_key.as_ref(), seeds.clone()).await?;
        // A running region has its archive already, and only its leader writes there.
        if scope != Scope::Node {
            let keyring = at_rest.as_ref().map(|at_rest| at_rest.keyring());
            claim.archive =
                open_archive(&config, &*storage, keyring).map_err(RestoreError::Archive)?;
        }
        let disk = at_rest.map_or(disk, |at_rest| at_rest.disk());
        let shard = ShardId(0);
        let log = open_log(&config, &*storage, &disk, shard, claim.archive.clone())?;
        Ok(Self {
            incarnation: scope.incarnation(&*seeds),
            config,
            scope,
            seeds,
            storage,
            disk,
            shard,
            compressor: Compressor::new(log.clone()),
            log,
            written: None,
            claim,
        })
    }

    /// Returns what a finished restore has left in the data folder, if no node has started there since.
    pub async fn finished(config: &ValidConfig, environment: &Environment) -> Option<AfterRestore> {
        let names = environment.storage.disk(&config.data_dir).list(Path::new("")).ok()?;
        names.iter().find(|name| *name == after_restore::FILE)?;
        AfterRestore::read(&*Stopped::open(config, environment).await.ok()?.disk).ok()?
    }

    /// Ends the log of a shard, and begins that of the next one.
    pub async fn next_shard(&mut self) -> Result<(), RestoreError> {
        self.end_log().await?;
        self.shard.0 += 1;
        self.incarnation = self.scope.incarnation(&*self.seeds);
        let archive = self.claim.archive.clone();
        self.log = open_log(&self.config, &*self.storage, &self.disk, self.shard, archive)?;
        self.compressor = Compressor::new(self.log.clone());
        Ok(())
    }

    /// Returns the receiver for the snapshot with which a backup begins.
    pub fn begin_snapshot(&mut self) -> Result<Filling, RestoreError> {
        let config = unfinished(&self.config, self.shard);
        let mut filling = Filling::begin(self.disk.clone(), &config, self.log.clone())?;
        if let Some(incarnation) = self.incarnation.filter(|_| self.claim.archive.is_some()) {
            let life =
                Origin { region: self.config.region.clone(), incarnation, shard: self.shard };
            self.claim.lives.push(life.clone());
            filling.upload_parts(life, self.seeds.next_u128());
        }
        Ok(filling)
    }

    /// Checks and installs the snapshot. The entries after it may follow.
    pub async fn end_snapshot(&mut self, filling: Filling) -> Result<(), RestoreError> {
        let filled = filling.finish().await?;
        self.check_unused(filled.nodes)?;
        self.claim.folder.record(self.shard, filled.born)?;
        self.compressor = Compressor::new(self.log.clone());
        Ok(())
    }

    /// Adds the next entries of the backup.
    pub async fn append(&mut self, records: Vec<Record>) -> Result<(), RestoreError> {
        let of_kind = |kind| records.iter().filter(move |record| record.kind == kind);
        for record in of_kind(RecordKind::Membership) {
            self.check_unused(nodes_in(record)?)?;
        }
        if let Some(first) = of_kind(RecordKind::Command).next()
            && self.claim.folder.incarnation(self.shard)?.is_none()
            && let Command::Genesis { origin, .. } = Command::decode(first.payload.clone())?
        {
            self.claim.folder.record(self.shard, origin.incarnation)?;
        }
        self.await_written().await?;
        crate::raft::restore::note_format(&self.log, &records).await?;
        self.compressor.compress_all().map_err(io::Error::other)?;
        let (done, written) = oneshot::channel();
        self.log.append(records, Box::new(move |result| drop(done.send(result))));
        self.written = Some(written);
        Ok(())
    }

    /// Ends the log of the last shard, and makes the folder durable. A node can start with it then.
    pub async fn finish(mut self, after: &AfterRestore) -> Result<(), RestoreError> {
        assert_eq!(self.shard.0 + 1, self.config.shards, "every shard is restored");
        self.end_log().await?;
        after.write(&*self.disk)?;
        let disk = Arc::clone(&self.claim.disk);
        // From here on, a node finds the identity of a shard whose log is missing, and does not start.
        self.claim.is_kept = true;
        for shard in (0..self.config.shards).map(ShardId) {
            let dir = shard_config(&self.config, shard).dir;
            disk.rename(&Path::new(UNFINISHED).join(&dir), &dir)?;
        }
        disk.remove_dir(Path::new(UNFINISHED))?;
        Ok(disk.sync_dir(Path::new(""))?)
    }

    async fn end_log(&mut self) -> Result<(), RestoreError> {
        self.claim.folder.incarnation(self.shard)?.ok_or(RestoreError::Unborn)?;
        self.await_written().await?;
        commit_all(&self.log, self.incarnation.map(|it| take_over(&self.config, it))).await?;
        self.log.close();
        Ok(())
    }

    /// A node that takes over is the only voter of its log, so it may have any id.
    fn check_unused(&self, used: Vec<u64>) -> Result<(), RestoreError> {
        let node = self.config.node.0;
        if self.scope == Scope::Node && used.contains(&node) {
            return Err(RestoreError::UsedId { node });
        }
        Ok(())
    }

    async fn await_written(&mut self) -> Result<(), LogError> {
        let Some(written) = self.written.take() else { return Ok(()) };
        written.await.unwrap_or(Err(LogError::Closed))
    }
}

impl Drop for Restore {
    /// Ends the log's writer before the claim removes its files.
    fn drop(&mut self) {
        self.log.close();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        // The caller reports the error that led here. The next restore refuses a folder with remains.
        let _ = remove_all(&*self.disk, Path::new(UNFINISHED));
        if let Some(archive) = &self.archive {
            for life in self.lives.drain(..) {
                let _ = FirstParts::remove(&*archive.store, life);
            }
        }
        for file in BESIDE_LOGS {
            let _ = self.disk.remove(Path::new(file));
        }
        let _ = self.folder.disown();
    }
}

/// Empties a folder that holds only the remains of a restore that was killed.
fn remove_unfinished(disk: &dyn Disk) -> io::Result<()> {
    let own = BESIDE_LOGS.into_iter().chain([IDENTITY_FILE, UNFINISHED, LOCK_FILE]);
    let names = disk.list(Path::new("")).unwrap_or_default();
    let has = |name: &str| names.iter().any(|found| found == name);
    let is_own = |name: &String| name == "lost+found" || own.clone().any(|own| own == name);
    if !has(UNFINISHED) || !names.iter().all(is_own) {
        return Ok(());
    }
    // A restore that still runs keeps its files, and the caller finds that the folder is not empty.
    let Ok(_lock) = disk.lock(Path::new(LOCK_FILE)) else { return Ok(()) };
    own.filter(|name| has(name) || *name == LOCK_FILE)
        .try_for_each(|name| remove_all(disk, Path::new(name)))
}

/// Removes a file, or a folder with all that it holds.
fn remove_all(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let Ok(names) = disk.list(path) else { return disk.remove(path) };
    names.iter().try_for_each(|name| remove_all(disk, &path.join(name)))?;
    disk.remove_dir(path)
}

/// Returns the configuration of a shard that is being restored.
fn unfinished(config: &ValidConfig, shard: ShardId) -> ShardConfig {
    let shard = shard_config(config, shard);
    ShardConfig { dir: Path::new(UNFINISHED).join(&shard.dir), ..shard }
}

fn open_log(
    config: &ValidConfig,
    storage: &dyn Storage,
    disk: &Arc<dyn Disk>,
    shard: ShardId,
    archive: Option<ArchiveOptions>,
) -> Result<Log, RestoreError> {
    let shard = unfinished(config, shard);
    let dir = shard.dir.join("log");
    let (log, writer, _) = Log::open(Arc::clone(disk), &dir, LogOptions { archive, ..shard.log })?;
    storage.drive(writer)?;
    log.refuse_when_full();
    Ok(log)
}

fn check(config: &ValidConfig, disk: &dyn Disk, scope: Scope) -> Result<(), RestoreError> {
    if !is_empty(disk)? {
        return Err(RestoreError::NotEmpty { path: config.data_dir.clone() });
    }
    let first = *config.voters.keys().next().expect("a valid configuration names its own node");
    if scope != Scope::Node && first != config.node.0 {
        return Err(RestoreError::NotFirst { first });
    }
    scope.check_peers(config)
}

/// Returns true if a folder is missing or empty. An empty volume may have `lost+found`.
fn is_empty(disk: &dyn Disk) -> io::Result<bool> {
    match disk.list(Path::new("")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        names => Ok(names?.iter().all(|name| name == "lost+found")),
    }
}

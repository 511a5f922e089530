//! The data folder: checks that it belongs to this node, and that only one process uses it.
//!
//! A folder belongs to one node of one region of one cluster for ever, and its log to one incarnation. With
//! the folder of another node, a node would vote with a history that is not its own, so it does not start.
//! `identity.toml` names the owner of the folder. The lock on the file `lock` ends with the process.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_core::{Incarnation, NodeId, RegionName, ShardId};
use anabranch_log::Lack;
use anabranch_log::disk::{Disk, Lock, OpenMode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::env::Seeds;
use crate::keys::at_rest;

pub(crate) const IDENTITY_FILE: &str = "identity.toml";
const NEW_IDENTITY_FILE: &str = "identity.toml.new";
/// Name of the file that is locked while a process uses the folder.
pub const LOCK_FILE: &str = "lock";
/// Folder in which a restore keeps the shards' folders until all their logs are whole.
pub(crate) const UNFINISHED: &str = "restoring";
const HEADER: &str = "# Whose folder this is. Written by anabranch; do not edit.\n";

/// Owner of a data folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// Name of the cluster.
    pub cluster: String,
    /// The region.
    pub region: RegionName,
    /// The node.
    pub node: NodeId,
}

/// Reason why a data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// The operating system reported an error.
    #[error("failed to {action} {path}")]
    Io {
        /// `create`, `read`, `write`, `sync` or `lock`.
        action: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A restore runs, or was killed.
    #[error("data directory {path} has an unfinished restore; empty it, and restore again")]
    Unfinished {
        /// The folder.
        path: PathBuf,
    },
    /// Another process uses the folder.
    #[error("data directory {path} is in use by another process")]
    InUse {
        /// The folder.
        path: PathBuf,
    },
    /// The identity of the folder cannot be read.
    #[error("{path} is damaged: {problem}; restore it from a copy, do not delete it")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The problem.
        problem: String,
    },
    /// The folder belongs to another node.
    #[error(
        "data directory {path} belongs to {what} {found}, but the configuration says {what} {configured}"
    )]
    Foreign {
        /// The folder.
        path: PathBuf,
        /// `cluster`, `region` or `node`.
        what: &'static str,
        /// Value in the folder.
        found: String,
        /// Value in the configuration.
        configured: String,
    },
    /// The shard's log belongs to another incarnation of the region than the folder.
    #[error(
        "the log of shard {shard} belongs to incarnation {found} of the region, but the data directory to \
         {recorded}: files of two incarnations are mixed (docs/runbooks/does-not-start.md)"
    )]
    Incarnation {
        /// The shard.
        shard: ShardId,
        /// Incarnation in the log.
        found: Incarnation,
        /// Incarnation in the folder.
        recorded: Incarnation,
    },
    /// The shard's log is gone.
    #[error(
        "the log of shard {shard} in {path} is empty, but it held entries of incarnation {recorded} before. \
         Mount the missing directory. If it is lost, empty the whole data directory, and start the node again \
         (docs/runbooks/lost-disk.md)"
    )]
    LogLost {
        /// The shard.
        shard: ShardId,
        /// Incarnation in the folder.
        recorded: Incarnation,
        /// The folder.
        path: PathBuf,
    },
}

impl FolderError {
    /// Returns true if the disk is full or too many files are open, so that another try may succeed.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Io { source, .. } if Lack::of(source).is_some())
    }
}

/// Content of `identity.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Written {
    cluster: String,
    region: String,
    node: u64,
    /// Key of gossip's stateless resets, 32 bytes in hex. It is kept so that other regions notice a restart
    /// at once.
    gossip_reset_key: String,
    #[serde(default)]
    shards: Vec<WrittenShard>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct WrittenShard {
    id: u16,
    /// 16 bytes in hex.
    incarnation: String,
}

/// A data folder that only this process uses.
pub struct DataFolder {
    /// Only for error messages. Files are accessed through `disk`.
    path: PathBuf,
    disk: Arc<dyn Disk>,
    written: Mutex<Written>,
    reset_key: [u8; 32],
    _lock: Lock,
}

impl fmt::Debug for DataFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataFolder").field("path", &self.path).finish_non_exhaustive()
    }
}

impl DataFolder {
    /// Opens the folder for `owner`, or creates it. `disk` is the disk below `path`.
    ///
    /// # Errors
    /// [`FolderError`]; a folder of another owner is left as it was.
    pub fn open(
        path: &Path,
        disk: Arc<dyn Disk>,
        owner: &Owner,
        seeds: &dyn Seeds,
    ) -> Result<Self, FolderError> {
        disk.create_dir(Path::new("")).map_err(io_error("create", path))?;
        let lock = lock(path, &*disk)?;
        let file = path.join(IDENTITY_FILE);
        let found = identity_of(path, &*disk, owner)?;
        let new = found.is_none();
        let written = found.unwrap_or_else(|| first(owner, seeds));
        let reset_key = from_hex::<32>(&written.gossip_reset_key).ok_or_else(|| {
            let problem = "gossip-reset-key does not have 64 hex digits".to_owned();
            FolderError::Damaged { path: file.clone(), problem }
        })?;
        let folder = Self {
            path: path.to_owned(),
            disk,
            written: Mutex::new(written),
            reset_key,
            _lock: lock,
        };
        if new {
            folder.write(&folder.written.lock())?;
        } else {
            // After a kill, the name of the file may not be durable yet. The file itself is not written
            // again, because a full disk has no room for it.
            let synced = folder.disk.sync_dir(Path::new(""));
            synced.map_err(io_error("sync", &file))?;
        }
        Ok(folder)
    }

    /// Checks that a folder is new, or belongs to `owner`. Changes nothing, so its node may be running.
    ///
    /// # Errors
    /// [`FolderError::Foreign`], [`FolderError::Unfinished`], [`FolderError::Damaged`] or [`FolderError::Io`].
    pub fn check(path: &Path, disk: &dyn Disk, owner: &Owner) -> Result<(), FolderError> {
        identity_of(path, disk, owner).map(drop)
    }

    /// Returns the path of the folder.
    pub fn path(&self) -> &Path {
        &self.path
    }
    /// Returns the key of gossip's stateless resets.
    pub fn reset_key(&self) -> [u8; 32] {
        self.reset_key
    }

    /// Returns the incarnation of the region to which the shard's log belongs, once it was recorded.
    ///
    /// # Errors
    /// [`FolderError::Damaged`].
    pub fn incarnation(&self, shard: ShardId) -> Result<Option<Incarnation>, FolderError> {
        let written = self.written.lock();
        let Some(entry) = written.shards.iter().find(|entry| entry.id == shard.0) else {
            return Ok(None);
        };
        let bytes = from_hex::<16>(&entry.incarnation).ok_or_else(|| FolderError::Damaged {
            path: self.path.join(IDENTITY_FILE),
            problem: format!("the incarnation of shard {shard} does not have 32 hex digits"),
        })?;
        Ok(Some(Incarnation(u128::from_be_bytes(bytes))))
    }

    /// Records the incarnation of the region to which the shard's log belongs, or compares it with the
    /// recorded one. It is durable when this returns.
    ///
    /// # Errors
    /// [`FolderError::Incarnation`] if another one was recorded, and errors of writing.
    pub fn record(&self, shard: ShardId, found: Incarnation) -> Result<(), FolderError> {
        match self.incarnation(shard)? {
            Some(recorded) if recorded == found => return Ok(()),
            Some(recorded) => return Err(FolderError::Incarnation { shard, found, recorded }),
            None => {}
        }
        let mut held = self.written.lock();
        let mut written = held.clone();
        written.shards.push(WrittenShard { id: shard.0, incarnation: found.to_string() });
        self.write(&written)?;
        *held = written;
        Ok(())
    }

    /// Refuses an empty log of a shard that had a log before.
    ///
    /// # Errors
    /// [`FolderError::LogLost`].
    pub fn check_not_lost(&self, shard: ShardId, last_index: u64) -> Result<(), FolderError> {
        match self.incarnation(shard)? {
            Some(recorded) if last_index == 0 => {
                Err(FolderError::LogLost { shard, recorded, path: self.path.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Empties a folder that was opened, but has never had a log. Leaves any other folder alone, also one that is in use.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn clear_if_unused(disk: &dyn Disk) -> io::Result<()> {
        let first = [at_rest::NEW_FILE, at_rest::FILE, NEW_IDENTITY_FILE, IDENTITY_FILE, LOCK_FILE];
        let names = || disk.list(Path::new("")).unwrap_or_default();
        let is_unused =
            || names().iter().all(|name| name == "lost+found" || first.contains(&&**name));
        if !names().iter().any(|name| name == LOCK_FILE) || !is_unused() {
            return Ok(());
        }
        let Ok(_lock) = disk.lock(Path::new(LOCK_FILE)) else { return Ok(()) };
        // A log that is only not mounted still needs its keys.
        let identity = read(disk, Path::new(IDENTITY_FILE)).ok();
        let has_no_shard =
            |text: String| toml::from_str::<Written>(&text).is_ok_and(|it| it.shards.is_empty());
        if !is_unused() || !identity.is_none_or(has_no_shard) {
            return Ok(());
        }
        let present = names();
        let mut files = first.into_iter().filter(|file| present.iter().any(|name| name == file));
        files.try_for_each(|file| disk.remove(Path::new(file)))
    }

    /// Removes the identity and the lock of a folder in which no node has run.
    pub(crate) fn disown(&self) -> io::Result<()> {
        self.disk.remove(Path::new(IDENTITY_FILE))?;
        self.disk.remove(Path::new(LOCK_FILE))
    }

    /// Replaces the file. Writes the new content beside it, then renames it, and syncs each step.
    fn write(&self, written: &Written) -> Result<(), FolderError> {
        let file = Path::new(IDENTITY_FILE);
        let new = Path::new(NEW_IDENTITY_FILE);
        let text = toml::to_string(written).expect("an identity has a TOML form");
        let write = || {
            let open = self.disk.open(new, OpenMode::ReadWrite)?;
            open.set_len(0)?;
            open.write_all_at(0, &[HEADER.as_bytes(), text.as_bytes()])?;
            open.sync()?;
            self.disk.rename(new, file)?;
            self.disk.sync_dir(Path::new(""))
        };
        write().map_err(io_error("write", &self.path.join(IDENTITY_FILE)))
    }
}

fn lock(path: &Path, disk: &dyn Disk) -> Result<Lock, FolderError> {
    disk.lock(Path::new(LOCK_FILE)).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => FolderError::InUse { path: path.to_owned() },
        _ => io_error("lock", &path.join(LOCK_FILE))(source),
    })
}

pub(crate) fn read(disk: &dyn Disk, file: &Path) -> io::Result<String> {
    let open = disk.open(file, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(open.len()?).expect("the file fits in memory")];
    open.read_exact_at(0, &mut bytes)?;
    String::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn first(owner: &Owner, seeds: &dyn Seeds) -> Written {
    let key = [seeds.next_u128(), seeds.next_u128()];
    Written {
        cluster: owner.cluster.clone(),
        region: owner.region.to_string(),
        node: owner.node.0,
        gossip_reset_key: format!("{:032x}{:032x}", key[0], key[1]),
        shards: Vec::new(),
    }
}

/// Reads the identity of a folder, which must be that of `owner`. Returns `None` if the folder is new.
fn identity_of(
    path: &Path,
    disk: &dyn Disk,
    owner: &Owner,
) -> Result<Option<Written>, FolderError> {
    if disk.list(Path::new(UNFINISHED)).is_ok_and(|shards| !shards.is_empty()) {
        return Err(FolderError::Unfinished { path: path.to_owned() });
    }
    let file = path.join(IDENTITY_FILE);
    let text = match read(disk, Path::new(IDENTITY_FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", &file)(error)),
    };
    let written = toml::from_str(&text).map_err(|problem: toml::de::Error| {
        FolderError::Damaged { path: file, problem: problem.message().to_owned() }
    })?;
    check_owner(path, &written, owner)?;
    Ok(Some(written))
}

fn check_owner(path: &Path, written: &Written, owner: &Owner) -> Result<(), FolderError> {
    let facts = [
        ("cluster", written.cluster.clone(), owner.cluster.clone()),
        ("region", written.region.clone(), owner.region.to_string()),
        ("node", written.node.to_string(), owner.node.to_string()),
    ];
    match facts.into_iter().find(|(_, found, configured)| found != configured) {
        None => Ok(()),
        Some((what, found, configured)) => {
            Err(FolderError::Foreign { path: path.to_owned(), what, found, configured })
        }
    }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FolderError {
    let path = path.to_owned();
    move |source| FolderError::Io { action, path, source }
}

fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    crate::hex::from_hex(text)?[..].try_into().ok()
}

#[cfg(test)]
mod tests {
    use anabranch_log::disk::RealDisk;

    use super::*;
    use crate::env::OsSeeds;

    fn owner(cluster: &str, region: &str, node: u64) -> Owner {
        let region = RegionName::new(region).unwrap();
        Owner { cluster: cluster.to_owned(), region, node: NodeId(node) }
    }
    fn open(path: &Path, owner: &Owner) -> Result<DataFolder, FolderError> {
        DataFolder::open(path, Arc::new(RealDisk::new(path)), owner, &OsSeeds)
    }

    #[test]
    fn a_folder_remembers_its_owner_its_key_and_its_incarnation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/data");
        let ours = owner("test", "eu", 1);
        let first = open(&path, &ours).unwrap();
        let key = first.reset_key();
        assert_ne!(key, [0; 32]);
        assert_eq!(first.incarnation(ShardId(0)).unwrap(), None);
        first.record(ShardId(0), Incarnation(7)).unwrap();
        drop(first);
        let again = open(&path, &ours).unwrap();
        assert_eq!(again.reset_key(), key);
        assert_eq!(again.incarnation(ShardId(0)).unwrap(), Some(Incarnation(7)));
        again.record(ShardId(0), Incarnation(7)).unwrap();
    }

    #[test]
    fn a_folder_of_another_node_is_refused_with_both_names() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), &owner("test", "eu", 1)).unwrap());
        for (other, says) in [
            (owner("prod", "eu", 1), "cluster test, but the configuration says cluster prod"),
            (owner("test", "us", 1), "region eu, but the configuration says region us"),
            (owner("test", "eu", 2), "node 1, but the configuration says node 2"),
        ] {
            let refused = open(dir.path(), &other).unwrap_err();
            assert!(matches!(refused, FolderError::Foreign { .. }), "{refused:?}");
            assert!(refused.to_string().ends_with(says), "{refused}");
        }
        open(dir.path(), &owner("test", "eu", 1)).unwrap();
    }

    #[test]
    fn another_incarnation_or_an_empty_log_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let folder = open(dir.path(), &owner("test", "eu", 1)).unwrap();
        folder.check_not_lost(ShardId(0), 0).unwrap();
        folder.record(ShardId(0), Incarnation(7)).unwrap();
        let refused = folder.record(ShardId(0), Incarnation(8)).unwrap_err().to_string();
        let seven = Incarnation(7).to_string();
        let eight = Incarnation(8).to_string();
        assert!(refused.contains(&seven) && refused.contains(&eight), "{refused}");
        folder.check_not_lost(ShardId(0), 1).unwrap();
        let lost = folder.check_not_lost(ShardId(0), 0).unwrap_err();
        assert!(matches!(lost, FolderError::LogLost { .. }), "{lost:?}");
    }

    #[test]
    fn two_processes_never_share_a_folder() {
        let dir = tempfile::tempdir().unwrap();
        let ours = owner("test", "eu", 1);
        let held = open(dir.path(), &ours).unwrap();
        let refused = open(dir.path(), &ours).unwrap_err();
        assert!(matches!(refused, FolderError::InUse { .. }), "{refused:?}");
        drop(held);
        open(dir.path(), &ours).unwrap();
    }

    #[test]
    fn a_damaged_identity_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let ours = owner("test", "eu", 1);
        drop(open(dir.path(), &ours).unwrap());
        std::fs::write(dir.path().join(IDENTITY_FILE), "cluster = ").unwrap();
        let refused = open(dir.path(), &ours).unwrap_err();
        assert!(matches!(refused, FolderError::Damaged { .. }), "{refused:?}");
        let left = std::fs::read_to_string(dir.path().join(IDENTITY_FILE)).unwrap();
        assert_eq!(left, "cluster = ");
    }
}

//! The files of a snapshot: the kept commands and the base, which stand for the purged beginning of the log.
//!
//! - `snapshot/current` describes the generation in use. Renaming it is the switch to the next one.
//! - `snapshot/<generation>/` has a log of the kept commands, its index files, and `base`. The last record of that log
//!   is blank and has a segment of its own, so all commands are in sealed segments.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anabranch_core::Context;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

use super::StoreError;
use crate::disk::{Disk, OpenMode};
use crate::index::Frontier;
use crate::record::RecordId;

pub(super) const FOLDER: &str = "snapshot";
const CURRENT: &str = "current";
const BASE: &str = "base";
const VERSION: u8 = 1;
/// Least number of a kept record. No Raft log gets that far.
pub(super) const KEPT: u64 = 1 << 62;
/// Bits that count the records of one generation.
const RECORD_BITS: u32 = 40;

/// Returns a number that rises in regional order, over the kept and the live entries of one generation.
pub fn entry_rank(entry: u64) -> u64 {
    entry ^ KEPT
}

/// Returns the number of a generation's first record. So no file or cached command of another one can pass for its own.
pub(super) fn first_record(generation: u64) -> u64 {
    KEPT + (generation << RECORD_BITS) % KEPT
}

/// Description of one generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Its number, from 1.
    pub generation: u64,
    /// The last Raft entry that it stands for.
    pub last: RecordId,
    /// The log's numbers after that entry.
    pub(super) frontier: Frontier,
    /// For each origin, the last event that is not in a whole bundle.
    pub(super) purged: Context,
    pub(super) commands: u64,
    pub(super) folder: Folder,
}

impl Snapshot {
    /// Returns the snapshot in a shard's folder, if there is one.
    ///
    /// # Errors
    /// [`StoreError::SnapshotDamaged`], [`StoreError::SnapshotIo`].
    pub fn find(
        disk: &dyn Disk,
        shard_dir: &Path,
        log_id: [u8; 16],
    ) -> Result<Option<Self>, StoreError> {
        Folder { path: shard_dir.join(FOLDER), log_id }.current(disk)
    }

    /// Returns the first entry of the live part.
    pub fn first_live(&self) -> u64 {
        self.last.index + 1
    }

    /// Returns the first position of the live part.
    pub fn position(&self) -> u64 {
        self.frontier.next_position
    }

    /// Returns the events before the live part, purged or not.
    pub fn held(&self) -> Context {
        self.frontier.held()
    }

    /// Reads the base.
    ///
    /// # Errors
    /// [`StoreError::SnapshotDamaged`], [`StoreError::SnapshotIo`].
    pub fn base(&self, disk: &dyn Disk) -> Result<Bytes, StoreError> {
        let base = read(disk, &self.dir().join(BASE), self.folder.seed(self.generation))?;
        base.ok_or_else(|| damaged("its base is missing"))
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.folder.of(self.generation)
    }

    /// Returns the numbers of the records that hold commands.
    pub(super) fn entries(&self) -> Range<u64> {
        let first = first_record(self.generation);
        first..first + self.commands
    }

    /// Writes the base and the description into the generation's folder, durably.
    pub(super) fn prepare(&self, disk: &dyn Disk, base: &[Bytes]) -> io::Result<()> {
        let dir = self.dir();
        write(disk, &dir.join(BASE), self.folder.seed(self.generation), base)?;
        write(disk, &dir.join(CURRENT), self.folder.seed(0), &[self.encode().into()])?;
        disk.sync_dir(&dir)
    }

    /// Makes a prepared generation the current one, durably.
    pub(super) fn make_current(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.rename(&self.dir().join(CURRENT), &self.folder.path.join(CURRENT))?;
        disk.sync_dir(&self.folder.path)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        let RecordId { index, term, leader } = self.last;
        for number in [self.generation, index, term, leader, self.commands] {
            out.put_varint(number);
        }
        self.frontier.encode(&mut out);
        self.purged.encode(&mut out);
        out
    }

    fn decode(folder: Folder, reader: &mut Reader) -> Result<Self, DecodeError> {
        let version = reader.byte("version")?;
        if version != VERSION {
            return Err(DecodeError::Invalid { what: "version", value: version.into() });
        }
        Ok(Self {
            generation: reader.varint("generation")?,
            last: RecordId {
                index: reader.varint("index")?,
                term: reader.varint("term")?,
                leader: reader.varint("leader")?,
            },
            commands: reader.varint("commands")?,
            frontier: Frontier::decode(reader)?,
            purged: Context::decode(reader)?,
            folder,
        })
    }
}

/// The folder with the generations of one log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) log_id: [u8; 16],
}

impl Folder {
    pub(super) fn of(&self, generation: u64) -> PathBuf {
        self.path.join(generation.to_string())
    }

    pub(super) fn current(&self, disk: &dyn Disk) -> Result<Option<Snapshot>, StoreError> {
        let Some(bytes) = read(disk, &self.path.join(CURRENT), self.seed(0))? else {
            return Ok(None);
        };
        // A process may have been killed in the middle of the switch. From here on, the switch is relied on.
        disk.sync_dir(&self.path).map_err(failed)?;
        Snapshot::decode(self.clone(), &mut Reader::new(bytes)).map(Some).map_err(damaged)
    }

    /// Returns true if the description of the current generation is whole. Writes nothing.
    pub(super) fn has_current(&self, disk: &dyn Disk) -> Result<bool, StoreError> {
        Ok(read(disk, &self.path.join(CURRENT), self.seed(0))?.is_some())
    }

    /// Returns the generations that have a folder, finished or not.
    pub(super) fn generations(&self, disk: &dyn Disk) -> io::Result<Vec<u64>> {
        match disk.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => Ok(names?.iter().filter_map(|name| name.parse().ok()).collect()),
        }
    }

    /// Removes a generation that is not in use. If that fails, the next start tries again.
    pub(super) fn remove(&self, disk: &dyn Disk, generation: u64) {
        if let Err(error) = remove_all(disk, &self.of(generation)) {
            tracing::warn!(generation, %error, "failed to remove a snapshot that is not in use");
        }
    }

    fn seed(&self, generation: u64) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.log_id), &generation.to_le_bytes())
    }
}

fn remove_all(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for path in disk.list(dir)?.iter().map(|name| dir.join(name)) {
        disk.remove(&path).or_else(|_| remove_all(disk, &path))?;
    }
    disk.remove_dir(dir)
}

/// Writes a new file that ends with its checksum.
fn write(disk: &dyn Disk, path: &Path, seed: u32, parts: &[Bytes]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    let mut check = seed;
    let mut offset = 0;
    for part in parts {
        file.write_all_at(offset, &[part])?;
        check = crc32c::crc32c_append(check, part);
        offset += part.len() as u64;
    }
    file.write_all_at(offset, &[&check.to_le_bytes()])?;
    if planted::is(Bug::SnapshotNotSynced) { Ok(()) } else { file.sync() }
}

/// Returns the checked content of a file, or `None` if there is no such file.
fn read(disk: &dyn Disk, path: &Path, seed: u32) -> Result<Option<Bytes>, StoreError> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(failed)?,
    };
    let mut bytes = vec![0; file.len().map_err(failed)? as usize];
    file.read_exact_at(0, &mut bytes).map_err(failed)?;
    let check = bytes.split_off(bytes.len().saturating_sub(4));
    if check != crc32c::crc32c_append(seed, &bytes).to_le_bytes() {
        return Err(damaged(format!("the checksum of {} is wrong", path.display())));
    }
    Ok(Some(bytes.into()))
}

pub(super) fn damaged(what: impl ToString) -> StoreError {
    StoreError::SnapshotDamaged { what: what.to_string() }
}

pub(super) fn failed(source: io::Error) -> StoreError {
    StoreError::SnapshotIo { source }
}

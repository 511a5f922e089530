//! The files of a snapshot: the kept commands and the base, which stand for the purged beginning of the log.
//!
//! - `snapshot/current` describes the snapshot in use, and has its [manifest](super::manifest). Renaming it is the switch
//!   to the next one.
//! - `snapshot/copy` repeats that description if parts are in the archive. Only a salvage reads it.
//! - `snapshot/<generation>/` has the parts that one purge, install or compaction has written, as far as they are in use.
//!   The folder of the last purge or install also has `base`, and may have an `attachment`.
//! - `snapshot/*.sum` are summaries of the parts' index files. Like those, they are derived.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anabranch_core::Context;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

use super::StoreError;
use super::format3::first_record;
use super::manifest::{Manifest, Part};
use crate::disk::{Disk, OpenMode};
use crate::index::Frontier;
use crate::record::RecordId;
use crate::segment;

pub(super) const FOLDER: &str = "snapshot";
const CURRENT: &str = "current";
const COPY: &str = "copy";
pub(super) const BASE: &str = "base";
pub(super) const ATTACHMENT: &str = "attachment";
/// Versions of the description.
const WITH_LOG: u8 = 1;
const WITH_PARTS: u8 = 2;
/// Least number of a kept record. No Raft log gets that far.
pub(super) const KEPT: u64 = 1 << 62;

/// Returns a number that rises in regional order, over the kept and the live entries of one generation.
pub fn entry_rank(entry: u64) -> u64 {
    entry ^ KEPT
}

/// Place of the kept commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Layout {
    Parts(Manifest),
    /// A [log](super::format3) with so many commands.
    Log {
        commands: u64,
    },
}

/// Description of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Number of the purge or install that has written its base, from 1. Compactions take numbers too.
    pub generation: u64,
    /// The last Raft entry that it stands for.
    pub last: RecordId,
    /// The log's numbers after that entry.
    pub(super) frontier: Frontier,
    /// For each origin, the last event that is not in a whole bundle.
    pub(super) purged: Context,
    pub(super) layout: Layout,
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

    /// Returns the path of the file that its writer's caller may have added. The next purge or install removes it.
    pub fn attachment(&self) -> PathBuf {
        self.dir().join(ATTACHMENT)
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.folder.of(self.generation)
    }

    pub(super) fn manifest(&self) -> Option<&Manifest> {
        if let Layout::Parts(manifest) = &self.layout { Some(manifest) } else { None }
    }

    /// Returns the parts in the archive.
    pub(super) fn archived_parts(&self) -> &[Part] {
        self.manifest().map(Manifest::archived_parts).unwrap_or_default()
    }

    /// Returns true if a part of an earlier snapshot is still in use.
    pub(super) fn has(&self, part: &Part) -> bool {
        let found = self.manifest().and_then(|manifest| manifest.part_at(part.entries().start));
        found.is_some_and(|found| found.generation == part.generation)
    }

    /// Returns the number of kept commands.
    pub(super) fn commands(&self) -> u64 {
        match &self.layout {
            Layout::Parts(manifest) => manifest.parts().last().map_or(0, |last| last.commands.end),
            Layout::Log { commands } => *commands,
        }
    }

    /// Returns the numbers from the first record with a command to the last.
    pub(super) fn entries(&self) -> Range<u64> {
        match &self.layout {
            Layout::Parts(manifest) => {
                KEPT..manifest.parts().last().map_or(KEPT, |last| last.entries().end)
            }
            Layout::Log { commands } => {
                let first = first_record(self.generation);
                first..first + commands
            }
        }
    }

    /// Writes the base into the generation's folder.
    pub(super) fn write_base(&self, disk: &dyn Disk, base: &[Bytes]) -> io::Result<()> {
        write(disk, &self.dir().join(BASE), self.folder.seed(self.generation), base)
    }

    /// Writes the description into the folder of a generation, and makes all files there durable.
    pub(super) fn stage(&self, disk: &dyn Disk, generation: u64) -> io::Result<()> {
        let dir = self.folder.of(generation);
        write(disk, &dir.join(CURRENT), self.folder.seed(0), &[self.encode().into()])?;
        disk.sync_dir(&dir)
    }

    /// Writes the copy of the description. Without a description, no file tells which objects have the parts.
    pub(super) fn write_copy(&self, disk: &dyn Disk) -> io::Result<()> {
        write(disk, &self.folder.path.join(COPY), self.folder.seed(0), &[self.encode().into()])?;
        disk.sync_dir(&self.folder.path)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![if self.manifest().is_some() { WITH_PARTS } else { WITH_LOG }];
        let RecordId { index, term, leader } = self.last;
        for number in [self.generation, index, term, leader] {
            out.put_varint(number);
        }
        match &self.layout {
            Layout::Parts(manifest) => manifest.encode(&mut out),
            Layout::Log { commands } => out.put_varint(*commands),
        }
        self.frontier.encode(&mut out);
        self.purged.encode(&mut out);
        out
    }

    fn decode(folder: Folder, reader: &mut Reader) -> Result<Self, DecodeError> {
        let version = reader.byte("version")?;
        Ok(Self {
            generation: reader.varint("generation")?,
            last: RecordId {
                index: reader.varint("index")?,
                term: reader.varint("term")?,
                leader: reader.varint("leader")?,
            },
            layout: match version {
                WITH_PARTS => Layout::Parts(Manifest::decode(reader)?),
                WITH_LOG => Layout::Log { commands: reader.varint("commands")? },
                _ => return Err(DecodeError::Invalid { what: "version", value: version.into() }),
            },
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

    /// Returns the id that the checksums of a generation's parts depend on. So no part can pass for the one that it replaces.
    pub(super) fn id_of(&self, generation: u64) -> [u8; 16] {
        (u128::from_le_bytes(self.log_id) ^ (u128::from(generation) << 64)).to_le_bytes()
    }

    /// Returns the id that the checksums of a part depend on.
    pub(super) fn id_of_part(&self, part: &Part) -> [u8; 16] {
        part.object.as_ref().map_or_else(|| self.id_of(part.generation), |object| object.id)
    }

    /// Returns the path of a part's segment.
    pub(super) fn path_of(&self, part: &Part) -> PathBuf {
        segment::path(&self.of(part.generation), part.entries().start)
    }

    /// Makes the description that a generation has staged the current one, durably.
    pub(super) fn make_current(&self, disk: &dyn Disk, generation: u64) -> io::Result<()> {
        unless_missing(disk.remove(&self.path.join(COPY)))?;
        disk.rename(&self.of(generation).join(CURRENT), &self.path.join(CURRENT))?;
        disk.sync_dir(&self.path)
    }

    pub(super) fn current(&self, disk: &dyn Disk) -> Result<Option<Snapshot>, StoreError> {
        let Some(bytes) = read(disk, &self.path.join(CURRENT), self.seed(0))? else {
            return Ok(None);
        };
        // A process may have been killed in the middle of the switch. From here on, the switch is relied on.
        disk.sync_dir(&self.path).map_err(failed)?;
        Snapshot::decode(self.clone(), &mut Reader::new(bytes)).map(Some).map_err(damaged)
    }

    /// Returns the snapshot in use, by its description or else by the copy, if either is whole.
    pub(super) fn described(&self, disk: &dyn Disk) -> Option<Snapshot> {
        self.current(disk).ok().flatten().or_else(|| {
            let copy = read(disk, &self.path.join(COPY), self.seed(0)).ok()??;
            Snapshot::decode(self.clone(), &mut Reader::new(copy)).ok()
        })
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
        if let Err(error) = unless_missing(remove_all(disk, &self.of(generation))) {
            tracing::warn!(generation, %error, "failed to remove a snapshot that is not in use");
        }
    }

    /// Removes the files of a generation that are not in use. If that fails, the next start tries again.
    pub(super) fn tidy(&self, disk: &dyn Disk, generation: u64, is_used: impl Fn(&str) -> bool) {
        let dir = self.of(generation);
        let removed = disk.list(&dir).and_then(|names| {
            let mut unused = names.iter().filter(|name| !is_used(name));
            unused.try_for_each(|name| disk.remove(&dir.join(name)))
        });
        // The folder of parts in the archive may be empty.
        let _ = disk.remove_dir(&dir);
        if let Err(error) = unless_missing(removed) {
            tracing::warn!(generation, %error, "failed to remove a part that is not in use");
        }
    }

    fn seed(&self, generation: u64) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.log_id), &generation.to_le_bytes())
    }
}

/// Returns the first record of the part that a file in a generation's folder belongs to.
pub(super) fn first_entry_in(name: &str) -> Option<u64> {
    Path::new(name).file_stem()?.to_str()?.parse().ok()
}

fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    removed
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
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

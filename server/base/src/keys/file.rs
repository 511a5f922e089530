//! The file of keys: a header, and records that are appended. Secrets are overwritten where they lie.
//!
//! ```text
//!   version | bytes by which the master key is recognised (16) | mark (8) | records
//! ```
//!
//! The mark is a length that was synced. A bad record before it is damage. A bad record after it is the torn end of
//! a write that nothing relied on. The mark is written after a sync, and becomes durable with the next one.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::codec::SliceReader;
use anabranch_log::disk::{Disk, DiskFile, OpenMode};

use super::KeyError;
use super::master::{Master, Purpose};
use super::record::{Decoded, Record, WRAPPED_BYTES};
use super::rewrap;
use super::table::Table;

const VERSION: u8 = 1;
const MARK_AT: u64 = 17;
const HEADER_BYTES: u64 = MARK_AT + 8;

pub(super) struct KeyFile {
    file: Arc<dyn DiskFile>,
    end: u64,
    /// Error after which the content of the file is unknown.
    failure: Option<Arc<io::Error>>,
}

impl KeyFile {
    /// If a full disk prevents a rotation, `master` becomes the key that still wraps the file.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        master: &mut Master,
    ) -> Result<(Self, Table), KeyError> {
        let file = disk.open(path, OpenMode::ReadWrite)?;
        rewrap::finish(disk, path, &*file)?;
        let mut bytes = content(&*file)?;
        // A file without records is not bound to a master key yet.
        if bytes.len() as u64 <= HEADER_BYTES {
            bytes = encode(std::iter::empty(), master);
        }
        let (mut table, mut end) = parse(&bytes, master, |_| true)?;
        if !is_wrapped_by(&bytes, master) {
            let new = encode(table.records(), master);
            let (new_table, new_end) = parse(&new, master, |_| true)?;
            assert_eq!(new_table.live(), table.live(), "a new master key wraps every key");
            if rewrap::replace(disk, path, &*file, &new)? {
                (bytes, table, end) = (new, new_table, new_end);
                tracing::info!(?path, "the new master key is in use");
            } else {
                let old = master.all().find(|key| is_wrapped_by(&bytes, key)).cloned();
                *master =
                    master.all().cloned().fold(old.expect("it has opened the file"), Master::or);
                tracing::error!(
                    ?path,
                    "the disk is full, so the old master key stays in use; free some space, and start the node again"
                );
            }
        }
        // After a failed sync, the system may show keys or zeroes that it will never write by itself.
        file.write_all_at(0, &[&bytes[..end as usize]])?;
        let mut file = Self { file, end, failure: None };
        file.cut_back()?;
        file.mark();
        disk.sync_dir(Path::new(""))?;
        Ok((file, table))
    }

    /// Appends records durably, and returns the end of each.
    pub(super) fn append(
        &mut self,
        records: &[Record],
        master: &Master,
    ) -> Result<Vec<u64>, KeyError> {
        if let Some(error) = &self.failure {
            return Err(KeyError::SyncFailed(Arc::clone(error)));
        }
        let mut bytes = Vec::new();
        let mut ends = Vec::with_capacity(records.len());
        for record in records {
            record.encode(master, &mut bytes);
            ends.push(self.end + bytes.len() as u64);
        }
        let Some(&end) = ends.last() else { return Ok(ends) };
        if let Err(error) = self.file.write_all_at(self.end, &[&bytes]) {
            // A key that stayed here would never be destroyed.
            if let Err(KeyError::Disk(error)) = self.cut_back() {
                self.failure = Some(error.into());
            }
            return Err(error.into());
        }
        self.sync()?;
        self.end = end;
        self.mark();
        Ok(ends)
    }

    /// Overwrites the secrets of the records that end at these offsets, durably.
    pub(super) fn erase(&mut self, ends: &[u64]) -> Result<(), KeyError> {
        for end in ends {
            self.file.write_all_at(end - WRAPPED_BYTES as u64, &[&[0; WRAPPED_BYTES]])?;
        }
        if ends.is_empty() { Ok(()) } else { self.sync() }
    }

    /// Overwrites and removes everything after the last record, and syncs.
    fn cut_back(&mut self) -> Result<(), KeyError> {
        let rest = self.file.len()? - self.end;
        if rest > 0 {
            self.file.write_all_at(self.end, &[&vec![0; rest as usize]])?;
            self.sync()?;
            self.file.set_len(self.end)?;
        }
        self.sync()
    }

    fn mark(&self) {
        // If this fails, the old mark is still true.
        let _ = self.file.write_all_at(MARK_AT, &[&self.end.to_le_bytes()]);
    }

    fn sync(&mut self) -> Result<(), KeyError> {
        self.file
            .sync()
            .map_err(|error| KeyError::SyncFailed(Arc::clone(self.failure.insert(error.into()))))
    }
}

pub(super) fn has_records(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.open(path, OpenMode::Read) {
        Ok(file) => Ok(file.len()? > HEADER_BYTES),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns true if the header of a file names this very key, and not one of its others.
fn is_wrapped_by(bytes: &[u8], master: &Master) -> bool {
    bytes.get(1..MARK_AT as usize) == Some(&master.derive::<16>(Purpose::Recognise, &[]))
}

/// Refuses a master key that would not open a file. Reads only the header.
pub(super) fn check_master(disk: &dyn Disk, path: &Path, master: &Master) -> Result<(), KeyError> {
    if !has_records(disk, path)? {
        return Ok(());
    }
    let mut header = [0; HEADER_BYTES as usize];
    disk.open(path, OpenMode::Read)?.read_exact_at(0, &mut header)?;
    master.all().any(|key| is_wrapped_by(&header, key)).then_some(()).ok_or(KeyError::WrongMaster)
}

/// Returns the content of a file with these records.
pub(super) fn encode(records: impl Iterator<Item = Record>, master: &Master) -> Vec<u8> {
    let known_by: [u8; 16] = master.derive(Purpose::Recognise, &[]);
    let mut bytes = [&[VERSION][..], &known_by, &[0; 8]].concat();
    records.for_each(|record| record.encode(master, &mut bytes));
    let mark = (bytes.len() as u64).to_le_bytes();
    bytes[MARK_AT as usize..HEADER_BYTES as usize].copy_from_slice(&mark);
    bytes
}

/// Decodes the content of a file. If a node was destroying a key in it, it may look damaged.
pub(super) fn read(bytes: &[u8], master: &Master) -> Result<Table, KeyError> {
    Ok(parse(bytes, master, |_| true)?.0)
}

pub(super) fn content(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    // The mark is read before the length, because a node may be appending.
    let header = file.len()?.min(HEADER_BYTES) as usize;
    let mut bytes = vec![0; header];
    file.read_exact_at(0, &mut bytes)?;
    bytes.resize(header.max(file.len()? as usize), 0);
    file.read_exact_at(header as u64, &mut bytes[header..])?;
    Ok(bytes)
}

/// Returns the graves and the wanted keys, and the end of the last record.
pub(super) fn parse(
    bytes: &[u8],
    master: &Master,
    is_wanted: impl Fn(&Record) -> bool,
) -> Result<(Table, u64), KeyError> {
    let mut reader = SliceReader::new(bytes);
    if reader.byte("version")? != VERSION {
        return Err(KeyError::Damaged { at: 0 });
    }
    reader.array::<16>("header")?;
    let master = master.all().find(|key| is_wrapped_by(bytes, key)).ok_or(KeyError::WrongMaster)?;
    let mark = u64::from_le_bytes(reader.array("mark")?);
    let mut found = Vec::new();
    let mut at = HEADER_BYTES;
    while let Ok(decoded) = Record::decode(&mut reader, master) {
        let start = std::mem::replace(&mut at, (bytes.len() - reader.rest().len()) as u64);
        match decoded {
            Decoded::Whole(key) if key.secret.is_some() && !is_wanted(&key) => {}
            _ => found.push((decoded, start..at)),
        }
    }
    let buried: BTreeSet<_> = found
        .iter()
        .filter_map(|(decoded, _)| match decoded {
            Decoded::Whole(Record { name, secret: None }) => Some(name.id),
            _ => None,
        })
        .collect();
    let mut table = Table::default();
    for (decoded, Range { start, end }) in found {
        match decoded {
            Decoded::Whole(record) => table.insert(record, end),
            Decoded::Erased(name) if buried.contains(&name.id) => {}
            Decoded::Torn(name) if buried.contains(&name.id) => table.doom(name, end),
            Decoded::Erased(_) | Decoded::Torn(_) => {
                at = start;
                break;
            }
        }
    }
    if at < mark { Err(KeyError::Damaged { at }) } else { Ok((table, at)) }
}

//! Wraps a file of keys again, after a change of the master key.
//!
//! A rename would leave the old secrets in free blocks, where no `forget` reaches them. So the file is overwritten. A
//! durable copy of the new content, with its hash, lets the next start finish that after a crash.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use anabranch_log::disk::{Disk, DiskFile, OpenMode, is_full};

use super::file::{HEADER_BYTES, Header, beside, each_chunk, write_zeroes};
use super::reader::{Content, Kind, PASS_BYTES, Reader};
use super::{KeyError, Master};

const COPY: &str = "rewrapping";

/// Wraps the records of `old` with `master`. They are in `file`, which is at `path`. A crash leaves the old content or
/// the new one. Returns false if the disk has no space for the copy. The old content then stays.
pub(super) fn replace(
    disk: &dyn Disk,
    path: &Path,
    file: &dyn DiskFile,
    old: &Reader,
    master: &Master,
) -> Result<bool, KeyError> {
    let of_copy = beside(path, COPY);
    let copy = disk.open(&of_copy, OpenMode::CreateNew).map_err(KeyError::Disk);
    let Err(error) = copy.and_then(|copy| write_copy(&copy, old, master)) else {
        finish(disk, path, file)?;
        return Ok(true);
    };
    if let Some(copy) = open(disk, &of_copy)? {
        destroy(disk, &of_copy, &*copy)?;
    }
    if matches!(&error, KeyError::Disk(error) if is_full(error)) { Ok(false) } else { Err(error) }
}

fn write_copy(copy: &Arc<dyn DiskFile>, old: &Reader, master: &Master) -> Result<(), KeyError> {
    let (mut end, mut keys) = (0, 0);
    let mut bytes = vec![0; HEADER_BYTES as usize];
    let mut records = old.all().peekable();
    while let Some(stored) = records.next().transpose()? {
        keys += usize::from(stored.kind == Kind::Key);
        if stored.kind != Kind::Erased {
            stored.record.encode(master, &mut bytes);
        }
        if bytes.len() >= PASS_BYTES && records.peek().is_some() {
            copy.write_all_at(end, &[&bytes])?;
            end += std::mem::take(&mut bytes).len() as u64;
        }
    }
    copy.write_all_at(end, &[&bytes])?;
    end += bytes.len() as u64;
    copy.write_all_at(0, &[&Header::encode(master, end, false)])?;
    let mut copied = 0;
    for stored in Reader::of(Content::File(Arc::clone(copy)), master)?.all() {
        copied += usize::from(stored?.kind == Kind::Key);
    }
    assert_eq!(copied, keys, "a new master key wraps every key");
    Ok(copy.write_all_at(end, &[hash(&**copy, end)?.as_bytes()])?)
}

/// Writes a whole copy over `file`, if there is one. Then destroys the copy.
pub(super) fn finish(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> io::Result<()> {
    let path = beside(path, COPY);
    let Some(copy) = open(disk, &path)? else { return Ok(()) };
    if let Some(end) = whole_until(&*copy)? {
        // After a failed sync, the system may show bytes that it will never write by itself.
        each_chunk(&*copy, 0..copy.len()?, |at, bytes| copy.write_all_at(at, &[bytes]))?;
        copy.sync()?;
        disk.sync_dir(Path::new(""))?;
        each_chunk(&*copy, 0..end, |at, bytes| file.write_all_at(at, &[bytes]))?;
        write_zeroes(file, end..file.len()?)?;
        file.sync()?;
    }
    destroy(disk, &path, &*copy)
}

/// Returns the end of the content of a copy, if its hash follows.
fn whole_until(copy: &dyn DiskFile) -> io::Result<Option<u64>> {
    let mut found = [0; blake3::OUT_LEN];
    let Some(end) = copy.len()?.checked_sub(found.len() as u64) else { return Ok(None) };
    copy.read_exact_at(end, &mut found)?;
    Ok((hash(copy, end)? == found).then_some(end))
}

fn hash(file: &dyn DiskFile, end: u64) -> io::Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    each_chunk(file, 0..end, |_, bytes| {
        hasher.update(bytes);
        Ok(())
    })?;
    Ok(hasher.finalize())
}

fn open(disk: &dyn Disk, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
    match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => drop(opened?),
    }
    disk.open(path, OpenMode::ReadWrite).map(Some)
}

fn destroy(disk: &dyn Disk, path: &Path, copy: &dyn DiskFile) -> io::Result<()> {
    write_zeroes(copy, 0..copy.len()?)?;
    copy.sync()?;
    disk.remove(path)?;
    disk.sync_dir(Path::new(""))
}

//! Replaces the content of a file of keys, after a change of the master key.
//!
//! A rename would leave the old secrets in free blocks, where no `forget` reaches them. So the file is overwritten. A
//! durable copy of the new content, with its hash, lets the next start finish that after a crash.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anabranch_log::disk::{Disk, DiskFile, OpenMode, is_full};

use super::file::content;

fn path_of_copy(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".rewrapping");
    name.into()
}

/// Gives `file`, which is at `path`, a new content. A crash leaves the old one or the new one. Returns false if the disk has
/// no space for the copy. The old content then stays.
pub(super) fn replace(
    disk: &dyn Disk,
    path: &Path,
    file: &dyn DiskFile,
    bytes: &[u8],
) -> io::Result<bool> {
    let copied = (disk.open(&path_of_copy(path), OpenMode::CreateNew))
        .and_then(|copy| copy.write_all_at(0, &[bytes, blake3::hash(bytes).as_bytes()]));
    match copied {
        Ok(()) => finish(disk, path, file).map(|()| true),
        Err(error) if is_full(&error) => {
            match disk.open(&path_of_copy(path), OpenMode::Read) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                opened => destroy(disk, &path_of_copy(path), opened?.len()? as usize)?,
            }
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Writes a whole copy over `file`, if there is one. Then destroys the copy.
pub(super) fn finish(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> io::Result<()> {
    let path = path_of_copy(path);
    match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => drop(opened?),
    }
    let copy = disk.open(&path, OpenMode::ReadWrite)?;
    let found = content(&*copy)?;
    if let Some((bytes, hash)) = found.split_last_chunk()
        && blake3::hash(bytes).as_bytes() == hash
    {
        // After a failed sync, the system may show bytes that it will never write by itself.
        copy.write_all_at(0, &[&found])?;
        copy.sync()?;
        disk.sync_dir(Path::new(""))?;
        let zeroes = vec![0; (file.len()? as usize).saturating_sub(bytes.len())];
        file.write_all_at(0, &[bytes, &zeroes])?;
        file.sync()?;
    }
    destroy(disk, &path, found.len())
}

fn destroy(disk: &dyn Disk, path: &Path, len: usize) -> io::Result<()> {
    let copy = disk.open(path, OpenMode::ReadWrite)?;
    copy.write_all_at(0, &[&vec![0; len]])?;
    copy.sync()?;
    disk.remove(path)?;
    disk.sync_dir(Path::new(""))
}

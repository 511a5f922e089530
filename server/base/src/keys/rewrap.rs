//! Replaces the content of a file of keys, after a change of the master key.
//!
//! A rename would leave the old secrets in free blocks, where no `forget` reaches them. So the file is overwritten. A
//! durable copy of the new content, with its hash, lets the next start finish that after a crash.

use std::io;
use std::path::{Path, PathBuf};

use anabranch_log::disk::{Disk, DiskFile, OpenMode};

use super::file::content;

fn path_of_copy(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".rewrapping");
    name.into()
}

/// Gives `file`, which is at `path`, a new content. A crash leaves the old one or the new one.
pub(super) fn replace(
    disk: &dyn Disk,
    path: &Path,
    file: &dyn DiskFile,
    bytes: &[u8],
) -> io::Result<()> {
    let copy = disk.open(&path_of_copy(path), OpenMode::CreateNew)?;
    copy.write_all_at(0, &[bytes, blake3::hash(bytes).as_bytes()])?;
    finish(disk, path, file)
}

/// Writes a whole copy over `file`, if there is one. Then destroys the copy.
pub(super) fn finish(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> io::Result<()> {
    let path = path_of_copy(path);
    match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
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
    copy.write_all_at(0, &[&vec![0; found.len()]])?;
    copy.sync()?;
    disk.remove(&path)?;
    disk.sync_dir(Path::new(""))
}

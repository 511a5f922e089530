//! Disk space that a folder uses.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// Size of the blocks that `stat` counts. It does not depend on the file system.
const BLOCK: u64 = 512;

/// Returns the number of bytes that the file system has allocated to the files and folders below `folder`.
/// Like `du`, this counts whole blocks, includes reserved blocks, and leaves out holes.
///
/// # Errors
/// A folder cannot be read. Files that are removed in the meantime count as empty.
pub fn allocated(folder: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let entry = entry?;
        bytes += match entry.metadata() {
            Ok(is) if is.is_dir() => is.blocks() * BLOCK + allocated(&entry.path())?,
            Ok(is) => is.blocks() * BLOCK,
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(bytes)
}

/// Returns the files below `folder`, with their lengths.
///
/// # Errors
/// As [`allocated`].
pub fn files(folder: &Path) -> anyhow::Result<BTreeMap<PathBuf, u64>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let path = entry?.path();
        match path.metadata() {
            Ok(is) if is.is_dir() => all.extend(files(&path)?),
            Ok(is) => all.extend([(path, is.len())]),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_take_no_space_and_subfolders_are_included() -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let inner = folder.path().join("inner");
        std::fs::create_dir(&inner)?;
        let before = allocated(folder.path())?;
        std::fs::File::create(inner.join("hole"))?.set_len(1 << 30)?;
        let file = std::fs::File::create(inner.join("full"))?;
        std::io::Write::write_all(&mut &file, &vec![7; 1 << 20])?;
        file.sync_all()?;
        let bytes = allocated(folder.path())?;
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
        let grown = bytes - before;
        assert!((1 << 20..2 << 20).contains(&grown), "{grown}");
        Ok(())
    }
}

//! Files of the operating system.
#![allow(clippy::disallowed_methods)] // All other code is told to use this module instead.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::{Disk, DiskFile, Lock, OpenMode};

/// Files below one folder of the operating system. Works on Linux and other Unix systems.
#[derive(Debug, Clone)]
pub struct RealDisk {
    root: PathBuf,
}

impl RealDisk {
    /// Returns a disk whose paths are relative to `root`. If `root` does not exist yet, creating any folder,
    /// even `""`, creates it too.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Appends `path` to the root. Refuses paths that lead out of the root.
    fn full(&self, path: &Path) -> io::Result<PathBuf> {
        let inside =
            path.components().all(|c| matches!(c, Component::Normal(_) | Component::CurDir));
        if inside { Ok(self.root.join(path)) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        Ok(Arc::new(RealFile(options.open(self.full(path)?)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.full(dir)?)? {
            // Names that are not UTF-8 cannot be names of our files.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    /// Only the owner may access a new folder, because the log may not be encrypted. Existing folders are left as
    /// they are.
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.full(dir)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(self.full(from)?, self.full(to)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(self.full(path)?)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(self.full(dir)?)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(self.full(dir)?)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let path = self.full(path)?;
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(source)) => Err(source),
        }
    }
}

struct RealFile(File);

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }

    fn write_all_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        match parts {
            [] => Ok(()),
            [part] => self.0.write_all_at(part, offset),
            // The standard library has no positioned write of several parts. One copy is faster than many
            // calls.
            parts => self.0.write_all_at(&parts.concat(), offset),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_the_owner_may_access_new_folders() {
        let root = tempfile::tempdir().unwrap();
        let mode = |name: &str| {
            let found = fs::metadata(root.path().join(name)).unwrap();
            found.permissions().mode() & 0o777
        };
        fs::create_dir(root.path().join("former")).unwrap();
        fs::set_permissions(root.path().join("former"), PermissionsExt::from_mode(0o755)).unwrap();
        for folder in ["former", "new"] {
            let disk = RealDisk::new(root.path().join(folder));
            disk.create_dir(Path::new("")).unwrap();
            disk.create_dir(Path::new("shard-0")).unwrap();
        }
        assert_eq!([mode("former"), mode("new"), mode("new/shard-0")], [0o755, 0o700, 0o700]);
    }
}

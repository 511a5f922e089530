//! The folder of the database. At first, that is the root. Each rewrite moves it to the next numbered folder in the root,
//! because sled must not be renamed while it is open.

use std::path::{Path, PathBuf};

use super::wholeness::is_marked;

fn number_of(folder: &Path) -> Option<u64> {
    folder.file_name()?.to_str()?.parse().ok()
}

fn entries(root: &Path) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the folder with whole states, or else the root. If a crash has left two, they are equal.
pub(super) fn current(root: &Path) -> PathBuf {
    let numbered = entries(root).filter(|folder| number_of(folder).is_some());
    let mut folders = std::iter::once(root.to_owned()).chain(numbered);
    folders.find(|folder| is_marked(folder)).unwrap_or_else(|| root.to_owned())
}

/// Returns the folder for a copy of the current one.
pub(super) fn next(root: &Path, current: &Path) -> PathBuf {
    root.join((number_of(current).filter(|_| current != root).unwrap_or_default() + 1).to_string())
}

/// Removes all that does not belong to the current folder. After a failure, the next call tries again.
#[expect(clippy::disallowed_methods, reason = "sled does not use our `Disk`")]
pub(super) fn remove_others(root: &Path, current: &Path) {
    let is_other =
        |path: &PathBuf| path != current && (current != root || number_of(path).is_some());
    for path in entries(root).filter(is_other) {
        let removed = if path.is_dir() {
            std::fs::remove_dir_all(&path)
        } else {
            std::fs::remove_file(&path)
        };
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "old states stay on the disk");
        }
    }
}

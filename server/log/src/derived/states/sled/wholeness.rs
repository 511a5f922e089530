//! Remembers if a write of states ever failed half-way.
//!
//! sled applies a batch as a whole if the process crashes, but not if an error occurs: if the disk fills up
//! in the middle of a batch, the first part may stay. A file beside sled's files says that this never
//! happened. The failure *removes* this file, because a full disk still allows removing a file when it allows
//! no new one.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const FILE: &str = "states-are-whole";

/// Returns true if a folder has states that are whole.
pub(super) fn is_marked(folder: &Path) -> bool {
    folder.join(FILE).exists()
}

pub(super) struct Wholeness {
    file: PathBuf,
    lost: AtomicBool,
}

impl Wholeness {
    /// Reads from `folder` if its states are whole. If there are no states (`empty`), they count as whole in
    /// any case.
    pub(super) fn read(folder: &Path, empty: bool) -> Self {
        let file = folder.join(FILE);
        let lost = AtomicBool::new(!empty && !file.exists());
        let read = Self { file, lost };
        if empty {
            read.restore();
        }
        read
    }

    /// Marks a finished copy as whole.
    pub(super) fn begin(folder: &Path) -> Self {
        Self::read(folder, true)
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Acquire)
    }

    /// Marks the states as in doubt, for this process and all later ones.
    #[expect(clippy::disallowed_methods, reason = "sled does not use our `Disk`")]
    pub(super) fn lose(&self) {
        self.lost.store(true, Ordering::Release);
        let removed = std::fs::remove_file(&self.file).and_then(|()| self.sync_folder());
        if let Err(error) = removed {
            let file = self.file.display();
            tracing::error!(
                %file,
                %error,
                "a write of states failed half-way, and this file could not be removed; remove it \
                  by hand before the next start, so that the states are rebuilt"
            );
        }
    }

    /// Marks the states as whole again. Only called when there are none, or only copied ones.
    #[expect(clippy::disallowed_methods, reason = "sled does not use our `Disk`")]
    pub(super) fn restore(&self) {
        self.lost.store(false, Ordering::Release);
        if let Err(error) = std::fs::write(&self.file, []).and_then(|()| self.sync_folder()) {
            let file = self.file.display();
            tracing::warn!(
                %file,
                %error,
                "failed to create this file; the next start will rebuild all states from the log"
            );
        }
    }

    /// Makes the creation or removal of the file durable.
    #[expect(clippy::disallowed_methods, reason = "sled does not use our `Disk`")]
    fn sync_folder(&self) -> std::io::Result<()> {
        let folder = self.file.parent().expect("it was joined to one");
        std::fs::File::open(folder)?.sync_all()
    }
}

//! Reads all files of heads from the disk, in small steps.

use std::sync::Arc;

use super::HeadFiles;
use super::Shared;
use super::file::HeadFile;
use crate::store::ScrubError;

/// One pass over the files that existed when it began.
pub struct HeadScrubber {
    shared: Arc<Shared>,
    /// Files that are still to be read, the next one last.
    files: Vec<Arc<HeadFile>>,
    /// Next part of that file.
    part: usize,
}

impl HeadFiles {
    /// Begins a pass. Until it has read a file, that takes its space on the disk even if a merge removes it.
    pub fn scrubber(&self) -> HeadScrubber {
        HeadScrubber { shared: Arc::clone(&self.shared), files: self.list().files, part: 0 }
    }
}

impl HeadScrubber {
    /// Returns true once the pass has no more steps.
    pub fn is_done(&self) -> bool {
        self.files.is_empty()
    }

    /// Reads a little more, and returns the number of bytes. [`HeadFiles::tidy`] rebuilds a damaged file from the log.
    ///
    /// # Errors
    /// [`ScrubError::Snapshot`] if the file is pinned, so that the log cannot rebuild it.
    pub fn step(&mut self) -> Result<usize, ScrubError> {
        let Some(file) = self.files.pop() else { return Ok(0) };
        let part = std::mem::take(&mut self.part);
        // A received snapshot has replaced it.
        if file.series != self.shared.newest_pin().series {
            return Ok(0);
        }
        match file.check_part(part) {
            Ok(bytes) => {
                if part + 1 < file.parts() {
                    self.part = part + 1;
                    self.files.push(file);
                }
                Ok(bytes)
            }
            Err(reason) if self.shared.is_pinned(&file) => {
                Err(ScrubError::Snapshot { path: file.path(), why: reason.to_string() })
            }
            Err(reason) => {
                file.note_damage(&reason);
                Ok(0)
            }
        }
    }
}

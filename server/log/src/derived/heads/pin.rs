//! Files that a base relies on. The log no longer has their events, so they cannot be rebuilt (ADR 0042).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anabranch_core::region::StoredHead;

use super::file::{Checks, HeadFile};
use super::write::HeadWriter;
use super::{HeadFiles, Shared, file_name, series_of};
use crate::disk::{Disk, OpenMode};

/// Empty file that makes the next start check all pinned files.
pub(super) const SUSPECT: &str = "suspect";

/// The heads of a base.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pin {
    /// Number of the series of files. Each received snapshot begins one, as it may have another regional order.
    pub series: u64,
    /// Position at which the files end.
    pub position: u64,
}

impl Shared {
    pub(super) fn newest_pin(&self) -> Pin {
        self.pins.lock().last().copied().unwrap_or_default()
    }

    pub(super) fn is_pinned(&self, file: &HeadFile) -> bool {
        let pin = self.newest_pin();
        file.series != pin.series || file.positions.start < pin.position
    }

    /// Stops the shard because of a pinned file, and returns the reason.
    pub(super) fn lose(&self, file: &HeadFile) -> String {
        let dir = &self.options.dir;
        // Without the note, the next start goes on until a reader meets the damage again.
        let noted = self.disk.open(&dir.join(SUSPECT), OpenMode::ReadWrite);
        let _ = noted.and_then(|_| self.disk.sync_dir(dir));
        let reason = format!(
            "{} is damaged, and its events are purged; start the node again (docs/manage-data/purging.md)",
            file.path().display()
        );
        self.failure.get_or_init(|| reason).clone()
    }
}

impl HeadFiles {
    /// Checks every block of the files that are not pinned yet. Returns false if one needs a repair.
    pub fn check_unpinned(&self) -> bool {
        self.list().files.iter().filter(|file| !self.shared.is_pinned(file)).all(|file| {
            !file.is_damaged.load(Relaxed)
                && file.check().inspect_err(|reason| file.note_damage(reason)).is_ok()
        })
    }

    /// Pins all present files for a new base. Earlier pins stay until [`based`](Self::based).
    pub fn pin(&self) -> Pin {
        let pin = Pin { position: self.end(), ..self.shared.newest_pin() };
        self.shared.pins.lock().push(pin);
        pin
    }

    /// Notes that a base is durable. Earlier bases and checkpoints are never used again.
    pub fn based(&self, pin: Pin) {
        *self.shared.pins.lock() = vec![pin];
        self.checkpoints.lock().iter_mut().for_each(|at| *at = pin.position.max(*at));
    }
}

/// The first file of a new series, with the heads of a snapshot. Dropping it removes the file.
pub struct NewSeries {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pin: Pin,
    writer: HeadWriter,
    is_kept: bool,
}

impl NewSeries {
    /// Begins a file for all heads at `position`, in the folder of a shard's heads.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn begin(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        log_id: [u8; 16],
        position: u64,
    ) -> io::Result<Self> {
        disk.create_dir(&dir)?;
        let names = disk.list(&dir)?;
        let used = names.iter().filter_map(|name| series_of(name));
        let series = used.max().unwrap_or(0).saturating_add(1);
        let path = dir.join(file_name(series, &(0..position)));
        let file = disk.open(&path, OpenMode::CreateNew)?;
        let writer = HeadWriter::new(file, Checks::new(&log_id, &(0..position)));
        Ok(Self { disk, path, pin: Pin { series, position }, writer, is_kept: false })
    }

    /// Adds a head. Names must rise.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn push(&mut self, name: &str, head: &StoredHead) -> io::Result<()> {
        self.writer.push(name, head)
    }

    /// Ends the file, and makes it durable.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn finish(&mut self) -> io::Result<()> {
        self.writer.finish()?;
        self.path.ancestors().skip(1).try_for_each(|dir| self.disk.sync_dir(dir))
    }

    /// Returns the pin of the finished file.
    pub fn pin(&self) -> Pin {
        self.pin
    }

    /// Leaves the finished file on the disk. The next start removes it, unless the base has its pin.
    pub fn keep(mut self) -> Pin {
        self.is_kept = true;
        self.pin
    }
}

impl Drop for NewSeries {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = self.disk.remove(&self.path);
        }
    }
}

//! The marker: an object by which a log recognises its archive before any part has moved there.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anabranch_core::RegionName;
use bytes::Bytes;

use super::Archive;
use crate::disk::{Disk, OpenMode};

/// Empty file in the log's folder. It exists once the marker was written.
const WRITTEN: &str = "archive-marked";

/// Returns true if the log in this folder has used an archive.
pub fn was_used(disk: &dyn Disk, log: &Path) -> bool {
    disk.open(&log.join(WRITTEN), OpenMode::Read).is_ok()
}

/// Returns the name of a region's marker.
pub fn marker_of(region: &RegionName) -> String {
    format!("{region}/marker")
}

/// Writer of one log's marker.
pub(crate) struct Marker {
    disk: Arc<dyn Disk>,
    log: PathBuf,
    is_written: AtomicBool,
}

impl Marker {
    pub fn new(disk: Arc<dyn Disk>, log: &Path) -> Self {
        let is_written = was_used(&*disk, log).into();
        Self { disk, log: log.to_owned(), is_written }
    }

    pub fn is_written(&self) -> bool {
        self.is_written.load(Ordering::Relaxed)
    }

    /// Returns the name of the marker. A log writes it only once, so an empty mount point does not get one later.
    pub fn write_once(&self, store: &dyn Archive, region: &RegionName) -> io::Result<String> {
        let name = marker_of(region);
        let written = self.log.join(WRITTEN);
        match self.disk.open(&written, OpenMode::Read) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                store.create(&name, Bytes::from_static(b"archive of Anabranch\n"))?;
                self.disk.open(&written, OpenMode::ReadWrite)?;
                self.disk.sync_dir(&self.log)?;
            }
            Err(error) => return Err(error),
        }
        self.is_written.store(true, Ordering::Relaxed);
        Ok(name)
    }
}

//! The file in which a restore or a recovery tells the node what to write at its first start.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::RegionName;
use anabranch_core::atlas::access::Change;
use anabranch_core::timer::holds;
use anabranch_log::disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

use crate::env::blocking;
use crate::gateway::Gateway;

pub(super) const FILE: &str = "after-restore";
pub(super) const NEW_FILE: &str = "after-restore.new";

/// Work for the first start. The node serves no users and fires no timers until it is done, and then removes the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct AfterRestore {
    /// The backup and the time that were restored. Empty after a recovery.
    pub from: String,
    /// True if timers are held until the region's lost events are back.
    pub hold_timers: bool,
    /// Changes of access that are repeated.
    pub changes: Vec<Change>,
}

impl AfterRestore {
    /// Reads the file of a data folder, if it has one.
    pub(super) fn read(disk: &dyn Disk) -> io::Result<Option<Self>> {
        match crate::identity::read(disk, Path::new(FILE)) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes the file durably.
    pub(super) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        let file = disk.open(Path::new(NEW_FILE), OpenMode::ReadWrite)?;
        file.set_len(0)?;
        file.write_all_at(0, &[&serde_json::to_vec(self)?])?;
        file.sync()?;
        disk.rename(Path::new(NEW_FILE), Path::new(FILE))?;
        disk.sync_dir(Path::new(""))
    }

    /// Closes the node to users at once. Returns the task that does the work, and opens it again.
    pub(super) fn begin(
        self,
        gateway: Gateway,
        region: &RegionName,
        disk: Arc<dyn Disk>,
    ) -> impl Future<Output = ()> + use<> {
        let hold = self.hold_timers.then(|| holds::hold(region.as_str()));
        let changes = Vec::from_iter(self.changes.iter().map(Change::event));
        if hold.is_some() || !changes.is_empty() {
            gateway.begin_restore();
        }
        async move {
            gateway.append_after_restore(hold, changes).await;
            let remove =
                move || disk.remove(Path::new(FILE)).and_then(|()| disk.sync_dir(Path::new("")));
            if let Err(error) = blocking(remove).await {
                tracing::warn!(%error, "{FILE} cannot be removed, so the next start repeats its changes");
            }
            gateway.end_restore();
        }
    }
}

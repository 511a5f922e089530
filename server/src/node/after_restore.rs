//! The file in which a restore or a recovery tells the node what to write at its first start.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::RegionName;
use anabranch_core::atlas::access::Change;
use anabranch_core::timer::holds;
use anabranch_log::disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

use super::stopped::Stopped;
use super::{Environment, StartError};
use crate::config::ValidConfig;
use crate::env::blocking;
use crate::gateway::Gateway;

pub(super) const FILE: &str = "after-restore";
pub(super) const NEW_FILE: &str = "after-restore.new";

/// An operator's choice for the timers whose cancellations may be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerChoice {
    /// No timer fires until the lost events are imported.
    Hold,
    /// Each timer fires when it is due.
    Fire,
}

/// Work for the first start. The node serves no users and fires no timers until it is done, and then removes the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct AfterRestore {
    /// The backup and the time that were restored. Empty after a recovery.
    pub from: String,
    /// True if timers are held until the region's lost events are back.
    pub hold_timers: bool,
    /// True if timers may wait, and no operator has chosen for them. The node then holds them if one does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_choice: bool,
    /// True if the whole installation goes on from this log. The offsets of its log topics then jump.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_installation: bool,
    /// Changes of access that are repeated.
    pub changes: Vec<Change>,
}

impl AfterRestore {
    /// Returns the same work with a choice for the timers.
    #[must_use]
    pub fn with_choice(self, choice: TimerChoice) -> Self {
        Self { hold_timers: choice == TimerChoice::Hold, lacks_choice: false, ..self }
    }

    /// Replaces the file of a node that has not started since its restore.
    ///
    /// # Errors
    /// The folder cannot be opened or written.
    pub async fn replace(
        &self,
        config: &ValidConfig,
        environment: &Environment,
    ) -> Result<(), StartError> {
        let stopped = Stopped::open(config, environment).await?;
        self.write(&*stopped.disk).map_err(StartError::AfterRestore)
    }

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
        let hold = holds::hold(region.as_str());
        let changes = Vec::from_iter(self.changes.iter().map(Change::event));
        let Self { hold_timers, lacks_choice, is_installation, .. } = self;
        if hold_timers || lacks_choice || is_installation || !changes.is_empty() {
            gateway.admin().begin_restore();
        }
        async move {
            let is_held = hold_timers || (lacks_choice && gateway.admin().may_have_timers().await);
            gateway.admin().append_after_restore(is_held.then_some(hold), changes).await;
            if is_installation {
                gateway.admin().jump_offsets().await;
            }
            let remove =
                move || disk.remove(Path::new(FILE)).and_then(|()| disk.sync_dir(Path::new("")));
            if let Err(error) = blocking(remove).await {
                tracing::warn!(%error, "{FILE} cannot be removed, so the next start repeats its changes");
            }
            gateway.admin().end_restore();
        }
    }
}

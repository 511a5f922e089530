//! Opens the data folder of a node that does not run.

use std::sync::Arc;

use anabranch_log::archive::ArchiveOptions;
use anabranch_log::derived::FileCheckpoints;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::disk::Disk;

use super::{Environment, StartError, open_archive, open_folder};
use crate::config::ValidConfig;
use crate::env::CHECKPOINTS;
use crate::identity::DataFolder;
use crate::keys::at_rest::AtRest;

/// The locked folder.
pub(super) struct Stopped {
    pub(super) folder: Arc<DataFolder>,
    /// Its disk, which decrypts.
    pub(super) disk: Arc<dyn Disk>,
    pub(super) archive: Option<ArchiveOptions>,
}

impl Stopped {
    pub(super) async fn open(
        config: &ValidConfig,
        environment: &Environment,
    ) -> Result<Self, StartError> {
        let Environment { storage, seeds, .. } = environment;
        let folder = open_folder(config, environment).await?;
        let plain = storage.disk(&config.data_dir);
        let at_rest =
            AtRest::of_node(plain.clone(), config.disk_key.as_ref(), seeds.clone()).await?;
        let keyring = at_rest.as_ref().map(|at_rest| at_rest.keyring());
        let disk = at_rest.map_or(plain, |at_rest| at_rest.disk());
        Ok(Self {
            folder,
            disk,
            archive: open_archive(config, &**storage, keyring).map_err(StartError::Archive)?,
        })
    }

    /// Returns the checkpoints, without opening the store of states.
    pub(super) fn checkpoints(&self) -> FileCheckpoints {
        FileCheckpoints::new(Arc::clone(&self.disk), CHECKPOINTS, Arc::new(MemoryStates::default()))
    }
}

//! `anabranch keys`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_backup::Place;
use anabranch_log::disk::Disk;
use anabranch_server::config::Config;
use anabranch_server::env::{OsSeeds, RealStorage, Storage};
use anabranch_server::identity::LOCK_FILE;
use anabranch_server::keys::{FILE, KeyError, Keys, Master, SavedObject};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::Exit;
use super::backup::Needed;

/// Save and restore the wrapped keys of subjects, which are not in the log
///
/// Run it on the machine of a node. docs/manage-data/crypto-shredding.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Copy a node's subject keys to a file, and destroy the keys of forgotten subjects in that file; the node
    /// may be running
    Save(Args),
    /// Copy subject keys from a file to a stopped node, except the keys of forgotten subjects
    Restore(Args),
}

/// A copy of keys, and a node.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// File with the copy of the keys, or an object such as s3://BUCKET/NAME
    file: PathBuf,
    /// Configuration file of the node; it names the data directory and the master key
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    /// Data directory, if it is not the one in the configuration file
    #[arg(long, env = "ANABRANCH_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// Copies the keys.
pub async fn run(command: Command) -> Result<Exit> {
    let (Command::Save(args) | Command::Restore(args)) = &command;
    let config = Config::read(&args.config)?;
    let saved = SavedKeys::at(&args.file, &config).await?;
    let data_dir = args.data_dir.as_ref().unwrap_or(&config.data_dir);
    let (target, count) = match &command {
        Command::Save(_) => (&args.file, saved.save(data_dir).await?),
        Command::Restore(_) => (data_dir, saved.restore(&saved.read().await?, data_dir)?),
    };
    println!("keys in {}: {count}", target.display());
    Ok(Exit::Done)
}

/// A file or an object with a copy of keys. It need not exist yet.
pub(super) struct SavedKeys {
    pub(super) file: PathBuf,
    store: Store,
    master: Master,
}

enum Store {
    /// A file, in which destroyed keys are overwritten.
    File {
        folder: Arc<dyn Disk>,
        name: PathBuf,
    },
    Object(SavedObject),
}

impl SavedKeys {
    /// Gets the master key that the configuration names.
    pub(super) async fn at(file: &Path, config: &Config) -> Result<Self> {
        let master = config.master_key()?.ok_or(KeyError::NoMaster)?.read().await?;
        let store = if let Some(address) = file.to_str().filter(|it| it.contains("://")) {
            let (place, name) = address
                .rsplit_once('/')
                .filter(|(place, name)| place.contains("://") && !name.is_empty())
                .context("name an object for the keys, such as s3://bucket/keys")?;
            Store::Object(SavedObject { place: Place::open(place)?, name: name.into() })
        } else {
            let whole = std::path::absolute(file)?;
            let (folder, name) =
                whole.parent().zip(whole.file_name()).context("name a file for the keys")?;
            Store::File { folder: RealStorage.disk(folder), name: name.into() }
        };
        Ok(Self { file: file.to_owned(), store, master })
    }

    /// Returns the content of the file.
    pub(super) async fn read(&self) -> Result<Bytes> {
        let failed = || format!("read {}", self.file.display());
        match &self.store {
            Store::File { .. } => Ok(std::fs::read(&self.file).with_context(failed)?.into()),
            Store::Object(object) => object.read().await.with_context(failed),
        }
    }

    /// Adds the keys of a node to the file. Returns the number of keys in the file.
    pub(super) async fn save(&self, data_dir: &Path) -> Result<usize> {
        let data = RealStorage.disk(data_dir);
        let failed =
            || format!("save the keys of {} to {}", data_dir.display(), self.file.display());
        match &self.store {
            Store::File { folder, name } => {
                let _lock = folder.lock(name).with_context(|| in_use(&self.file))?;
                let from = (&*data, Path::new(FILE));
                Keys::copy(from, (&**folder, name), self.master.clone(), Arc::new(OsSeeds))
                    .with_context(failed)
            }
            Store::Object(object) => {
                Ok(object.save_folder(&*data, &self.master).await.with_context(failed)?.keys)
            }
        }
    }

    /// Adds the content of the file to a stopped node. Returns the number of its keys.
    pub(super) fn restore(&self, content: &[u8], data_dir: &Path) -> Result<usize> {
        let data = RealStorage.disk(data_dir);
        let _lock = data.lock(Path::new(LOCK_FILE)).with_context(|| in_use(data_dir))?;
        Ok(Keys::restore(
            content,
            (&*data, Path::new(FILE)),
            self.master.clone(),
            Arc::new(OsSeeds),
        )?)
    }

    /// Returns the content of the file, if it has all keys that are needed. The error lists the subjects of the others.
    pub(super) async fn check(&self, needed: &Needed) -> Result<Bytes> {
        let file = self.file.display();
        let content = self.read().await?;
        needed.keys.find_in(&content, &self.master).with_context(|| format!("read {file}"))?;
        let subjects = needed.subjects();
        ensure!(
            subjects.is_empty(),
            "{file} lacks keys, so the events of these subjects cannot be read: {subjects}"
        );
        Ok(content)
    }
}

fn in_use(path: &Path) -> String {
    format!("{} is in use, or cannot be written", path.display())
}

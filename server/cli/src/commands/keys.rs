//! `anabranch keys`.

use std::path::{Path, PathBuf};

use anabranch_procedures::restore::SavedKeys;
use anabranch_server::config::Config;
use anabranch_server::keys::{KeyError, Sizes};
use anabranch_server::node::Environment;
use anyhow::Result;

use super::Exit;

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
    let saved = saved_at(&args.file, &config).await?;
    let data_dir = args.data_dir.as_ref().unwrap_or(&config.data_dir);
    let (target, count) = match &command {
        Command::Save(_) => (&args.file, saved.save(data_dir).await?),
        Command::Restore(_) => (data_dir, saved.restore(data_dir).await?),
    };
    println!("keys in {}: {count}", target.display());
    Ok(Exit::Done)
}

/// Returns the copy of keys in a file or an object, under the master key that the configuration names.
pub(super) async fn saved_at(file: &Path, config: &Config) -> Result<SavedKeys> {
    let master = config.master_key()?.ok_or(KeyError::NoMaster)?.read().await?;
    SavedKeys::at(file, master, Sizes::default(), Environment::system())
}

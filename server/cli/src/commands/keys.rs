//! `anabranch keys`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_server::config::Config;
use anabranch_server::env::{OsSeeds, RealStorage, Storage};
use anabranch_server::identity::LOCK_FILE;
use anabranch_server::keys::{FILE, KeyError, Keys};
use anyhow::{Context, Result};

use super::Exit;

/// Save and restore the wrapped keys of subjects, which are not in the log
///
/// Run it on the machine of a node. docs/forgetting.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add a node's keys to a file, and destroy those of forgotten subjects in it; the node may be running
    Save(Args),
    /// Add the keys of a file to a node that is stopped, except those of forgotten subjects
    Restore(Args),
}

/// A copy of keys, and a node.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// File with the copy of the keys
    file: PathBuf,
    /// Configuration file of the node; it names the data folder and the master key
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    /// Data folder, if it is not the one in the configuration file
    #[arg(long, env = "ANABRANCH_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

/// Copies the keys.
pub async fn run(command: Command) -> Result<Exit> {
    let (Command::Save(args) | Command::Restore(args)) = &command;
    let config = Config::read(&args.config)?;
    let master = config.master_key()?.ok_or(KeyError::NoMaster)?.read().await?;
    let data_dir = args.data_dir.as_ref().unwrap_or(&config.data_dir);
    let data = RealStorage.disk(data_dir);
    let file = std::path::absolute(&args.file)?;
    let (folder, name) = file.parent().zip(file.file_name()).context("name a file for the keys")?;
    let folder = RealStorage.disk(folder);
    let node = (&*data, Path::new(FILE));
    let copy = (&*folder, Path::new(name));
    let (from, to, lock, target) = match &command {
        Command::Save(_) => (node, copy, copy.1, args.file.display()),
        Command::Restore(_) => (copy, node, Path::new(LOCK_FILE), data_dir.display()),
    };
    let _lock =
        to.0.lock(lock).with_context(|| format!("{target} is in use, or cannot be written"))?;
    println!("keys in {target}: {}", Keys::copy(from, to, master, Arc::new(OsSeeds))?);
    Ok(Exit::Done)
}

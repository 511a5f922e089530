//! `anabranch archive`.

use std::path::PathBuf;

use anabranch_procedures::archive::{Loss, remove_folder, unused_folders};
use anabranch_procedures::region::RemoteLog;
use anabranch_server::config::Config;
use anyhow::{Result, ensure};

use super::Exit;
use super::members::region_of;
use super::print::clean;

/// Check and repair the archive of a running region
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Let a node read all its objects from the archive, and list those that are missing or damaged
    Verify {
        #[command(flatten)]
        node: NodeFile,
        /// Ask this node instead of the leader
        #[arg(long, value_name = "ID")]
        from_node: Option<u64>,
    },
    /// Give up the events of a lost object that has no copy, so that reads pass over them
    GiveUp {
        /// Name of the object, as `archive verify` prints it
        object: String,
        #[command(flatten)]
        node: NodeFile,
        /// Do it. This cannot be undone. Without this flag, the command only shows what is lost
        #[arg(long)]
        yes: bool,
    },
    /// Remove the directories that the region has left, such as after `recover`
    Prune {
        #[command(flatten)]
        node: NodeFile,
        /// Do it. This cannot be undone. Without this flag, the command only lists them
        #[arg(long)]
        yes: bool,
    },
}

/// The flag that names the region.
#[derive(Debug, clap::Args)]
pub struct NodeFile {
    /// Configuration file of a node of the region; it has the addresses of the nodes and the certificate
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
}

/// Runs the command.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Verify { node, from_node } => verify(node, from_node).await?,
        Command::GiveUp { object, node, yes } => give_up(node, &object, yes).await?,
        Command::Prune { node, yes } => prune(node, yes).await?,
    }
    Ok(Exit::Done)
}

async fn verify(NodeFile { config }: NodeFile, from_node: Option<u64>) -> Result<()> {
    let region = region_of(&config)?;
    let (mut bad, mut all) = (0, 0);
    for shard in 0..region.shards {
        let log = RemoteLog::open(&region, shard, from_node).await?;
        let mut object = log.verify_archived(1).await?;
        while object.next > 0 {
            all += 1;
            if !object.problem.is_empty() {
                eprintln!("error: {}", clean(&object.problem));
                bad += 1;
            }
            object = log.verify_archived(object.next).await?;
        }
    }
    ensure!(bad == 0, "{bad} of {all} objects cannot be read (docs/runbooks/backups.md)");
    println!("whole: the log has {all} objects in the archive");
    Ok(())
}

async fn give_up(NodeFile { config }: NodeFile, object: &str, yes: bool) -> Result<()> {
    let loss = Loss::of(&Config::read(&config)?, &region_of(&config)?, object).await?;
    let positions = format!("{} to {}", loss.positions.start, loss.positions.end - 1);
    if yes {
        loss.accept().await?;
        println!("the events at positions {positions} are given up");
    } else {
        println!("the events at positions {positions} are lost; to give them up, add --yes");
    }
    Ok(())
}

async fn prune(NodeFile { config }: NodeFile, yes: bool) -> Result<()> {
    let folders = unused_folders(&region_of(&config)?).await?;
    if folders.is_empty() {
        println!(
            "no directory is unused; one stays in use until every node has switched to its copy"
        );
    }
    for folder in &folders {
        if yes {
            remove_folder(&Config::read(&config)?, folder).await?;
        }
        println!("{} {}", if yes { "removed" } else { "unused:" }, clean(folder));
    }
    if !yes && !folders.is_empty() {
        println!("earlier disks of this region may need them; to remove them, add --yes");
    }
    Ok(())
}

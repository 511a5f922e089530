//! `anabranch archive`.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::Exit;
use super::members::region_of;
use super::print::clean;
use anabranch_procedures::region::RemoteLog;

/// Check the archive of a running region
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Let a node read all its objects from the archive, and list those that are missing or damaged
    Verify {
        /// Configuration file of a node of the region; it has the addresses of the nodes and the certificate
        #[arg(
            long,
            short,
            env = "ANABRANCH_CONFIG",
            value_name = "FILE",
            default_value = "node.toml"
        )]
        config: PathBuf,
        /// Ask this node instead of the leader
        #[arg(long, value_name = "ID")]
        from_node: Option<u64>,
    },
}

/// Runs the command.
pub async fn run(Command::Verify { config, from_node }: Command) -> Result<Exit> {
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
    Ok(Exit::Done)
}

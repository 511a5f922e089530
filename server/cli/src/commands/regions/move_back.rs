//! `anabranch regions move-back`.

use anabranch_procedures::move_back;
use anyhow::Result;

use crate::commands::Exit;
use crate::commands::connect::Connect;
use crate::commands::print::clean;

/// Give a rebuilt region the homes and consumer groups back that its successor has taken over
///
/// Those that were moved since stay where they are. You can run this again.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the region
    region: String,
    /// Only list what would move
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Lists the homes, and moves them.
pub async fn run(Args { region, dry_run, connect }: Args) -> Result<Exit> {
    let client = connect.client().await?;
    let taken = move_back::taken_from(&region, &client).await?;
    if taken.is_empty() {
        println!("nothing that was taken from {region} is left to move back");
    }
    for one in taken {
        if !dry_run {
            one.give_to(&region, &client).await?;
        }
        let done = if dry_run { "would move" } else { "has moved" };
        println!("{} {done} to {region}", clean(&one.to_string()));
    }
    Ok(Exit::Done)
}

//! Measures backup and restore of one node, beside `cp`. The table is that of docs/recover/backup-and-restore.md.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anabranch_client::event;
use anyhow::ensure;
use clap::Args;
use tokio::process::Command;

use crate::disasters::{GIVE_UP_AFTER, until};
use crate::disk;
use crate::processes::Place;
use crate::target::{Target, scratch};
use crate::writers::{self, Load};

const NODE: Place = Place { region: 0, node: 0 };
/// Number of events in one append.
const BATCH: usize = 100;

/// Size of the store.
#[derive(Debug, Clone, Args)]
pub struct BackupArgs {
    /// Number of events
    #[arg(long, default_value_t = 2_000_000)]
    pub events: u64,
    /// Bytes of each payload
    #[arg(long, default_value_t = 256)]
    pub payload: usize,
    /// Folder for the data and the backup [default: the system's temporary folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
}

/// Fills a node, backs it up, destroys it and restores it. Prints the time of each step.
///
/// # Errors
/// A step fails, or the restored node lacks events.
pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let folder = scratch(args.data.as_deref())?;
    let folder = &folder.path().canonicalize()?;
    let mut target = Target::start(1, 1, folder)?;
    target.ready().await?;
    let at_most = args.events / BATCH as u64;
    let load =
        Load { batch: BATCH, clients: 8, payload: args.payload, within: Duration::MAX, at_most };
    writers::write_in(&target, 0..1, load).await?;
    let nodes = target.processes()?;
    let client = nodes.endpoints()[0].client()?;
    let binary = nodes.binary().canonicalize()?;
    let data = nodes.data(NODE)?.to_owned();
    let time = async |program: &Path, words: &str| {
        let mut command = Command::new(program);
        command.args(words.split(' ')).current_dir(folder).kill_on_drop(true);
        let began = Instant::now();
        let output = command.env("ANABRANCH_CONFIG", data.with_extension("toml")).output().await?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(began.elapsed().as_secs_f64())
    };

    let full = time(&binary, "backup create backup --new").await?;
    client.append("probe-1", event("Probed")).await?;
    let increment = time(&binary, "backup create backup").await?;
    let events = client.status().await?.position;
    nodes.kill(NODE).await?;
    std::fs::remove_dir_all(&data)?;
    time("sync".as_ref(), "-f backup").await?;
    let cp = time("cp".as_ref(), "-r --reflink=never backup copy").await?
        + time("sync".as_ref(), "-f copy").await?;
    let verify = time(&binary, "backup verify backup").await?;
    nodes.reconfigure(0, "node = 1", "node = 2")?;
    nodes.reconfigure(0, "id = 1", "id = 2")?;
    let restore = time(&binary, "restore backup --as installation").await?;
    let began = Instant::now();
    nodes.start_again(NODE)?;
    until(nodes, &[NODE], "all events", |status| status.position > events).await?;
    let client = nodes.endpoints()[0].client()?;
    client.append("probe-1", event("Probed")).timeout(GIVE_UP_AFTER).await?;
    let start = began.elapsed().as_secs_f64();

    let size_mb = disk::allocated(&folder.join("backup"))? as f64 / 1e6;
    println!("| {events} events, {size_mb:.0} MB | time | MB/s |\n|---|---|---|");
    for (step, seconds) in [
        ("`cp` and `sync` of the same bytes", cp),
        ("`backup create`", full),
        ("`backup verify`", verify),
        ("`restore`", restore),
        ("`restore`, start and first append (RTO)", restore + start),
    ] {
        println!("| {step} | {seconds:.2} s | {:.0} |", size_mb / seconds);
    }
    println!("| `backup create` after one more event | {increment:.2} s | |");
    Ok(())
}

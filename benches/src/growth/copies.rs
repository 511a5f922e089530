//! The cost of a new node and of backups, for a store whose old history is in an S3 server.

use std::path::Path;
use std::time::Duration;

use anabranch_client::Client;
use anabranch_server::config::{Backup, Span};
use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use super::bucket::Bucket;
use super::store::{MIB, NODE, Store};
use super::{Figures, figures};
use crate::disasters::{GIVE_UP_AFTER, repeat};
use crate::{cpu, disk};

/// Age of a generation at which the next one begins.
const KEEP: Span = Span::millis(5_000);
/// Time for the work that a new node does after it has joined. Its first scrub begins within that.
const AFTER_JOINING: Duration = Duration::from_secs(12);
const LOOK: Duration = Duration::from_millis(100);

/// Lets the node make two generations of a backup.
pub async fn backups(store: &mut Store) -> anyhow::Result<Figures> {
    let folder = store.data.with_file_name("backups");
    std::fs::create_dir(&folder)?;
    let backup = Backup {
        to: folder.display().to_string(),
        keys_to: None,
        every: Span::millis(1_000),
        keep: KEEP,
    };
    store.target.processes()?.edit(NODE, |config| config.backup = Some(backup))?;
    store.restart().await?;
    let first = bytes_with(&folder, "000001").await?;
    let both = bytes_with(&folder, "000002").await?;
    store.target.processes()?.edit(NODE, |config| config.backup = None)?;
    store.restart().await?;
    Ok(figures(&[
        ("first generation of a backup, MiB", first / MIB),
        ("the second, over that", (both - first) / first),
    ]))
}

/// Returns the size of all generations, once the one with this number is whole.
async fn bytes_with(folder: &Path, number: &str) -> anyhow::Result<f64> {
    let is_marker = |file: &Path| {
        file.ends_with("whole") && file.to_string_lossy().contains(&format!("/{number}-"))
    };
    let began = Instant::now();
    loop {
        // A file that is being written may vanish.
        let files = disk::files(folder).unwrap_or_default();
        if files.keys().any(|file| is_marker(file)) {
            return Ok(files.values().sum::<u64>() as f64);
        }
        ensure!(began.elapsed() < GIVE_UP_AFTER, "generation {number} is not made");
        sleep(LOOK).await;
    }
}

/// Adds a node, and waits until it has the aggregate of `stream`. Returns the figures, and the node's process.
pub async fn new_node(
    store: &mut Store,
    bucket: &Bucket,
    stream: &str,
) -> anyhow::Result<(Figures, anabranch_local::Process)> {
    let history = store.client.status().await?.archived_bytes as f64;
    let expected = store.client.aggregate(stream).get().await?.value;
    let nodes = store.target.processes()?;
    // The answers of the bucket cross the loopback twice, because of the proxy.
    let downloaded = || anyhow::Ok(loopback_bytes()? - bucket.traffic()[1]);
    let (began, before) = (Instant::now(), downloaded()?);
    let (process, address) = nodes.start_joiner()?;
    repeat(nodes, NODE, &["members", "--voters", "1,2"]).await?;
    let joiner = Client::builder().region("eu", [address]).build()?;
    while !joiner.aggregate(stream).get().await.is_ok_and(|found| found.value == expected) {
        ensure!(began.elapsed() < GIVE_UP_AFTER, "the new node lacks the aggregate of {stream}");
        sleep(LOOK).await;
    }
    let took = began.elapsed();
    sleep(AFTER_JOINING).await;
    let downloaded = downloaded()? - before;
    let written = cpu::written(&process.0.id().to_string())? as f64;
    let all = figures(&[
        ("history in the bucket, plain MiB", history / MIB),
        ("a node is added, s", took.as_secs_f64()),
        ("its downloads and those of the leader, MiB", downloaded / MIB),
        ("its writes, MiB", written / MIB),
        ("both, over the history", (downloaded + written) / history),
    ]);
    Ok((all, process))
}

/// Returns the bytes that all processes have sent over the loopback.
fn loopback_bytes() -> anyhow::Result<f64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counts = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let bytes = counts.and_then(|counts| counts.split_whitespace().next()?.parse().ok());
    bytes.context("/proc/net/dev has no loopback")
}

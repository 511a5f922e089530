//! Nodes of one region in one process, on real sockets.

mod addresses;
mod full;
mod health;
mod last_seat;
mod members;
mod metrics;
mod race;
mod recorded;
mod routes;
mod shards;
mod snapshots;
mod spent;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Client, event};
use anabranch_local::Plan;
use anabranch_local::ports::free_address;
use anabranch_local::wait::{SOON, until};
use anabranch_log::Writer;
use anabranch_log::derived::{Checkpoints, OpenError, Opened};
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_server::config::{Access, Config, Span};
use anabranch_server::env::{RealStorage, Storage};
use anabranch_server::identity::FolderError;
use anabranch_server::node::{Environment, Node, StartError};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

/// Returns configurations of `count` nodes of region `eu`, in their own folder.
fn region(count: u64) -> (TempDir, Vec<Config>) {
    let dir = tempfile::tempdir().unwrap();
    let plan = Plan::on_free_ports("test", dir.path(), &[("eu", count as usize)]);
    let configs = plan.install(0).unwrap();
    (dir, configs)
}

/// Does the same as [`region`], for tests that keep their first leader. A busy machine causes no election.
fn steady_region(count: u64) -> (TempDir, Vec<Config>) {
    let (dir, mut configs) = region(count);
    configs.iter_mut().for_each(make_steady);
    (dir, configs)
}

fn make_steady(config: &mut Config) {
    config.raft.election_min = Span::millis(1_500);
    config.raft.election_max = Span::millis(2_000);
}

async fn start(config: &Config) -> Node {
    try_start(config).await.unwrap()
}
async fn start_all(configs: &[Config]) -> Vec<Option<Node>> {
    let mut nodes = Vec::new();
    for config in configs {
        nodes.push(Some(start(config).await));
    }
    nodes
}
async fn try_start(config: &Config) -> Result<Node, StartError> {
    Node::start(config.clone().validate().unwrap(), Environment::system()).await
}

fn client(configs: &[Config]) -> Client {
    let addresses = configs[0].nodes.iter().map(|node| format!("http://{}", node.api));
    Client::builder().region("eu", addresses).timeout(SOON).build().unwrap()
}

/// Waits until one of the nodes is the leader, and returns its index.
async fn leader(nodes: &[Option<Node>]) -> usize {
    let leads =
        |node: &Node| node.shards().values().all(|shard| shard.raft().leadership().borrow().ready);
    let found = async {
        loop {
            if let Some(at) = nodes.iter().position(|node| node.as_ref().is_some_and(leads)) {
                return at;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, found).await.expect("a leader soon")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_leader_hands_over_and_comes_back_with_everything() {
    let (_dir, mut configs) = region(3);
    // Elections take too long to happen within this test, so a new leader must have been appointed by the old
    // one.
    for config in &mut configs {
        config.raft.election_min = Span::millis(30_000);
        config.raft.election_max = Span::millis(60_000);
    }
    let mut nodes = start_all(&configs).await;
    let client = client(&configs);
    client.append("s-1", event("Before")).await.unwrap();

    let first = leader(&nodes).await;
    let drained = nodes[first].take().unwrap();
    drained.drain().await;
    let second = timeout(Duration::from_secs(20), leader(&nodes)).await;
    assert_ne!(second.expect("leadership was handed over without an election"), first);
    client.append("s-1", event("Meanwhile")).await.unwrap();

    drained.drain().await;
    drop(drained);
    let witness = configs[first].data_dir.join("states/witness");
    std::fs::write(&witness, "").unwrap();
    nodes[first] = Some(start(&configs[first]).await);
    assert!(witness.exists(), "nothing from before the restart kept the states open");
    let back = nodes[first].as_ref().unwrap();
    let events = |node: &Node| {
        node.shards().values().map(|shard| shard.state().region(|r| r.position())).sum::<u64>()
    };
    until("the drained node catches up", async || events(back) >= 2).await;
    for node in nodes.iter().flatten() {
        node.drain().await;
    }
}

/// Storage with log and identity on a disk in memory, and everything else as in production.
struct OnMemory(MemoryDisk);

impl Storage for OnMemory {
    fn archive(&self, _: &str) -> std::io::Result<Arc<dyn anabranch_log::archive::Archive>> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn disk(&self, _: &Path) -> Arc<dyn Disk> {
        Arc::new(self.0.clone())
    }
    fn checkpoints(&self, data_dir: &Path) -> Result<(Arc<dyn Checkpoints>, Opened), OpenError> {
        RealStorage.checkpoints(data_dir)
    }
    fn drive(&self, writer: Writer) -> io::Result<()> {
        RealStorage.drive(writer)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_fails_reports_it() {
    let (_dir, configs) = region(1);
    let disk = MemoryDisk::new(1);
    let storage = Arc::new(OnMemory(disk.clone()));
    let environment = Environment { storage, ..Environment::system() };
    let node = Node::start(configs[0].clone().validate().unwrap(), environment).await.unwrap();
    let client = client(&configs);
    // The node records its birth in the background. That sync must not be the one that fails.
    until("the birth is recorded", async || {
        let identity = disk.content("identity.toml".as_ref()).unwrap();
        String::from_utf8(identity).unwrap().contains("incarnation = ")
    })
    .await;
    client.append("s-1", event("Written")).await.unwrap();
    disk.fail_sync(1);
    let lost = client.append("s-1", event("Lost")).timeout(Duration::from_secs(2)).await;
    assert!(lost.unwrap_err().is_unknown(), "after a failed sync the outcome is unknown");
    let reason = timeout(SOON, node.failed()).await.expect("the failure is reported");
    assert!(reason.starts_with("shard 0 has stopped: "), "{reason}");
    timeout(SOON, node.drain()).await.expect("a failed node still stops");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_with_a_missing_log_or_another_incarnation_is_refused() {
    let (_dir, configs) = region(1);
    let config = &configs[0];
    let node = start(config).await;
    client(&configs).append("s-1", event("Written")).await.unwrap();
    node.drain().await;
    drop(node);

    let identity = config.data_dir.join("identity.toml");
    let ours = std::fs::read_to_string(&identity).unwrap();
    let (before, digits) = ours.split_once("incarnation = \"").expect("the birth was recorded");
    let theirs = format!("{before}incarnation = \"{}{}", "0".repeat(32), &digits[32..]);
    std::fs::write(&identity, theirs).unwrap();
    let refused = try_start(config).await.map(|_| ()).unwrap_err();
    let mixed = matches!(refused, StartError::Folder(FolderError::Incarnation { .. }));
    assert!(mixed, "{refused:?}");

    std::fs::write(&identity, &ours).unwrap();
    let log = config.data_dir.join("shard-0");
    std::fs::rename(&log, config.data_dir.join("elsewhere")).unwrap();
    let refused = try_start(config).await.map(|_| ()).unwrap_err();
    assert!(matches!(refused, StartError::Folder(FolderError::LogLost { .. })), "{refused:?}");

    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(config.data_dir.join("elsewhere"), &log).unwrap();
    let node = start(config).await;
    node.drain().await;
}

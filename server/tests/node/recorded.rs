//! Starts a node on data folders that earlier versions wrote.
//!
//! `server/recorded/1/` is the whole data folder of a node that had drained: identity, hard state, log,
//! checkpoint and states. It is too small to have an index file; `server/log/recorded` has some. A node
//! started on a copy must show every event and accept new ones. If it does not, the recorded bytes in
//! `replication/core` and `server/log` show which format broke.
//!
//! When a format changes, add the next name to [`FOLDERS`]. `ANABRANCH_RECORD=1 cargo test
//! -p anabranch-server --test node recorded` then writes that folder. It never replaces one.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_client::{Client, event};
use anabranch_server::config::{Config, Size};
use anabranch_server::gateway::regions::{self, Goal};
use tempfile::TempDir;
use tokio::time::Instant;

use super::{client, region, start};

/// Recorded folders in `server/recorded`, oldest first. The log of the first one has no secret.
const FOLDERS: [&str; 2] = ["1", "2"];

/// Number of events in a recorded folder.
const EVENTS: u64 = 12;

fn recorded_folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded").join(name)
}

/// Returns the configuration of a node that may own a recorded folder.
fn owner() -> (TempDir, Config) {
    let (dir, mut configs) = region(1);
    let mut config = configs.remove(0);
    config.log.reserve_size = Size(0);
    (dir, config)
}

async fn append(client: &Client, nth: u64) {
    let stream = format!("cart-{}", nth % 3);
    client.append(stream, event("ItemAdded").payload(nth.to_string())).await.unwrap();
}

/// Reads all events and returns their payloads.
async fn read(client: &Client) -> Vec<String> {
    let events = client.read_all().collect().await.unwrap();
    events.iter().map(|event| String::from_utf8_lossy(&event.payload).into_owned()).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap_or_else(|e| panic!("{}: {e}", from.display())) {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Writes the data folder of a node to `folder`.
async fn record(folder: &Path) {
    let (_dir, config) = owner();
    let node = start(&config).await;
    let client = client(std::slice::from_ref(&config));
    for nth in 0..EVENTS {
        append(&client, nth).await;
    }
    node.drain().await;
    drop(node);
    copy(&config.data_dir, folder);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_opens_the_data_folders_of_earlier_versions() {
    for name in FOLDERS {
        let folder = recorded_folder(name);
        if !folder.exists() && std::env::var_os("ANABRANCH_RECORD").is_some() {
            record(&folder).await;
        }
        let (_dir, config) = owner();
        copy(&folder, &config.data_dir);
        let node = start(&config).await;
        let client = client(std::slice::from_ref(&config));
        let recorded: Vec<String> = (0..EVENTS).map(|nth| nth.to_string()).collect();
        assert_eq!(read(&client).await, recorded, "events of recorded/{name}");
        append(&client, EVENTS).await;
        assert_eq!(read(&client).await.len() as u64, EVENTS + 1, "recorded/{name} and a new event");
        let shard = node.shards().values().next().unwrap();
        let is_signed = || shard.source().digests()[0].proof.is_some();
        assert_eq!(is_signed(), name != "1", "an old log signs only when an operator asks");
        let until = Instant::now() + Duration::from_secs(20);
        regions::change(shard, node.gossip(), node.config().region(), &Goal::Sign, until)
            .await
            .unwrap();
        assert!(is_signed());
        node.drain().await;
    }
}

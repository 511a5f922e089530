//! Two shards on one node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::{NodeId, RegionName, ShardId};
use anabranch_log::LogOptions;
use anabranch_log::derived::FileCheckpoints;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::disk::MemoryDisk;
use anabranch_server::env::{CHECKPOINTS, OsSeeds, RealStorage, SystemClock, TokioNet};
use anabranch_server::raft::{Identity, Node, Timings};
use anabranch_server::shard::{OpenError, Shard, ShardConfig, ShardParts};
use anabranch_server::views::states::SharedStates;
use tokio::sync::watch;

use crate::SOON;
use crate::world::{ready, submission};

fn eu() -> RegionName {
    RegionName::new("eu").unwrap()
}

fn config(shard: ShardId, shards: u16) -> ShardConfig {
    ShardConfig {
        is_guest: false,
        has_backup: false,
        has_disk_key: false,
        shard,
        dir: PathBuf::from(format!("shard-{shard}")),
        members: vec![eu()],
        shards,
        timings: Timings::default(),
        drift_max: Duration::from_millis(500),
        archive: None,
        compact_every: Duration::from_secs(600),
        purge_after: None,
        scrub_every: Duration::from_secs(3_600),
        data_dir: Default::default(),
        nodes: Default::default(),
        memory: Default::default(),
        remembered: anabranch_core::region::REMEMBERED_BYTES,
        log: LogOptions::new([shard.0 as u8; 16]),
    }
}

fn parts(disk: &MemoryDisk) -> ShardParts {
    let disk = Arc::new(disk.clone());
    let states = Arc::new(MemoryStates::new());
    ShardParts {
        files_of_states: Arc::new(anabranch_log::derived::states::MemoryStates::new()),
        time: Default::default(),
        siblings: Default::default(),
        scheme: Arc::new(anabranch_server::env::Ed25519),
        keys: None,
        identity: Arc::new(Identity::new(eu(), NodeId(1))),
        disk: disk.clone(),
        states: Arc::new(SharedStates::over(states.clone())),
        checkpoints: Arc::new(FileCheckpoints::new(disk, CHECKPOINTS, states)),
        storage: Arc::new(RealStorage),
        net: Arc::new(TokioNet),
        tls: None,
        clock: Arc::new(SystemClock::new()),
        seeds: Arc::new(OsSeeds),
        gossip: watch::channel(None).1,
    }
}

async fn open(parts: &ShardParts, shard: ShardId) -> Shard {
    let opened = Shard::open(config(shard, 2), parts.clone()).await.expect("it opens");
    let address = || "127.0.0.1:1".to_owned();
    let node = Node { raft_address: address(), api_address: address() };
    opened.raft().initialize(BTreeMap::from([(1, node)])).await.expect("it is alone");
    ready(&opened).await;
    opened
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_shards_of_a_node_take_appends_and_keep_their_number() {
    let disk = MemoryDisk::new(1);
    for life in 1..=2 {
        let parts = parts(&disk);
        let shards = [open(&parts, ShardId(0)).await, open(&parts, ShardId(1)).await];
        for shard in &shards {
            shard.append(submission("cart-1", "milk"), 1, SOON).await.expect("it leads");
            assert_eq!(shard.state().region(|region| region.position()), life);
        }
        for shard in shards {
            shard.shutdown().await;
        }
    }
    let refused = Shard::open(config(ShardId(0), 3), parts(&disk)).await.err();
    assert!(
        matches!(refused, Some(OpenError::Shards { born: 2, configured: 3, .. })),
        "{refused:?}"
    );
}

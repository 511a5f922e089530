//! A region whose disks are full for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::event;
use anabranch_client::wire::StatusResponse;
use anabranch_core::Refusal;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Request, ShardId};
use anabranch_log::disk::MemoryDisk;
use anabranch_log::index::Direction;
use anabranch_log::{Lack, Room};
use anabranch_server::config::{Config, Size, Span};
use anabranch_server::node::{Environment, Node};
use anabranch_server::shard::{AppendError, Shard};
use tokio::time::{sleep, timeout};

use super::{OnMemory, SOON, leader, region, steady_region};

const STREAM: &str = "full-1";

fn submission() -> Submission {
    let event = Event {
        stream: STREAM.into(),
        id: None,
        kind: "Happened".into(),
        metadata: BTreeMap::new(),
        payload: vec![b'.'; 500].into(),
    };
    let request = Request { producer: None, events: vec![event] };
    Submission::from(request)
}

async fn start(config: &Config, disk: &MemoryDisk) -> Node {
    let storage = Arc::new(OnMemory(disk.clone()));
    let environment = Environment { storage, ..Environment::system() };
    let started = Node::start(config.clone().validate().unwrap(), environment).await;
    started.expect("it starts, even if the disk is full")
}

struct Region {
    disks: Vec<MemoryDisk>,
    nodes: Vec<Option<Node>>,
    /// Number of acknowledged events.
    written: u64,
}

impl Region {
    fn shard(&self, at: usize) -> Shard {
        self.nodes[at].as_ref().expect("it runs").shards()[&ShardId(0)].clone()
    }

    fn fill(&self, at: usize) {
        self.disks[at].set_capacity(Some(self.disks[at].used()));
    }

    async fn try_append(&mut self, at: usize) -> Result<(), AppendError> {
        let appended = self.shard(at).append(submission(), 1, SOON).await.map(drop);
        self.written += u64::from(appended.is_ok());
        appended
    }

    /// Appends until node `at` reports this room, or less.
    async fn append_until(&mut self, leader: usize, at: usize, room: Room) {
        let filling = async {
            while self.shard(at).room() != room {
                self.fill(at);
                match self.try_append(leader).await {
                    Ok(()) => {}
                    Err(AppendError::Refused(Refusal::DiskFull)) => {
                        sleep(Duration::from_millis(10)).await
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        };
        timeout(SOON, filling).await.expect("a full disk is noticed");
    }

    /// Waits until the node holds every acknowledged event, and reads them.
    async fn holds_everything(&self, at: usize) {
        let state = self.shard(at).state().clone();
        let mut applied = state.applied();
        let held = applied.wait_for(|applied| applied.position >= self.written);
        timeout(SOON, held).await.expect("it catches up").expect("it runs");
        let from = self.written - 1;
        let read = state.store().read_stream(STREAM, from, Direction::Forward, 1, 1).unwrap();
        assert_eq!(read[0].revision, from);
    }

    async fn room_again(&self, at: usize) {
        self.disks[at].set_capacity(None);
        let shard = self.shard(at);
        let again = async {
            while shard.room() != Room::Ok {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(SOON, again).await.expect("the node notices by itself that there is room");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_continues_after_full_disks_without_restarts() {
    let (_dir, configs) = steady_region(3);
    let disks: Vec<_> = (1..=3).map(MemoryDisk::new).collect();
    let mut nodes = Vec::new();
    for (config, disk) in configs.iter().zip(&disks) {
        nodes.push(Some(start(config, disk).await));
    }
    let first = leader(&nodes).await;
    let mut region = Region { disks, nodes, written: 0 };
    let follower = (first + 1) % 3;
    region.append_until(first, follower, Room::None).await;
    for _ in 0..50 {
        region.try_append(first).await.expect("two of three have room");
    }
    region.holds_everything(first).await;
    region.room_again(follower).await;
    region.holds_everything(follower).await;

    // The leader uses its reserve, and refuses appends.
    region.append_until(first, first, Room::Low).await;
    region.fill(first);
    for _ in 0..10 {
        let refused = region.try_append(first).await.unwrap_err();
        assert!(matches!(refused, AppendError::Refused(Refusal::DiskFull)), "{refused:?}");
    }
    let client = super::client(&configs[first..=first]);
    let own = |status: StatusResponse| {
        status.regions.into_iter().find(|region| region.region == "eu").expect("it is a member")
    };
    let status = client.status_at(&configs[first].nodes[first].api).await.unwrap();
    assert_eq!(status.leader, status.node);
    let own = own(status);
    assert!(own.held && own.problem.contains("is full"), "{own:?}");
    // It hands the leadership to a node with room, and the region continues.
    let successor = async {
        loop {
            let now = leader(&region.nodes).await;
            if now != first {
                return now;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let next = timeout(SOON, successor).await.expect("another node leads");
    region.try_append(next).await.expect("two of three have room");
    region.room_again(first).await;
    for at in 0..3 {
        region.holds_everything(at).await;
    }
    for node in region.nodes.iter().flatten() {
        timeout(SOON, node.drain()).await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_stop_and_start_on_a_full_disk() {
    let (_dir, configs) = steady_region(3);
    let disks: Vec<_> = (1..=3).map(MemoryDisk::new).collect();
    let mut nodes = Vec::new();
    for (config, disk) in configs.iter().zip(&disks) {
        nodes.push(Some(start(config, disk).await));
    }
    let first = leader(&nodes).await;
    let mut region = Region { disks, nodes, written: 0 };
    let follower = (first + 1) % 3;
    region.append_until(first, follower, Room::None).await;
    let node = region.nodes[follower].take().unwrap();
    timeout(SOON, node.drain()).await.expect("it does not wait for room");
    drop(node);
    region.fill(follower);
    region.nodes[follower] = Some(start(&configs[follower], &region.disks[follower]).await);
    assert_ne!(region.shard(follower).room(), Room::Ok);
    region.room_again(follower).await;
    region.try_append(first).await.expect("it leads");
    region.holds_everything(follower).await;
    for node in region.nodes.iter().flatten() {
        timeout(SOON, node.drain()).await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_out_of_open_files_reports_it_and_continues_when_it_can() {
    let (_dir, mut configs) = region(1);
    configs[0].log.segment_size = Size(64 * 1024);
    let disk = MemoryDisk::new(1);
    let nodes = vec![Some(start(&configs[0], &disk).await)];
    leader(&nodes).await;
    let mut region = Region { disks: vec![disk.clone()], nodes, written: 0 };
    disk.set_open_files_max(0);
    let shard = region.shard(0);
    let writer = shard.clone();
    let writing = tokio::spawn(async move {
        let mut written = 0;
        while written < 300 {
            match writer.append(submission(), 1, SOON).await {
                Ok(_) => written += 1,
                Err(AppendError::Refused(Refusal::FilesShort)) => {
                    sleep(Duration::from_millis(10)).await
                }
                Err(error) => panic!("{error}"),
            }
        }
        written
    });
    let stalled = async {
        while shard.lack() != Some(Lack::Files) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, stalled).await.expect("the next segment needs a file");
    let refused = region.try_append(0).await.unwrap_err();
    assert!(matches!(refused, AppendError::Refused(Refusal::FilesShort)), "{refused:?}");
    let client = super::client(&configs);
    let status = client.status_at(&configs[0].nodes[0].api).await.unwrap();
    let problem = &status.regions[0].problem;
    assert!(problem.contains("as many files and connections open as it may"), "{problem}");
    assert!(!problem.contains("full"), "{problem}");
    disk.set_open_files_max(u64::MAX);
    region.written += timeout(SOON, writing).await.expect("it goes on").unwrap();
    region.holds_everything(0).await;
    for node in region.nodes.iter().flatten() {
        timeout(SOON, node.drain()).await.expect("it stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_takes_deletions_and_compaction_makes_room_again() {
    let (_dir, mut configs) = region(1);
    let log = &mut configs[0].log;
    (log.segment_size, log.reserve_size) = (Size(64 << 10), Size(1 << 20));
    (log.compress, log.compact_every) = (false, Span::millis(100));
    let disk = MemoryDisk::new(1);
    disk.set_capacity(Some(3 << 20));
    let node = start(&configs[0], &disk).await;
    let shard = node.shards()[&ShardId(0)].clone();
    let client = super::client(&configs);
    let big = || client.append(STREAM, event("Big").payload(vec![b'.'; 30 << 10]));
    while shard.room() == Room::Ok {
        let _ = big().timeout(Duration::from_secs(2)).await;
    }
    let refused = shard.append(submission(), 1, SOON).await.unwrap_err();
    assert!(matches!(refused, AppendError::Refused(Refusal::DiskFull)), "{refused:?}");
    client.delete(STREAM).await.unwrap();
    super::until("there is room", async || shard.room() == Room::Ok).await;
    big().await.unwrap();
    node.drain().await;
}

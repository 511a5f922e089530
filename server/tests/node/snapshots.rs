//! Nodes that need entries which their region has purged.

use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_client::{AppendError, Client, Condition, EventId, EventQuery, Refusal, event};
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_server::config::{Config, Size, Span};
use anabranch_server::node::{Environment, Node, Restore, RestoreError, Scope, Survivor};
use anabranch_server::shard::Shard;
use anabranch_server::shard::snapshot::Chunk;
use bytes::Bytes;
use tempfile::TempDir;
use tokio::time::timeout;

use super::members::{shard, voters};
use super::{OnMemory, SOON, client, leader, region, until};

const KEPT: &str = "kept-1";

/// Nodes that purge at once, on disks in memory.
struct Purging {
    configs: Vec<Config>,
    disks: Vec<MemoryDisk>,
    nodes: Vec<Option<Node>>,
    /// Payloads of the events that are not deleted.
    kept: Vec<Bytes>,
    dir: TempDir,
}

impl Purging {
    /// Starts the first `founders` of `count` nodes.
    async fn start(founders: u64, count: u64) -> Self {
        let (dir, mut configs) = region(count);
        let master = dir.path().join("master.key");
        std::fs::write(&master, "ab".repeat(32)).unwrap();
        for (id, config) in (1..).zip(&mut configs) {
            config.bootstrap = (1..=founders).collect();
            config.join = id > founders;
            config.master_key_file = Some(master.clone());
            config.log.segment_size = Size(64 << 10);
            config.log.compress = false;
            config.log.reserve_size = Size(0);
            config.log.compact_every = Span::millis(100);
            config.log.purge_after = Span::millis(0);
        }
        let disks = (0..count).map(MemoryDisk::new).collect();
        let nodes = (0..count).map(|_| None).collect();
        let mut region = Self { configs, disks, nodes, kept: Vec::new(), dir };
        for at in 0..founders {
            region.run(at as usize).await;
        }
        region.keep_one().await;
        region
    }

    fn environment(&self, at: usize) -> Environment {
        Environment { storage: Arc::new(OnMemory(self.disks[at].clone())), ..Environment::system() }
    }

    async fn run(&mut self, at: usize) {
        let config = self.configs[at].clone().validate().unwrap();
        let gossip = &self.configs[at].nodes[at].gossip;
        until("the last run frees its port", async || UdpSocket::bind(gossip).is_ok()).await;
        self.nodes[at] = Some(Node::start(config, self.environment(at)).await.unwrap());
    }

    async fn stop(&mut self, at: usize) {
        self.nodes[at].take().unwrap().drain().await;
    }

    async fn stop_all(&mut self) {
        for node in self.nodes.iter_mut().rev().filter_map(Option::take) {
            node.drain().await;
        }
    }

    fn shard(&self, at: usize) -> Shard {
        shard(self.nodes[at].as_ref().unwrap())
    }

    /// Appends an event that stays. Its payload is encrypted with a new key.
    async fn keep_one(&mut self) {
        let subject = format!("person-{}", self.kept.len());
        let kept = event("Kept").payload(subject.clone()).subject(&subject);
        client(&self.configs).append(KEPT, kept).await.unwrap();
        self.kept.push(subject.into());
    }

    /// Appends an event that takes most of its part, and whose block is too large for the cache.
    async fn keep_large(&self) {
        let noise = |nth: u32| (nth.wrapping_mul(nth).wrapping_mul(0x9e37_79b9) >> 24) as u8;
        let large = event("Kept").payload(Vec::from_iter((0..80_000).map(noise)));
        client(&self.configs).append("large-1", large).await.unwrap();
    }

    /// Writes and deletes events, until all running nodes have purged the present end of the log.
    async fn purge(&mut self) {
        self.keep_one().await;
        let client = client(&self.configs);
        let shards = Vec::from_iter(self.nodes.iter().flatten().map(shard));
        let end = shards.iter().map(Shard::last_index).max().unwrap();
        until("all nodes purge", async || {
            let events = vec![event("Gone").payload(vec![b'.'; 40]); 200];
            client.append("gone-1", events).await.unwrap();
            client.delete("gone-1").await.unwrap();
            shards.iter().all(|shard| shard.first_index() > end + 1)
        })
        .await;
        for (disk, _) in self.disks.iter().zip(&self.nodes).filter(|(_, node)| node.is_some()) {
            until("the old segments go, even while a follower is away", async || {
                let names = disk.list("shard-0/log".as_ref()).unwrap();
                let mut firsts = names.iter().filter_map(|name| name.strip_suffix(".seg"));
                firsts.all(|first| first.parse::<u64>().unwrap() > end + 1)
            })
            .await;
        }
    }

    /// Waits until a node has the leader's events, and reads them there.
    async fn check(&self, at: usize) {
        let leading = self.shard(leader(&self.nodes).await);
        let buckets = |shard: &Shard| shard.state().region(|region| *region.buckets());
        until("the node catches up", async || buckets(&self.shard(at)) == buckets(&leading)).await;
        until("it serves", async || self.shard(at).why_withheld().is_none()).await;
        let address = format!("http://{}", self.configs[at].nodes[at].api);
        let client = Client::builder().region("eu", [address]).timeout(SOON).build().unwrap();
        let read = client.read_stream(KEPT).collect().await.unwrap();
        assert_eq!(Vec::from_iter(read.into_iter().map(|event| event.payload)), self.kept);
    }

    fn installs(&self, at: usize) -> u64 {
        self.shard(at).state().tally().snapshots_installed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_founder_heals_after_it_has_lost_its_disk_and_its_keys() {
    let mut region = Purging::start(1, 3).await;
    region.run(1).await;
    region.run(2).await;
    let all = voters(&region.configs[0].nodes, None);
    region.shard(0).raft().change_membership(all, SOON).await.unwrap();
    region.purge().await;
    region.keep_one().await;
    region.stop(0).await;
    region.disks[0] = MemoryDisk::new(9);
    region.run(0).await;
    until("it is ready", async || region.shard(0).why_not_healthy().is_none()).await;
    region.check(0).await;
    assert!(region.installs(0) > 0);
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_begins_from_a_snapshot_and_can_lead_alone() {
    let mut region = Purging::start(1, 2).await;
    region.purge().await;
    region.run(1).await;
    let alone = voters(&region.configs[0].nodes, Some(1));
    region.shard(0).raft().change_membership(alone, SOON).await.unwrap();
    region.stop(0).await;
    assert_eq!(region.installs(1), 1);
    region.keep_one().await;
    region.check(1).await;

    region.stop(1).await;
    region.run(1).await;
    region.keep_one().await;
    region.check(1).await;
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_began_from_a_snapshot_checks_conditions_and_the_tags_of_retries() {
    let mut region = Purging::start(1, 2).await;
    let client = client(&region.configs);
    let seat = |tag: &str| EventQuery::new(&["Taken"], &[tag]);
    let take = |stream: &str, id, tag: &str| {
        client.append(stream, event("Taken").id(EventId([id; 16])).tag(tag))
    };
    let free = |tag: &str| Condition::new(seat(tag));
    let (_, before) = client.read_query(seat("a")).collect_with_cursor().await.unwrap();
    let first = take("seat-1", 1, "a").condition(free("a")).await.unwrap().first;
    let (_, after) = client.read_query(seat("a")).collect_with_cursor().await.unwrap();
    take("gone-1", 2, "b").await.unwrap();
    region.purge().await;
    region.run(1).await;
    let alone = voters(&region.configs[0].nodes, Some(1));
    region.shard(0).raft().change_membership(alone, SOON).await.unwrap();
    region.stop(0).await;
    region.keep_one().await;

    let failed_by = |error: AppendError| Some(error.refusal()?.condition_failed()?.event);
    for stale in [free("a"), free("a").after(before)] {
        let error = take("seat-2", 3, "a").condition(stale).await.unwrap_err();
        assert_eq!(failed_by(error).as_ref(), Some(&first));
    }
    // Since this cursor, a stream was deleted and purged. No one can tell any more whether its reader had read it.
    let error = take("seat-2", 3, "a").condition(free("a").after(after)).await.unwrap_err();
    assert_eq!(error.refusal().unwrap().condition_failed().unwrap().stream, "gone-1");
    let (_, again) = client.read_query(seat("a")).collect_with_cursor().await.unwrap();
    take("seat-2", 3, "a").condition(free("a").after(again)).await.unwrap();
    let second = take("seat-3", 4, "b").condition(free("b")).await.expect("the match is purged");
    let retry = take("seat-3", 4, "b").condition(free("b")).await.unwrap();
    assert_eq!(retry.first, second.first);
    let other = take("seat-3", 4, "c").await.unwrap_err();
    assert!(
        matches!(other.refusal(), Some(Refusal::Invalid(wrong)) if wrong.field == "events.id"),
        "{other}"
    );
    client.delete("seat-3").await.unwrap();
    take("seat-4", 5, "b").condition(free("b")).await.expect("the match is deleted");
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_no_clients_while_it_needs_a_snapshot() {
    let mut region = Purging::start(1, 2).await;
    region.purge().await;
    // Without the master key, each transfer fails.
    region.configs[1].master_key_file = None;
    region.run(1).await;
    let (leading, behind) = (region.shard(0), region.shard(1));
    let both = voters(&region.configs[0].nodes, None);
    let says_why = async || behind.why_withheld().is_some_and(|why| why.contains("snapshot"));
    tokio::select! {
        changed = leading.raft().change_membership(both, SOON) => panic!("{changed:?}"),
        () = until("it says why", says_why) => {}
    }
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_or_set_back_gets_a_snapshot_and_can_recover_the_region() {
    let mut region = Purging::start(3, 3).await;
    region.check(2).await;
    region.stop(2).await;
    let older = region.disks[2].fork(7);
    region.purge().await;
    region.run(2).await;
    region.check(2).await;
    region.keep_one().await;
    region.check(2).await;
    assert_eq!(region.installs(2), 1);

    region.stop(2).await;
    region.disks[2] = older;
    region.run(2).await;
    region.check(2).await;
    until("it heals", async || !region.shard(2).raft().is_healing()).await;

    // No entry follows the snapshot of the survivor.
    region.stop_all().await;
    let config = region.configs[2].clone().validate().unwrap();
    let survivor = Survivor::open(config, &region.environment(2)).await.unwrap();
    survivor.recover(Scope::Installation, None).await.unwrap();
    region.run(2).await;
    region.keep_one().await;
    region.check(2).await;
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_is_fetched_from_another_node() {
    let mut region = Purging::start(3, 3).await;
    region.keep_large().await;
    region.purge().await;
    let disk = region.disks[2].clone();
    // Only a reader finds this damage. No purge may replace the files before.
    region.configs[2].log.purge = false;
    region.stop(2).await;
    region.run(2).await;
    rot(&disk, "shard-0/snapshot", "seg");
    assert!(region.shard(2).snapshot().unwrap().any(|chunk| chunk.is_err()));
    let reason = timeout(SOON, region.nodes[2].as_ref().unwrap().failed()).await.unwrap();
    assert!(reason.contains("the next start fetches one"), "{reason}");
    region.stop(2).await;
    region.run(2).await;
    assert!(region.shard(2).snapshot().unwrap().all(|chunk| chunk.is_ok()));

    for folder in ["shard-0/snapshot", "shard-0/heads"] {
        region.stop(2).await;
        let spoiled = files(&disk, folder.as_ref());
        assert!(!spoiled.is_empty(), "{folder} has files");
        spoiled.iter().for_each(|path| disk.set_content(path, &[0x55; 100]));
        region.keep_one().await;
        region.run(2).await;
        region.keep_one().await;
        region.check(2).await;
    }
    region.stop_all().await;
}

/// Flips a bit in the middle of the first file with this extension. In a snapshot, it takes the largest one.
fn rot(disk: &MemoryDisk, folder: &str, extension: &str) {
    let mut all = files(disk, folder.as_ref());
    all.retain(|path| path.extension().is_some_and(|it| it == extension));
    if folder.ends_with("snapshot") {
        all.sort_by_key(|path| std::cmp::Reverse(disk.content(path).unwrap().len()));
    }
    disk.flip_bit(&all[0], disk.content(&all[0]).unwrap().len() as u64 * 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_damaged_snapshots_restart_only_while_the_others_keep_a_quorum() {
    let mut region = Purging::start(3, 3).await;
    region.purge().await;
    region.stop_all().await;
    for at in 0..2 {
        region.configs[at].log.purge = false;
        region.configs[at].log.scrub_every = Span::millis(1_000);
        region.run(at).await;
    }
    rot(&region.disks[0], "shard-0/snapshot", "seg");
    let base = files(&region.disks[1], "shard-0/snapshot".as_ref());
    region.disks[1].flip_bit(base.iter().find(|file| file.ends_with("base")).unwrap(), 80);
    let damage = |region: &Purging, at| region.shard(at).state().integrity().damage.clone();
    until("both find it", async || (0..2).all(|at| damage(&region, at).is_some())).await;
    assert!(damage(&region, 1).unwrap().contains("/base"));
    region.keep_one().await;
    let has_failed = |region: &Purging, at| region.shard(at).raft().fatal().borrow().is_some();
    assert!(!has_failed(&region, 0) && !has_failed(&region, 1), "the third node is down");

    region.run(2).await;
    for _ in 0..2 {
        until("one stops", async || (0..2).any(|at| has_failed(&region, at))).await;
        let at = usize::from(has_failed(&region, 1));
        region.stop(at).await;
        region.keep_one().await;
        assert!(!has_failed(&region, 1 - at));
        region.run(at).await;
    }
    for at in 0..2 {
        region.check(at).await;
        let scrubbed = region.shard(at).state().integrity().scrubbed;
        until("it scrubs", async || region.shard(at).state().integrity().scrubbed > scrubbed).await;
        assert_eq!(damage(&region, at), None);
    }
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_names_a_damaged_file_of_heads_before_a_reader_meets_it() {
    let mut region = Purging::start(1, 1).await;
    region.purge().await;
    region.stop(0).await;
    region.configs[0].log.purge = false;
    region.run(0).await;
    region.check(0).await;
    rot(&region.disks[0], "shard-0/heads", "heads");
    let damage = || region.shard(0).state().integrity().damage.clone();
    until("it is found", async || damage().is_some_and(|it| it.contains(".heads"))).await;
    assert_eq!(region.shard(0).why_not_healthy(), None);
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_that_the_others_have_purged_is_replaced_by_a_snapshot() {
    let mut region = Purging::start(3, 3).await;
    region.configs[2].log.purge = false;
    region.stop(2).await;
    region.run(2).await;
    let client = client(&region.configs);
    for _ in 0..8 {
        client.append("gone-1", event("Big").payload(vec![b'.'; 30 << 10])).await.unwrap();
    }
    region.check(2).await;
    region.stop(2).await;
    region.purge().await;
    // Without its table, the segment is scanned, and the log does not open.
    region.disks[2].remove("shard-0/log/00000000000000000001.off".as_ref()).unwrap();
    rot(&region.disks[2], "shard-0/log", "seg");
    region.run(2).await;
    region.check(2).await;
    assert!(region.shard(2).snapshot().unwrap().all(|chunk| chunk.is_ok()));
    region.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_damage_that_it_cannot_repair_hands_over() {
    let mut region = Purging::start(2, 2).await;
    region.keep_large().await;
    region.purge().await;
    // No purge may replace the files.
    region.configs[1].log.purge = false;
    region.stop(1).await;
    region.run(1).await;
    region.check(1).await;
    let damaged = region.shard(1);
    until("it leads", async || {
        let leading = region.shard(leader(&region.nodes).await);
        let _ = leading.raft().transfer_leadership(Some(2), SOON).await;
        damaged.raft().leadership().borrow().ready
    })
    .await;
    rot(&region.disks[1], "shard-0/snapshot", "seg");
    assert!(damaged.snapshot().unwrap().any(|chunk| chunk.is_err()));
    until("the other node leads", async || leader(&region.nodes).await != 1).await;
    region.keep_one().await;
    region.stop_all().await;
}

/// Returns the files at or below a path.
fn files(disk: &MemoryDisk, path: &Path) -> Vec<PathBuf> {
    if disk.content(path).is_some() {
        return vec![path.into()];
    }
    disk.list(path).unwrap().iter().flat_map(|name| files(disk, &path.join(name))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_whole_snapshot_is_taken_in() {
    let mut region = Purging::start(1, 2).await;
    region.purge().await;
    let whole: Vec<_> = region.shard(0).snapshot().unwrap().map(Result::unwrap).collect();
    region.stop_all().await;
    let mut config = region.configs[1].clone();
    config.data_dir = region.dir.path().join("restored");
    let take_in = async |chunks: Vec<Bytes>| {
        let config = config.clone().validate().unwrap();
        let mut restore = Restore::begin(config, Scope::Node, Environment::system()).await?;
        let mut filling = restore.begin_snapshot()?;
        chunks.into_iter().try_for_each(|chunk| filling.push(chunk))?;
        restore.end_snapshot(filling).await
    };
    let content = |chunk: &Bytes| Chunk::decode(chunk.clone()).unwrap().1;
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        let mut bytes = whole[at].to_vec();
        bytes[whole[at].len() / 2] ^= 1;
        flipped[at] = bytes.into();
        let mut lacking = whole.clone();
        let is_needed = content(&lacking.remove(at)) != Chunk::Commands(Vec::new());
        let renumbered = (0..).zip(&lacking).map(|(nth, it)| content(it).encode(nth)).collect();
        for chunks in [flipped, lacking].into_iter().chain(is_needed.then_some(renumbered)) {
            let taken = take_in(chunks).await;
            let is_refused = matches!(&taken, Err(RestoreError::Snapshot(why)) if why.is_invalid());
            assert!(is_refused, "chunk {at}: {taken:?}");
        }
    }
    take_in(whole).await.unwrap();
}

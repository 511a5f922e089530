//! The nodes of a small region, with their interface.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{
    CHECKPOINTS, Listener, Net, OsSeeds, RealStorage, SystemClock, TokioNet,
};
use anabranch_core::region::REMEMBERED_BYTES;
use anabranch_core::{NodeId, RegionName, ShardId};
use anabranch_gateway::{Gateway, Parts, Settings};
use anabranch_gossip::Gossip;
use anabranch_log::LogOptions;
use anabranch_log::derived::FileCheckpoints;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::disk::MemoryDisk;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_raft::{Identity, Node, RaftService, Timings};
use anabranch_shard::{Shard, ShardConfig, ShardParts};
use anabranch_views::states::SharedStates;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use crate::{Api, serve};

/// Time that a test waits for something that should happen soon, on a busy machine.
pub(super) const SOON: Duration = Duration::from_secs(30);

pub(super) const SHARD: ShardId = ShardId(0);

/// Nodes of one region over loopback, with their API.
pub(super) struct Cluster {
    pub(super) addresses: Vec<String>,
    pub(super) shards: Vec<Shard>,
    pub(super) apis: Vec<Api>,
    /// Senders that give each node its gossip, if a test wants it.
    pub(super) gossip: Vec<watch::Sender<Option<Gossip>>>,
    remembered: usize,
    tasks: JoinSet<()>,
}

/// A node's listeners: Raft's and the interface's.
type Listeners = (Box<dyn Listener>, Box<dyn Listener>);

impl Cluster {
    /// A region without others.
    pub(super) async fn start(nodes: u64) -> Self {
        Self::start_with(nodes, Settings::default()).await
    }

    pub(super) async fn start_with(nodes: u64, settings: Settings) -> Self {
        Self::start_region("eu", &["eu"], nodes, settings).await
    }

    /// Region `name` of several.
    pub(super) async fn start_region(
        name: &str,
        regions: &[&str],
        nodes: u64,
        settings: Settings,
    ) -> Self {
        Self::start_remembering(name, regions, nodes, settings, REMEMBERED_BYTES).await
    }

    /// Does the same, with a deduplication window of `remembered` bytes.
    pub(super) async fn start_remembering(
        name: &str,
        regions: &[&str],
        nodes: u64,
        settings: Settings,
        remembered: usize,
    ) -> Self {
        let mut members = BTreeMap::new();
        let mut listeners = Vec::new();
        for node in 1..=nodes {
            let raft = TokioNet.listen("127.0.0.1:0").await.unwrap();
            let api = TokioNet.listen("127.0.0.1:0").await.unwrap();
            let raft_address = raft.local_addr().unwrap().to_string();
            let api_address = api.local_addr().unwrap().to_string();
            members.insert(node, Node { raft_address, api_address });
            listeners.push((raft, api));
        }
        let mut cluster = Self {
            addresses: members.values().map(|node| node.api_address.clone()).collect(),
            shards: Vec::new(),
            apis: Vec::new(),
            gossip: Vec::new(),
            remembered,
            tasks: JoinSet::new(),
        };
        let regions: Vec<_> = regions.iter().map(|name| RegionName::new(name).unwrap()).collect();
        for (node, listeners) in (1..).zip(listeners) {
            let identity = Identity::new(RegionName::new(name).unwrap(), NodeId(node));
            cluster.open(identity, regions.clone(), listeners, settings.clone()).await;
        }
        cluster.shards[0].raft().initialize(members).await.unwrap();
        let born = |shard: &Shard| shard.state().region(|region| region.origin().is_some());
        let until = Instant::now() + SOON;
        while !cluster.shards.iter().all(born) {
            assert!(Instant::now() < until, "the log is born");
            sleep(Duration::from_millis(20)).await;
        }
        cluster
    }

    async fn open(
        &mut self,
        identity: Identity,
        members: Vec<RegionName>,
        (raft, api): Listeners,
        settings: Settings,
    ) {
        let (net, clock): (Arc<dyn Net>, _) = (Arc::new(TokioNet), Arc::new(SystemClock::new()));
        let identity = Arc::new(identity);
        let (publish, gossip) = watch::channel(None);
        let config = ShardConfig {
            is_guest: false,
            has_backup: false,
            has_disk_key: false,
            shard: SHARD,
            dir: PathBuf::from("shard-0"),
            members,
            shards: 1,
            // The tests keep their first leader, so a busy machine must not cause an election.
            timings: Timings {
                election_min: Duration::from_millis(1_500),
                election_max: Duration::from_secs(2),
                ..Timings::default()
            },
            drift_max: Duration::from_secs(10),
            archive: None,
            compact_every: Duration::from_secs(600),
            purge_after: None,
            scrub_every: Duration::from_secs(3_600),
            data_dir: Default::default(),
            nodes: Default::default(),
            memory: Default::default(),
            remembered: self.remembered,
            log: LogOptions::new([7; 16]),
        };
        let disk = Arc::new(MemoryDisk::new(identity.node().0));
        let states = Arc::new(MemoryStates::new());
        let parts = ShardParts {
            files_of_states: Arc::new(anabranch_log::derived::states::MemoryStates::new()),
            time: Default::default(),
            siblings: Default::default(),
            scheme: Arc::new(anabranch_base::env::Ed25519),
            keys: None,
            identity: Arc::clone(&identity),
            disk: disk.clone(),
            states: Arc::new(SharedStates::over(states.clone())),
            checkpoints: Arc::new(FileCheckpoints::new(disk, CHECKPOINTS, states)),
            storage: Arc::new(RealStorage),
            net: Arc::clone(&net),
            tls: None,
            clock: clock.clone(),
            seeds: Arc::new(OsSeeds),
            gossip: gossip.clone(),
        };
        let shard = Shard::open(config, parts).await.unwrap();
        let service = RaftService::new(Arc::clone(&identity));
        service.mount(shard.raft());
        self.tasks.spawn(async move {
            anabranch_raft::serve(raft, service, None, std::future::pending()).await.unwrap();
        });
        let shards = BTreeMap::from([(SHARD, shard.clone())]);
        let parts = Parts {
            identity,
            shards,
            gossip,
            net,
            clock,
            tls: None,
            settings,
            traces: Default::default(),
            seeds: Arc::new(anabranch_base::env::OsSeeds),
        };
        let served = Api { gateway: Gateway::new(parts) };
        self.apis.push(served.clone());
        self.tasks.spawn(async move {
            serve(api, served.gateway, Default::default(), std::future::pending()).await.unwrap()
        });
        self.shards.push(shard);
        self.gossip.push(publish);
    }

    pub(super) fn leads(&self, node: usize) -> bool {
        self.shards[node].raft().leadership().borrow().mine
    }
    /// The node that leads.
    pub(super) fn leader(&self) -> usize {
        (0..self.shards.len()).find(|node| self.leads(*node)).expect("one leads")
    }
    pub(super) async fn channel(&self, node: usize) -> Channel {
        let address = format!("http://{}", self.addresses[node]);
        Channel::from_shared(address).unwrap().connect().await.unwrap()
    }
    pub(super) async fn events(&self, node: usize) -> EventsClient<Channel> {
        EventsClient::new(self.channel(node).await)
    }
}

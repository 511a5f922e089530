//! Nodes whose data is out of date or lost, and that report it.

use std::collections::BTreeMap;

use anabranch_client::event;
use anabranch_client::wire::cluster_client::ClusterClient;
use anabranch_client::wire::events_client::EventsClient;
use anabranch_client::wire::read_request::Target;
use anabranch_client::wire::refusal::{NotMember, Reason};
use anabranch_client::wire::{AppendRequest, ReadRequest, StatusRequest};
use anabranch_core::ShardId;
use anabranch_proto::convert::refusal_of;
use anabranch_server::config::Size;
use anabranch_server::node::Node;
use anabranch_server::raft;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::*;

async fn channel(config: &Config) -> Channel {
    let own = config.nodes.iter().find(|node| node.id == config.node).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", own.api)).unwrap();
    endpoint.connect().await.unwrap()
}

async fn health(config: &Config) -> i32 {
    let mut client = HealthClient::new(channel(config).await);
    let asked = HealthCheckRequest { service: String::new() };
    client.check(asked).await.unwrap().into_inner().status
}

async fn becomes(config: &Config, wanted: ServingStatus) {
    let wanted = wanted as i32;
    let polled = async {
        while health(config).await != wanted {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(SOON, polled).await.unwrap_or_else(|_| panic!("node {} is not {wanted}", config.node));
}

fn group(node: &Option<Node>) -> raft::RaftGroup {
    node.as_ref().unwrap().shards()[&ShardId(0)].raft().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_is_not_healthy_even_if_no_other_node_tells_it() {
    let (_dir, configs) = region(3);
    let nodes = start_all(&configs).await;
    let first = leader(&nodes).await;
    for config in &configs {
        becomes(config, ServingStatus::Serving).await;
    }
    let leaves = (first + 1) % 3;
    let stay: BTreeMap<u64, raft::Node> = group(&nodes[first]).status().voters;
    let stay = stay.into_iter().filter(|(id, _)| *id != configs[leaves].node).collect();
    group(&nodes[first]).change_membership(stay, SOON).await.unwrap();
    becomes(&configs[leaves], ServingStatus::NotServing).await;
    becomes(&configs[first], ServingStatus::Serving).await;
    for node in nodes.iter().flatten() {
        node.drain().await;
    }
}

/// Removes a node from its region.
async fn take_out(nodes: &[Option<Node>], leads: usize, leaves: u64) {
    let leader = group(&nodes[leads]);
    let mut stay: BTreeMap<u64, raft::Node> = leader.status().voters;
    stay.remove(&leaves);
    leader.change_membership(stay, SOON).await.unwrap();
}

fn assert_not_member(status: &Status, node: u64) {
    let reason = refusal_of(status).and_then(|refusal| refusal.reason);
    assert_eq!(reason, Some(Reason::NotMember(NotMember { node })), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_tells_all_callers_and_clients_continue_on_other_nodes() {
    let (_dir, configs) = region(3);
    let mut nodes = start_all(&configs).await;
    let client = client(&configs);
    client.append("s-1", event("Before")).await.unwrap();
    let first = leader(&nodes).await;
    let leaves = (first + 1) % 3;
    let left = &configs[leaves];
    let id = configs[leaves].node;
    let mut events = EventsClient::new(channel(left).await);
    let target = Some(Target::Stream("s-1".into()));
    let read = ReadRequest { target, ..ReadRequest::default() };
    let follow = ReadRequest { follow: true, ..read.clone() };
    let mut followed = events.read(follow).await.unwrap().into_inner();
    take_out(&nodes, first, id).await;
    client.append("s-1", event("After")).await.unwrap();

    let ended = async {
        loop {
            if let Err(status) = followed.message().await {
                return status;
            }
        }
    };
    assert_not_member(&timeout(SOON, ended).await.expect("a subscription ends"), id);
    // The result is the same after a restart, because other nodes tell the node again.
    for restarts in [false, true] {
        if restarts {
            nodes[leaves].take().unwrap().drain().await;
            nodes[leaves] = Some(start(left).await);
            becomes(left, ServingStatus::NotServing).await;
        }
        let mut events = EventsClient::new(channel(left).await);
        let refused = async {
            loop {
                match events.read(read.clone()).await {
                    Err(status) => return status,
                    Ok(_) => sleep(Duration::from_millis(50)).await,
                }
            }
        };
        assert_not_member(&timeout(SOON, refused).await.expect("a read is refused"), id);
        assert_not_member(&events.append(AppendRequest::default()).await.unwrap_err(), id);
        let mut cluster = ClusterClient::new(channel(left).await);
        let status = cluster.status(StatusRequest { shard: 0 }).await.unwrap().into_inner();
        assert!(status.nodes.iter().all(|node| node.node != id), "{:?}", status.nodes);
        let problem = &status.regions[0].problem;
        assert!(problem.contains(&format!("node {id} is not a member of region eu")), "{problem}");
    }
    for _ in 0..6 {
        // Each client begins with another node.
        let fresh = super::client(&configs);
        assert_eq!(fresh.read_stream("s-1").collect().await.unwrap().len(), 2);
        fresh.append("s-2", event("Elsewhere")).await.unwrap();
    }
    for node in nodes.iter().flatten() {
        node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_record_is_not_healthy_and_says_why() {
    const EVENTS: u64 = 1_100;
    let (_dir, mut configs) = region(1);
    configs[0].log.segment_size = Size(64 * 1024);
    let client = client(&configs);
    let nodes = start_all(&configs).await;
    leader(&nodes).await;
    // At a start, Raft looks for the ends of terms by halving the log. It never reads the entry at five eighths.
    let fill = async |entries| {
        for _ in 0..entries {
            client.append("other-1", event("Filled")).await.unwrap();
        }
    };
    fill(60).await;
    // Each stream takes more than one segment. After the restart, the global order continues behind the first
    // one.
    for stream in ["s-1", "s-2", "s-3"] {
        let happened = || event("Happened").payload(format!("{stream} {}", ".".repeat(60)));
        let events: Vec<_> = (0..EVENTS).map(|_| happened()).collect();
        client.append(stream, events).await.unwrap();
    }
    fill(35).await;
    let node = nodes[0].as_ref().unwrap();
    let mut order = node.shards()[&ShardId(0)].state().order_moved();
    let followed = order.wait_for(|position| *position == 3 * EVENTS + 95);
    timeout(SOON, followed).await.expect("all of it is final").unwrap();
    node.drain().await;
    drop(nodes);
    // This start writes the index files of the full segments.
    start(&configs[0]).await.drain().await;
    damage(&configs[0].data_dir.join("shard-0/log"), "s-1 ...");

    let node = start(&configs[0]).await;
    leader(&[Some(node.clone())]).await;
    let refused = client.read_stream("s-1").collect().await.unwrap_err();
    assert!(refused.to_string().contains("is damaged"), "{refused}");
    becomes(&configs[0], ServingStatus::NotServing).await;
    let status = client.status().await.unwrap();
    let problem = &status.regions[0].problem;
    assert!(problem.contains("damaged-record.md") && problem.contains("record "), "{problem}");
    assert!(!status.regions[0].held, "it takes appends");
    client.append("s-1", event("After")).await.unwrap();
    node.drain().await;
}

/// Changes one byte of a log, at the first place that contains a text.
fn damage(log: &Path, text: &str) {
    let mut files: Vec<_> =
        std::fs::read_dir(log).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    for file in files.iter().filter(|file| file.extension().is_some_and(|end| end == "seg")) {
        let mut bytes = std::fs::read(file).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|found| found == text.as_bytes()) {
            bytes[at] ^= 1;
            return std::fs::write(file, bytes).unwrap();
        }
    }
    panic!("no segment holds {text:?}");
}

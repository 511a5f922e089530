//! Nodes that have forgotten what they acknowledged must not vote until they have caught up.

use anabranch_core::Incarnation;
use anabranch_log::disk::MemoryDisk;
use tokio::time::timeout;

use crate::cluster::{Cluster, SOON, TIMINGS, TestNode, eventually};

async fn born() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    cluster.write("before").await.unwrap();
    cluster.converge().await;
    cluster.bear(Incarnation(7));
    cluster
}

/// Two nodes acknowledge an entry. Then one of them is down, and the disk of the other is lost. The third
/// node could become the leader without the entry if the empty node voted for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_does_not_vote() {
    let mut cluster = born().await;
    let leader = cluster.leader().await;
    let lags = cluster.follower().await;
    let loses = (1..=3).find(|id| ![leader, lags].contains(id)).unwrap();
    cluster.node(lags).stop().await;
    cluster.write("acknowledged by the other two").await.unwrap();
    cluster.node(leader).crash().await;
    cluster.node(loses).lose_disk().await;
    cluster.node(lags).start().await;

    eventually("it is told", || cluster.nodes[&loses].group().lacks_log()).await;
    assert!(!cluster.nodes[&lags].group().leadership().borrow().mine, "nobody voted for it");
    cluster.node(leader).start().await;
    cluster.converge().await;
    let payloads = cluster.nodes[&lags].tally.lock().payloads();
    assert!(payloads.iter().any(|payload| payload.starts_with(b"acknowledged")), "{payloads:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_of_the_log_does_not_make_its_first_node_the_only_voter_again() {
    let mut cluster = Cluster::start(1).await;
    // One message takes 4 MiB.
    for _ in 0..20 {
        cluster.write(vec![7; 512 << 10]).await.unwrap();
    }
    for id in [2, 3] {
        cluster.nodes.entry(id).or_insert(TestNode::new(id)).start().await;
    }
    cluster.bear(Incarnation(7));
    cluster.nodes[&1].group().change_membership(cluster.members(), SOON).await.unwrap();
    cluster.converge().await;

    let first = cluster.node(1);
    first.stop().await;
    first.tally = Default::default();
    first.disk = MemoryDisk::new(1);
    first.disk.set_capacity(Some(9 << 20));
    first.start().await;
    eventually("it has a part", || first.log().durable_index() > Some(2)).await;
    for node in cluster.nodes.values_mut() {
        node.crash().await;
    }
    let first = cluster.node(1);
    first.tally = Default::default();
    first.disk.set_capacity(None);
    first.start().await;
    eventually("it seems alone", || first.group().status().voters.len() == 1).await;
    let elected = timeout(TIMINGS.election_max * 2, cluster.leader()).await;
    assert!(elected.is_err(), "{elected:?} leads");

    cluster.node(2).start().await;
    cluster.node(3).start().await;
    cluster.converge().await;
    cluster.node(2).crash().await;
    cluster.node(3).crash().await;
    cluster.node(3).start().await;
    cluster.write("its vote is needed").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_older_disk_catches_up_and_votes_again() {
    let mut cluster = born().await;
    let set_back = cluster.follower().await;
    let older = cluster.nodes[&set_back].disk.fork(0);
    cluster.write("after the copy").await.unwrap();
    cluster.converge().await;
    let node = cluster.node(set_back);
    node.stop().await;
    node.disk.restore(&older);
    node.start().await;
    cluster.converge().await;
    let leader = cluster.leader().await;
    cluster.node(leader).crash().await;
    cluster.write("it is needed for a quorum").await.unwrap();
}

/// Only the leader and the node that is set back have acknowledged an entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_older_disk_helps_no_node_to_lead_without_what_it_forgot() {
    let mut cluster = born().await;
    let lags = cluster.follower().await;
    cluster.node(lags).stop().await;
    let leader = cluster.leader().await;
    let set_back = cluster.follower().await;
    let older = cluster.nodes[&set_back].disk.fork(0);
    cluster.write("acknowledged by the other two").await.unwrap();
    let node = cluster.node(set_back);
    node.stop().await;
    node.disk.restore(&older);
    node.start().await;
    eventually("it is told", || cluster.nodes[&set_back].group().is_healing()).await;
    cluster.node(leader).crash().await;
    cluster.node(lags).start().await;
    let elected = timeout(TIMINGS.election_max * 5, cluster.leader()).await;
    assert!(elected.is_err(), "{elected:?} leads");
    cluster.node(leader).start().await;
    cluster.converge().await;
    let payloads = cluster.nodes[&set_back].tally.lock().payloads();
    assert!(payloads.iter().any(|payload| payload.starts_with(b"acknowledged")), "{payloads:?}");
    assert!(!cluster.nodes[&set_back].group().is_healing());
}

/// A region is only created when all of its first members are there. Until then, an empty log does not mean a
/// loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_are_there_once_each_of_them_has_answered() {
    let mut cluster = Cluster::stopped(3).await;
    for id in [1, 2] {
        cluster.node(id).start().await;
    }
    let members = cluster.members();
    cluster.nodes[&1].group().initialize(members).await.unwrap();
    let leader = cluster.leader().await;
    let group = cluster.nodes[&leader].group().clone();
    let (said, mut waits_for) = tokio::sync::mpsc::unbounded_channel();
    let there = tokio::spawn(async move {
        group.voters_are_there(|nodes| said.send(nodes.to_vec()).unwrap()).await;
    });
    let waits = async { while waits_for.recv().await.expect("it waits") != [3] {} };
    timeout(SOON, waits).await.expect("it waits for the third");
    assert!(!there.is_finished());
    cluster.node(3).start().await;
    timeout(SOON, there).await.expect("all are there").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_tells_its_followers_if_the_log_is_whole() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let told = || cluster.nodes[&follower].group().was_told_whole(SOON);
    assert!(!told());
    cluster.nodes[&leader].group().tell_whole(true);
    eventually("it is whole", told).await;
    cluster.nodes[&leader].group().tell_whole(false);
    eventually("it may not be", || !told()).await;
}

/// After the change the leader sends nothing to the removed node. When the node asks others for a vote, they
/// tell it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_learns_that_it_has_left() {
    let mut cluster = born().await;
    let leader = cluster.leader().await;
    let leaves = cluster.follower().await;
    cluster.node(leaves).stop().await;
    let mut stay = cluster.members();
    stay.remove(&leaves);
    let group = cluster.nodes[&leader].group().clone();
    group.change_membership(stay.clone(), SOON).await.unwrap();
    cluster.node(leaves).start().await;
    let has_left = |cluster: &Cluster, id| cluster.nodes[&id].group().has_left();
    eventually("the node that was down is told", || has_left(&cluster, leaves)).await;
    assert!(stay.keys().all(|id| !has_left(&cluster, *id)));

    stay.remove(&leader);
    group.change_membership(stay.clone(), SOON).await.unwrap();
    eventually("the former leader knows it from its own log", || has_left(&cluster, leader)).await;
    assert_ne!(group.status().leader, Some(leader), "it no longer names itself as the leader");
    drop(group);
    cluster.node(leader).stop().await;
    cluster.node(leader).start().await;
    eventually("also after a restart", || has_left(&cluster, leader)).await;
    assert!(stay.keys().all(|id| !has_left(&cluster, *id)));
}

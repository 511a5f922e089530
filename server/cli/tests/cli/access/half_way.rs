//! Changes of a consumer group that reach only the first shard, because their user's quota ends there.

use anabranch_client::shard_of;
use anabranch_client::wire::change_group_request::{Change as Asked, Delete};
use anabranch_client::wire::groups_client::GroupsClient;
use anabranch_client::wire::{self, group_start};
use anabranch_core::ShardId;
use tonic::Status;

use super::*;

const SHARDS: u16 = 2;

/// Returns a connection with room for one append.
async fn short_of_quota(node: &Node, user: &str) -> GroupsClient<Channel> {
    node.user(user, &["consume *"]).await;
    node.done(&format!("access quota user {user} bytes-per-second 1"));
    GroupsClient::new(node.channel(Some(user)))
}

fn stops_half_way<T: std::fmt::Debug>(answer: Result<T, Status>) {
    let status = answer.unwrap_err();
    assert!(status.message().contains("before shard 1"), "{status}");
}

async fn change(node: &Node, user: &str, change: Asked) {
    let request =
        wire::ChangeGroupRequest { group: "g".into(), change: Some(change), ..Default::default() };
    stops_half_way(short_of_quota(node, user).await.change(request).await);
}

fn append_to_last_shard(node: &Node) {
    let mut streams = (0..).map(|id| format!("job-{id}"));
    let stream = streams.find(|stream| shard_of(stream, SHARDS) == ShardId(1)).unwrap();
    node.done(&format!("append {stream} Queued"));
}

fn await_lag(node: &Node, events: u64) {
    let words = format!("lag: {events} event");
    eventually(&words, || text(&node.run("groups describe g").stdout).contains(&words));
}

/// Waits until each shard has so many records of a type.
fn await_records(node: &Node, kind: &str, each: usize) {
    eventually(kind, || {
        let all = node.done("read --all");
        let records = all.lines().filter(|line| line.contains("$group-g@") && line.contains(kind));
        records.count() == each * usize::from(SHARDS)
    });
}

fn sharded() -> (TempDir, Node) {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| config.shards = SHARDS);
    append_to_last_shard(&node);
    (dir, node)
}

#[tokio::test]
async fn a_creation_is_completed_at_the_place_that_was_asked_for() {
    let (_dir, node) = sharded();
    let start = Some(wire::GroupStart { from: Some(group_start::From::End(Default::default())) });
    let request = wire::CreateGroupRequest { group: "g".into(), start, ..Default::default() };
    stops_half_way(short_of_quota(&node, "ann").await.create(request).await);
    append_to_last_shard(&node);
    await_lag(&node, 1);
}

#[tokio::test]
async fn a_reset_and_a_deletion_are_completed_once_also_after_a_crash() {
    let (_dir, mut node) = sharded();
    node.done("groups create g --category job --from end");
    change(&node, "ann", Asked::Reset(Default::default())).await;
    node.process.kill();
    node.process.spawn(anabranch::<&str>([]));
    await_lag(&node, 1);
    change(&node, "bob", Asked::Delete(Delete {})).await;
    await_records(&node, "GroupDeleted", 1);
    await_records(&node, "GroupStarted", 2);
}

#[tokio::test]
async fn a_new_group_does_not_inherit_the_progress_of_a_half_deleted_one() {
    let (_dir, node) = sharded();
    node.done("groups create g --category job --from end");
    change(&node, "ann", Asked::Delete(Delete {})).await;
    node.done("groups create g --category job");
    assert!(node.done("groups describe g").contains("lag: 1 event"));
}

#[tokio::test]
async fn a_deletion_that_is_sent_again_succeeds_after_the_leaders_have_completed_it() {
    let (_dir, node) = sharded();
    node.done("groups create g --category job");
    let delete = |id: u8| wire::ChangeGroupRequest {
        group: "g".into(),
        change: Some(Asked::Delete(Delete {})),
        id: vec![id; 16].into(),
        ..Default::default()
    };
    let mut groups = short_of_quota(&node, "ann").await;
    stops_half_way(groups.change(delete(1)).await);
    await_records(&node, "GroupDeleted", 1);
    assert!(groups.change(delete(1)).await.unwrap().into_inner().repeated);
    assert!(groups.change(delete(2)).await.unwrap_err().message().contains("does not exist"));
}

#[tokio::test]
async fn a_hand_over_is_completed_and_a_forced_one_without_the_old_home() {
    let (_dir, regions) = two_regions_down();
    let [eu, mut us] = Node::start(regions, |config| config.shards = SHARDS);
    append_to_last_shard(&eu);
    eu.done("groups create g --category job");
    change(&eu, "ann", Asked::HandOver("us".into())).await;
    await_records(&us, "GroupHandedOver", 1);
    eu.await_done("groups reset g start");
    await_records(&eu, "GroupHandedOver", 1);
    us.process.kill();
    change(&eu, "bob", Asked::TakeOver("eu".into())).await;
    await_records(&eu, "GroupHandedOver", 2);
    eu.done("groups consume g --limit 1");
}

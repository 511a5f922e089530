//! Calls that are on their way to a leader when it is lost.

use std::process::Command;
use std::time::Duration;

use anabranch_proto::v1::cluster_client::ClusterClient;
use anabranch_proto::v1::{StatusRequest, StatusResponse};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::region::{Region, eventually};
use crate::{anabranch, run};

/// Asks a node for the status of its region. The node passes the call on to its leader.
async fn status_of_region(endpoint: &str) -> Result<StatusResponse, Status> {
    let mut request = Request::new(StatusRequest::default());
    request.metadata_mut().insert("anabranch-region", "eu".parse().unwrap());
    request.set_timeout(Duration::from_secs(16));
    let channel = Channel::from_shared(endpoint.to_owned()).unwrap().connect_lazy();
    Ok(ClusterClient::new(channel).status(request).await?.into_inner())
}

/// Freezes the leader, and asks both followers. `then` happens to the leader while they wait.
async fn check(then: fn(&mut Region)) {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::from(Region::nodes::<3>(dir.path()));
    nodes.iter_mut().for_each(|node| node.spawn(anabranch::<&str>([])));
    let mut leader = 0;
    for node in &nodes {
        eventually("the node takes appends", || {
            run(["append", "probe", "Probed", "--endpoint", &node.endpoint]).status.success()
        });
        leader = status_of_region(&node.endpoint).await.unwrap().node;
    }
    let mut lost = nodes.remove(leader as usize - 1);
    let frozen = Command::new("kill").args(["-STOP", &lost.pid().to_string()]).status();
    assert!(frozen.unwrap().success());
    let meanwhile = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        then(&mut lost);
    };
    let [one, other] = [0, 1].map(|nth| status_of_region(&nodes[nth].endpoint));
    let (one, other, ()) = tokio::join!(one, other, meanwhile);
    assert_eq!([one.unwrap().region, other.unwrap().region], ["eu", "eu"]);
}

#[tokio::test]
async fn a_region_answers_although_its_leader_hangs() {
    check(|_| {}).await;
}

#[tokio::test]
async fn a_region_answers_although_its_leader_dies_with_the_call() {
    check(Region::kill).await;
}

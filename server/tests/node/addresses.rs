//! A client behind a load balancer, which is told another address of the leader.

use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Client, event};
use anabranch_local::wait::SOON;
use anabranch_server::config::PerNode;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{client, region, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leaders_address_is_used_only_if_it_leads_to_the_same_region() {
    let (_dir, mut ours) = region(1);
    let (_other_dir, others) = region(1);
    ours[0].advertise.api = Some(PerNode::Pattern("node-{node}:1".into()));
    let nodes = [start(&ours[0]).await, start(&others[0]).await];
    client(&others).append("other-1", event("Own")).await.unwrap();
    let [own, other] = [&ours, &others].map(|configs| configs[0].nodes[0].api.clone());

    // The advertised address leads to the node, to another installation, or into silence. It is dialled for the probe,
    // and again for a lane once it has answered some appends.
    for (leads_to, discovers, dials) in
        [(Some(&own), true, 2), (Some(&other), true, 1), (None, true, 1), (Some(&own), false, 0)]
    {
        let dialled = Arc::new(Mutex::new(0));
        let (count, own, leads_to) = (Arc::clone(&dialled), own.clone(), leads_to.cloned());
        let builder = Client::builder().region("eu", ["balancer:1"]).connector(move |uri| {
            let is_advertised = uri.host() == Some("node-1");
            *count.lock() += u32::from(is_advertised);
            let to = if is_advertised { leads_to.clone() } else { Some(own.clone()) };
            async move {
                let Some(to) = to else { return std::future::pending().await };
                TcpStream::connect(to).await
            }
        });
        // With these limits, an append that goes into silence fails.
        let builder = builder.timeout(SOON).attempt_timeout(SOON).connect_timeout(SOON);
        let builder = if discovers { builder } else { builder.given_addresses_only() };
        let client = builder.build().unwrap();
        let appending = async {
            let mut appends = 0;
            while appends < 16 || *dialled.lock() < dials {
                client.append("s-1", event("Sent")).await.unwrap();
                appends += 1;
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(SOON, appending).await.expect("the advertised address is dialled");
        assert_eq!(*dialled.lock() > 0, discovers);
    }
    assert!(client(&others).read_stream("s-1").collect().await.unwrap().is_empty());
    for node in &nodes {
        node.drain().await;
    }
}

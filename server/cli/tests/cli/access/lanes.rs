//! Lanes have the same door as gRPC.

use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};

use anabranch_client::AppendError;

use super::*;

/// Client that has opened a lane, if it got one, and whose connection for gRPC was cut after that.
pub(super) async fn on_lane_alone(node: &Node, builder: Builder) -> Client {
    let address = node.url.trim_start_matches("https://").to_owned();
    let opened = Arc::new(Mutex::new(Vec::new()));
    let all = Arc::clone(&opened);
    let dial = move |_| {
        let connect = || {
            let mut all = all.lock().unwrap();
            if all.len() == 2 {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            }
            let stream = TcpStream::connect(&address)?;
            stream.set_nonblocking(true)?;
            all.push(stream.try_clone()?);
            tokio::net::TcpStream::from_std(stream)
        };
        std::future::ready(connect())
    };
    let client = builder.connector(dial).build().unwrap();
    for _ in 0..20 {
        append(&client).await.unwrap();
    }
    let opened = opened.lock().unwrap();
    assert_eq!(opened.len(), 2);
    opened[0].shutdown(Shutdown::Both).unwrap();
    client
}

pub(super) async fn append(client: &Client) -> Result<(), AppendError> {
    client.append("orders-1", event("Placed")).await.map(drop)
}

#[tokio::test]
async fn a_lane_follows_each_change_of_its_user() {
    let (_dir, node) = Node::alone();
    let tls = &node.config.tls;
    let root = node.builder().identity_pem(read(&tls.cert), read(&tls.key));
    append(&on_lane_alone(&node, root).await).await.unwrap();

    node.user("ann", &["append orders", "read orders"]).await;
    let builder = |password| {
        node.builder().login(Login::password("ann", password)).timeout(Duration::from_secs(4))
    };
    let ann = on_lane_alone(&node, builder(PASSWORD)).await;
    append(&ann).await.unwrap();
    node.done("access revoke ann append orders");
    let refused = append(&ann).await.unwrap_err();
    assert!(matches!(refused.refusal(), Some(Refusal::Denied(_))), "{refused}");
    node.done("access allow ann append orders");
    append(&ann).await.unwrap();
    node.root().change_access([password("ann", "another password")]).await.unwrap();
    append(&ann).await.unwrap_err();

    node.done("access quota user ann connections 5");
    append(&on_lane_alone(&node, builder("another password")).await).await.unwrap_err();
}

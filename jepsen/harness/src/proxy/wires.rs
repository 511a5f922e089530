//! Proxies between the nodes of each region.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Traffic;
use super::tcp::{Proxy, Way};
use crate::cluster::NodeAt;

/// Addresses where a node listens for the other nodes of its region.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// Address for Raft.
    pub raft: SocketAddr,
    /// Address for gRPC. Other nodes forward appends to the leader there.
    pub api: SocketAddr,
}

/// Proxies between the nodes of each region.
#[derive(Debug, Default)]
pub struct Wires {
    /// Paths from the first node to the second.
    ways: BTreeMap<(NodeAt, NodeAt), Arc<Way>>,
    /// Proxies by the node that uses them, each with the address that the node wants to reach.
    proxies: BTreeMap<NodeAt, Vec<(SocketAddr, Proxy)>>,
}

impl Wires {
    /// Starts the proxies between these nodes of one region.
    ///
    /// # Errors
    /// A socket cannot be bound.
    pub async fn add(&mut self, nodes: &[(NodeAt, Addresses)]) -> io::Result<()> {
        for (from, _) in nodes {
            for (to, addresses) in nodes.iter().filter(|(to, _)| to != from) {
                for target in [addresses.raft, addresses.api] {
                    let there = self.way(*from, *to);
                    let back = self.way(*to, *from);
                    let proxy = Proxy::start(target, there, back).await?;
                    self.proxies.entry(*from).or_default().push((target, proxy));
                }
            }
        }
        Ok(())
    }
    /// Returns the path from one node to another, and creates it if necessary.
    fn way(&mut self, from: NodeAt, to: NodeAt) -> Arc<Way> {
        self.ways.entry((from, to)).or_insert_with(Way::new).clone()
    }
    /// Returns the addresses that a node wants to reach, each with the proxy that it must use instead.
    pub fn routes(&self, from: NodeAt) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
        self.proxies.get(&from).into_iter().flatten().map(|(to, proxy)| (*to, proxy.address()))
    }
    /// Cuts or heals the path from the first node to the second.
    pub fn set_cut(&self, way: (NodeAt, NodeAt), cut: bool) {
        self.ways[&way].set_cut(cut);
    }
    /// Sets a one-way delay between all nodes of a region.
    pub fn set_delay(&self, region: usize, by: Duration) {
        let within = self.ways.iter().filter(|((from, _), _)| from.0 == region);
        within.for_each(|(_, way)| way.set_delay(by));
    }
    /// Ends all cuts and delays.
    pub fn heal(&self) {
        for way in self.ways.values() {
            way.set_cut(false);
            way.set_delay(Duration::ZERO);
        }
    }
    /// Returns the number of bytes in all proxies.
    pub fn traffic(&self) -> Traffic {
        self.ways.values().map(|way| way.traffic()).sum()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;

    /// Sends a byte from one node to another along its route and back. Returns true if it came back.
    async fn speaks(wires: &Wires, from: NodeAt, listener: &TcpListener) -> bool {
        let to = listener.local_addr().unwrap();
        let (_, via) = wires.routes(from).find(|(target, _)| *target == to).expect("a route");
        let echo = async {
            let mut dialled = TcpStream::connect(via).await.unwrap();
            dialled.write_all(&[1]).await.unwrap();
            let (mut accepted, _) = listener.accept().await.unwrap();
            assert_eq!(accepted.read_u8().await.unwrap(), 1);
            accepted.write_all(&[2]).await.unwrap();
            assert_eq!(dialled.read_u8().await.unwrap(), 2);
        };
        timeout(Duration::from_secs(20), echo).await.is_ok()
    }

    async fn is_silent(wires: &Wires, from: NodeAt, listener: &TcpListener) -> bool {
        timeout(Duration::from_millis(300), speaks(wires, from, listener)).await.is_err()
    }

    #[tokio::test]
    async fn a_cut_path_stops_connections_opened_by_either_end_and_no_others() {
        let mut listeners = Vec::new();
        for _ in 0..6 {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let at = |nth: usize| listeners[nth].local_addr().unwrap();
        let nodes = [0, 1, 2]
            .map(|node| ((7, node), Addresses { raft: at(2 * node), api: at(2 * node + 1) }));
        let mut wires = Wires::default();
        wires.add(&nodes).await.unwrap();
        assert!(speaks(&wires, (7, 0), &listeners[2]).await);
        wires.set_cut(((7, 0), (7, 1)), true);
        // The requests of the first node and the answers to the second one use this path.
        assert!(is_silent(&wires, (7, 0), &listeners[2]).await);
        assert!(is_silent(&wires, (7, 1), &listeners[1]).await);
        assert!(speaks(&wires, (7, 0), &listeners[4]).await);
        assert!(speaks(&wires, (7, 2), &listeners[3]).await);
        assert!(wires.traffic().stopped > 0);
        wires.heal();
        // Connections that were held back arrive first.
        while timeout(Duration::from_millis(100), listeners[2].accept()).await.is_ok() {}
        while timeout(Duration::from_millis(100), listeners[1].accept()).await.is_ok() {}
        assert!(speaks(&wires, (7, 0), &listeners[2]).await);
        assert!(speaks(&wires, (7, 1), &listeners[1]).await);
    }
}

//! Asks the other voters for their time, over connections of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::group::RaftGroup;
use super::network::{Peer, Use};

/// Longest round trip of an answer that counts.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Answer of another node.
#[derive(Debug)]
pub struct TimeAnswer {
    /// Id of the node.
    pub node: u64,
    /// What it has told; `None` if it tells no time.
    pub body: Option<Bytes>,
    /// Time from the question to the answer.
    pub round_trip: Duration,
}

/// Connections to the other voters of a group.
pub struct TimeAsker {
    group: RaftGroup,
    peers: BTreeMap<(u64, String), Peer>,
}

impl TimeAsker {
    /// Returns an asker without connections.
    pub fn new(group: RaftGroup) -> Self {
        Self { group, peers: BTreeMap::new() }
    }

    /// Reads the members again. Returns the other voters; `None` while this node knows no members.
    pub fn update(&mut self) -> Option<Vec<u64>> {
        let mut voters = self.group.status().voters;
        let is_known = !voters.is_empty();
        voters.remove(&self.group.identity().node().0);
        let mut known = std::mem::take(&mut self.peers);
        for (id, node) in &voters {
            let key = (*id, node.raft_address.clone());
            let new = || self.group.peers().peer(*id, node, Use::Heartbeat);
            let peer = known.remove(&key).unwrap_or_else(new);
            self.peers.insert(key, peer);
        }
        is_known.then(|| voters.into_keys().collect())
    }

    /// Asks them all at once. `hear` gets each answer as it arrives.
    pub async fn ask(&mut self, hear: impl Fn(TimeAnswer)) {
        let hear = &hear;
        let ask = |peer| async move { ask(peer).await.map(hear) };
        join_all(self.peers.values_mut().map(ask)).await;
    }
}

async fn ask(peer: &mut Peer) -> Option<TimeAnswer> {
    let mut client = peer.client().ok()?;
    let asked = Instant::now();
    let body = match timeout(ANSWER_WITHIN, client.time(peer.frame(Bytes::new()))).await {
        Ok(Ok(answer)) => Some(answer.into_inner().body),
        Ok(Err(status)) if status.code() == Code::Unimplemented => None,
        Ok(Err(_)) => {
            peer.link.on_broken();
            return None;
        }
        Err(_) => {
            peer.link.on_silence();
            return None;
        }
    };
    peer.link.on_heard();
    Some(TimeAnswer { node: peer.target, body, round_trip: asked.elapsed() })
}

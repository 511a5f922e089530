//! Connections to the other nodes of the region, and the wait for a leader's answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Dialled, Net, dial_api, pinging_endpoint};
use anabranch_core::Refusal;
use anabranch_proto::convert::{cause, never_sent, refusal_status, sources};
use anabranch_raft::{Leadership, Node};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;
use tonic::transport::Channel;

use super::Repeat;
use crate::{AppendError, Tls};

/// Largest number of connections kept. It covers the nodes of a region, and some that have left.
const CHANNELS_MAX: usize = 32;
/// Time between two checks of a connection that is in use, and the longest time to wait for an answer to one.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Time that a leader has to answer after it was replaced. It may still know the outcome. A leader that was
/// stopped or cut off never answers.
const LAST_WORD: Duration = Duration::from_millis(100);

/// Connections to nodes that are, or were, the leader.
pub struct Leaders {
    net: Arc<dyn Net>,
    tls: Dialled,
    connect_within: Duration,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl Leaders {
    pub fn new(net: Arc<dyn Net>, tls: Option<&Tls>, connect_within: Duration) -> Self {
        let tls = tls.map_or(Dialled::Plain, Tls::to_leaders);
        Self { net, tls, connect_within, channels: Mutex::default() }
    }

    /// Returns the connection to `address`. It is opened on first use.
    pub fn channel(&self, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.dial(address).map_err(|error| {
            no_leader(format!("the leader's address {address} is unusable: {error}"))
        })?;
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Waits for the answer of the leader at `address`, until `deadline` or until another node is the leader.
    pub async fn hear<T>(
        &self,
        address: &str,
        leadership: watch::Receiver<Leadership>,
        deadline: Instant,
        repeat: Repeat,
        asked: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let began = Instant::now();
        let silent = tokio::select! {
            biased;
            answered = asked => return answered.map_err(|status| {
                let is_leaders = sources(&status).next().is_none();
                if is_leaders { status } else { repeat.tell(lost(&status, address, began.elapsed())) }
            }),
            () = sleep_until(deadline) => no_answer(address, began.elapsed()),
            () = is_replaced(leadership, address) => replaced(address, began.elapsed()),
        };
        // The connection may be dead without our knowing.
        self.channels.lock().remove(address);
        Err(repeat.tell(silent))
    }

    fn dial(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint = pinging_endpoint(address, self.connect_within, KEEP_ALIVE)?;
        Ok(dial_api(&endpoint, &self.net, address, self.tls.clone()))
    }
}

/// Explains a status that was made on this side of the connection: the leader could not be asked, or was
/// lost after `waited`.
fn lost(status: &Status, address: &str, waited: Duration) -> Status {
    if never_sent(status) {
        return no_leader(format!("the leader at {address} cannot be reached"));
    }
    let why = format!("the leader at {address} was lost before it answered: {}", cause(status));
    AppendError::lost(why, waited).into()
}

fn no_leader(why: String) -> Status {
    refusal_status(Refusal::no_leader(why))
}

fn no_answer(address: &str, waited: Duration) -> Status {
    let why = format!("the leader at {address} did not answer in {waited:.1?}");
    AppendError::late(why, waited).into()
}

fn replaced(address: &str, waited: Duration) -> Status {
    let why = format!("the leader at {address} was replaced before it answered");
    AppendError::lost(why, waited).into()
}

/// Returns once another node has become the leader, and the one at `address` has had time to answer.
async fn is_replaced(mut leadership: watch::Receiver<Leadership>, address: &str) {
    let leads = |(_, node): &(u64, Node)| node.api_address == address;
    let another = |now: &Leadership| now.leader.as_ref().is_some_and(|leader| !leads(leader));
    if leadership.wait_for(another).await.is_err() {
        // The shard is closed on this node, so no change of the leader will be seen here.
        return std::future::pending().await;
    }
    sleep(LAST_WORD).await;
}

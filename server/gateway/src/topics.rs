//! Topics, with the rules of Kafka (docs/migrate/kafka.md, ADR 0033).
//!
//! Every node answers every request, so a client never has to leave its region:
//!
//! - Records are appended like other events, and so go to the home of their topic ([`produce`]).
//! - They are fetched from this node's own log ([`fetch`]).
//! - Requests about groups and transactions go to the leader of their home region ([`coordinator`]).

mod admin;
mod ahead;
mod aliases;
mod batch;
pub mod by_topic;
mod checked;
pub mod configs;
mod coordinator;
mod deletion;
mod epochs;
mod fault;
mod fetch;
mod first_use;
mod groups;
mod inert;
mod lag;
mod list_offsets;
mod lost;
mod memo;
mod metadata;
mod once;
pub mod parse;
mod partition;
mod patience;
mod produce;
mod progress;
mod promises;
mod reach;
mod reading;
mod record;
pub mod recovery;
mod residency;
pub(crate) mod restores;
mod sequences;
mod stranded;
#[cfg(test)]
mod tests;
mod transactions;

use std::sync::Arc;

use anabranch_base::env::Remote;
use anabranch_core::Region;
use anabranch_shard::ShardState;
use anabranch_views::offsets::Offsets;
use anabranch_views::states::SharedStates;
pub use by_topic::ByTopic;
pub use coordinator::Coordinator;
pub(crate) use coordinator::confine;
pub use epochs::{FIRST as FIRST_EPOCH, NO_EPOCH};
pub use fault::{Fault, of_code};
pub use fetch::{Fetch, Records};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};
pub use metadata::{Broker, Described, NO_ID};
pub use patience::Patience;
pub use produce::{Ack, Producing};
pub use progress::Progress;
use tokio::sync::watch;

use self::memo::Memo;
use self::metadata::Partition;
use crate::{Gateway, Pass};

/// Parts that the topics are served from.
pub struct Parts {
    /// The node's gateway.
    pub gateway: Gateway,
    /// Place for the offsets of category topics.
    pub states: Arc<SharedStates>,
    /// Name of the installation.
    pub cluster: String,
    /// Distance from the port of a node's API to its port for Kafka's clients.
    pub distance: i32,
    /// Number of partitions of a topic that is created on first use. With 0, none is.
    pub auto_partitions: u32,
}

/// The topics of a node. All sessions share them.
pub struct Topics {
    gateway: Gateway,
    offsets: Arc<Offsets>,
    /// Name of the installation.
    pub cluster: String,
    distance: i32,
    /// See [`Parts::auto_partitions`].
    pub auto_partitions: u32,
    starts: Memo<Partition, partition::Start>,
    /// Ends of runs of deleted events, by the offset from which a consumer has read.
    holes: Memo<(Partition, u64), u64>,
    times: Memo<Partition, list_offsets::Times>,
    searches: once::Searches,
    /// Number of events in a stream of promises, if all of them are kept.
    kept_promises: Memo<String, u64>,
    /// Times of the last warnings about withheld records.
    warned: Memo<Partition, tokio::time::Instant>,
    /// Times of the last warnings about clients that are not served, by address and name.
    turned_away: Memo<(std::net::IpAddr, String), tokio::time::Instant>,
}

impl Topics {
    /// Returns the topics, and their work in the background, which the caller must run. That ends after `stop`.
    pub fn open(
        parts: Parts,
        mut stop: watch::Receiver<bool>,
    ) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let Parts { gateway, states, cluster, distance, auto_partitions } = parts;
        let (offsets, counting) =
            Offsets::open(Arc::clone(gateway.first_shard().state()), states, stop.clone());
        let topics = Arc::new(Self {
            gateway,
            offsets,
            cluster,
            distance,
            auto_partitions,
            starts: Memo::default(),
            holes: Memo::default(),
            times: Memo::default(),
            searches: Arc::default(),
            kept_promises: Memo::default(),
            warned: Memo::default(),
            turned_away: Memo::default(),
        });
        topics.gateway.inner.topics.get_or_init(|| Arc::downgrade(&topics));
        let converting = stranded::keep_converting(Arc::clone(&topics));
        let converting = async move {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                _ = converting => {}
            }
        };
        (topics, join(counting, converting).map(drop).boxed())
    }

    /// Returns the gateway of the node.
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns the applied state. The global order is that of one log, so this protocol needs a region with one shard.
    fn state(&self) -> &Arc<ShardState> {
        self.gateway().first_shard().state()
    }

    fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        self.gateway.region(look)
    }

    /// Returns a random number that is not negative.
    fn random(&self) -> i64 {
        self.gateway().seeds().next_u128() as i64 & i64::MAX
    }
}

impl Gateway {
    /// Returns the topics while this node serves them.
    pub fn topics(&self) -> Option<Arc<Topics>> {
        self.inner.topics.get()?.upgrade()
    }
}

/// The calls of one client, on one connection.
pub struct Session {
    /// The topics.
    pub kafka: Arc<Topics>,
    /// Other end of the connection.
    pub remote: Remote,
    /// The caller. Until it has logged in, it may do nothing.
    pub pass: Arc<Pass>,
    /// Name that the client gives itself.
    pub client: String,
    /// Id that the client was told to join a group with.
    pub new_member: Option<String>,
    outcomes: sequences::Outcomes,
    /// Number of fetches so far.
    fetches: usize,
    aliases: aliases::Aliases,
    ahead: ahead::Ahead,
}

impl Session {
    /// Begins the session of a client that has not logged in.
    pub fn new(kafka: Arc<Topics>, remote: Remote) -> Self {
        let pass = kafka.gateway().access().pass_of_user(":nobody");
        let (client, new_member, outcomes, fetches, aliases, ahead) = Default::default();
        Self { kafka, remote, pass, client, new_member, outcomes, fetches, aliases, ahead }
    }

    /// Returns the gateway of the node.
    pub fn gateway(&self) -> &Gateway {
        self.kafka.gateway()
    }
}

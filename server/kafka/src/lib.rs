//! The protocol of Kafka's clients, on a port of its own (docs/migrate/kafka.md, ADR 0033).
//!
//! Every node answers every request, so a client never has to leave its region:
//!
//! - Records are appended through the gateway, which carries them to the home of their topic ([`produce`]).
//! - They are fetched from this node's own log ([`fetch`]).
//! - Requests about groups and transactions go to the leader of their home region ([`coordinator`]).

mod admin;
mod ahead;
mod aliases;
mod batch;
mod brokers;
mod checked;
mod configs;
mod connection;
mod consoles;
mod coordinator;
mod counted;
mod deletion;
mod epochs;
mod fetch;
mod first_use;
mod groups;
mod inert;
mod lag;
mod list_offsets;
mod login;
mod lost;
mod memo;
mod once;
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
mod restores;
mod sequences;
mod stranded;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;
mod wire;

pub use coordinator::Coordinator;

use std::sync::Arc;

use anabranch_base::env::Listener;
use anabranch_gateway::Gateway;
use anabranch_shard::ShardState;
use anabranch_views::offsets::Offsets;
use anabranch_views::states::SharedStates;
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

use memo::Memo;
use topics::Partition;

/// Parts that the port is served from.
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

/// Things that all connections share.
struct Kafka {
    gateway: Gateway,
    offsets: Arc<Offsets>,
    cluster: String,
    distance: i32,
    auto_partitions: u32,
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

impl Kafka {
    fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns the applied state. The global order is that of one log, so this protocol needs a region with one shard.
    fn state(&self) -> &Arc<ShardState> {
        self.gateway().shard_of_access().state()
    }

    /// Returns a random number that is not negative.
    fn random(&self) -> i64 {
        self.gateway().seeds().next_u128() as i64 & i64::MAX
    }
}

/// Serves Kafka's clients until `stop` is done, and then closes their connections.
pub async fn serve(
    listener: Box<dyn Listener>,
    parts: Parts,
    stop: impl Future<Output = ()> + Send,
) {
    serve_until(listener, parts, &mut Box::pin(stop)).await;
}

#[anabranch_base::boxed]
async fn serve_until(
    listener: Box<dyn Listener>,
    parts: Parts,
    stop: &mut (dyn Future<Output = ()> + Send + Unpin),
) {
    let Parts { gateway, states, cluster, distance, auto_partitions } = parts;
    let stopping = watch::Sender::new(false);
    let (offsets, counting) =
        Offsets::open(Arc::clone(gateway.shard_of_access().state()), states, stopping.subscribe());
    let kafka = Arc::new(Kafka {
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
    kafka.gateway().show_kafka_groups(Arc::<Kafka>::downgrade(&kafka));
    let accepting = async {
        let mut incoming =
            kafka.gateway().connections(listener, "kafka").take_until(Box::pin(stop));
        let mut open = JoinSet::new();
        open.spawn(stranded::keep_converting(Arc::clone(&kafka)));
        while let Some(Ok(stream)) = incoming.next().await {
            while open.try_join_next().is_some() {}
            open.spawn(connection::serve(Arc::clone(&kafka), stream));
        }
        open.shutdown().await;
        stopping.send_replace(true);
    };
    tokio::join!(accepting, counting);
}

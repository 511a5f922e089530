//! The protocol of KurrentDB's clients (docs/migrate/kurrentdb.md, ADR 0031).
//!
//! This room only translates. It appends through the gateway, reads and consumes through the node's own services, and
//! keeps nothing that must survive. Three ideas carry it:
//!
//! - An append is answered once this node holds it, also if another region wrote it. These clients have no session
//!   token, and expect to read what they wrote ([`mod@write`]).
//! - A position names the log that it counts in. Another region finds the same place in its own log ([`position`]).
//! - Settings and deletions are records of retention, in one append with the event that clients see ([`settings`]).

mod batch;
mod discovery;
mod error;
pub mod event;
mod filter;
pub mod link;
mod marker;
mod position;
mod read;
mod records;
pub mod settings;
mod show;
mod streams;
pub mod subject;
mod subscriptions;
mod tags;
mod withheld;
mod write;

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::grpc::Beside;
use anabranch_base::grpc::encoded::with_bodies;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, ReadOrder};
use anabranch_gateway::{Call, Gateway, Leader};
use anabranch_proto::kurrentdb::gossip_server::GossipServer;
use anabranch_proto::kurrentdb::persistent_subscriptions_server::PersistentSubscriptionsServer;
use anabranch_proto::kurrentdb::projections_server::ProjectionsServer;
use anabranch_proto::kurrentdb::server_features_server::ServerFeaturesServer;
use anabranch_proto::kurrentdb::streams_server::StreamsServer;
use anabranch_proto::kurrentdb_v2::streams_service_server::StreamsServiceServer;
use anabranch_shard::ShardState;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Status};

/// Longest wait for an election. Clients try only once more, and at once.
const LEADER_WITHIN: Duration = Duration::from_secs(3);

/// Address at which a node serves KurrentDB's clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The address of the API. `$all` has the regional order there.
    Api,
    /// The address `listen.global`, with its port. `$all` has the global order there.
    Global(u16),
}

/// The services of KurrentDB at one address. Clones share everything.
#[derive(Clone)]
pub struct KurrentDb {
    gateway: Gateway,
    port: Port,
    hubs: subscriptions::Hubs,
    outlines: Arc<link::Outlines>,
}

impl KurrentDb {
    /// Returns the services, to be served beside ours.
    pub fn beside(gateway: &Gateway, port: Port) -> Beside {
        let all = Self {
            gateway: gateway.clone(),
            port,
            hubs: Default::default(),
            outlines: Arc::default(),
        };
        if gateway.shards().count() > 1 {
            return Beside { reword: error::needs_one_shard, ..Beside::default() };
        }
        let bytes_max = gateway.settings().limits.message_bytes();
        let streams = StreamsServer::new(all.clone()).max_decoding_message_size(bytes_max);
        let routes = Routes::new(with_bodies(streams))
            .add_service(
                StreamsServiceServer::new(all.clone()).max_decoding_message_size(bytes_max),
            )
            .add_service(PersistentSubscriptionsServer::new(all.clone()))
            .add_service(ServerFeaturesServer::new(all.clone()))
            .add_service(GossipServer::new(all.clone()))
            .add_service(ProjectionsServer::new(all));
        Beside { routes, reword: error::reword }
    }

    fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// Returns the applied state. `$all` is one log, so this protocol needs a region with one shard.
    fn state(&self) -> &Arc<ShardState> {
        self.gateway().shard_of_access().state()
    }

    fn order(&self) -> ReadOrder {
        if self.port == Port::Api { ReadOrder::Regional } else { ReadOrder::Global }
    }

    /// Returns the call of a request. Sends the client to the leader, if it asks for that.
    async fn enter<T>(&self, request: &mut Request<T>) -> Result<Call, Status> {
        let header = request.metadata().get("requires-leader");
        let wants_leader =
            header.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"));
        let call = self.gateway.call_of(request);
        self.gateway().check_member().map_err(error::refused)?;
        if wants_leader {
            self.check_leader().await?;
        }
        Ok(call)
    }

    /// Refuses unless this node leads. The global address never does: the leader's address has another order.
    async fn check_leader(&self) -> Result<(), Status> {
        if self.port != Port::Api {
            return Ok(());
        }
        match self.gateway().await_leader(LEADER_WITHIN).await.map_err(error::refused)? {
            Leader::Here => Ok(()),
            Leader::At(address) => Err(error::not_leader(&address)),
        }
    }

    /// Returns the time at which a call that begins now must be answered.
    fn deadline(&self, call: &Call) -> Instant {
        Instant::now()
            + anabranch_gateway::with_margin(
                call.within.unwrap_or(self.gateway().settings().append_within),
            )
    }

    /// Waits until this node holds what a caller has written.
    async fn await_written(&self, written: &Context, deadline: Instant) -> Result<(), Status> {
        if planted::is(Bug::KurrentDbAnswersEarly) {
            return Ok(());
        }
        self.state().await_context(written, deadline).await.map_err(|_| {
            Status::deadline_exceeded(
                "it was written, but has not reached this node yet; repeat the call",
            )
        })
    }
}

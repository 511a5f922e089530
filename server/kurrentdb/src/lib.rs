//! The protocol of KurrentDB's clients (docs/migrate/kurrentdb.md, ADR 0031).
//!
//! It reads their requests, and writes the answers. The rules are in [`anabranch_gateway::kurrentdb`].

mod batch;
mod discovery;
mod error;
pub mod event;
mod filter;
mod gathered;
mod read;
mod records;
mod show;
mod streams;
pub mod subject;
mod subscriptions;
mod tags;
mod withheld;

use std::time::Duration;

use anabranch_base::grpc::Beside;
use anabranch_base::grpc::encoded::with_bodies;
use anabranch_core::ReadOrder;
use anabranch_gateway::kurrentdb::Streams;
use anabranch_gateway::{Call, Gateway, Leader};
use anabranch_proto::kurrentdb::gossip_server::GossipServer;
use anabranch_proto::kurrentdb::persistent_subscriptions_server::PersistentSubscriptionsServer;
use anabranch_proto::kurrentdb::projections_server::ProjectionsServer;
use anabranch_proto::kurrentdb::server_features_server::ServerFeaturesServer;
use anabranch_proto::kurrentdb::streams_server::StreamsServer;
use anabranch_proto::kurrentdb_v2::streams_service_server::StreamsServiceServer;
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
    streams: Streams,
}

impl KurrentDb {
    /// Returns the services, to be served beside ours.
    pub fn beside(gateway: &Gateway, port: Port) -> Beside {
        let Some(streams) = Streams::of(gateway) else {
            return Beside { reword: error::needs_one_shard, ..Beside::default() };
        };
        let all = Self { gateway: gateway.clone(), port, hubs: Default::default(), streams };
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
}

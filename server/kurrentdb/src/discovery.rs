//! The questions with which clients find a node, and learn what it can do.

use std::sync::Arc;

use anabranch_core::EventId;
use anabranch_gateway::{Neighbour, Pass};
use anabranch_proto::kurrentdb as wire;
use anabranch_proto::kurrentdb::Empty;
use anabranch_proto::kurrentdb::gossip_server::Gossip;
use anabranch_proto::kurrentdb::members::{Address, Member};
use anabranch_proto::kurrentdb::projections_server::Projections;
use anabranch_proto::kurrentdb::server_features_server::ServerFeatures;
use tonic::{Request, Response, Status};

use super::event::{TICKS_PER_MS, Uuids};
use super::{KurrentDb, Port};

/// Version of KurrentDB whose calls are served. Clients decide by it which ones they make.
const VERSION: &str = "26.1.0";
/// States of a member.
const FOLLOWER: i32 = 6;
const LEADER: i32 = 8;
const REPLICA: i32 = 14;

/// Services and their methods, in lower case.
const METHODS: [(&str, &[&str]); 5] = [
    (
        "event_store.client.streams.streams",
        &["read", "append", "batchappend", "delete", "tombstone"],
    ),
    ("kurrentdb.protocol.v2.streams.streamsservice", &["appendsession", "appendrecords"]),
    (
        "event_store.client.persistent_subscriptions.persistentsubscriptions",
        &[
            "create",
            "update",
            "delete",
            "read",
            "getinfo",
            "list",
            "replayparked",
            "restartsubsystem",
        ],
    ),
    ("event_store.client.gossip.gossip", &["read"]),
    ("event_store.client.server_features.serverfeatures", &["getsupportedmethods"]),
];

/// Splits `host:port`. An IPv6 address loses its brackets.
pub(super) fn host_and_port(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or_default())
}

/// Returns a node's id as a UUID of version 4. The client for Node crashes without a version and a variant.
fn instance_id(node: u64) -> EventId {
    let [a, b, c, d, e, f, g, h] = node.to_be_bytes();
    EventId([0, 0, 0, 0, a, b, 0x40, 0, 0x80, 0, c, d, e, f, g, h])
}

#[tonic::async_trait]
impl ServerFeatures for KurrentDb {
    async fn get_supported_methods(
        &self,
        _: Request<Empty>,
    ) -> Result<Response<wire::Features>, Status> {
        let method = |service: &str, name: &str| {
            let features: &[&str] = match name {
                _ if service.ends_with("subscriptions") => &["stream", "all"],
                "read" => &["position", "events"],
                _ => &[],
            };
            wire::features::Method {
                name: name.to_owned(),
                service: service.to_owned(),
                features: features.iter().map(|&one| one.to_owned()).collect(),
            }
        };
        let methods = METHODS
            .iter()
            .flat_map(|(service, names)| names.iter().map(|name| method(service, name)));
        Ok(Response::new(wire::Features {
            methods: methods.collect(),
            version: VERSION.to_owned(),
        }))
    }
}

#[tonic::async_trait]
impl Gossip for KurrentDb {
    /// Names the nodes of this region. At the global address, a node names only itself: it does not know if the others
    /// have such an address.
    ///
    /// A caller that has not logged in learns only what it needs to connect: this node and the leader.
    async fn read(&self, request: Request<Empty>) -> Result<Response<wire::Members>, Status> {
        let is_anonymous = self.gateway().settings().access.is_some()
            && request.extensions().get::<Arc<Pass>>().is_none();
        self.gateway().check_member().map_err(super::error::refused)?;
        // During an election, the answer names no leader, and the client asks again. Only an error sends it to another node.
        if let Err(refusal) = self.gateway().await_leader(super::LEADER_WITHIN).await
            && self.gateway().is_isolated()
        {
            return Err(super::error::refused(refusal));
        }
        let own = self.gateway().identity().node().0;
        let global = self.gateway().settings().advertised.global.of(own);
        let member = |node: Neighbour| {
            let api = host_and_port(&node.address);
            let (state, (host, port)) = match self.port {
                Port::Global(_) if node.id != own => return None,
                Port::Api if is_anonymous && node.id != own && !node.is_leader => return None,
                Port::Global(port) => {
                    (LEADER, global.as_deref().map_or((api.0, port), host_and_port))
                }
                Port::Api if node.is_leader => (LEADER, api),
                Port::Api => (if node.is_voter { FOLLOWER } else { REPLICA }, api),
            };
            Some(Member {
                id: Uuids::Halves.write(instance_id(node.id)),
                ticks: (self.gateway().clock().unix_ms() * TICKS_PER_MS).cast_signed(),
                state,
                is_alive: node.is_alive,
                address: Some(Address { host: host.to_owned(), port: port.into() }),
            })
        };
        Ok(Response::new(wire::Members {
            members: self.gateway().neighbours().into_iter().filter_map(member).collect(),
        }))
    }
}

#[tonic::async_trait]
impl Projections for KurrentDb {
    async fn enable(
        &self,
        request: Request<wire::ProjectionRequest>,
    ) -> Result<Response<Empty>, Status> {
        match request.into_inner().name.unwrap_or_default().text.as_str() {
            "$by_category" | "$by_event_type" => Ok(Response::new(Empty {})),
            other => Err(Status::unimplemented(format!(
                "Anabranch does not have the projection {other:.80}; only $by_category and $by_event_type are built in"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_id_has_a_version_a_variant_and_the_whole_id_of_its_node() {
        assert_eq!(instance_id(3).to_string(), "00000000-0000-4000-8000-000000000003");
        assert_eq!(instance_id(u64::MAX).to_string(), "00000000-ffff-4000-8000-ffffffffffff");
    }
}

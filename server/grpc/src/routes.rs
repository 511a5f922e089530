//! The list of the services.

use anabranch_base::grpc::encoded::with_bodies;
use anabranch_core::Refusal;
use anabranch_gateway::Gateway;
use anabranch_proto::convert::refusal_status;
use anabranch_proto::keda::external_scaler_server::ExternalScalerServer;
use anabranch_proto::v1::access_server::AccessServer;
use anabranch_proto::v1::aggregates_server::AggregatesServer;
use anabranch_proto::v1::classes_server::ClassesServer;
use anabranch_proto::v1::cluster_server::ClusterServer;
use anabranch_proto::v1::conflicts_server::ConflictsServer;
use anabranch_proto::v1::events_server::EventsServer;
use anabranch_proto::v1::groups_server::GroupsServer;
use anabranch_proto::v1::residency_server::ResidencyServer;
use anabranch_proto::v1::retention_server::RetentionServer;
use anabranch_proto::v1::timers_server::TimersServer;
use anabranch_proto::v1::transactions_server::TransactionsServer;
use anabranch_proto::v1::workers_server::WorkersServer;
use tonic::service::{InterceptorLayer, Routes};
use tower::Layer;

use crate::Api;

/// Adds our services to `routes`. Each call must pass `check`, except those that ask about the cluster.
pub(crate) fn add_services(
    routes: Routes,
    api: &Api,
    check: fn(&Gateway) -> Result<(), Refusal>,
) -> Routes {
    let bytes_max = api.gateway.settings().limits.message_bytes();
    let events = EventsServer::new(api.clone())
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX);
    let aggregates = AggregatesServer::new(api.clone())
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX);
    let conflicts = ConflictsServer::new(api.clone())
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX);
    let gateway = api.gateway.clone();
    let checked = InterceptorLayer::new(move |request: tonic::Request<()>| {
        check(&gateway).map(|()| request).map_err(refusal_status)
    });
    routes
        .add_service(checked.layer(with_bodies(events)))
        .add_service(checked.layer(aggregates))
        .add_service(checked.layer(conflicts))
        .add_service(checked.layer(ClassesServer::new(api.clone())))
        .add_service(checked.layer(GroupsServer::new(api.clone())))
        .add_service(checked.layer(ResidencyServer::new(api.clone())))
        .add_service(checked.layer(RetentionServer::new(api.clone())))
        .add_service(checked.layer(TimersServer::new(api.clone())))
        .add_service(checked.layer(TransactionsServer::new(api.clone())))
        .add_service(checked.layer(WorkersServer::new(api.clone())))
        .add_service(checked.layer(ExternalScalerServer::new(api.clone())))
        .add_service(checked.layer(AccessServer::new(api.clone())))
        .add_service(ClusterServer::new(api.clone()))
}

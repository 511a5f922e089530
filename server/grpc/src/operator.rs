//! The services on the Raft port.
//!
//! A caller there has shown a certificate of the region. A change of the members needs that, because it can
//! end a region. So does a backup, because the log holds everything.

use anabranch_base::admission::Caller;
use anabranch_base::env::Remote;
use anabranch_gateway::elsewhere::{FINGERPRINT, STATUS};
use anabranch_gateway::forward::within;
use anabranch_gateway::refusal::not_leader;
use anabranch_gateway::route::decoded;
use anabranch_gateway::{Call, Gateway, WeakGateway};
use anabranch_proto::convert::REGION;
use anabranch_proto::internal::backup_server::{Backup, BackupServer};
use anabranch_proto::v1::cluster_server::{Cluster, ClusterServer};
use anabranch_proto::{Message, internal, v1};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::services::{Answer, Stream};

/// Returns the services for the region's operators, which are served beside Raft.
pub fn operator(gateway: &Gateway) -> Routes {
    let operator = || Operator { gateway: gateway.downgrade() };
    Routes::new(ClusterServer::new(operator())).add_service(BackupServer::new(operator()))
}

struct Operator {
    /// The node's gateway. Raft's connections live a moment longer than the node, so they must not keep its
    /// folder and ports.
    gateway: WeakGateway,
}

#[tonic::async_trait]
impl Cluster for Operator {
    async fn status(&self, request: Request<v1::StatusRequest>) -> Answer<v1::StatusResponse> {
        if request.metadata().contains_key(REGION) {
            return self.pass_on(STATUS, request).await;
        }
        let (gateway, call) = self.enter(&request)?;
        gateway.admin().status(call, request.into_inner()).await.map(Response::new)
    }

    async fn fingerprint(
        &self,
        request: Request<v1::FingerprintRequest>,
    ) -> Answer<v1::FingerprintResponse> {
        if request.metadata().contains_key(REGION) {
            return self.pass_on(FINGERPRINT, request).await;
        }
        let (gateway, call) = self.enter(&request)?;
        gateway.admin().fingerprint(call, request.into_inner()).await.map(Response::new)
    }

    async fn upgrade(&self, request: Request<v1::UpgradeRequest>) -> Answer<v1::UpgradeResponse> {
        let (gateway, call) = self.enter(&request)?;
        gateway.admin().upgrade(call, request.into_inner()).await.map(Response::new)
    }

    async fn confirm_clock(
        &self,
        request: Request<v1::ConfirmClockRequest>,
    ) -> Answer<v1::ConfirmClockResponse> {
        let (gateway, call) = self.enter(&request)?;
        gateway.admin().confirm_clock(call, request.into_inner()).await.map(Response::new)
    }

    async fn change_membership(
        &self,
        request: Request<v1::ChangeMembershipRequest>,
    ) -> Answer<v1::ChangeMembershipResponse> {
        let (gateway, call) = self.enter(&request)?;
        gateway
            .admin()
            .change_membership_as_operator(call, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn change_region(
        &self,
        request: Request<v1::ChangeRegionRequest>,
    ) -> Answer<v1::ChangeRegionResponse> {
        let (gateway, call) = self.enter(&request)?;
        gateway
            .admin()
            .change_region_as_operator(call, request.into_inner())
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl Backup for Operator {
    type CopySnapshotStream = Stream<internal::CopySnapshotResponse>;

    async fn begin(
        &self,
        request: Request<internal::BeginRequest>,
    ) -> Answer<internal::BeginResponse> {
        self.gateway()?.backups().begin(request.into_inner()).await.map(Response::new)
    }

    async fn read(
        &self,
        request: Request<internal::EntriesRequest>,
    ) -> Answer<internal::EntriesResponse> {
        self.gateway()?.backups().read(request.into_inner()).await.map(Response::new)
    }

    async fn copy_snapshot(
        &self,
        request: Request<internal::CopySnapshotRequest>,
    ) -> Answer<Self::CopySnapshotStream> {
        self.gateway()?.backups().copy_snapshot(request.into_inner()).await.map(Response::new)
    }

    async fn verify_archived(
        &self,
        request: Request<internal::VerifyArchivedRequest>,
    ) -> Answer<internal::VerifyArchivedResponse> {
        self.gateway()?.backups().verify_archived(request.into_inner()).await.map(Response::new)
    }

    async fn give_up_archived(
        &self,
        request: Request<internal::GiveUpArchivedRequest>,
    ) -> Answer<internal::GiveUpArchivedResponse> {
        self.gateway()?.backups().give_up_archived(request.into_inner()).await.map(Response::new)
    }

    async fn unused_folders(
        &self,
        request: Request<internal::UnusedFoldersRequest>,
    ) -> Answer<internal::UnusedFoldersResponse> {
        self.gateway()?.backups().unused_folders(request.into_inner()).await.map(Response::new)
    }
}

impl Operator {
    /// Asks the region that the request names, so that a repair can compare all regions.
    async fn pass_on<T: Message + Default>(
        &self,
        path: &str,
        mut request: Request<impl Message>,
    ) -> Answer<T> {
        let (gateway, call) = self.enter(&request)?;
        request.extensions_mut().insert(call.pass);
        let request = request.map(|message| message.encode_to_vec().into());
        decoded(gateway.answer_for_region(path, request).await?).map(Response::new)
    }

    fn enter<T>(&self, request: &Request<T>) -> Result<(Gateway, Call), Status> {
        let gateway = self.gateway()?;
        let from = Remote::of(request.extensions()).address;
        let pass = gateway.access().pass_of_node(Caller::Address(from.ip()), "");
        Ok((gateway, Call::new(pass, within(request.metadata()))))
    }

    fn gateway(&self) -> Result<Gateway, Status> {
        self.gateway.upgrade().ok_or_else(|| not_leader("the node has stopped", None))
    }
}

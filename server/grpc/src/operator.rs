//! The service `anabranch.v1.Cluster` as it is served on the Raft port.
//!
//! A caller there has shown a certificate of the region. A change of the members needs that, because it can
//! end a region.

use std::sync::Arc;

use anabranch_base::admission::Caller;
use anabranch_base::env::Remote;
use anabranch_gateway::route::decoded;
use anabranch_gateway::{Pass, WeakGateway};
use anabranch_proto::convert::REGION;
use anabranch_proto::internal::backup_server::BackupServer;
use anabranch_proto::v1::cluster_server::{Cluster, ClusterServer};
use anabranch_proto::{Message, v1};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::Api;
use super::cluster::{of_members, of_region};
use super::elsewhere::{FINGERPRINT, STATUS};
use super::refusal::not_leader;

impl Api {
    /// Returns the services for the region's operators, which are served beside Raft.
    pub fn operator(&self) -> Routes {
        let operator = || Operator { gateway: self.gateway.downgrade() };
        Routes::new(ClusterServer::new(operator())).add_service(BackupServer::new(operator()))
    }
}

pub(super) struct Operator {
    /// The node's gateway. Raft's connections live a moment longer than the node, so they must not keep its
    /// folder and ports.
    gateway: WeakGateway,
}

#[tonic::async_trait]
impl Cluster for Operator {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        if request.metadata().contains_key(REGION) {
            return self.pass_on(STATUS, request).await;
        }
        self.api()?.status(request).await
    }

    async fn fingerprint(
        &self,
        mut request: Request<v1::FingerprintRequest>,
    ) -> Result<Response<v1::FingerprintResponse>, Status> {
        if request.metadata().contains_key(REGION) {
            return self.pass_on(FINGERPRINT, request).await;
        }
        let (api, pass) = self.enter(&request)?;
        request.extensions_mut().insert(pass);
        api.fingerprint(request).await
    }

    async fn upgrade(
        &self,
        mut request: Request<v1::UpgradeRequest>,
    ) -> Result<Response<v1::UpgradeResponse>, Status> {
        let (api, pass) = self.enter(&request)?;
        request.extensions_mut().insert(pass);
        api.upgrade(request).await
    }

    async fn confirm_clock(
        &self,
        mut request: Request<v1::ConfirmClockRequest>,
    ) -> Result<Response<v1::ConfirmClockResponse>, Status> {
        let (api, pass) = self.enter(&request)?;
        request.extensions_mut().insert(pass);
        api.confirm_clock(request).await
    }

    /// Changes the members if this node is the leader. The leader must see the caller's certificate itself,
    /// so the request is not passed on.
    async fn change_membership(
        &self,
        request: Request<v1::ChangeMembershipRequest>,
    ) -> Result<Response<v1::ChangeMembershipResponse>, Status> {
        let (api, pass) = self.enter(&request)?;
        api.gateway
            .audited(&pass, &of_members(request.get_ref()), api.change_members(request, false))
            .await
    }

    /// Not passed on, like [`change_membership`](Self::change_membership).
    async fn change_region(
        &self,
        request: Request<v1::ChangeRegionRequest>,
    ) -> Result<Response<v1::ChangeRegionResponse>, Status> {
        let (api, pass) = self.enter(&request)?;
        api.gateway
            .audited(&pass, &of_region(request.get_ref()), api.change_region_here(request))
            .await
    }
}

impl Operator {
    /// Asks the region that the request names, so that a repair can compare all regions.
    async fn pass_on<T: Message + Default>(
        &self,
        path: &str,
        mut request: Request<impl Message>,
    ) -> Result<Response<T>, Status> {
        let (api, pass) = self.enter(&request)?;
        request.extensions_mut().insert(pass);
        let request = request.map(|message| message.encode_to_vec().into());
        decoded(api.answer_for_region(path, request).await?).map(Response::new)
    }

    fn enter<T>(&self, request: &Request<T>) -> Result<(Api, Arc<Pass>), Status> {
        let api = self.api()?;
        let from = Remote::of(request.extensions()).address;
        let pass = api.gateway.pass_of_node(Caller::Address(from.ip()), "");
        Ok((api, pass))
    }

    pub(super) fn api(&self) -> Result<Api, Status> {
        let gateway = self.gateway.upgrade();
        gateway.map(Api::new).ok_or_else(|| not_leader("the node has stopped", None))
    }
}

//! The state of a region, as its leaders see it.

use std::time::Duration;

use anabranch_proto::convert::{REGION, status_of_all, whole_status};
use anabranch_proto::v1;
use anabranch_proto::v1::cluster_client::ClusterClient;
use tonic::{Request, Response, Status};

use crate::call::Asking;
use crate::client::Client;
use crate::error::ReadError;
use crate::login::Channel;

impl Client {
    /// Returns the regions whose events do not arrive in the client's own region.
    pub(crate) async fn cut_off_from(self) -> Result<Vec<String>, ReadError> {
        let status = self.leaders_view(self.options().region_patience).await?;
        let down = status.regions.into_iter().filter(|region| region.link == "down");
        let mut names: Vec<_> = down.map(|region| region.region).collect();
        names.sort();
        Ok(names)
    }

    /// Returns one status for all shards of the client's own region.
    #[doc(hidden)]
    pub async fn leaders_view(&self, patience: Duration) -> Result<v1::StatusResponse, ReadError> {
        let ask = |channel| async move { leaders_view_at(channel).await.map(Response::new) };
        self.ask(Asking { patience, ..self.asking(false) }, ask).await
    }
}

/// Returns one status for all shards of a node's region.
pub(crate) async fn leaders_view_at(channel: Channel) -> Result<v1::StatusResponse, Status> {
    let ask = |request| status_of_leader(ClusterClient::new(channel.clone()), request);
    status_of_all(ask).await.map(whole_status)
}

/// Returns the status of a shard's leader. The node passes the call on, since the caller may not reach the leader.
///
/// # Errors
/// The node does not answer, or reaches no leader.
pub async fn status_of_leader(
    mut cluster: ClusterClient<Channel>,
    request: v1::StatusRequest,
) -> Result<v1::StatusResponse, Status> {
    let mut status = cluster.status(request).await?.into_inner();
    if ![0, status.node].contains(&status.leader)
        && let Ok(region) = status.region.parse()
    {
        // A call that names the region is passed on to its leader.
        let mut request = Request::new(request);
        request.metadata_mut().insert(REGION, region);
        status = cluster.status(request).await?.into_inner();
    }
    if status.leader != status.node {
        return Err(Status::unavailable(format!(
            "node {} reaches no leader of region {}",
            status.node, status.region
        )));
    }
    Ok(status)
}

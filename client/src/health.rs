//! The links of a region, as its leader sees them.

use anabranch_proto::convert::REGION;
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
        let patience = self.options().region_patience;
        let status = self.ask(Asking { patience, ..self.asking(false) }, status_of_leader).await?;
        let down = status.regions.into_iter().filter(|region| region.link == "down");
        let mut names: Vec<_> = down.map(|region| region.region).collect();
        names.sort();
        Ok(names)
    }
}

async fn status_of_leader(channel: Channel) -> Result<Response<v1::StatusResponse>, Status> {
    let mut cluster = ClusterClient::new(channel);
    let mut status = cluster.status(v1::StatusRequest::default()).await?.into_inner();
    if ![0, status.node].contains(&status.leader)
        && let Ok(region) = status.region.parse()
    {
        // A call that names the region is passed on to its leader.
        let mut request = Request::new(v1::StatusRequest::default());
        request.metadata_mut().insert(REGION, region);
        status = cluster.status(request).await?.into_inner();
    }
    if status.leader != status.node {
        return Err(Status::unavailable(format!(
            "node {} reaches no leader of region {}",
            status.node, status.region
        )));
    }
    Ok(Response::new(status))
}

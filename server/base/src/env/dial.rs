//! gRPC connections over the network of a node, real or simulated.

use std::sync::Arc;

use anabranch_gossip::LiveTls;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use super::Net;

/// Returns a channel to `address` that connects through `net` when it is first used.
pub fn dial(endpoint: &Endpoint, net: &Arc<dyn Net>, address: &str) -> Channel {
    dial_node(endpoint, net, address, None)
}

/// Returns a channel like [`dial`], to a node of this region. With `tls`, both sides show their certificates.
pub fn dial_node(
    endpoint: &Endpoint,
    net: &Arc<dyn Net>,
    address: &str,
    tls: Option<LiveTls>,
) -> Channel {
    let net = Arc::clone(net);
    let address = address.to_owned();
    endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let net = Arc::clone(&net);
        let address = address.clone();
        let tls = tls.clone();
        async move {
            let stream = net.connect(&address).await?;
            match &tls {
                Some(tls) => super::tls::connect(tls, stream).await.map(TokioIo::new),
                None => Ok(TokioIo::new(stream)),
            }
        }
    }))
}

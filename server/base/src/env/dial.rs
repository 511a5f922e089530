//! gRPC connections over the network of a node, real or simulated.

use std::sync::Arc;
use std::time::Duration;

use anabranch_gossip::LiveTls;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::service_fn;

use super::Net;

/// Returns an endpoint whose calls fail if the connection dies without a reset. It sends a ping after `silence`, and
/// waits as long for the answer.
pub fn pinging_endpoint(
    address: &str,
    connect_within: Duration,
    silence: Duration,
) -> Result<Endpoint, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(connect_within)
        .http2_keep_alive_interval(silence)
        .keep_alive_timeout(silence))
}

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
    dial_api(endpoint, net, address, tls.map_or(Dialled::Plain, Dialled::Tls))
}

/// Protection of a connection to another node.
#[derive(Clone)]
pub enum Dialled {
    /// None.
    Plain,
    /// TLS.
    Tls(LiveTls),
    /// TLS, or none if the handshake fails. The other node may require TLS already, or be too old to offer it.
    TlsOrPlain(LiveTls),
}

/// Returns a channel like [`dial`], to the API of a node of this region.
pub fn dial_api(endpoint: &Endpoint, net: &Arc<dyn Net>, address: &str, tls: Dialled) -> Channel {
    let net = Arc::clone(net);
    let address = address.to_owned();
    endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let net = Arc::clone(&net);
        let address = address.clone();
        let tls = tls.clone();
        async move {
            let stream = net.connect(&address).await?;
            match &tls {
                Dialled::Tls(tls) => super::tls::connect(tls, stream).await.map(TokioIo::new),
                Dialled::TlsOrPlain(tls) => match super::tls::connect(tls, stream).await {
                    Ok(secured) => Ok(TokioIo::new(secured)),
                    Err(_) => net.connect(&address).await.map(TokioIo::new),
                },
                Dialled::Plain => Ok(TokioIo::new(stream)),
            }
        }
    }))
}

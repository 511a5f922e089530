//! TLS on connections, with the certificates that the node has at that moment.

use std::io;
use std::sync::Arc;

use anabranch_gossip::{Callers, Certified, LiveTls, region_server_name};
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::task::AbortOnDropHandle;

use super::serve::{Connection, Ending, GREETING_WITHIN, Remote};
use super::{BoxStream, ByteStream};

/// First byte of a TLS handshake. Source: RFC 8446, section 5.1.
const HANDSHAKE: u8 = 22;

/// Protection of a port.
#[derive(Clone)]
pub enum Secured {
    /// None.
    No,
    /// TLS, and HTTP/2 within it.
    Always(LiveTls, Callers),
    /// TLS for those who begin with it, and HTTP/2.
    Offered(LiveTls),
    /// TLS for those who begin with it, and HTTP/1.1.
    ForBrowsers(LiveTls),
    /// TLS for those who begin with it, and either version of HTTP. The server must refuse the others if it needs TLS.
    ForHttp(LiveTls, Callers),
}

impl Secured {
    /// Shakes hands on all new connections at once. Leaves out those on which that fails.
    pub fn apply(
        self,
        connections: impl Stream<Item = io::Result<Connection>> + Send + 'static,
    ) -> futures_util::stream::BoxStream<'static, io::Result<Connection>> {
        if let Self::No = self {
            return connections.boxed();
        }
        let greet = move |connection: io::Result<Connection>| {
            let secured = self.clone();
            // In a task of its own, so that handshakes neither wait for each other nor hold up the listener.
            let greeting = async move {
                let connection = connection.ok()?;
                let from = connection.remote().address;
                let greeted = timeout(GREETING_WITHIN, secured.accept(connection)).await.ok()?;
                greeted
                    .inspect_err(|error| tracing::debug!(%from, %error, "refused a TLS connection"))
                    .ok()
                    .map(Ok)
            };
            AbortOnDropHandle::new(tokio::spawn(greeting)).map(|greeted| greeted.ok().flatten())
        };
        // The listener limits the number of connections.
        connections.map(greet).buffer_unordered(usize::MAX).filter_map(std::future::ready).boxed()
    }

    async fn accept(&self, mut connection: Connection) -> io::Result<Connection> {
        let address = connection.remote().address;
        let is_optional =
            matches!(self, Self::Offered(_) | Self::ForBrowsers(_) | Self::ForHttp(..));
        if is_optional && connection.peek().await? != HANDSHAKE {
            return Ok(connection);
        }
        let (tls, config) = match self {
            Self::No => return Ok(connection),
            Self::Always(tls, callers) => (tls, tls.now().tcp_server_config(*callers)),
            Self::Offered(tls) => (tls, tls.now().tcp_server_config(Callers::Anonymous)),
            Self::ForHttp(tls, callers) => {
                let mut config = tls.now().tcp_server_config(*callers);
                let older = [b"http/1.1", b"http/1.0"];
                config
                    .iter_mut()
                    .for_each(|config| config.alpn_protocols.extend(older.map(Vec::from)));
                (tls, config)
            }
            Self::ForBrowsers(tls) => {
                let mut config = tls.now().tcp_server_config(Callers::Anonymous);
                config.iter_mut().for_each(|config| config.alpn_protocols.clear());
                (tls, config)
            }
        };
        let acceptor = TlsAcceptor::from(Arc::new(config.map_err(io::Error::other)?));
        let stream = match acceptor.accept(connection).into_fallible().await {
            Ok(stream) => stream,
            Err((error, mut refused)) => {
                // Closing with unread bytes resets the connection, and the caller would lose the alert.
                let _ = refused.shutdown().await;
                let _ = copy(&mut refused, &mut sink()).await;
                return Err(error);
            }
        };
        let (certified, ending) = stream
            .get_ref()
            .1
            .peer_certificates()
            .map(|chain| admit(tls, chain))
            .transpose()?
            .unzip();
        Ok(Connection::within(
            Box::new(stream),
            Remote { address, is_encrypted: true, certified },
            ending,
        ))
    }
}

/// Shakes hands with another node of this region.
pub(super) async fn connect(tls: &LiveTls, stream: impl ByteStream) -> io::Result<BoxStream> {
    let identity = tls.now();
    let name = region_server_name(&identity.region().map_err(io::Error::other)?);
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let config = identity.tcp_client_config().map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let (_, ending) = admit(tls, stream.get_ref().1.peer_certificates().unwrap_or_default())?;
    Ok(Box::new(Connection::outgoing(Box::new(stream), ending)))
}

fn admit(tls: &LiveTls, chain: &[CertificateDer<'static>]) -> io::Result<(Certified, Ending)> {
    let (certified, until_refused) = tls.admit(chain.to_vec()).map_err(io::Error::other)?;
    let owner = certified.clone();
    let ending =
        until_refused.map(move |error| tracing::warn!(?owner, %error, "closed a connection"));
    Ok((certified, ending.boxed().fuse()))
}

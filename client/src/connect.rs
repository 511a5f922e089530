//! Connections to nodes, over TCP or through a function that the builder was given.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::transport::{self, Channel, Endpoint};

use crate::plain::Plain;

/// Connection of any kind.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

type Connecting = BoxFuture<'static, io::Result<Box<dyn Connection>>>;

/// Factory for connections. Each attempt may take at most `patience`.
///
/// This limit applies only to connecting, not to the whole call. So the client can tell an attempt that
/// was never sent from one that was sent and not answered.
#[derive(Clone)]
pub(crate) struct Connector {
    dial: Arc<dyn Fn(Uri) -> Connecting + Send + Sync>,
    patience: Duration,
}

impl Connector {
    /// Connects over TCP.
    pub(crate) fn tcp(patience: Duration) -> Self {
        Self::custom(patience, |uri: Uri| async move {
            let host = host_of(&uri)?;
            let https = uri.scheme_str() == Some("https");
            let port = uri.port_u16().unwrap_or(if https { 443 } else { 80 });
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            Ok(if https {
                Box::new(stream) as Box<dyn Connection>
            } else {
                Box::new(Plain::new(stream))
            })
        })
    }

    /// Connects with the caller's function.
    pub(crate) fn custom<F, Fut, C>(patience: Duration, dial: F) -> Self
    where
        F: Fn(Uri) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<C>> + Send + 'static,
        C: Connection,
    {
        let boxed = move |uri| -> Connecting {
            let dialing = dial(uri);
            Box::pin(async move { Ok(Box::new(dialing.await?) as Box<dyn Connection>) })
        };
        Self { dial: Arc::new(boxed), patience }
    }

    pub(crate) fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }
}

/// Connects as the client does, so that errors say when the node expects TLS. For the command line.
#[doc(hidden)]
pub async fn connect_endpoint(
    to: Endpoint,
    patience: Duration,
) -> Result<Channel, transport::Error> {
    to.connect_with_connector(Connector::tcp(patience)).await
}

pub(crate) fn host_of(uri: &Uri) -> io::Result<&str> {
    let missing = || io::Error::new(io::ErrorKind::InvalidInput, format!("{uri} has no host"));
    Ok(uri.host().ok_or_else(missing)?.trim_matches(['[', ']']))
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Connection>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialing = (self.dial)(uri);
        let patience = self.patience;
        Box::pin(async move {
            let connection = tokio::time::timeout(patience, dialing).await;
            let late = || {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the node did not accept a connection in time",
                )
            };
            Ok(TokioIo::new(connection.unwrap_or_else(|_| Err(late()))?))
        })
    }
}

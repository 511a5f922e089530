//! Adapts listeners to tonic. Limits the number of open connections, and the time that a new one may be
//! silent.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anabranch_gossip::Certified;
use futures_util::future::{BoxFuture, Fuse, FusedFuture};
use futures_util::{FutureExt, Stream, stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;
use tonic::transport::server::Connected;

use super::files::connections_max;
use super::net::{BoxStream, Listener};

/// Pause after a connection could not be accepted, since the process may have too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Time in which a new caller must send the first [`GREETING_BYTES`] and, with TLS, finish the handshake.
/// After that, HTTP/2 pings detect callers that are gone.
pub const GREETING_WITHIN: Duration = Duration::from_secs(10);
/// Length of the HTTP/2 preface in bytes. The first message of TLS is longer.
const GREETING_BYTES: usize = 24;

/// Returns the connections of a listener, without end. At most `open_max` are open at once, or fewer if the
/// process may not open so many. Further ones wait in the system's queue.
///
/// `whose` names the listener in the log. `admit` may refuse a caller, whose new connection is then closed at
/// once. The value that `admit` returns is kept as long as the connection.
pub fn connections(
    listener: Box<dyn Listener>,
    whose: &'static str,
    open_max: usize,
    admit: impl Fn(SocketAddr) -> Option<Kept>,
) -> impl Stream<Item = io::Result<Connection>> {
    let open_max = open_max.min(connections_max());
    let places = Arc::new(Semaphore::new(open_max));
    stream::unfold((listener, places, admit), move |(mut listener, places, admit)| async move {
        let place = place(&places, whose, open_max).await;
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    let Some(kept) = admit(from) else {
                        tracing::debug!(
                            %from,
                            listener = whose,
                            "closed a new connection: the caller has too many open"
                        );
                        continue;
                    };
                    let kept = Box::new((place, kept));
                    let connection = Connection::new(stream, from, kept, GREETING_WITHIN);
                    return Some((Ok(connection), (listener, places, admit)));
                }
                Err(error) => {
                    tracing::warn!(%error, listener = whose, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    })
}

async fn place(places: &Arc<Semaphore>, whose: &str, open_max: usize) -> OwnedSemaphorePermit {
    if let Ok(place) = Arc::clone(places).try_acquire_owned() {
        return place;
    }
    tracing::warn!(
        listener = whose,
        open_max,
        "the limit of open connections is reached: new ones wait until others are closed"
    );
    Arc::clone(places).acquire_owned().await.expect("it is never closed")
}

/// Value that is dropped when its connection closes.
pub type Kept = Box<dyn Send + Sync>;

/// Future that completes when a connection must end.
pub(super) type Ending = Fuse<BoxFuture<'static, ()>>;

/// Other side of a connection. Each request has it as an extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// Its address.
    pub address: SocketAddr,
    /// True if the connection has TLS.
    pub is_encrypted: bool,
    /// Owner of the certificate that it has shown.
    pub certified: Option<Certified>,
}

impl Remote {
    const UNKNOWN: &Self = &Self {
        address: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
        is_encrypted: false,
        certified: None,
    };

    /// Returns the sender of a request. A call within the process may have none, and then has proved nothing.
    pub fn of(extensions: &http::Extensions) -> &Self {
        extensions.get().unwrap_or(Self::UNKNOWN)
    }
}

impl From<SocketAddr> for Remote {
    fn from(address: SocketAddr) -> Self {
        Self { address, ..Self::UNKNOWN.clone() }
    }
}

/// A connection on any kind of network.
pub struct Connection {
    stream: BoxStream,
    remote: Remote,
    /// Number of bytes that the caller still has to send, and the deadline for them. `None` once it has sent
    /// enough.
    greeting: Option<(usize, Pin<Box<Sleep>>)>,
    /// Byte that was looked at, and is still to be read.
    ahead: Option<u8>,
    ending: Option<Ending>,
    _kept: Kept,
}

impl Connection {
    fn new(stream: BoxStream, from: SocketAddr, kept: Kept, greeting_within: Duration) -> Self {
        let until = Box::pin(tokio::time::sleep(greeting_within));
        Self {
            stream,
            remote: from.into(),
            greeting: Some((GREETING_BYTES, until)),
            ahead: None,
            ending: None,
            _kept: kept,
        }
    }

    /// Returns the connection that runs within an accepted one.
    pub(super) fn within(stream: BoxStream, remote: Remote, ending: Option<Ending>) -> Self {
        let new = Self::new(stream, remote.address, Box::new(()), GREETING_WITHIN);
        Self { remote, ending, ..new }
    }

    /// Returns a connection that this node has opened.
    pub(super) fn outgoing(stream: BoxStream, ending: Ending) -> Self {
        Self {
            stream,
            remote: Remote::UNKNOWN.clone(),
            greeting: None,
            ahead: None,
            ending: Some(ending),
            _kept: Box::new(()),
        }
    }

    /// Returns the other side.
    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Returns the next byte, and leaves it to be read.
    ///
    /// # Errors
    /// The connection ends first.
    pub async fn peek(&mut self) -> io::Result<u8> {
        let byte = self.read_u8().await?;
        Ok(*self.ahead.insert(byte))
    }

    /// Returns a future that completes when the connection must end. The caller then has to end it.
    ///
    /// This is for protocols that do not read all the time.
    pub fn take_ending(&mut self) -> impl Future<Output = ()> + use<> {
        self.ending.take().unwrap_or_else(Fuse::terminated)
    }

    /// Counts received bytes. Fails if the caller has been silent for too long.
    fn poll_greeting(&mut self, cx: &mut Context<'_>, came: usize) -> io::Result<()> {
        let Some((missing, until)) = &mut self.greeting else { return Ok(()) };
        *missing = missing.saturating_sub(came);
        if *missing == 0 {
            self.greeting = None;
        } else if until.as_mut().poll(cx).is_ready() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

impl Connected for Connection {
    type ConnectInfo = Remote;
    fn connect_info(&self) -> Remote {
        self.remote.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // HTTP/2 reads all the time, so this also ends a connection on which the other side only listens.
        if self
            .ending
            .as_mut()
            .is_some_and(|ending| ending.is_terminated() || ending.poll_unpin(cx).is_ready())
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if let Some(byte) = self.ahead.take_if(|_| buf.remaining() > 0) {
            buf.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let came = buf.filled().len() - before;
        self.poll_greeting(cx, came)?;
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests;

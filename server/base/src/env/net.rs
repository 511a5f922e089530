//! Reliable byte streams between addresses.

use std::io;
use std::net::SocketAddr;

use anabranch_gossip::{Resolve, SystemResolver};
use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Returns true if the text is `host:port`, with a port that can be dialled.
pub fn is_address(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && matches!(port.parse::<u16>(), Ok(1..)))
}

/// A connected byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// A byte stream on any kind of network.
pub type BoxStream = Box<dyn ByteStream>;

/// Opens connections, and listens for them.
#[async_trait]
pub trait Net: Send + Sync + 'static {
    /// Listens on `address`, `host:port`. Port 0 picks a free port.
    ///
    /// # Errors
    /// The address cannot be resolved, is in use, or does not belong to this machine.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>>;
    /// Connects to `address`, `host:port`. There is no time limit: callers set the deadline.
    ///
    /// # Errors
    /// The address cannot be resolved, or does not answer.
    async fn connect(&self, address: &str) -> io::Result<BoxStream>;
}

/// Accepts connections.
#[async_trait]
pub trait Listener: Send + 'static {
    /// Waits for the next connection. Nothing is lost if it is cancelled.
    ///
    /// # Errors
    /// This connection failed, or the process has run out of a resource. The listener can still be used.
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)>;
    /// Returns the address on which it listens, with the port that was picked.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// TCP, with Nagle's algorithm off, because all our messages are written as a whole.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokioNet;

#[async_trait]
impl Net for TokioNet {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(TcpListener::bind(address).await?))
    }
    async fn connect(&self, address: &str) -> io::Result<BoxStream> {
        let addresses = SystemResolver.resolve(address).await?;
        let stream = TcpStream::connect(&*addresses).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

#[async_trait]
impl Listener for TcpListener {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        let (stream, from) = TcpListener::accept(self).await?;
        stream.set_nodelay(true)?;
        Ok((Box::new(stream), from))
    }
    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_sent_to_a_listener_arrive() -> io::Result<()> {
        let net: Box<dyn Net> = Box::new(TokioNet);
        let mut listener = net.listen("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let mut dialled = net.connect(&address).await?;
        let (mut accepted, _) = listener.accept().await?;
        dialled.write_all(b"river").await?;
        let mut read = [0; 5];
        accepted.read_exact(&mut read).await?;
        assert_eq!(&read, b"river");
        Ok(())
    }

    #[tokio::test]
    async fn connecting_to_an_address_without_a_listener_is_an_error() {
        // Bound here, so that no other process can get the port in the meantime.
        let bound = tokio::net::TcpSocket::new_v4().unwrap();
        bound.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.local_addr().unwrap().to_string();
        assert!(TokioNet.connect(&address).await.is_err());
    }
}

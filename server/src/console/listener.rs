//! The console's listener, with a limit on open connections.

use std::future::pending;
use std::io;
use std::net::SocketAddr;

use anabranch_gossip::LiveTls;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;

use crate::env::{Connection, Kept, Listener, Remote, Secured, connections};

/// Largest number of open connections: a few dozen browsers, and those who scrape and probe.
const CONNECTIONS_MAX: usize = 256;

/// Listener that axum can serve.
pub(super) struct Bounded {
    connections: BoxStream<'static, io::Result<Connection>>,
    address: SocketAddr,
}

impl Bounded {
    pub(super) fn new(listener: Box<dyn Listener>, tls: LiveTls) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let admit = |_| Some(Box::new(()) as Kept);
        let connections = Secured::ForBrowsers(tls).apply(connections(
            listener,
            "console",
            CONNECTIONS_MAX,
            admit,
        ));
        Ok(Self { connections, address })
    }
}

impl axum::serve::Listener for Bounded {
    type Io = Connection;
    type Addr = Remote;

    async fn accept(&mut self) -> (Connection, Remote) {
        loop {
            match self.connections.next().await {
                Some(Ok(connection)) => {
                    let from = connection.remote().clone();
                    return (connection, from);
                }
                // The failure was logged, and the next connection may work.
                Some(Err(_)) => {}
                None => pending().await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<Remote> {
        Ok(self.address.into())
    }
}

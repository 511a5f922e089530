//! Builder for clients.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::ProducerId;
use http::Uri;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::client::{Client, Options};
use crate::connect::Connector;
use crate::login::Login;
use crate::nodes::{Dialer, Node, Region};
use crate::producer::Line;
use crate::session::Session;
use crate::tls::{Tls, system_roots};

/// Reason why a client could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The client needs exactly one own region. It may have any number of fallback regions.
    #[error("{given} own regions were given, but a client needs exactly one")]
    OwnRegion {
        /// Number of own regions that were given.
        given: usize,
    },
    /// Two regions have the same name.
    #[error("region {name} was given twice")]
    SameName {
        /// Name of the regions.
        name: String,
    },
    /// A region has no addresses.
    #[error("region {region} has no address")]
    NoAddress {
        /// Name of the region.
        region: String,
    },
    /// An address begins with https, but no authority to trust was given, and the system has none.
    #[error(
        "address {address} of region {region} is https, but no CA certificate was given, and the system has none"
    )]
    NoAuthority {
        /// Name of the region.
        region: String,
        /// Address of the node.
        address: String,
    },
    /// A password or a token would travel without TLS.
    #[error("address {address} has no TLS, so others could read the password or token; use https")]
    SecretWithoutTls {
        /// Address of the node.
        address: String,
    },
    /// An address or the TLS settings are not valid.
    #[error("address {address} of region {region} cannot be used")]
    Address {
        /// Name of the region.
        region: String,
        /// Address of the node.
        address: String,
        /// Description of the problem.
        #[source]
        source: tonic::transport::Error,
    },
}

struct Given {
    name: String,
    addresses: Vec<String>,
}

/// Builder for a [`Client`]. Start with [`Client::builder`].
pub struct Builder {
    own: Vec<Given>,
    fallback: Vec<Given>,
    tls: Option<Tls>,
    login: Login,
    connector: Option<Connector>,
    connect_timeout: Duration,
    keep_alive: Duration,
    discovers: bool,
    seed: Option<u64>,
    session: Session,
    options: Options,
}

impl Builder {
    pub(crate) fn new() -> Self {
        Self {
            own: Vec::new(),
            fallback: Vec::new(),
            tls: None,
            login: Login::default(),
            connector: None,
            connect_timeout: Duration::from_secs(2),
            keep_alive: Duration::from_secs(5),
            discovers: true,
            seed: None,
            session: Session::new(),
            options: Options::DEFAULT,
        }
    }

    /// Sets the client's own region: its name, and the addresses of some or all of its nodes.
    pub fn region<A: Into<String>>(
        mut self,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = A>,
    ) -> Self {
        self.own.push(given(name, addresses));
        self
    }
    /// Adds a region to use when the own region cannot be reached. Fallback regions are tried in the
    /// order in which they were added.
    ///
    /// Reads take the session with them, so they never show an older state. An append moves to another
    /// region only if it has no condition and the first region cannot have written it.
    /// [`Append::retry_elsewhere`](crate::Append::retry_elsewhere) relaxes the second rule, and
    /// [`Append::expect_elsewhere`](crate::Append::expect_elsewhere) the first.
    pub fn fallback_region<A: Into<String>>(
        mut self,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = A>,
    ) -> Self {
        self.fallback.push(given(name, addresses));
        self
    }
    /// Uses TLS, and trusts only certificates of this authority (PEM). Without it, https addresses are checked
    /// against the system's authorities.
    pub fn ca_pem(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.tls.get_or_insert_default().authorities.push(pem.as_ref().to_vec());
        self
    }
    /// Sets the name in the nodes' certificates, if it differs from the host in the address.
    pub fn tls_domain(mut self, domain: impl Into<String>) -> Self {
        self.tls.get_or_insert_default().domain = Some(domain.into());
        self
    }
    /// Sets the client's own certificate and key (PEM).
    pub fn identity_pem(mut self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        let identity = (certificate.as_ref().to_vec(), key.as_ref().to_vec());
        self.tls.get_or_insert_default().identity = Some(Arc::new(move || identity.clone()));
        self
    }
    /// Does as [`identity_pem`](Self::identity_pem), for a certificate that is renewed. The client calls `newest` again
    /// after a connection has failed.
    pub fn renewed_identity_pem(
        mut self,
        newest: impl Fn() -> (Vec<u8>, Vec<u8>) + Send + Sync + 'static,
    ) -> Self {
        let tls = self.tls.get_or_insert_default();
        tls.identity = Some(Arc::new(newest));
        tls.is_renewed = true;
        self
    }
    /// Sends a password or a token with each call. This needs TLS.
    pub fn login(mut self, login: Login) -> Self {
        self.login = login;
        self
    }

    /// Never connects to an address that the client was not given. Nodes then forward appends to their leader.
    ///
    /// By default, the client probes the leader's address in the background, and uses it if it leads to the same region.
    pub fn given_addresses_only(mut self) -> Self {
        self.discovers = false;
        self
    }
    /// Uses the function `dial` to open connections instead of TCP. Useful for simulations and tunnels.
    pub fn connector<F, Fut, C>(mut self, dial: F) -> Self
    where
        F: Fn(Uri) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<C>> + Send + 'static,
        C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.connector = Some(Connector::custom(self.connect_timeout, dial));
        self
    }
    /// Sets the time limit for opening a connection. The default is 2 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }
    /// Sets how long a call tries before it gives up. Some calls can override it. The default is 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }
    /// Sets the time limit for the answer of one node. After it, the client tries the next node. The
    /// default is 3 s.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.options.attempt_timeout = timeout;
        self
    }
    /// Sets how long a region may fail before the client tries a fallback region. The default is 3 s.
    ///
    /// If no node of a region accepts a connection, the client tries the next region at once. If no node answers a
    /// health check, it leaves after about this time, whatever the time limit of an attempt.
    pub fn region_patience(mut self, patience: Duration) -> Self {
        self.options.region_patience = patience;
        self
    }
    /// Sets how long a node may wait for events that the session has seen. The default is 2 s.
    pub fn session_wait(mut self, wait: Duration) -> Self {
        self.options.session_wait = wait;
        self
    }
    /// Also asks a second node of the region if a read of events has no first answer after this time. The quicker
    /// node serves the read. Off by default.
    pub fn hedge_after(mut self, after: Duration) -> Self {
        self.options.hedge_after = Some(after);
        self
    }
    /// Continues this session. All clones of the session share its state.
    pub fn session(mut self, session: Session) -> Self {
        self.session = session;
        self
    }
    /// Derives all random choices from this seed: producer ids, the first node, and the spread of waits.
    ///
    /// Use it only in simulations. Two clients with the same seed would use the same producer ids.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Returns the client. It connects on first use.
    ///
    /// # Errors
    /// [`BuildError`] if a region or an address is not valid.
    pub fn build(self) -> Result<Client, BuildError> {
        if self.own.len() != 1 {
            return Err(BuildError::OwnRegion { given: self.own.len() });
        }
        let mut rng = match self.seed {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => SmallRng::from_os_rng(),
        };
        let connector = self.connector.unwrap_or_else(|| Connector::tcp(self.connect_timeout));
        let connector = connector.with_patience(self.connect_timeout);
        let mut addresses =
            self.own.iter().chain(&self.fallback).flat_map(|given| &given.addresses);
        let has_https = addresses.any(|address| address.starts_with("https://"));
        let tls = self.tls.or_else(|| (has_https && !system_roots().is_empty()).then(Tls::default));
        let dialer = Dialer {
            connector,
            tls,
            login: self.login,
            keep_alive: self.keep_alive,
            discovers: self.discovers,
        };
        let mut regions: Vec<Region> = Vec::new();
        for given in self.own.into_iter().chain(self.fallback) {
            if regions.iter().any(|region| region.name == given.name) {
                return Err(BuildError::SameName { name: given.name });
            }
            regions.push(region(given, &dialer, rng.random_range(0..1024))?);
        }
        let mut line = || Line::new(ProducerId(rng.random()), 1, 1);
        let lines = [line(), line()];
        Ok(Client::new(regions, dialer, self.options, self.session, lines, rng))
    }
}

fn given<A: Into<String>>(
    name: impl Into<String>,
    addresses: impl IntoIterator<Item = A>,
) -> Given {
    let addresses = addresses.into_iter().map(Into::into).collect();
    Given { name: name.into(), addresses }
}

fn region(given: Given, dialer: &Dialer, first: usize) -> Result<Region, BuildError> {
    let name = given.name;
    if given.addresses.is_empty() {
        return Err(BuildError::NoAddress { region: name });
    }
    let no_tls = |address: &&String| dialer.tls.is_none() && address.starts_with("https://");
    if let Some(address) = given.addresses.iter().find(no_tls).cloned() {
        return Err(BuildError::NoAuthority { region: name, address });
    }
    let is_plain = |address: &&String| !dialer.with_scheme(address).starts_with("https://");
    if let Some(address) =
        given.addresses.iter().find(is_plain).filter(|_| dialer.login.has_secret())
    {
        return Err(BuildError::SecretWithoutTls { address: address.clone() });
    }
    let node = |address: String| match Node::new(&address, dialer) {
        Ok(node) => Ok(node.into()),
        Err(source) => Err(BuildError::Address { region: name.clone(), address, source }),
    };
    let nodes = given.addresses.into_iter().map(node).collect::<Result<Vec<_>, _>>()?;
    Ok(Region::new(name, nodes, first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_needs_one_own_region_with_valid_addresses() {
        let none: [&str; 0] = [];
        let build = |builder: Builder| builder.build().map(|_| ()).unwrap_err();
        assert!(matches!(build(Builder::new()), BuildError::OwnRegion { given: 0 }));
        let empty = Builder::new().region("eu", none);
        assert!(matches!(build(empty), BuildError::NoAddress { .. }));
        let twice = Builder::new().region("eu", ["a:1"]).fallback_region("eu", ["b:1"]);
        assert!(matches!(build(twice), BuildError::SameName { .. }));
        let odd = Builder::new().region("eu", ["http://exa mple"]);
        assert!(matches!(build(odd), BuildError::Address { .. }));
        let public = Builder::new().region("eu", ["a:1", "https://b:1"]).build();
        assert_eq!(
            matches!(public, Err(BuildError::NoAuthority { .. })),
            system_roots().is_empty()
        );
        assert!(Builder::new().region("eu", ["127.0.0.1:7101"]).build().is_ok());
    }
}

//! Connections to nodes: addresses, TLS, and checks before a command begins.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_client::wire::StatusRequest;
use anabranch_client::wire::cluster_client::ClusterClient;
use anabranch_client::{BuildError, Channel, Client, connect_endpoint, system_roots};
pub use anabranch_procedures::errors::{answered, explain};
use anabranch_procedures::region::cluster_client;
use anabranch_proto::convert::with_remedy;
use anyhow::{Context, Result, bail};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::WrongUsage;
use super::kept::KeptSession;
use super::login::LoginOptions;

/// Name for the region in the client library, which needs one. It appears in error messages.
const HOME: &str = "the region that was asked";
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7101";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that nodes have to name their region. A node that does not answer in time is not asked again.
const REGION_WITHIN: Duration = Duration::from_secs(1);
/// Time that a node has to accept a connection before a command begins.
const GREETS_WITHIN: Duration = Duration::from_secs(2);
/// Extra time on top of the node's own deadline. The node should answer first, since its error says more.
const ANSWER_MARGIN: Duration = Duration::from_secs(2);

/// Nodes to connect to
#[derive(Debug, clap::Args)]
pub struct Connect {
    /// Address of a node, or several separated by commas. `status` and `verify` ask all of them. The
    /// other commands need nodes of one region, and use another node if one is down
    #[arg(long, short, env = "ANABRANCH_ENDPOINT", value_name = "URL", value_delimiter = ',')]
    #[arg(default_value = DEFAULT_ENDPOINT)]
    endpoint: Vec<String>,
    #[command(flatten)]
    tls: TlsOptions,
    #[command(flatten)]
    login: LoginOptions,
    #[command(flatten)]
    kept: KeptSession,
    /// W3C trace context of the trace that appends and reads belong to
    #[arg(long, env = "TRACEPARENT", value_name = "TEXT")]
    traceparent: Option<String>,
}

/// TLS for connections to nodes
#[derive(Debug, Clone, clap::Args)]
pub struct TlsOptions {
    /// Certificate of the CA that signed the nodes' certificates (PEM file). The default is the system's root
    /// certificates
    #[arg(long, env = "ANABRANCH_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Name in the nodes' certificates, if it differs from the host in the address
    #[arg(long, env = "ANABRANCH_TLS_DOMAIN", value_name = "NAME")]
    tls_domain: Option<String>,
    /// Client certificate (PEM file) of a user, or the region's own certificate
    #[arg(long, env = "ANABRANCH_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM file)
    #[arg(long, env = "ANABRANCH_KEY", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

impl Connect {
    /// Returns a client of the region. Fails at once if no node accepts a connection, or if the addresses
    /// belong to several regions.
    pub async fn client(&self) -> Result<Client> {
        self.check()?;
        self.check_answer().await?;
        self.patient_client().await
    }

    /// Returns a client of the region, even if no node answers yet. For callers that report this
    /// themselves and keep trying.
    pub async fn patient_client(&self) -> Result<Client> {
        self.roaming_client(&[]).await
    }

    /// Does the same as [`patient_client`](Self::patient_client). The client moves to other regions while its own one
    /// fails. Each of `fallbacks` has the addresses of one region, separated by commas.
    pub async fn roaming_client(&self, fallbacks: &[String]) -> Result<Client> {
        self.check()?;
        if self.endpoint.len() > 1 {
            self.check_region().await?;
        }
        let mut builder = Client::builder().region(HOME, self.endpoint.clone());
        for (nth, addresses) in (1..).zip(fallbacks) {
            addresses
                .split(',')
                .try_for_each(|at| check("--fallback-region", at, self.tls.can_verify(at)))?;
            builder =
                builder.fallback_region(format!("fallback region {nth}"), addresses.split(','));
        }
        self.build(builder.session(self.kept.open()?))
    }

    /// Returns true if `--endpoint` names other nodes than the environment does.
    pub fn has_endpoint_flag(&self) -> bool {
        let inherited = std::env::var("ANABRANCH_ENDPOINT");
        self.endpoint.join(",") != inherited.as_deref().unwrap_or(DEFAULT_ENDPOINT)
    }

    /// Returns the session that `--session` names.
    pub fn kept(&self) -> &KeptSession {
        &self.kept
    }

    /// Returns a client of another region, with the same settings for TLS and a session of its own.
    pub fn other_client(&self, endpoint: &str) -> Result<Client> {
        check("the address", endpoint, self.tls.can_verify(endpoint))?;
        self.build(Client::builder().region(HOME, [endpoint]))
    }

    fn build(&self, mut builder: anabranch_client::Builder) -> Result<Client> {
        if let Some(ca) = &self.tls.ca {
            builder = builder.ca_pem(read(ca)?);
        }
        if let Some(domain) = &self.tls.tls_domain {
            builder = builder.tls_domain(domain);
        }
        if let Some(first) = self.tls.pair()? {
            let tls = self.tls.clone();
            builder = builder.renewed_identity_pem(move || {
                tls.pair().ok().flatten().unwrap_or_else(|| first.clone())
            });
        }
        let client = builder.login(self.login.read()?).build()?;
        Ok(self.traceparent.as_ref().map(|parent| client.in_trace(parent)).unwrap_or(client))
    }

    /// Checks the form of the addresses, without connecting.
    pub fn check(&self) -> Result<()> {
        for endpoint in &self.endpoint {
            check("--endpoint", endpoint, self.tls.can_verify(endpoint))?;
        }
        Ok(())
    }

    /// Checks that at least one node accepts a connection. The client library would retry silently for
    /// ten seconds.
    async fn check_answer(&self) -> Result<()> {
        let mut greeted: FuturesUnordered<_> = self.endpoint.iter().map(|at| greet(at)).collect();
        let mut silent = Vec::new();
        while let Some(refused) = greeted.next().await {
            match refused {
                Some(refused) => silent.push(refused),
                None => return Ok(()),
            }
        }
        silent.sort_unstable();
        bail!(silent.join("; "))
    }

    /// Checks that all nodes that answer belong to one region. Nodes that do not answer are not checked.
    async fn check_region(&self) -> Result<(), WrongUsage> {
        let ask = |endpoint| timeout(REGION_WITHIN, self.region_of(endpoint));
        let asked = join_all(self.endpoint.iter().map(|endpoint| ask(endpoint))).await;
        let answers = asked.into_iter().map(|answer| answer.ok().flatten());
        let answers: Vec<_> = self.endpoint.iter().cloned().zip(answers).collect();
        one_region(&answers)
    }

    async fn region_of(&self, endpoint: &str) -> Option<String> {
        let mut cluster = self.cluster(endpoint).await.ok()?;
        let status = cluster.status(StatusRequest { shard: 0 }).await.ok()?;
        Some(status.into_inner().region)
    }

    /// Returns the addresses.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoint
    }

    /// Connects to the cluster service of one node.
    pub async fn cluster(&self, endpoint: &str) -> Result<ClusterClient<Channel>> {
        self.cluster_within(endpoint, ANSWER_TIMEOUT).await
    }

    /// Connects like [`cluster`](Self::cluster), for calls that may take `within`.
    pub async fn cluster_within(
        &self,
        endpoint: &str,
        within: Duration,
    ) -> Result<ClusterClient<Channel>> {
        Ok(cluster_client(self.channel(endpoint, within).await?))
    }

    /// Connects to a node, for calls that may take `within`.
    pub async fn channel(&self, endpoint: &str, within: Duration) -> Result<Channel> {
        check("--endpoint", endpoint, self.tls.can_verify(endpoint))?;
        let (text, tls) = match endpoint.split_once("://") {
            Some(("https", _)) => (endpoint.to_owned(), Some(self.tls.config()?)),
            Some(_) => (endpoint.to_owned(), None),
            None => (format!("http://{endpoint}"), None),
        };
        let login = self.login.read()?;
        if login.has_secret() && tls.is_none() {
            bail!(BuildError::SecretWithoutTls { address: text });
        }
        Ok(Channel::new(channel(&text, tls, within).await?, login))
    }
}

/// Connects to a node whose calls take up to `within`, for any of its services.
pub async fn channel(
    url: &str,
    tls: Option<ClientTlsConfig>,
    within: Duration,
) -> Result<tonic::transport::Channel> {
    channel_with(url, within, |address| match tls {
        Some(tls) => Ok(address.tls_config(tls)?),
        None => Ok(address),
    })
    .await
}

/// Connects like [`channel`], with the TLS that `secure` sets up.
pub async fn channel_with(
    url: &str,
    within: Duration,
    secure: impl FnOnce(Endpoint) -> Result<Endpoint>,
) -> Result<tonic::transport::Channel> {
    let address = Endpoint::from_shared(url.to_owned()).with_context(|| url.to_owned())?;
    let address = secure(address.timeout(within + ANSWER_MARGIN))?;
    // tonic's own connect timeout does not cover TLS. A node that hangs accepts the connection and then
    // stays silent.
    let connected = timeout(CONNECT_TIMEOUT, connect_endpoint(address, Duration::MAX)).await;
    let connected = connected
        .map_err(|_| anyhow::anyhow!("no answer within {CONNECT_TIMEOUT:?}"))
        .and_then(|connected| connected.map_err(|error| innermost(&error)));
    connected.with_context(|| format!("connect to {url}"))
}

/// Returns the innermost cause. The outer errors only repeat it in other words.
fn innermost(error: &(dyn std::error::Error + 'static)) -> anyhow::Error {
    let mut chain = std::iter::successors(Some(error), |error| error.source());
    anyhow::anyhow!("{}", chain.by_ref().last().map(with_remedy).unwrap_or_default())
}

/// Refuses an endpoint that cannot be the address of a node.
fn check(flag: &str, endpoint: &str, has_authority: bool) -> Result<(), WrongUsage> {
    let wrong = |problem: &str| Err(WrongUsage(format!("{flag} {endpoint:?} {problem}")));
    let has_port = |rest: &str| {
        let port = rest.trim_end_matches('/').rsplit_once(':');
        port.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    match endpoint.split_once("://") {
        _ if endpoint.is_empty() => wrong("is empty: write http://host:port"),
        Some(("https", _)) if !has_authority => {
            wrong("is https, and the system has no root certificates: add --ca FILE")
        }
        Some(("http" | "https", rest)) if !rest.trim_matches('/').is_empty() => Ok(()),
        None if has_port(endpoint) => Ok(()),
        _ => wrong("is not the address of a node: write http://host:port, or host:port"),
    }
}

/// Returns the reason why a node does not accept a connection, or `None` if it does.
async fn greet(endpoint: &str) -> Option<String> {
    let refused = match timeout(GREETS_WITHIN, TcpStream::connect(address(endpoint))).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no connection within {GREETS_WITHIN:?}"),
    };
    Some(format!("no node answers at {endpoint}: {refused}"))
}

/// Returns host and port of an address that has been checked.
fn address(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("http", endpoint));
    let host = rest.split('/').next().unwrap_or_default();
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match (has_port, scheme) {
        (true, _) => host.to_owned(),
        (false, "https") => format!("{host}:443"),
        (false, _) => format!("{host}:80"),
    }
}

/// Refuses addresses that belong to different regions.
fn one_region(answers: &[(String, Option<String>)]) -> Result<(), WrongUsage> {
    let mut known = answers.iter().filter_map(|(at, region)| Some((at, region.as_ref()?)));
    let Some((first, region)) = known.next() else { return Ok(()) };
    match known.find(|(_, other)| *other != region) {
        None => Ok(()),
        Some((other, its)) => Err(WrongUsage(format!(
            "--endpoint names nodes of two regions ({first} of {region}, {other} of {its}), but \
             this command works in one region"
        ))),
    }
}

impl TlsOptions {
    fn can_verify(&self, endpoint: &str) -> bool {
        self.ca.is_some() || (endpoint.starts_with("https:") && !system_roots().is_empty())
    }
    fn config(&self) -> Result<ClientTlsConfig> {
        let mut tls = match &self.ca {
            Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(ca)?)),
            None => ClientTlsConfig::new().trust_anchors(system_roots().to_vec()),
        };
        if let Some(domain) = &self.tls_domain {
            tls = tls.domain_name(domain);
        }
        if let Some((cert, key)) = self.pair()? {
            tls = tls.identity(Identity::from_pem(cert, key));
        }
        Ok(tls)
    }
    fn pair(&self) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Ok(Some((read(cert)?, read(key)?))),
            _ => Ok(None),
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    crate::input::read(path).map(String::into_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_address_is_refused() {
        for good in ["http://a:1", "a:1", "127.0.0.1:7101", "http://a", "[::1]:7101", "http://a:1/"]
        {
            assert_eq!(check("-e", good, false), Ok(()), "{good}");
        }
        for bad in ["", "nonsense", "http://", "ftp://a:1", "a:", ":7101", "https://a:1"] {
            assert!(check("-e", bad, false).is_err(), "{bad}");
        }
        assert_eq!(check("-e", "https://a:1", true), Ok(()));
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for (endpoint, wanted) in [
            ("http://a:1", "a:1"),
            ("a:1", "a:1"),
            ("http://a/", "a:80"),
            ("https://a", "a:443"),
            ("http://[::1]:7101/", "[::1]:7101"),
        ] {
            assert_eq!(address(endpoint), wanted);
        }
    }

    #[test]
    fn addresses_of_two_regions_are_not_taken_for_one() {
        let of = |regions: &[Option<&str>]| {
            let answer = |(nth, region): (usize, &Option<&str>)| {
                (format!("n{nth}"), region.map(str::to_owned))
            };
            one_region(&regions.iter().enumerate().map(answer).collect::<Vec<_>>())
        };
        for fine in [&[][..], &[None, None], &[Some("us"), None, Some("us")]] {
            assert_eq!(of(fine), Ok(()), "{fine:?}");
        }
        let refused = of(&[None, Some("us"), Some("us"), Some("eu")]).unwrap_err().to_string();
        assert!(refused.contains("n1 of us, n3 of eu"), "{refused}");
    }
}

//! Reads the keys of an issuer from a file or an address, within bounds of size and time.

use std::error::Error;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::{Certificate, Client, Url, redirect};
use serde::Deserialize;
use tokio::io::AsyncReadExt;

use crate::keys::Keys;
use crate::{Issuer, KeySource, excerpt};

pub(crate) const BYTES_MAX: usize = 256 << 10;
pub(crate) const TIME_MAX: Duration = Duration::from_secs(10);

/// The reason why the keys of an issuer could not be fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FetchError {
    #[error("read {}: {kind}", path.display())]
    File { path: PathBuf, kind: std::io::ErrorKind },
    #[error("{} is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8", .0.display())]
    NotUnicode(PathBuf),
    #[error("{} holds no certificate in PEM form", .0.display())]
    NoAuthority(PathBuf),
    #[error("the request failed: {cause}")]
    Request { cause: String },
    #[error("the answer has HTTP status {0}, expected 200")]
    Status(u16),
    #[error("no complete answer within {TIME_MAX:?}")]
    TimedOut,
    #[error("the document has more than {BYTES_MAX} bytes")]
    TooLong,
    #[error("the document is not a JWKS: expected JSON with a list \"keys\"")]
    NotKeys,
    #[error("the discovery document is not JSON with \"issuer\" and \"jwks_uri\"")]
    NotDiscovery,
    #[error("the discovery document names another issuer, {0:?}")]
    OtherIssuer(String),
    #[error("the discovery document names keys at {0:?}, which is not an https:// address")]
    Insecure(String),
}

/// A [`KeySource`] whose address is checked.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Discovery(Url),
    Url(Url),
    File(PathBuf),
}

impl Source {
    pub fn of(issuer: &Issuer) -> Option<Self> {
        match &issuer.keys {
            KeySource::Discover => {
                let base = issuer.issuer.trim_end_matches('/');
                secure(&format!("{base}/.well-known/openid-configuration")).map(Self::Discovery)
            }
            KeySource::Url(address) => secure(address).map(Self::Url),
            KeySource::File(path) => Some(Self::File(path.clone())),
        }
    }

    pub async fn fetch(&self, issuer: &Issuer) -> Result<Keys, FetchError> {
        let document = tokio::time::timeout(TIME_MAX, async {
            match self {
                Self::Discovery(url) => download(&discover(url, issuer).await?, issuer).await,
                Self::Url(url) => download(url, issuer).await,
                Self::File(path) => read(path).await,
            }
        });
        Keys::parse(&document.await.map_err(|_| FetchError::TimedOut)??)
    }
}

/// Parses an address, unless someone on the network could answer in its place.
fn secure(address: &str) -> Option<Url> {
    let url = Url::parse(address).ok()?;
    let host = url.host_str()?.trim_matches(['[', ']']);
    let loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    (url.scheme() == "https" || (url.scheme() == "http" && loopback)).then_some(url)
}

async fn discover(url: &Url, expected: &Issuer) -> Result<Url, FetchError> {
    #[derive(Deserialize)]
    struct Discovery {
        issuer: String,
        jwks_uri: String,
    }
    let Discovery { issuer, jwks_uri } = serde_json::from_slice(&download(url, expected).await?)
        .map_err(|_| FetchError::NotDiscovery)?;
    if issuer != expected.issuer {
        return Err(FetchError::OtherIssuer(excerpt(&issuer)));
    }
    // A remote issuer must not send us to the plain ports of our own machine.
    secure(&jwks_uri)
        .filter(|keys| keys.scheme() == "https" || url.scheme() == "http")
        .ok_or_else(|| FetchError::Insecure(excerpt(&jwks_uri)))
}

async fn download(url: &Url, issuer: &Issuer) -> Result<Vec<u8>, FetchError> {
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = Client::builder().user_agent("anabranch").redirect(redirect::Policy::none());
    if url.scheme() == "http" {
        builder = builder.no_proxy().tls_certs_only([]);
    } else if let Some(path) = &issuer.ca_file {
        let authorities = Certificate::from_pem_bundle(&read(path).await?).unwrap_or_default();
        if authorities.is_empty() {
            return Err(FetchError::NoAuthority(path.clone()));
        }
        builder = builder.tls_certs_only(authorities);
    }
    // Building reads the system's certificates from disk.
    let client =
        tokio::task::spawn_blocking(|| builder.build()).await.map_err(failed)?.map_err(failed)?;
    let mut request = client.get(url.clone());
    if let Some(path) = &issuer.token_file {
        request = request.bearer_auth(String::from_utf8_lossy(&read(path).await?).trim());
    }
    // An address can hold a secret.
    let sent = request.send().await.map_err(reqwest::Error::without_url);
    let mut answer = sent.map_err(failed)?;
    if answer.status() != 200 {
        return Err(FetchError::Status(answer.status().as_u16()));
    }
    let mut document = Vec::new();
    while let Some(chunk) = answer.chunk().await.map_err(failed)? {
        if document.len() + chunk.len() > BYTES_MAX {
            return Err(FetchError::TooLong);
        }
        document.extend_from_slice(&chunk);
    }
    Ok(document)
}

/// Keeps the innermost cause, such as a refused connection or an unknown authority.
fn failed(error: impl Error) -> FetchError {
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    FetchError::Request { cause: cause.to_string() }
}

async fn read(path: &Path) -> Result<Vec<u8>, FetchError> {
    let failed = |error: std::io::Error| FetchError::File { path: path.into(), kind: error.kind() };
    let file = tokio::fs::File::open(path).await.map_err(failed)?;
    let mut document = Vec::new();
    file.take(BYTES_MAX as u64 + 1).read_to_end(&mut document).await.map_err(failed)?;
    if document.len() > BYTES_MAX {
        return Err(FetchError::TooLong);
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&document);
    if is_malformed {
        return Err(FetchError::NotUnicode(path.into()));
    }
    // Joined files have marks in the middle. The PEM parser would silently pass over the certificate after one.
    Ok(text.replace('\u{feff}', "").into_bytes())
}

//! Mutual TLS 1.3 with certificates that name a region.
//!
//! The name is a DNS entry of the certificate, `<region>.region.anabranch`. The connecting side asks for
//! the name of the region that it wants, and rustls checks it. The accepting side reads the region from
//! the certificate of the other side.

mod api;
mod expiry;
mod live;
mod trust;
mod withdrawn;

pub use expiry::Expiry;
pub use live::LiveTls;
pub use trust::{Callers, Certified};

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::RegionName;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use webpki::EndEntityCert;

use self::trust::Trust;

/// Protocol name of gossip in TLS (ALPN). Its number is the version of the framing and of the first
/// frame. That frame holds the version of everything else.
pub const ALPN: &[u8] = b"anabranch-gossip/1+votes3";

const REGION_SUFFIX: &str = ".region.anabranch";

/// Returns the DNS name in the certificates of `region`. Nodes that connect to the region ask for it.
pub fn region_server_name(region: &RegionName) -> String {
    format!("{region}{REGION_SUFFIX}")
}

/// Reason why certificates or keys could not be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file could not be read or written.
    #[error("{action} {file}")]
    File {
        /// `read` or `write`.
        action: &'static str,
        /// Path of the file.
        file: PathBuf,
        /// Error of the system.
        source: std::io::Error,
    },
    /// The text is not PEM, or does not contain what was expected.
    #[error("{what} holds no valid {expected} in PEM form: {problem}")]
    Pem {
        /// File name, or a name for a text that did not come from a file.
        what: String,
        /// `certificate` or `private key`.
        expected: &'static str,
        /// Problem with the text.
        problem: String,
    },
    /// The certificate is malformed or does not belong to its key.
    #[error("{what}: {problem}")]
    Certificate {
        /// File name, or a name for a certificate that did not come from a file.
        what: String,
        /// Problem with the certificate.
        problem: String,
    },
    /// rustls refused the settings.
    #[error("set up TLS")]
    Rustls(#[from] rustls::Error),
    /// The check of client certificates could not be set up.
    #[error("set up the verification of client certificates")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The certificate names no region, or more than one.
    #[error("certificate must name one region, but names {}: {names:?}", names.len())]
    Regions {
        /// Regions in the certificate.
        names: Vec<String>,
    },
    /// The node's own certificate is not valid at this time, according to this machine's clock.
    #[error("certificate is not valid at this time: {problem}")]
    OutOfDate {
        /// Message of rustls.
        problem: String,
    },
    /// Other nodes would not accept the node's own certificate.
    #[error("certificate would be refused by nodes that trust the same CAs: {problem}")]
    Unbelieved {
        /// Message of rustls.
        problem: String,
    },
    /// The certificate of the other side is not accepted, or no longer.
    #[error("certificate is refused: {problem}")]
    Refused {
        /// Reason, such as that it was withdrawn.
        problem: String,
    },
    /// A certificate could not be made.
    #[error("make a certificate")]
    Make(#[from] rcgen::Error),
}

/// Certificate chain and key of a node, and the authorities that it trusts.
#[derive(Debug)]
pub struct TlsIdentity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
    /// The same authorities as whole certificates, with their dates.
    root_certificates: Vec<CertificateDer<'static>>,
    trust: Trust,
    /// Second chain and key, for clients.
    api: Option<Arc<CertifiedKey>>,
    time: Arc<dyn TimeProvider>,
}

impl TlsIdentity {
    /// Reads three files: `ca` with one or more authorities, `cert` with the node's chain (its own
    /// certificate first), and `key`.
    ///
    /// # Errors
    /// [`TlsError`], which names the file.
    pub fn from_files(ca: &Path, cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let ca_pem = read(ca)?;
        let cert_pem = read(cert)?;
        let key_pem = read(key)?;
        let name = |path: &Path| path.display().to_string();
        let named = [(name(ca), ca_pem), (name(cert), cert_pem), (name(key), key_pem)];
        Self::from_named_pem(named)
    }

    /// Does the same as [`from_files`](Self::from_files), with PEM texts.
    ///
    /// # Errors
    /// [`TlsError`], which names `ca`, `certificate` or `key`.
    pub fn from_pem(ca: &str, cert: &str, key: &str) -> Result<Self, TlsError> {
        let named = [("ca", ca), ("certificate", cert), ("key", key)];
        Self::from_named_pem(named.map(|(name, pem)| (name.to_owned(), pem.to_owned())))
    }

    /// Sets the clock by which certificates are checked. For simulations.
    pub fn with_time(mut self, time: Arc<dyn TimeProvider>) -> Self {
        self.time = time;
        self
    }

    /// Returns the region that the node's own certificate names.
    ///
    /// # Errors
    /// [`TlsError::Regions`] unless it names exactly one region; [`TlsError::Certificate`].
    pub fn region(&self) -> Result<RegionName, TlsError> {
        certified_region(&self.chain)
    }

    /// Checks the node's own certificate as other nodes will check it, as a server's and as a client's.
    /// Checks it for the time `ahead` from now.
    ///
    /// # Errors
    /// [`TlsError::OutOfDate`], [`TlsError::Unbelieved`], and those of [`region`](Self::region).
    pub fn check(&self, ahead: Duration) -> Result<(), TlsError> {
        let name = region_server_name(&self.region()?);
        let name = ServerName::try_from(name).map_err(|e| certificate_error("certificate", e))?;
        let missing = || certificate_error("certificate", "the chain is empty");
        let (own, others) = self.chain.split_first().ok_or_else(missing)?;
        let now = self.now()?;
        let then = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + ahead);
        let server =
            WebPkiServerVerifier::builder_with_provider(self.roots.clone(), provider()).build()?;
        let as_server = server.verify_server_cert(own, others, &name, &[], then).map(drop);
        let as_client = || match self.trust.recognise(&self.chain, then)? {
            Certified::Region(_) => Ok(()),
            _ => Err(rustls::Error::General("the CA of users vouches for it".to_owned())),
        };
        as_server.and_then(|()| as_client()).map_err(unbelieved)
    }

    /// Returns the TLS settings for accepting connections. The other side must show a certificate of an
    /// authority that this node trusts.
    ///
    /// # Errors
    /// [`TlsError`] if the key does not belong to the certificate.
    pub fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let provider = provider();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(self.roots.clone(), provider.clone());
        let mut config = ServerConfig::builder_with_details(provider, self.time.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(self.chain.clone(), self.key.clone_key())?;
        // Every session checks the certificates again, so a withdrawn certificate ends with its session.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(config)
    }

    /// Returns the TLS settings for connecting to other nodes.
    ///
    /// # Errors
    /// [`TlsError`] if the key does not belong to the certificate.
    pub fn client_config(&self) -> Result<ClientConfig, TlsError> {
        let mut config = ClientConfig::builder_with_details(provider(), self.time.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(config)
    }

    /// Returns the ends of the node's certificates, of their intermediates and of their authorities.
    pub fn expiries(&self) -> impl Iterator<Item = Expiry> {
        let api = self.api.as_ref().map(|api| ("tls.api-cert", &api.cert));
        [("tls.cert", &self.chain)]
            .into_iter()
            .chain(api)
            .flat_map(|(key, chain)| expiry::on_path(key, chain, &self.root_certificates))
    }

    /// Returns the earliest of these ends, in Unix seconds.
    pub fn expires_unix_s(&self) -> Option<u64> {
        self.expiries().map(|end| end.unix_s).min()
    }

    fn now(&self) -> Result<UnixTime, TlsError> {
        self.time
            .current_time()
            .ok_or_else(|| certificate_error("certificate", "the time is not known"))
    }

    fn from_named_pem([ca, cert, key]: [(String, String); 3]) -> Result<Self, TlsError> {
        let roots = authorities(&ca.0, &ca.1)?;
        let trust = Trust::of_nodes(&roots)?;
        let chain = certificates(&cert.0, &cert.1)?;
        let key = private_key(&key.0, &key.1)?;
        let root_certificates = certificates(&ca.0, &ca.1)?;
        Ok(Self {
            chain,
            key,
            roots,
            root_certificates,
            trust,
            api: None,
            time: Arc::new(DefaultTimeProvider),
        })
    }
}

/// Returns the region that the first certificate of a verified chain names.
///
/// # Errors
/// [`TlsError::Regions`] unless it names exactly one region; [`TlsError::Certificate`].
pub fn certified_region(chain: &[CertificateDer<'_>]) -> Result<RegionName, TlsError> {
    let missing = || certificate_error("certificate", "the chain is empty");
    let leaf = chain.first().ok_or_else(missing)?;
    let leaf = EndEntityCert::try_from(leaf).map_err(|e| certificate_error("certificate", e))?;
    let mut names: Vec<String> = leaf
        .valid_dns_names()
        .filter_map(|name| name.strip_suffix(REGION_SUFFIX))
        .map(str::to_owned)
        .collect();
    names.sort();
    names.dedup();
    match names.as_slice() {
        [name] => RegionName::new(name).map_err(|e| certificate_error("certificate", e)),
        _ => Err(TlsError::Regions { names }),
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn authorities(what: &str, pem: &str) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for root in certificates(what, pem)? {
        roots.add(root).map_err(|e| certificate_error(what, e))?;
    }
    Ok(roots.into())
}

fn certificates(what: &str, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match read {
        Ok(found) if found.is_empty() => Err(pem_error(what, "certificate", "nothing found")),
        Ok(found) => Ok(found),
        Err(e) => Err(pem_error(what, "certificate", e)),
    }
}

fn private_key(what: &str, pem: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| pem_error(what, "private key", e))
}

fn pem_error(what: &str, expected: &'static str, problem: impl ToString) -> TlsError {
    TlsError::Pem { what: what.to_owned(), expected, problem: problem.to_string() }
}

pub(crate) fn certificate_error(what: &str, problem: impl ToString) -> TlsError {
    TlsError::Certificate { what: what.to_owned(), problem: problem.to_string() }
}

fn unbelieved(error: rustls::Error) -> TlsError {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    let problem = error.to_string();
    match error {
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        ) => TlsError::OutOfDate { problem },
        _ => TlsError::Unbelieved { problem },
    }
}

pub(crate) fn read(file: &Path) -> Result<String, TlsError> {
    let failed = |source| TlsError::File { action: "read", file: file.to_owned(), source };
    let bytes = std::fs::read(file).map_err(failed)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        let problem =
            "is neither UTF-8 nor UTF-16 with a byte order mark; save the file as PEM in UTF-8";
        return Err(failed(std::io::Error::new(std::io::ErrorKind::InvalidData, problem)));
    }
    // Joined files have marks in the middle. The PEM parser would silently pass over the certificate after one.
    Ok(text.replace('\u{feff}', ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DevCa;

    #[test]
    fn a_certificate_is_judged_as_other_nodes_will_judge_it() {
        let region = RegionName::new("eu").unwrap();
        let ca = DevCa::generate().unwrap();
        let other = DevCa::generate().unwrap();
        let identity = ca.identity(&region, &[]).unwrap();
        identity.check(Duration::ZERO).unwrap();
        let expires = identity.expires_unix_s().unwrap();
        let now = UnixTime::now().as_secs();
        identity.check(Duration::from_secs(expires - now - 60)).unwrap();
        identity.check(Duration::from_secs(expires - now + 60)).unwrap_err();
        let century = Duration::from_secs(100 * 365 * 24 * 3600);
        let late = identity.check(century).unwrap_err();
        assert!(matches!(late, TlsError::OutOfDate { .. }), "{late}");

        let issued = other.issue(&region, &[]).unwrap();
        let foreign = TlsIdentity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem);
        let foreign = foreign.unwrap().check(Duration::ZERO).unwrap_err();
        assert!(matches!(foreign, TlsError::Unbelieved { .. }), "{foreign}");
    }
}

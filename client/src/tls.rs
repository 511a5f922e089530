//! Settings of TLS, for gRPC and for lanes.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, TrustAnchor};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::connect::Connection;

/// Returns the authorities that the system trusts. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them.
pub fn system_roots() -> &'static [TrustAnchor<'static>] {
    static ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    });
    &ROOTS.roots
}

/// Certificates and keys, as PEM.
#[derive(Clone, Default)]
pub(crate) struct Tls {
    pub(crate) authorities: Vec<Vec<u8>>,
    /// Name in the nodes' certificates, if it differs from their hosts.
    pub(crate) domain: Option<String>,
    /// Certificate and key of the client.
    pub(crate) identity: Option<Arc<ReadIdentity>>,
    /// True if the identity can change.
    pub(crate) is_renewed: bool,
}

/// Source of the client's certificate and key.
pub(crate) type ReadIdentity = dyn Fn() -> (Vec<u8>, Vec<u8>) + Send + Sync;

impl Tls {
    /// Returns the system's authorities, unless others were given.
    fn default_roots(&self) -> Vec<TrustAnchor<'static>> {
        if self.authorities.is_empty() { system_roots().to_vec() } else { Vec::new() }
    }

    pub(crate) fn for_grpc(&self) -> ClientTlsConfig {
        let mut config = ClientTlsConfig::new()
            .trust_anchors(self.default_roots())
            .ca_certificates(self.authorities.iter().map(Certificate::from_pem));
        if let Some(domain) = &self.domain {
            config = config.domain_name(domain);
        }
        if let Some((certificate, key)) = self.identity.as_ref().map(|read| read()) {
            config = config.identity(Identity::from_pem(certificate, key));
        }
        config
    }

    /// Shakes hands for a lane. tonic does that only for HTTP/2.
    pub(crate) async fn secure(
        &self,
        host: &str,
        connection: impl Connection,
    ) -> io::Result<Box<dyn Connection>> {
        let name = ServerName::try_from(self.domain.as_deref().unwrap_or(host).to_owned());
        let connector = TlsConnector::from(Arc::new(self.for_lanes().map_err(io::Error::other)?));
        Ok(Box::new(connector.connect(name.map_err(io::Error::other)?, connection).await?))
    }

    fn for_lanes(&self) -> Result<ClientConfig, tonic::codegen::StdError> {
        let identity = self.identity.as_ref().map(|read| read());
        let certificates = |pem| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let mut roots = RootCertStore { roots: self.default_roots() };
        for pem in &self.authorities {
            roots.add_parsable_certificates(certificates(pem)?);
        }
        let config =
            ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots);
        Ok(match &identity {
            Some((chain, key)) => config
                .with_client_auth_cert(certificates(chain)?, PrivateKeyDer::from_pem_slice(key)?)?,
            None => config.with_no_client_auth(),
        })
    }
}

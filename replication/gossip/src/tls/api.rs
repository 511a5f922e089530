//! Second certificate of a node, for clients. No public authority signs the name of a region.
//!
//! A caller gets it by asking for one of its names (SNI). All others get the region's certificate, so nodes and
//! existing clients share a port with those that trust only public authorities.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::ServerName;
use webpki::EndEntityCert;

use super::{
    REGION_SUFFIX, TlsError, TlsIdentity, certificate_error, certificates, private_key, provider,
    read,
};

/// Choice between the two certificates.
#[derive(Debug)]
pub(super) struct ByName {
    pub(super) api: Arc<CertifiedKey>,
    pub(super) region: Arc<dyn ResolvesServerCert>,
}

impl ByName {
    fn is_for_clients(&self, name: &str) -> bool {
        let leaf = self.api.cert.first().and_then(|leaf| EndEntityCert::try_from(leaf).ok());
        !name.ends_with(REGION_SUFFIX)
            && leaf
                .zip(ServerName::try_from(name).ok())
                .is_some_and(|(leaf, name)| leaf.verify_is_valid_for_subject_name(&name).is_ok())
    }
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.server_name().is_some_and(|name| self.is_for_clients(name)) {
            return Some(Arc::clone(&self.api));
        }
        self.region.resolve(hello)
    }
}

impl TlsIdentity {
    /// Returns true if the chain for clients has expired at the time `ahead` from now.
    pub fn api_expires_within(&self, ahead: Duration) -> bool {
        let then_s = self.now().map_or(0, |now| now.as_secs()) + ahead.as_secs();
        self.expiries().any(|end| end.key == "tls.api-cert" && !end.is_root && end.unix_s < then_s)
    }

    /// Reads a chain for clients, and its key. Any authority may have signed it.
    ///
    /// # Errors
    /// [`TlsError`], which names the file.
    pub fn with_api_certificate(self, cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let [cert_name, key_name] = [cert, key].map(|file| file.display().to_string());
        let chain = certificates(&cert_name, &read(cert)?)?;
        let leaf =
            EndEntityCert::try_from(&chain[0]).map_err(|e| certificate_error(&cert_name, e))?;
        if leaf.valid_dns_names().next().is_none() {
            let problem = "its first certificate has no DNS name, so no client can ask for it";
            return Err(certificate_error(&cert_name, problem));
        }
        let api = CertifiedKey::from_der(chain, private_key(&key_name, &read(key)?)?, &provider())
            .map_err(|e| {
                certificate_error(&key_name, format!("it does not fit {cert_name}: {e}"))
            })?;
        Ok(Self { api: Some(api.into()), ..self })
    }
}

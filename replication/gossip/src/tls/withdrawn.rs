//! Certificates that are refused although an authority has signed them.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Once};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::pem::{PemObject, SectionKind};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

use super::{TlsError, pem_error, provider, read};

/// Start of a section in PEM.
const BEGIN: &str = "-----BEGIN ";

/// Content of the file `tls.withdrawn`.
#[derive(Debug, Clone, Default)]
pub(super) struct Withdrawn {
    lists: Vec<Arc<List>>,
    /// Public keys of withdrawn certificates. The holder of a certificate can alter its signature, but not its key.
    keys: BTreeSet<Vec<u8>>,
    /// Lists that would refuse the node itself. Only the certificates that they name are refused.
    doubtful: Vec<Arc<List>>,
    /// Public key of the node, which those lists do not withdraw.
    spared: Option<Vec<u8>>,
}

#[derive(Debug)]
struct List {
    content: CertRevocationList<'static>,
    /// Check with this list alone. Within one check, only the first list of an authority would count.
    verifier: Arc<dyn ClientCertVerifier>,
    logged: Once,
}

impl Withdrawn {
    /// Refuses a valid chain if it is withdrawn, or if a list of one of its authorities cannot be verified.
    pub(super) fn check(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let revoked = CertificateError::Revoked.into();
        let key = public_key(own).ok();
        let is_named = |list: &Arc<List>| others.iter().chain([own]).any(|shown| list.names(shown));
        if key.as_ref().is_some_and(|key| self.keys.contains(key))
            || (key != self.spared && self.doubtful.iter().any(is_named))
        {
            return Err(revoked);
        }
        for (number, list) in (1..).zip(&self.lists) {
            match list.verifier.verify_client_cert(own, others, now) {
                Err(error) if error != revoked => return Err(list.unverifiable(number, &error)),
                Ok(_) if !is_named(list) => {}
                _ => return Err(revoked),
            }
        }
        Ok(())
    }

    /// Adds each readable part of a file that cannot be used as a whole. The node's own `chain` stays valid.
    pub(super) fn salvage(
        &mut self,
        text: &str,
        roots: &Arc<RootCertStore>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) {
        let Some((own, others)) = chain.split_first() else { return };
        self.spared = public_key(own).ok();
        for section in text.split(BEGIN).skip(1) {
            let Ok(part) = parse("", &format!("{BEGIN}{section}"), roots) else { continue };
            self.keys.extend(part.keys.into_iter().filter(|key| Some(key) != self.spared.as_ref()));
            for list in part.lists {
                if list.verifier.verify_client_cert(own, others, now).is_ok()
                    && !chain.iter().any(|shown| list.names(shown))
                {
                    self.lists.push(list);
                } else {
                    self.doubtful.push(list);
                }
            }
        }
    }
}

impl List {
    /// Returns true if the list has the certificate. The verifier passes over a list with another distribution point.
    fn names(&self, certificate: &CertificateDer<'_>) -> bool {
        EndEntityCert::try_from(certificate).is_ok_and(|certificate| {
            certificate.issuer() == self.content.issuer()
                && !matches!(self.content.find_serial(certificate.serial()), Ok(None))
        })
    }

    fn unverifiable(&self, number: usize, error: &rustls::Error) -> rustls::Error {
        let problem =
            format!("revocation list {number} in tls.withdrawn cannot be verified: {error}");
        self.logged.call_once(|| {
            tracing::error!(
                problem,
                "all certificates of an authority are refused; see docs/runbooks/certificates.md"
            );
        });
        let problem = Box::<dyn std::error::Error + Send + Sync>::from(problem);
        CertificateError::Other(OtherError(problem.into())).into()
    }
}

/// Verifier that also refuses withdrawn certificates. Its alert tells the caller that no request was read.
#[derive(Debug)]
pub(super) struct UnlessWithdrawn<V: ?Sized> {
    pub(super) verifier: Arc<V>,
    pub(super) withdrawn: Arc<Withdrawn>,
}

impl ClientCertVerifier for UnlessWithdrawn<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.verifier.verify_client_cert(own, others, now)?;
        self.withdrawn.check(own, others, now).map(|()| verified)
    }
    fn offer_client_auth(&self) -> bool {
        self.verifier.offer_client_auth()
    }
    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }
}

impl ServerCertVerifier for UnlessWithdrawn<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.verifier.verify_server_cert(own, others, name, ocsp, now)?;
        self.withdrawn.check(own, others, now).map(|()| verified)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }
}

/// Reads a file with certificates, and with lists of the authorities `roots` or of their intermediates.
pub(super) fn read_withdrawn(
    file: &Path,
    roots: &Arc<RootCertStore>,
) -> Result<Withdrawn, TlsError> {
    parse(&file.display().to_string(), &read(file)?, roots)
}

fn parse(name: &str, text: &str, roots: &Arc<RootCertStore>) -> Result<Withdrawn, TlsError> {
    let wrong = |problem: &dyn ToString| {
        pem_error(name, "certificate or revocation list", problem.to_string())
    };
    let mut lists = Vec::new();
    let mut keys = BTreeSet::new();
    let mut sections = 0;
    for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
        sections += 1;
        match section.map_err(|error| wrong(&error))? {
            (SectionKind::Certificate, der) => {
                keys.extend([public_key(&der.into()).map_err(|error| wrong(&error))?])
            }
            (SectionKind::Crl, der) => {
                let content =
                    OwnedCertRevocationList::from_der(&der).map_err(|error| wrong(&error))?;
                let builder =
                    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
                // An authority without a list has withdrawn nothing.
                let verifier =
                    builder.with_crls([der.into()]).allow_unknown_revocation_status().build()?;
                lists.push(Arc::new(List {
                    content: content.into(),
                    verifier,
                    logged: Once::new(),
                }));
            }
            _ => return Err(wrong(&"it holds something else, perhaps a key")),
        }
    }
    // The parser passes over what it does not know, and a certificate that is passed over would stay valid.
    if sections != text.matches("BEGIN ").count().max((!text.trim().is_empty()).into()) {
        return Err(wrong(&"each one must begin at the start of a line of its own"));
    }
    Ok(Withdrawn { lists, keys, ..Withdrawn::default() })
}

fn public_key(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, webpki::Error> {
    Ok(EndEntityCert::try_from(certificate)?.subject_public_key_info().to_vec())
}

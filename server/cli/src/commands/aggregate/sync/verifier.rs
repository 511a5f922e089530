//! Verifies the certificate of a database.
//!
//! PostgreSQL's manual makes certificates that libpq accepts and webpki does not: self-signed ones that are marked as a
//! CA, those of version 1, and those with their host only in the common name. They count here only under a named file.

use anabranch_client::system_roots;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_cert::certificate::{CertificateInner, Raw, Version};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::{ID_CE_NAME_CONSTRAINTS, ID_CE_SUBJECT_ALT_NAME};
use x509_cert::der::{Decode, Encode};

/// Like rustls, the raw profile accepts serial numbers of any length.
type Certificate = CertificateInner<Raw>;

/// Servers that are accepted.
#[derive(Debug)]
pub(super) enum Trust {
    Anyone,
    /// Those whose name one of the system's CAs confirms.
    System,
    /// Those that have one of these certificates, or one issued under them.
    Named {
        certificates: Vec<CertificateDer<'static>>,
        checks_name: bool,
    },
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Trust,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn check_issuer(
        &self,
        named: &[CertificateDer<'static>],
        (der, intermediates): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
    ) -> Result<(), Error> {
        let own = parse(der)?;
        if !named.iter().any(|one| one[..] == der[..]) {
            if own.tbs_certificate.version != Version::V1 {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(named.iter().cloned());
                let (own, all) = (ParsedCertificate::try_from(der)?, self.algorithms.all);
                return verify_server_cert_signed_by_trust_anchor(
                    &own,
                    &roots,
                    intermediates,
                    now,
                    all,
                );
            }
            if !named.iter().flat_map(|one| parse(one)).any(|ca| self.has_issued(&ca, &own)) {
                return Err(CertificateError::UnknownIssuer.into());
            }
        }
        let validity = own.tbs_certificate.validity;
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            Err(CertificateError::NotValidYet.into())
        } else if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            Err(CertificateError::Expired.into())
        } else {
            Ok(())
        }
    }

    /// Returns true if a CA has signed a certificate itself. Only webpki could check its constraints on names.
    fn has_issued(&self, ca: &Certificate, own: &Certificate) -> bool {
        let signed = own.tbs_certificate.to_der().ok().zip(own.signature.as_bytes());
        ca.tbs_certificate.subject == own.tbs_certificate.issuer
            && !has_extension(ca, ID_CE_NAME_CONSTRAINTS)
            && signed.is_some_and(|(text, signature)| {
                has_signed(ca, self.algorithms.all, &text, signature)
            })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.trust {
            Trust::Anyone => {}
            Trust::System => {
                let roots = RootCertStore { roots: system_roots().to_vec() };
                let (own, all) = (ParsedCertificate::try_from(der)?, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(&own, &roots, intermediates, now, all)?;
                verify_server_name(&own, host)?;
            }
            Trust::Named { certificates, checks_name } => {
                self.check_issuer(certificates, (der, intermediates), now)?;
                if *checks_name {
                    check_name(der, host)?;
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let of_scheme = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = of_scheme.map_or(&[][..], |(_, algorithms)| algorithms);
        if has_signed(&parse(der)?, algorithms, message, signed.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(&parse(der)?).ok_or(CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Checks the alternative names, or else the common name. A `*` stands for the first label.
fn check_name(der: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let own = parse(der)?;
    if has_extension(&own, ID_CE_SUBJECT_ALT_NAME) {
        return verify_server_name(&ParsedCertificate::try_from(der)?, host);
    }
    let text = host.to_str();
    let domain = text.split_once('.').filter(|_| matches!(host, ServerName::DnsName(_)));
    let names = [Some(text.to_string()), domain.map(|(_, domain)| format!("*.{domain}"))];
    let mut fields = own.tbs_certificate.subject.0.iter().flat_map(|part| part.0.iter());
    let common = fields.find(|field| field.oid == COMMON_NAME).map(|field| field.value.value());
    let fits = |name: &String| common.is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    if names.iter().flatten().any(fits) {
        Ok(())
    } else {
        Err(CertificateError::NotValidForName.into())
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)
}

fn has_extension(certificate: &Certificate, id: ObjectIdentifier) -> bool {
    certificate.tbs_certificate.extensions.iter().flatten().any(|one| one.extn_id == id)
}

fn public_key(certificate: &Certificate) -> Option<SubjectPublicKeyInfoDer<'static>> {
    certificate.tbs_certificate.subject_public_key_info.to_der().ok().map(Into::into)
}

fn has_signed(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some(key) = public_key(signer) else { return false };
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}

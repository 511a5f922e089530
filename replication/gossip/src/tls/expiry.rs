//! The ends of a node's certificates. A chain is valid only while all of its certificates are.

use rustls_pki_types::CertificateDer;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::Decode;
use x509_cert::name::Name;

/// Fields of a certificate. Like rustls, the raw profile accepts serial numbers of any length.
type Fields = TbsCertificateInner<Raw>;

/// End of a certificate that the node depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// Last second in which it is valid, in Unix time.
    pub unix_s: u64,
    /// Key of the configuration that names its file.
    pub key: &'static str,
    /// True for a trusted authority. OpenSSL refuses an expired one, but rustls does not.
    pub is_root: bool,
}

/// Returns the ends on the path from the first certificate of `chain` to one of `roots`. Certificates beside the path
/// do not count, such as a former authority. Of several issuers with one name, the one that lasts longest counts.
pub(super) fn on_path(
    key: &'static str,
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> Vec<Expiry> {
    let mut ends = Vec::new();
    let mut next = chain.first().and_then(parse);
    // Issuers may name each other in a circle.
    for nth in 0..chain.len() {
        let Some(certificate) = next else { break };
        let is_root = nth > 0 && certificate.subject == certificate.issuer;
        ends.push(Expiry { unix_s: end(&certificate), key, is_root });
        if let Some(root) = named(roots, &certificate.issuer) {
            ends.push(Expiry { unix_s: end(&root), key: "tls.ca", is_root: true });
            break;
        }
        next = named(&chain[1..], &certificate.issuer);
    }
    ends
}

fn named(all: &[CertificateDer<'_>], name: &Name) -> Option<Fields> {
    all.iter().filter_map(parse).filter(|certificate| certificate.subject == *name).max_by_key(end)
}

fn parse(der: &CertificateDer<'_>) -> Option<Fields> {
    Some(CertificateInner::from_der(der).ok()?.tbs_certificate)
}

fn end(certificate: &Fields) -> u64 {
    certificate.validity.not_after.to_unix_duration().as_secs()
}

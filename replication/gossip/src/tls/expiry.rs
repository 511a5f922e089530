//! The ends of a node's certificates. A chain is valid only while all of its certificates are.

use std::time::Duration;

use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

/// First second of the year 10,000. X.509 has no later time, so every certificate has expired by then.
const AFTER_ALL: Duration = Duration::from_secs(253_402_300_800);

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
    let mut next = chain.first().and_then(dated);
    // Issuers may name each other in a circle.
    for nth in 0..chain.len() {
        let Some((certificate, unix_s)) = next else { break };
        let is_root = nth > 0 && certificate.subject() == certificate.issuer();
        ends.push(Expiry { unix_s, key, is_root });
        if let Some((_, unix_s)) = named(roots, certificate.issuer()) {
            ends.push(Expiry { unix_s, key: "tls.ca", is_root: true });
            break;
        }
        next = named(&chain[1..], certificate.issuer());
    }
    ends
}

fn named<'a>(all: &'a [CertificateDer<'a>], name: &[u8]) -> Option<(EndEntityCert<'a>, u64)> {
    all.iter()
        .filter_map(dated)
        .filter(|(one, _)| one.subject() == name)
        .max_by_key(|(_, end)| *end)
}

/// Parses a certificate and finds its end. webpki tells the end only in the error for a later time.
fn dated<'a>(der: &'a CertificateDer<'a>) -> Option<(EndEntityCert<'a>, u64)> {
    let certificate = EndEntityCert::try_from(der).ok()?;
    let never = UnixTime::since_unix_epoch(AFTER_ALL);
    let error = certificate
        .verify_for_usage(&[], &[], &[], never, KeyUsage::server_auth(), None, None)
        .err()?;
    let webpki::Error::CertExpired { not_after, .. } = error else { return None };
    Some((certificate, not_after.as_secs()))
}

//! Revocation lists without extensions, such as those of version 1. `openssl ca` writes them unless it has a
//! `crlnumber` file, and webpki does not read them. Source: RFC 5280, section 5.1.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::{CertRevocationListError, RootCertStore};
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity};

use crate::tls::provider;

const INTEGER: u8 = 0x02;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

#[derive(Debug)]
pub(super) struct PlainList {
    issuer: Vec<u8>,
    serials: BTreeSet<Vec<u8>>,
    signed: Vec<u8>,
    algorithm: Vec<u8>,
    signature: Vec<u8>,
    roots: Arc<RootCertStore>,
}

impl PlainList {
    /// Reads a list of one of the authorities `roots`, or of their intermediates.
    pub(super) fn parse(der: &[u8], roots: &Arc<RootCertStore>) -> Option<Self> {
        let [signed, _, signature] = <[Vec<u8>; 3]>::try_from(items(der)?).ok()?;
        let mut fields = items(&signed)?;
        // The version and the dates decide nothing.
        fields.retain(|field| !matches!(field[..], [INTEGER | UTC_TIME | GENERALIZED_TIME, ..]));
        let (algorithm, issuer, entries) = match &fields[..] {
            [algorithm, issuer] => (algorithm, issuer, Vec::new()),
            [algorithm, issuer, entries] => (algorithm, issuer, items(entries)?),
            _ => return None,
        };
        let serials = entries.iter().map(|entry| content(items(entry)?.first()?));
        Some(Self {
            issuer: content(issuer)?,
            serials: serials.collect::<Option<_>>()?,
            signed,
            algorithm: content(algorithm)?,
            signature: yasna::parse_der(&signature, |der| der.read_bitvec_bytes()).ok()?.0,
            roots: roots.clone(),
        })
    }

    pub(super) fn names(&self, certificate: &EndEntityCert<'_>) -> bool {
        certificate.issuer() == self.issuer && self.serials.contains(certificate.serial())
    }

    /// Checks the list's signature, if the list is of an authority of this chain.
    pub(super) fn verify(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let invalid = |error: webpki::Error| rustls::Error::General(error.to_string());
        let all = provider().signature_verification_algorithms.all;
        let own = EndEntityCert::try_from(own).map_err(invalid)?;
        let usage = KeyUsage::client_auth();
        let path = own.verify_for_usage(all, &self.roots.roots, others, now, usage, None, None);
        let path = path.map_err(invalid)?;
        let root = path.anchor();
        let key = match path.intermediate_certificates().find(|one| one.subject() == self.issuer) {
            Some(intermediate) => intermediate.subject_public_key_info(),
            None if *root.subject == *self.issuer => {
                SubjectPublicKeyInfoDer::from(yasna::construct_der(|der| {
                    der.write_sequence(|key| key.next().write_der(&root.subject_public_key_info))
                }))
            }
            None => return Ok(()),
        };
        let key = RawPublicKeyEntity::try_from(&key).map_err(invalid)?;
        let mut named =
            all.iter().filter(|one| *one.signature_alg_id() == *self.algorithm).peekable();
        if named.peek().is_none() {
            Err(rustls::Error::General("its kind of signature is not supported".to_owned()))
        } else if named.any(|one| key.verify_signature(*one, &self.signed, &self.signature).is_ok())
        {
            Ok(())
        } else {
            Err(CertRevocationListError::BadSignature.into())
        }
    }
}

/// Returns the items of a sequence, each with its tag and length.
fn items(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |sequence| sequence.collect_sequence_of(|item| item.read_der())).ok()
}

/// Returns a value without its tag and length.
fn content(der: &[u8]) -> Option<Vec<u8>> {
    Some(yasna::parse_der(der, |value| value.read_tagged_der()).ok()?.value().to_vec())
}

//! Certificate authority of `anabranch init`, of development and of tests: ECDSA on P-256, valid until 2044.
//!
//! Earlier releases made Ed25519 keys. BoringSSL does not accept them for TLS, and so gRPC in most
//! languages does not, either. Authorities with such keys still work, and their certificates can be used
//! together with new ones.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_core::RegionName;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, ServerName};

use crate::tls::{TlsError, TlsIdentity, certificate_error, read, region_server_name};

/// Name of an authority, and the files in its folder.
struct Kind {
    name: &'static str,
    cert_file: &'static str,
    key_file: &'static str,
}

const OF_NODES: Kind =
    Kind { name: "Anabranch development CA", cert_file: "ca.pem", key_file: "ca-key.pem" };
const OF_INSTALLATION: Kind = Kind { name: "Anabranch installation CA", ..OF_NODES };
const OF_USERS: Kind = Kind {
    name: "Anabranch development CA for users",
    cert_file: "client-ca.pem",
    key_file: "client-ca-key.pem",
};

/// File modes. Only the owner may read a key; everyone may read a certificate.
const SECRET: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Authority that issues certificates for nodes, or for users.
pub struct DevCa {
    cert_pem: String,
    key_pem: String,
    pub(crate) issuer: Issuer<'static, KeyPair>,
    /// Validity of the certificates that it issues, since 1970. Without it, they last as long as the authority.
    validity: Option<Range<Duration>>,
}

/// Certificate and its key, as PEM.
#[derive(Clone)]
pub struct IssuedCert {
    /// The certificate.
    pub cert_pem: String,
    /// Its private key.
    pub key_pem: String,
}

impl DevCa {
    /// Makes a new authority.
    ///
    /// # Errors
    /// [`TlsError::Make`].
    pub fn generate() -> Result<Self, TlsError> {
        Self::of(&OF_NODES, new_key()?)
    }

    fn of(kind: &Kind, key: KeyPair) -> Result<Self, TlsError> {
        let cert_pem = ca_params(kind).self_signed(&key)?.pem();
        Ok(Self {
            cert_pem,
            key_pem: key.serialize_pem(),
            issuer: Issuer::new(ca_params(kind), key),
            validity: None,
        })
    }

    /// Loads an authority that [`generate`](Self::generate) made.
    ///
    /// # Errors
    /// [`TlsError::Pem`] and [`TlsError::Make`]. [`TlsError::Certificate`] if key and certificate do not
    /// belong together.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        Self::load(&OF_NODES, cert_pem, key_pem)
    }

    fn load(kind: &Kind, cert_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(key_pem)?;
        let not_pem = |problem: pem::Error| TlsError::Pem {
            what: "CA certificate".to_owned(),
            expected: "certificate",
            problem: problem.to_string(),
        };
        // While the CA is replaced, the file has two.
        let certs = CertificateDer::pem_slice_iter(cert_pem.as_bytes());
        let certs: Vec<_> = certs.collect::<Result<_, _>>().map_err(not_pem)?;
        if certs.is_empty() {
            return Err(not_pem(pem::Error::NoItemsFound));
        }
        let anchors = certs.iter().map(webpki::anchor_from_trusted_cert);
        let anchors: Vec<_> = anchors
            .collect::<Result<_, _>>()
            .map_err(|e| certificate_error("CA certificate", e))?;
        let anchor = anchors
            .iter()
            .find(|anchor| anchor.subject_public_key_info.ends_with(key.public_key_raw()))
            .ok_or_else(|| certificate_error("CA certificate", "belongs to another key"))?;
        // Two kinds share the names of their files. A certificate must name its issuer exactly.
        let is_named = |kind: &&Kind| anchor.subject.ends_with(kind.name.as_bytes());
        let kind = [&OF_NODES, &OF_INSTALLATION].into_iter().find(is_named).unwrap_or(kind);
        let cert_pem = cert_pem.to_owned();
        let key_pem = key_pem.to_owned();
        Ok(Self { cert_pem, key_pem, issuer: Issuer::new(ca_params(kind), key), validity: None })
    }

    /// Reads the authority in `folder`, or makes one there if there is none.
    ///
    /// # Errors
    /// [`TlsError`], which names the file. Also if only one of the authority's two files exists.
    pub fn load_or_generate(folder: &Path) -> Result<Self, TlsError> {
        Self::in_folder(&OF_NODES, folder)
    }

    /// Does the same as [`load_or_generate`](Self::load_or_generate) for the authority of users.
    ///
    /// # Errors
    /// The same.
    pub fn of_users(folder: &Path) -> Result<Self, TlsError> {
        Self::in_folder(&OF_USERS, folder)
    }

    /// Does the same for a real installation. Its certificates are valid only between these times since 1970.
    ///
    /// # Errors
    /// The same.
    pub fn of_installation(folder: &Path, validity: Range<Duration>) -> Result<Self, TlsError> {
        Ok(Self { validity: Some(validity), ..Self::in_folder(&OF_INSTALLATION, folder)? })
    }

    /// Makes a new authority for the installation in `folder`. Its certificate comes before the earlier ones, which stay.
    ///
    /// # Errors
    /// [`TlsError`], which names the file.
    pub fn replace_in(folder: &Path) -> Result<(), TlsError> {
        let cert = folder.join(OF_INSTALLATION.cert_file);
        let new = Self::of(&OF_INSTALLATION, new_key()?)?;
        // In this order, the key always belongs to one of the certificates.
        write(&cert, &(new.cert_pem + &read(&cert)?), PUBLIC)?;
        write(&folder.join(OF_INSTALLATION.key_file), &new.key_pem, SECRET)
    }

    fn in_folder(kind: &Kind, folder: &Path) -> Result<Self, TlsError> {
        let cert = folder.join(kind.cert_file);
        let key = folder.join(kind.key_file);
        if cert.exists() || key.exists() {
            return Self::load(kind, &read(&cert)?, &read(&key)?);
        }
        let ca = Self::of(kind, new_key()?)?;
        write(&key, &ca.key_pem, SECRET)?;
        write(&cert, &ca.cert_pem, PUBLIC)?;
        Ok(ca)
    }

    /// Returns the certificate of the authority.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the private key of the authority.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Issues a certificate for a node of `region`.
    ///
    /// The certificate is valid for gossip. It is also valid for the node's other ports, under
    /// `localhost`, 127.0.0.1 and each of `hosts` (names or IP addresses).
    ///
    /// # Errors
    /// [`TlsError::Make`] if a host is neither a name nor an address.
    pub fn issue(&self, region: &RegionName, hosts: &[String]) -> Result<IssuedCert, TlsError> {
        self.issue_to(new_key()?, region, hosts)
    }

    fn issue_to(
        &self,
        key: KeyPair,
        region: &RegionName,
        hosts: &[String],
    ) -> Result<IssuedCert, TlsError> {
        let mut params = CertificateParams::new(hosts.to_vec())?;
        let names = &mut params.subject_alt_names;
        for always in [
            SanType::DnsName(region_server_name(region).try_into()?),
            SanType::DnsName("localhost".try_into()?),
            SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        ] {
            if !names.contains(&always) {
                names.push(always);
            }
        }
        params.distinguished_name = named(&format!("Anabranch node in {region}"));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        self.sign(params, &key)
    }

    /// Issues a certificate with which a user logs in.
    ///
    /// # Errors
    /// [`TlsError::Make`].
    pub fn issue_user(&self, name: &str) -> Result<IssuedCert, TlsError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = named(name);
        self.sign(params, &new_key()?)
    }

    fn sign(&self, mut params: CertificateParams, key: &KeyPair) -> Result<IssuedCert, TlsError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params);
        if let Some(validity) = &self.validity {
            params.not_before = date_time_ymd(1970, 1, 1) + validity.start;
            params.not_after = date_time_ymd(1970, 1, 1) + validity.end;
        }
        let cert_pem = params.signed_by(key, &self.issuer)?.pem();
        Ok(IssuedCert { cert_pem, key_pem: key.serialize_pem() })
    }

    /// Issues a certificate and returns it as an identity, without writing files.
    ///
    /// # Errors
    /// As [`issue`](Self::issue).
    pub fn identity(&self, region: &RegionName, hosts: &[String]) -> Result<TlsIdentity, TlsError> {
        let issued = self.issue(region, hosts)?;
        TlsIdentity::from_pem(&self.cert_pem, &issued.cert_pem, &issued.key_pem)
    }
}

impl IssuedCert {
    /// Writes certificate and key to files. Only the owner can read the key.
    ///
    /// # Errors
    /// [`TlsError::File`], which names the file.
    pub fn write(&self, cert: &Path, key: &Path) -> Result<(), TlsError> {
        write(key, &self.key_pem, SECRET)?;
        write(cert, &self.cert_pem, PUBLIC)
    }
}

/// Returns true if a certificate can carry this text: a DNS name or an IP address.
pub fn is_host(host: &str) -> bool {
    ServerName::try_from(host).is_ok()
}

/// Returns true if the first certificate in `pem` is valid for `host`.
pub fn names_host(pem: &str, host: &str) -> bool {
    let Ok(cert) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return false };
    let Ok(name) = ServerName::try_from(host) else { return false };
    let cert = webpki::EndEntityCert::try_from(&cert);
    cert.is_ok_and(|cert| cert.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Returns the parameters of the authority's certificate. They are always the same, so a stored key is
/// enough to issue more certificates under the same name.
fn ca_params(kind: &Kind) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(kind.name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params);
    params
}

fn new_key() -> Result<KeyPair, TlsError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

fn set_validity(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(2024, 1, 1);
    params.not_after = date_time_ymd(2044, 1, 1);
}

fn named(name: &str) -> DistinguishedName {
    let mut named = DistinguishedName::new();
    named.push(DnType::CommonName, name);
    named
}

/// Writes `text` to a new file and renames it to `file`. This replaces an existing file or link, so no
/// one who can read the old file can read the new one. Creates missing folders for their owner only.
///
/// # Errors
/// [`TlsError::File`], which names the file.
pub fn write(file: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    if let Some(folder) = file.parent() {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        made.map_err(|source| write_error(folder, source))?;
    }
    let beside = PathBuf::from(format!("{}.new", file.display()));
    let write = || {
        match fs::remove_file(&beside) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        // This fails if anything has appeared there in the meantime. It does not follow links.
        let mut new = OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        fs::rename(&beside, file)
    };
    write().map_err(|source: io::Error| write_error(file, source))
}

fn write_error(file: &Path, source: std::io::Error) -> TlsError {
    TlsError::File { action: "write", file: file.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::sync::Arc;

    use rcgen::PKCS_ED25519;
    use rustls::{ClientConnection, ServerConnection};

    use super::*;

    fn region(name: &str) -> RegionName {
        RegionName::new(name).unwrap()
    }

    #[test]
    fn keys_are_of_a_kind_that_every_tls_takes() {
        let ca = DevCa::generate().unwrap();
        let issued = ca.issue(&region("eu"), &[]).unwrap();
        for key in [ca.key_pem(), &issued.key_pem] {
            assert!(KeyPair::from_pem(key).unwrap().is_compatible(&PKCS_ECDSA_P256_SHA256));
        }
    }

    /// Connects two identities in memory. Each side checks the other's certificate.
    fn shake_hands(client: &TlsIdentity, server: &TlsIdentity) {
        let name = region_server_name(&server.region().unwrap()).try_into().unwrap();
        let config = Arc::new(client.client_config().unwrap());
        let mut client = ClientConnection::new(config, name).unwrap();
        let config = Arc::new(server.server_config().unwrap());
        let mut server = ServerConnection::new(config).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            let mut sent = Vec::new();
            let mut answered = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut sent).unwrap();
            }
            server.read_tls(&mut &sent[..]).unwrap();
            server.process_new_packets().unwrap();
            while server.wants_write() {
                server.write_tls(&mut answered).unwrap();
            }
            client.read_tls(&mut &answered[..]).unwrap();
            client.process_new_packets().unwrap();
        }
    }

    #[test]
    fn certificates_of_earlier_releases_are_good_beside_new_ones() {
        let former_key = || KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let made = DevCa::of(&OF_NODES, former_key()).unwrap();
        let ca = DevCa::from_pem(made.cert_pem(), made.key_pem()).unwrap();
        let eu = region("eu");
        let former = ca.issue_to(former_key(), &eu, &[]).unwrap();
        let new = ca.issue(&eu, &[]).unwrap();
        let identity = |issued: &IssuedCert, trusted: &str| {
            TlsIdentity::from_pem(trusted, &issued.cert_pem, &issued.key_pem).unwrap()
        };
        let former = identity(&former, ca.cert_pem());
        let new = identity(&new, ca.cert_pem());
        shake_hands(&former, &new);
        shake_hands(&new, &former);
    }

    #[test]
    fn an_authority_is_replaced_by_trusting_both_for_a_while() {
        let eu = region("eu");
        let former = DevCa::generate().unwrap();
        let new = DevCa::generate().unwrap();
        let both = format!("{}{}", former.cert_pem(), new.cert_pem());
        let [former, new] = [former, new].map(|ca| {
            let issued = ca.issue(&eu, &[]).unwrap();
            TlsIdentity::from_pem(&both, &issued.cert_pem, &issued.key_pem).unwrap()
        });
        shake_hands(&former, &new);
        shake_hands(&new, &former);
    }

    #[test]
    fn a_key_is_a_new_file_that_its_owner_alone_can_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        fs::write(path("elsewhere"), "untouched").unwrap();
        fs::create_dir(path("made")).unwrap();
        symlink(path("elsewhere"), path("made/eu-key.pem")).unwrap();
        symlink(path("elsewhere"), path("made/eu-key.pem.new")).unwrap();
        let issued = DevCa::generate().unwrap().issue(&region("eu"), &[]).unwrap();
        for folder in ["made", "missing"] {
            let [cert, key] = ["eu.pem", "eu-key.pem"].map(|name| path(folder).join(name));
            issued.write(&cert, &key).unwrap();
            assert_eq!(fs::read_to_string(&key).unwrap(), issued.key_pem);
            assert!(!fs::symlink_metadata(&key).unwrap().is_symlink());
            assert_eq!(mode(&key), 0o600, "{folder}");
        }
        assert_eq!(fs::read_to_string(path("elsewhere")).unwrap(), "untouched");
        assert_eq!(mode(&path("missing")), 0o700);
    }

    #[test]
    fn an_authority_whose_key_is_elsewhere_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let ours = DevCa::load_or_generate(folder.path()).unwrap();
        fs::remove_file(folder.path().join(OF_NODES.key_file)).unwrap();
        let refused = DevCa::load_or_generate(folder.path()).err().unwrap();
        assert!(refused.to_string().ends_with(OF_NODES.key_file), "{refused}");
        assert_eq!(
            fs::read_to_string(folder.path().join(OF_NODES.cert_file)).unwrap(),
            ours.cert_pem()
        );
    }

    #[test]
    fn a_certificate_names_its_region_and_an_authority_on_disk_goes_on_issuing() {
        let folder = tempfile::tempdir().unwrap();
        let first = DevCa::load_or_generate(folder.path()).unwrap();
        let again = DevCa::load_or_generate(folder.path()).unwrap();
        assert_eq!(first.cert_pem(), again.cert_pem());
        let identity =
            again.identity(&region("eu"), &["node-1".into(), "10.0.0.1".into()]).unwrap();
        assert_eq!(identity.region().unwrap(), region("eu"));
        identity.server_config().unwrap();
        identity.client_config().unwrap();
    }

    #[test]
    fn errors_name_the_file_and_the_problem() {
        let folder = tempfile::tempdir().unwrap();
        let ca = DevCa::generate().unwrap();
        let path = |name: &str| folder.path().join(name);
        let issued = ca.issue(&region("eu"), &[]).unwrap();
        issued.write(&path("node.pem"), &path("node-key.pem")).unwrap();
        let load =
            || TlsIdentity::from_files(&path("ca.pem"), &path("node.pem"), &path("node-key.pem"));
        let missing = load().unwrap_err().to_string();
        assert!(missing.contains("read") && missing.contains("ca.pem"), "{missing}");
        fs::write(path("ca.pem"), "not pem").unwrap();
        let garbage = load().unwrap_err().to_string();
        assert!(garbage.contains("ca.pem") && garbage.contains("certificate"), "{garbage}");
        fs::write(path("ca.pem"), ca.cert_pem()).unwrap();
        load().unwrap();
        let other = DevCa::generate().unwrap();
        assert!(DevCa::from_pem(ca.cert_pem(), other.key_pem()).is_err());
    }

    #[test]
    fn a_certificate_that_names_no_region_or_two_speaks_for_none() {
        let ca = DevCa::generate().unwrap();
        let extra = region_server_name(&region("us"));
        let two = ca.identity(&region("eu"), &[extra]).unwrap();
        let refused = two.region().unwrap_err();
        assert!(matches!(&refused, TlsError::Regions { names } if names.len() == 2), "{refused}");
        let none = TlsIdentity::from_pem(ca.cert_pem(), ca.cert_pem(), ca.key_pem()).unwrap();
        assert!(none.region().is_err());
    }
}

//! Reads a node's certificates, and checks them against each other and the configuration.

use std::path::Path;
use std::time::Duration;

use anabranch_gossip::{LiveTls, TlsError, TlsIdentity, region_server_name};
use tokio::time::sleep;

use super::{Inner, Node};
use crate::config::{ConfigError, Tls, ValidConfig};
use crate::env::blocking;

const SEE: &str = "see docs/runbooks/certificates.md";
/// Pause between two looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time before the end of a certificate at which the node begins to warn.
const SOON: Duration = Duration::from_secs(30 * 24 * 3600);

/// Certificates that prove the identity of this node, to other regions and to its own.
#[derive(Debug)]
pub struct Certificates(TlsIdentity);

impl Certificates {
    /// Reads the files that the configuration names.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] with the key whose file cannot be used, and the reason: the file cannot be
    /// read, belongs to another region, or certificate and key do not match.
    pub fn read(config: &ValidConfig) -> Result<Self, ConfigError> {
        let tls = &config.tls;
        let of_file = |error| wrong(tls, &error);
        let identity = TlsIdentity::from_files(&tls.ca, &tls.cert, &tls.key).map_err(of_file)?;
        let mut identity = identity
            .trusting(tls.client_ca.as_deref(), tls.withdrawn.as_deref())
            .map_err(of_file)?;
        if let Some((cert, key)) = tls.api_cert.as_ref().zip(tls.api_key.as_ref()) {
            identity = identity.with_api_certificate(cert, key).map_err(of_file)?;
        }
        let server_name = region_server_name(&config.region);
        let region = identity.region().map_err(of_file)?;
        if region != config.region {
            let allowed = format!(
                "the certificate names region {region}, but this node belongs to region {}; it must \
                 contain the DNS name {server_name}",
                config.region
            );
            return Err(ConfigError::invalid("tls.cert", tls.cert.display(), allowed));
        }
        identity.server_config().map_err(of_file)?;
        Ok(Self(identity))
    }

    pub fn live(self) -> LiveTls {
        self.0.into()
    }

    /// Checks that other nodes would accept the certificate now.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`]: the certificate is not valid at this time, or not signed by the authority.
    pub fn check(&self, config: &ValidConfig) -> Result<(), ConfigError> {
        self.0.check(Duration::ZERO).map_err(|error| wrong(&config.tls, &error))
    }

    /// Checks that `tls.api-cert` is still valid at the time `ahead` from now.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`]: it expires before, or one of its intermediates does.
    pub fn check_api(&self, config: &ValidConfig, ahead: Duration) -> Result<(), ConfigError> {
        let file = config.tls.api_cert.as_ref().filter(|_| self.0.api_expires_within(ahead));
        let Some(file) = file else { return Ok(()) };
        let problem = match ahead.as_secs().div_ceil(86_400) {
            0 => "has expired".to_owned(),
            days => format!("expires within {days} days"),
        };
        Err(ConfigError::invalid("tls.api-cert", file.display(), problem))
    }

    /// Logs a warning if the certificate has expired or expires soon. The node starts anyway: other nodes do
    /// not talk to it, but clients may, and the clock of this machine may be wrong instead.
    pub(super) fn watch_their_end(&self, config: &ValidConfig) -> Result<(), ConfigError> {
        let cert = config.tls.cert.display();
        match (self.0.check(Duration::ZERO), self.0.check(SOON)) {
            (Err(error @ TlsError::OutOfDate { .. }), _) => {
                tracing::error!(%cert, %error, "other nodes refuse this certificate; {SEE}");
            }
            (Err(error), _) => return Err(wrong(&config.tls, &error)),
            (Ok(()), Err(error)) => {
                tracing::warn!(%cert, %error, "this certificate expires within 30 days; {SEE}");
            }
            (Ok(()), Ok(())) => {}
        }
        Ok(())
    }
}

impl Node {
    /// Uses the certificate files anew whenever they change. Never returns.
    ///
    /// Files count once they were the same at two looks, because they are not replaced all at once.
    pub async fn follow_certificates(&self) {
        let mut in_use = None;
        let mut seen = None;
        let mut said = None;
        loop {
            let node = self.clone();
            let now = Some(blocking(move || hash_of_files(&node.inner.config.tls)).await);
            // The files may have changed since the start, so the first looks read them too. A failure may pass with time.
            if now == seen && now != in_use {
                let node = self.clone();
                let problem = blocking(move || node.reload_certificates()).await.err();
                match &problem {
                    None if in_use.is_none() && said.is_none() => {}
                    None => {
                        tracing::info!("the certificate files have changed, and are in use now")
                    }
                    Some(_) if said == now => {}
                    Some(error) => {
                        tracing::error!(%error, "the certificate files cannot be used; the node keeps its \
                            certificates, and refuses all that tls.revoked may name; {SEE}");
                        let node = self.clone();
                        blocking(move || node.keep_certificates()).await;
                    }
                }
                (in_use, said) = if problem.is_none() { (now, None) } else { (None, now) };
            }
            seen = now;
            sleep(LOOK_EVERY).await;
        }
    }

    /// Continues with the certificates in use. A mistake in one file must not keep a stolen key valid.
    fn keep_certificates(&self) {
        let Inner { config, tls, .. } = &*self.inner;
        let withdrawn = config.tls.withdrawn.as_ref().map_or(Ok(Vec::new()), std::fs::read);
        tls.replace(tls.now().outdated(withdrawn.as_deref().ok()));
    }

    fn reload_certificates(&self) -> Result<(), ConfigError> {
        let Inner { config, tls, .. } = &*self.inner;
        let read = Certificates::read(config)?;
        // A node whose own certificate has expired must still learn of withdrawn ones.
        if tls.now().check(Duration::ZERO).is_ok() {
            read.check(config)?
        } else {
            read.watch_their_end(config)?
        }
        if !tls.now().api_expires_within(Duration::ZERO) {
            read.check_api(config, Duration::ZERO)?;
        }
        tls.replace(read.0);
        Ok(())
    }
}

fn hash_of_files(tls: &Tls) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    let optional = [&tls.api_cert, &tls.api_key, &tls.client_ca, &tls.withdrawn];
    for file in [&tls.ca, &tls.cert, &tls.key].into_iter().chain(optional.into_iter().flatten()) {
        let content = std::fs::read(file);
        hasher.update(&[content.is_ok().into()]).update(&content.unwrap_or_default());
    }
    hasher.finalize()
}

/// Converts an error of a file into one that names the key of the configuration.
fn wrong(tls: &Tls, error: &TlsError) -> ConfigError {
    let is = |path: &Path| match error {
        TlsError::File { file, .. } => file == path,
        TlsError::Pem { what, .. } | TlsError::Certificate { what, .. } => {
            *what == path.display().to_string()
        }
        _ => false,
    };
    let files = [
        ("tls.ca", Some(&tls.ca)),
        ("tls.key", Some(&tls.key)),
        ("tls.api-cert", tls.api_cert.as_ref()),
        ("tls.api-key", tls.api_key.as_ref()),
        ("tls.client-ca", tls.client_ca.as_ref()),
        ("tls.revoked", tls.withdrawn.as_ref()),
    ];
    let named =
        files.into_iter().find_map(|(key, path)| Some((key, path.filter(|path| is(path))?)));
    let (key, path) = named.unwrap_or(if let TlsError::Rustls(_) = error {
        ("tls.key", &tls.key)
    } else {
        ("tls.cert", &tls.cert)
    });
    let problem = match error {
        TlsError::File { source, .. } => format!("cannot be read: {source}"),
        TlsError::Pem { expected, problem, .. } => {
            format!("contains no {expected} in PEM format: {problem}")
        }
        TlsError::Certificate { problem, .. } => format!("cannot be used: {problem}"),
        TlsError::Rustls(problem) => format!("does not belong to tls.cert: {problem}"),
        other => other.to_string(),
    };
    ConfigError::invalid(key, path.display(), problem)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use anabranch_core::RegionName;
    use anabranch_gossip::DevCa;

    use super::*;
    use crate::config::{Config, Member};

    /// Creates certificates of the regions `eu` and `us`, and some of another authority.
    fn folder() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (folder, regions) in [("", &["eu", "us"][..]), ("other", &["eu"])] {
            let folder = dir.path().join(folder);
            let ca = DevCa::load_or_generate(&folder).unwrap();
            for region in regions {
                let issued = ca.issue(&RegionName::new(region).unwrap(), &[]).unwrap();
                let cert = format!("{region}.pem");
                let key = format!("{region}-key.pem");
                issued.write(&folder.join(cert), &folder.join(key)).unwrap();
            }
        }
        std::fs::write(dir.path().join("empty.pem"), "").unwrap();
        dir
    }

    fn config(tls: Tls) -> ValidConfig {
        let address = |port: u16| format!("127.0.0.1:{port}");
        let node = Member { id: 1, api: address(1), raft: address(2), gossip: address(3) };
        let cluster = "test".into();
        let region = "eu".into();
        let config =
            Config { cluster, region, node: 1, tls, nodes: vec![node], ..Config::default() };
        config.validate().unwrap()
    }

    #[test]
    fn an_unusable_file_is_reported_with_its_key_and_the_reason() {
        let dir = folder();
        let check = |ca: &str, cert: &str, key: &str| {
            let [ca, cert, key] = [ca, cert, key].map(|file| dir.path().join(file));
            let config = config(Tls { ca, cert, key, ..Tls::default() });
            let checked = Certificates::read(&config).and_then(|read| read.check(&config));
            checked.map_err(|error| error.to_string())
        };
        assert_eq!(check("ca.pem", "eu.pem", "eu-key.pem"), Ok(()));
        for (files, key, says) in [
            (["none.pem", "eu.pem", "eu-key.pem"], "tls.ca", "cannot be read: No such file"),
            (["ca.pem", "none.pem", "eu-key.pem"], "tls.cert", "cannot be read: No such file"),
            (["ca.pem", "eu.pem", "none.pem"], "tls.key", "cannot be read: No such file"),
            (["ca.pem", "empty.pem", "eu-key.pem"], "tls.cert", "contains no certificate"),
            (["ca.pem", "eu.pem", "eu.pem"], "tls.key", "contains no private key"),
            (
                ["ca.pem", "us.pem", "us-key.pem"],
                "tls.cert",
                "the certificate names region us, but this node belongs to region eu",
            ),
            (["ca.pem", "eu.pem", "us-key.pem"], "tls.key", "does not belong to tls.cert"),
            (["ca.pem", "other/eu.pem", "other/eu-key.pem"], "tls.cert", "would be refused"),
        ] {
            let error = check(files[0], files[1], files[2]).unwrap_err();
            let file = match key {
                "tls.ca" => files[0],
                "tls.cert" => files[1],
                _ => files[2],
            };
            let path: PathBuf = dir.path().join(file);
            assert!(error.starts_with(&format!("{key} = {}: ", path.display())), "{error}");
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn a_node_with_a_certificate_of_another_authority_does_not_start() {
        let dir = folder();
        let start = |cert: &str, key: &str| {
            let [ca, cert, key] = ["ca.pem", cert, key].map(|file| dir.path().join(file));
            let config = config(Tls { ca, cert, key, ..Tls::default() });
            Certificates::read(&config).unwrap().watch_their_end(&config)
        };
        assert!(start("eu.pem", "eu-key.pem").is_ok());
        assert!(start("other/eu.pem", "other/eu-key.pem").is_err());
    }
}

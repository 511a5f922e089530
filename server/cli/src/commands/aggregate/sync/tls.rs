//! Chooses the protection of a connection from libpq's settings.
//!
//! Source: "SSL Support" in the manual of libpq. Two rules are stricter here: a named CA requires TLS, and `require`
//! verifies as `verify-full` does.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_postgres::config::{ChannelBinding, SslMode};

use super::address::Address;
use super::verifier::{Trust, Verifier};
use crate::commands::WrongUsage;

/// Value of `sslrootcert` that stands for the system's root certificates.
const SYSTEM: &str = "system";
/// Variables with which libpq would refuse some servers. Ignoring one would accept those.
const UNSUPPORTED: [&str; 4] = ["PGSSLCRL", "PGSSLCRLDIR", "PGREQUIRESSL", "PGREQUIREAUTH"];

/// Returns a variable of the environment, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Sets the driver's modes in an address, and returns the settings of TLS. `flag` is `--database-ca`, or its variable.
pub(super) fn configure(address: &mut Address, flag: Option<&Path>) -> Result<ClientConfig> {
    if let Some(name) = UNSUPPORTED.iter().find(|name| variable(name).is_some()) {
        bail!(WrongUsage(format!(
            "{name} is not supported; unset it, and use sslmode=verify-full"
        )));
    }
    if variable("PGCHANNELBINDING").is_some_and(|value| value == "require") {
        address.config.channel_binding(ChannelBinding::Require);
    }
    let inherited = variable("PGSSLROOTCERT").map(PathBuf::from);
    let flag = flag.filter(|file| Some(*file) != inherited.as_deref());
    let own = flag.or(address.sslrootcert.as_deref().map(Path::new));
    let own = own.filter(|file| !file.as_os_str().is_empty());
    let mode = address.sslmode.clone().or_else(|| variable("PGSSLMODE"));
    if mode.as_deref() == Some("disable") && own.is_some() {
        bail!(WrongUsage(
            "a CA of the database is named, but sslmode is disable; remove one of them".into()
        ));
    }
    let (mode, trust) = choose(mode.as_deref(), own.or(inherited.as_deref()))?;
    address.config.ssl_mode(mode);
    let provider = rustls::crypto::ring::default_provider();
    let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
    Ok(ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

fn choose(mode: Option<&str>, ca: Option<&Path>) -> Result<(SslMode, Trust)> {
    let wrong = |problem: String| Err(WrongUsage(problem).into());
    if ca == Some(Path::new(SYSTEM)) {
        return match mode {
            None | Some("verify-full") => Ok((SslMode::Require, Trust::System)),
            Some(weak) => wrong(format!(
                "the system's root certificates need sslmode=verify-full, not {weak}"
            )),
        };
    }
    let checks_name = match mode.unwrap_or("prefer") {
        "disable" => return Ok((SslMode::Disable, Trust::System)),
        // Whoever could forge a certificate could as well say that the server has no TLS.
        "allow" | "prefer" if ca.is_none() => return Ok((SslMode::Prefer, Trust::Anyone)),
        "allow" | "prefer" | "require" | "verify-full" => true,
        "verify-ca" => false,
        other => {
            return wrong(format!(
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full, not {other:?}"
            ));
        }
    };
    let default = env::home_dir().map(|home| home.join(".postgresql/root.crt"));
    let trust = match ca.or(default.as_deref().filter(|file| file.exists())) {
        Some(file) => Trust::Named { certificates: certificates_in(file)?, checks_name },
        None if checks_name => Trust::System,
        // Anyone gets a certificate from a public CA, for a name of their own.
        None => return wrong("sslmode=verify-ca needs a CA; name it with --database-ca".into()),
    };
    Ok((SslMode::Require, trust))
}

fn certificates_in(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let pem = crate::input::read(file)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.with_context(|| format!("read {}", file.display()))?;
    ensure!(!all.is_empty(), "{} has no certificate in PEM format", file.display());
    Ok(all)
}

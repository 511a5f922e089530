//! Connections to PostgreSQL.

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use anabranch_client::system_roots;
use anyhow::{Context, Result, anyhow, ensure};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::commands::WrongUsage;

/// Time after which a silent server counts as gone.
const SILENT_AFTER: Duration = Duration::from_secs(10);
/// A frozen copy would hold the lock on the cursor for ever.
const SETTINGS: &str = "SET idle_in_transaction_session_timeout = '30s'";

/// Address of a database, with the settings of TLS.
pub(super) struct Database {
    config: Config,
    tls: MakeRustlsConnect,
}

impl Database {
    pub(super) fn new(url: &str, ca: Option<&Path>) -> Result<Self> {
        // The certificate is always verified, so these modes are the same here.
        let url = url.replace("sslmode=verify-full", "sslmode=require");
        let mut config: Config = url.parse().map_err(|error: Error| {
            let cause = error.source().map(|cause| format!(" ({cause})")).unwrap_or_default();
            WrongUsage(format!(
                "--database is not an address such as postgres://user@host/shop{cause}"
            ))
        })?;
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(SILENT_AFTER);
        }
        if config.get_tcp_user_timeout().is_none() {
            config.tcp_user_timeout(SILENT_AFTER).keepalives_idle(SILENT_AFTER);
        }
        if config.get_application_name().is_none() {
            config.application_name("anabranch");
        }
        // Of several hosts, only the primary is of use.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        let tls =
            ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots(ca)?)
                .with_no_client_auth();
        Ok(Self { config, tls: MakeRustlsConnect::new(tls) })
    }

    pub(super) async fn connect(&self) -> Result<Client, Error> {
        let (client, connection) = self.config.connect(self.tls.clone()).await?;
        // It ends with the client, which also reports its errors.
        tokio::spawn(connection);
        client.batch_execute(SETTINGS).await?;
        Ok(client)
    }
}

fn roots(ca: Option<&Path>) -> Result<RootCertStore> {
    let Some(file) = ca else { return Ok(RootCertStore { roots: system_roots().to_vec() }) };
    let pem = crate::input::read(file)?;
    let certificates =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(
        certificates.with_context(|| format!("read {}", file.display()))?,
    );
    ensure!(!roots.is_empty(), "{} has no certificate in PEM format", file.display());
    Ok(roots)
}

/// Returns true if a new connection may succeed: the server is away, busy or no longer the primary, or the table was dropped.
pub(super) fn may_pass(error: &Error) -> bool {
    error.code().is_none_or(|state| {
        ["08", "25", "40", "53", "55", "57", "58"].contains(&class(state))
            || *state == SqlState::UNDEFINED_TABLE
            // Another copy has created the table at the same time.
            || *state == SqlState::DUPLICATE_TABLE
    })
}

/// Returns true if the server has refused a value, such as a text with the character U+0000.
pub(super) fn is_of_a_value(error: &Error) -> bool {
    error.code().is_some_and(|state| ["22", "54"].contains(&class(state)))
}

fn class(state: &SqlState) -> &str {
    state.code().get(..2).unwrap_or_default()
}

/// Returns the error with its cause, and with the remedy if that is a certificate or a constraint.
pub(super) fn explain(error: Error) -> anyhow::Error {
    if let Some(refusal) = error.as_db_error() {
        let is_constraint = class(refusal.code()) == "23";
        let remedy = if is_constraint { "; drop that constraint or index" } else { "" };
        return anyhow!("PostgreSQL: {}{remedy}", refusal.message());
    }
    let cause = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref());
    match cause.and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(tls @ rustls::Error::InvalidCertificate(_)) => {
            anyhow!(
                "PostgreSQL: {tls}; name its CA with --database-ca, or add sslmode=disable to the address"
            )
        }
        _ => anyhow!(error).context("PostgreSQL"),
    }
}

//! Connections to PostgreSQL.

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use anabranch_client::system_roots;
use anyhow::{Context, Result, anyhow, ensure};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;
use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Error, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::commands::WrongUsage;

/// Time after which a silent server counts as gone.
const SILENT_AFTER: Duration = Duration::from_secs(10);

/// Address of a database, with the settings of TLS.
pub(super) struct Database {
    config: Config,
    tls: MakeRustlsConnect,
}

/// Reason why the database has not done its work.
#[derive(Debug, thiserror::Error)]
pub(super) enum DatabaseError {
    #[error(transparent)]
    Driver(#[from] Error),
    #[error("the server has not answered for {0:?}")]
    Silent(Duration),
}

/// Connection on which each statement has a time limit. It keeps no state outside of its transactions, because a pooler
/// may share it.
pub(super) struct Connection {
    client: Client,
    /// Place of its host in the address.
    pub(super) host: usize,
    pub(super) limit: Duration,
}

impl Connection {
    pub(super) async fn query(
        &self,
        sql: &str,
        values: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, DatabaseError> {
        within(self.limit, self.client.query_typed(sql, values)).await
    }

    pub(super) async fn run(&self, sql: &str) -> Result<(), DatabaseError> {
        within(self.limit, self.client.batch_execute(sql)).await
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, DatabaseError> {
    Ok(timeout(limit, call).await.map_err(|_| DatabaseError::Silent(limit))??)
}

impl Database {
    pub(super) fn new(url: &str, ca: Option<&Path>) -> Result<Self> {
        // The certificate is always verified, so these modes are the same here.
        let url = url.replace("sslmode=verify-full", "sslmode=require");
        let config: Config = url.parse().map_err(|error: Error| {
            let cause = error.source().map(|cause| format!(" ({cause})")).unwrap_or_default();
            WrongUsage(format!(
                "--database is not an address such as postgres://user@host/shop{cause}"
            ))
        })?;
        let tls =
            ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots(ca)?)
                .with_no_client_auth();
        Ok(Self { config, tls: MakeRustlsConnect::new(tls) })
    }

    /// Logs in at the first host that is the primary. The driver's own time limit covers only the handshake of TCP.
    pub(super) async fn connect(&self) -> Result<Connection, DatabaseError> {
        let limit = self.config.get_connect_timeout().copied().unwrap_or(SILENT_AFTER);
        let hosts = self.config.get_hosts().len().max(self.config.get_hostaddrs().len());
        let mut host = 0;
        loop {
            match within(limit, at_host(&self.config, host).connect(self.tls.clone())).await {
                Ok((client, connection)) => {
                    // It ends with the client, which also reports its errors.
                    tokio::spawn(connection);
                    return Ok(Connection { client, host, limit });
                }
                Err(error) if host + 1 >= hosts => return Err(error),
                Err(_) => host += 1,
            }
        }
    }
}

/// Returns the settings with only one of their hosts.
fn at_host(all: &Config, nth: usize) -> Config {
    let mut one = Config::new();
    match all.get_hosts().get(nth) {
        Some(Host::Tcp(name)) => _ = one.host(name),
        Some(Host::Unix(path)) => _ = one.host_path(path),
        None => {}
    }
    all.get_hostaddrs().get(nth).map(|address| one.hostaddr(*address));
    all.get_ports().get(nth).or(all.get_ports().first()).map(|port| one.port(*port));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_keepalives_interval().map(|interval| one.keepalives_interval(interval));
    all.get_keepalives_retries().map(|retries| one.keepalives_retries(retries));
    one.application_name(all.get_application_name().unwrap_or("anabranch"))
        .ssl_mode(all.get_ssl_mode())
        .ssl_negotiation(all.get_ssl_negotiation())
        .channel_binding(all.get_channel_binding())
        .keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle())
        .tcp_user_timeout(all.get_tcp_user_timeout().copied().unwrap_or(SILENT_AFTER))
        .target_session_attrs(TargetSessionAttrs::ReadWrite);
    one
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
pub(super) fn may_pass(error: &DatabaseError) -> bool {
    code_of(error).is_none_or(|state| {
        ["08", "25", "40", "53", "55", "57", "58"].contains(&class(state))
            || *state == SqlState::UNDEFINED_TABLE
            // Another copy has created the table at the same time.
            || *state == SqlState::DUPLICATE_TABLE
    })
}

/// Returns true if `jsonb` or an index may have refused a value.
pub(super) fn is_of_a_value(error: &DatabaseError) -> bool {
    code_of(error).is_some_and(|state| ["22", "54"].contains(&class(state)))
}

fn code_of(error: &DatabaseError) -> Option<&SqlState> {
    if let DatabaseError::Driver(error) = error { error.code() } else { None }
}

fn class(state: &SqlState) -> &str {
    state.code().get(..2).unwrap_or_default()
}

/// Returns the error with its cause, and with the remedy if that is a certificate or a constraint.
pub(super) fn explain(error: DatabaseError) -> anyhow::Error {
    let DatabaseError::Driver(error) = error else { return anyhow!("PostgreSQL: {error}") };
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

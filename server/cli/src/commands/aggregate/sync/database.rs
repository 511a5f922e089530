//! Connections to PostgreSQL.

use std::error::Error as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use rustls::CertificateError;
use tokio::time::timeout;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Error, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::Address;
use super::tls;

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

    /// Checks that the database can store every name and value. `SQL_ASCII` stores any bytes.
    pub(super) async fn check_encoding(&self) -> Result<()> {
        let rows = self.query("SELECT current_setting('server_encoding')", &[]).await;
        let encoding: String = rows.map_err(explain)?[0].try_get(0)?;
        ensure!(
            ["UTF8", "SQL_ASCII"].contains(&encoding.as_str()),
            "the database has the encoding {encoding}, which lacks most characters; create one with ENCODING 'UTF8'"
        );
        Ok(())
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
        let mut address = Address::parse(url)?;
        let tls = MakeRustlsConnect::new(tls::configure(&mut address, ca)?);
        let mut config = address.config;
        if let (None, Some(password)) = (config.get_password(), tls::variable("PGPASSWORD")) {
            config.password(password);
        }
        Ok(Self { config, tls })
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
    let address = all.get_hostaddrs().get(nth);
    one.ssl_mode(all.get_ssl_mode());
    match (all.get_hosts().get(nth), address) {
        (Some(Host::Tcp(name)), _) => _ = one.host(name),
        // TLS needs a name.
        (_, Some(address)) => _ = one.host(address.to_string()),
        // As for libpq, a socket of this machine needs no TLS.
        (Some(Host::Unix(path)), None) => _ = one.host_path(path).ssl_mode(SslMode::Disable),
        (None, None) => {}
    }
    address.map(|address| one.hostaddr(*address));
    all.get_ports().get(nth).or(all.get_ports().first()).map(|port| one.port(*port));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_keepalives_interval().map(|interval| one.keepalives_interval(interval));
    all.get_keepalives_retries().map(|retries| one.keepalives_retries(retries));
    one.application_name(all.get_application_name().unwrap_or("anabranch"))
        .ssl_negotiation(all.get_ssl_negotiation())
        .channel_binding(all.get_channel_binding())
        .keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle())
        .tcp_user_timeout(all.get_tcp_user_timeout().copied().unwrap_or(SILENT_AFTER))
        .target_session_attrs(TargetSessionAttrs::ReadWrite);
    one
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
        Some(tls @ rustls::Error::InvalidCertificate(problem)) => {
            anyhow!("PostgreSQL: {tls}; {}", remedy(problem))
        }
        _ => anyhow!(error).context("PostgreSQL"),
    }
}

fn remedy(problem: &CertificateError) -> &'static str {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext,
    };
    match problem {
        NotValidForName | NotValidForNameContext { .. } => {
            "connect by a name that the certificate has, or set sslmode=verify-ca with a private CA"
        }
        Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
            "renew the certificate, or correct the clock"
        }
        _ => "give --database-ca a file with that certificate, or with the one that has signed it",
    }
}

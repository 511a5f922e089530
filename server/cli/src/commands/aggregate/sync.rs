//! `anabranch aggregate sync`.

mod address;
mod database;
mod table;
mod tls;
mod verifier;

use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{AggregateProjection, ProjectionError, ReadError};
use anyhow::{Result, anyhow, bail};
use tokio::time::sleep;

use super::why;
use crate::commands::Exit;
use crate::commands::connect::Connect;
use crate::commands::print::clean;
use crate::commands::stop::Stop;
use database::{Connection, Database, DatabaseError, may_pass};
use table::{Failure, Name, Table};

/// Pause before the next connection to the database.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);
/// Time after which PostgreSQL ends the idle transaction of a copy, so that another one can take over.
const FROZEN_AFTER: Duration = Duration::from_secs(15);

/// Keep a PostgreSQL table equal to the aggregates of a category, until Ctrl-C
///
/// The command creates the table, with the columns stream, version and value (jsonb). After a crash, it continues where the
/// table is. Several copies may run at once. docs/develop/sql.md has an example.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Category, for example `budget`
    category: String,
    /// Address of the database, such as postgres://user:password@host/shop
    #[arg(long, env = "DATABASE_URL", hide_env_values = true, value_name = "URL")]
    database: String,
    /// Require TLS, and trust this certificate of the database or of its CA (PEM file), or `system` for the system's
    /// root certificates
    #[arg(long, env = "PGSSLROOTCERT", value_name = "FILE")]
    database_ca: Option<PathBuf>,
    /// Name of the table, of small letters, digits and '_'. The default is the name of the category
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Addresses of the nodes of another region, separated by commas. They are used while the own region is down. Can be
    /// repeated
    #[arg(long, value_name = "URL")]
    fallback_region: Vec<String>,
    #[command(flatten)]
    connect: Connect,
}

pub async fn run(args: Args) -> Result<Exit> {
    let name = Name::new(args.table.as_deref().unwrap_or(&args.category))?;
    let database = Database::new(&args.database, args.database_ca.as_deref())?;
    let client = args.connect.roaming_client(&args.fallback_region).await?;
    let mut stop = Stop::listen()?;
    let projection = client.aggregate_projection(name.of_cursor(), &args.category);
    let projection = projection.frozen_after(FROZEN_AFTER);
    let syncing = async {
        // A wrong category or permission must leave no table behind.
        match client.changes(&args.category).limit(1).page().await {
            Err(error) if !error.retryable() => return Err(why(error)),
            _ => {}
        }
        let first = database.connect().await.map_err(database::explain)?;
        first.check_encoding().await?;
        println!(
            "{}",
            clean(&format!("copying the aggregates of {} to the table {name}", args.category))
        );
        keep_up(&projection, &database, &name, first).await
    };
    tokio::select! {
        biased;
        () = stop.asked() => Ok(Exit::Done),
        failed = syncing => failed,
    }
}

/// Runs the projection, with a new connection after each failure of the database that may pass.
async fn keep_up(
    projection: &AggregateProjection,
    database: &Database,
    name: &Name,
    first: Connection,
) -> Result<Exit> {
    let mut connected = Ok(first);
    let mut slow = None;
    loop {
        let ended = match connected {
            Ok(mut connection) => {
                // A host that lets the command log in again was not silent. The statement needs more time.
                let host = connection.host;
                let doubled = slow.take().filter(|(at, _)| *at == host).map(|(_, limit)| 2 * limit);
                connection.limit = doubled.unwrap_or(connection.limit);
                let ended = Table::new(connection, name.clone(), projection.clone()).fill().await;
                if let Err(Failure::Database(DatabaseError::Silent(limit))) = ended {
                    slow = Some((host, limit));
                }
                ended
            }
            Err(error) => Err(Failure::Database(error)),
        };
        match ended {
            Ok(()) => return Ok(Exit::Done),
            Err(Failure::Database(error)) if may_pass(&error) => {
                eprintln!("{}; trying again", clean(&format!("{:#}", database::explain(error))));
                projection.show_problem("the database is busy or away; retrying");
            }
            Err(Failure::Database(error)) => return Err(database::explain(error)),
            Err(replaced @ Failure::Replaced) => eprintln!("{replaced}; filling it again"),
            Err(Failure::Projection(ProjectionError::Read(ReadError::Invalid {
                field,
                problem,
            }))) if field == "cursor" => {
                bail!(
                    "the cursor of the table {name} {problem}; choose another table with --table, or drop this one"
                )
            }
            Err(Failure::Projection(ProjectionError::Read(ReadError::Invalid {
                field, ..
            }))) if field == "cursor.installation" => {
                bail!(
                    "the table {name} belongs to another installation; choose another table with --table, or drop this one"
                )
            }
            Err(Failure::Projection(ProjectionError::Read(error))) => return Err(why(error)),
            Err(other) => return Err(anyhow!(other)),
        }
        let connecting = async {
            sleep(RECONNECT_AFTER).await;
            database.connect().await
        };
        connected = projection.report_during(connecting).await;
        if connected.is_ok() {
            eprintln!("connected to PostgreSQL again");
        }
    }
}

//! Keeps the balance of each account in PostgreSQL. Each event counts exactly once, even if this program is
//! killed.
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@localhost cargo run -p anabranch-client --example projection
//! anabranch append account-ada Deposited --data '{"amount": 5}'
//! ```
//!
//! A balance and the cursor change in one transaction, so a crash keeps both changes or neither. A second
//! copy of this program waits, and takes over when the first one ends.

mod shared;

use anabranch_client::{Filter, From};
use anyhow::Context;
use tokio_postgres::NoTls;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, balance BIGINT NOT NULL);
    CREATE TABLE IF NOT EXISTS cursors (projection TEXT PRIMARY KEY, cursor BYTEA NOT NULL)";
const DEPOSIT: &str = "
    INSERT INTO balances VALUES ($1, $2)
    ON CONFLICT (account) DO UPDATE SET balance = balances.balance + excluded.balance";
const LOAD_CURSOR: &str = "SELECT cursor FROM cursors WHERE projection = 'balances'";
const SAVE_CURSOR: &str = "
    INSERT INTO cursors VALUES ('balances', $1)
    ON CONFLICT (projection) DO UPDATE SET cursor = excluded.cursor";

#[derive(serde::Deserialize)]
struct Deposited {
    amount: i64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    let url = std::env::var("DATABASE_URL").context("read DATABASE_URL")?;
    let (mut db, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);

    // The last commit of a killed copy may still be on its way. That copy's connection holds the lock until
    // the commit has ended, so the cursor below is the newest. Do not use a pool that shares connections.
    db.batch_execute("SELECT pg_advisory_lock(hashtext('balances'))").await?;
    db.batch_execute(TABLES).await?;
    let from = match db.query_opt(LOAD_CURSOR, &[]).await? {
        Some(row) => From::saved(row.get(0))?,
        None => From::Start,
    };
    let deposit = db.prepare(DEPOSIT).await?;
    let save_cursor = db.prepare(SAVE_CURSOR).await?;

    let filter = Filter::new().types(["Deposited"]);
    let mut events = client
        .subscribe_category("account")
        .filter(filter)
        .from(from)
        .payloads_required(true)
        .start();
    while let Some(event) = events.next_event().await {
        let event = event?;
        let Deposited { amount } = event.json()?;
        let cursor = events.cursor().context("the subscription has no cursor")?.encode();

        let transaction = db.transaction().await?;
        transaction.execute(&deposit, &[&event.stream, &amount]).await?;
        transaction.execute(&save_cursor, &[&&cursor[..]]).await?;
        transaction.commit().await?;
    }
    Ok(())
}

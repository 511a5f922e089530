//! Keeps the balance of each account in PostgreSQL. Each event counts exactly once, even if this program is
//! killed, or runs several times.
//!
//! ```sh
//! DATABASE_URL=postgres://postgres@localhost cargo run -p anabranch-client --example projection
//! anabranch append account-ada Deposited --data '{"amount": 5}'
//! ```

mod shared;

use std::time::Duration;

use anabranch_client::{Event, OnError, ReadModel};
use anyhow::{Context, Result};
use tokio_postgres::NoTls;

const TABLE: &str = "
    DROP TABLE IF EXISTS balances;
    CREATE TABLE balances (account TEXT PRIMARY KEY, balance BIGINT NOT NULL)";
const DEPOSIT: &str = "
    INSERT INTO balances VALUES ($1, $2)
    ON CONFLICT (account) DO UPDATE SET balance = balances.balance + excluded.balance";

#[derive(serde::Deserialize)]
enum AccountEvent {
    Deposited { amount: i64 },
}

struct Balances(tokio_postgres::Client);

impl ReadModel for Balances {
    type Error = anyhow::Error;

    async fn query(&mut self, sql: &str) -> Result<Option<String>> {
        Ok(self.0.query_typed(sql, &[]).await?.first().map(|row| row.get(0)))
    }

    async fn reset(&mut self) -> Result<()> {
        Ok(self.0.batch_execute(TABLE).await?)
    }

    async fn apply(&mut self, event: &Event) -> Result<()> {
        if !event.is_forgotten()
            && let Some(AccountEvent::Deposited { amount }) = event.decode()?
        {
            self.0.execute(DEPOSIT, &[&event.stream, &amount]).await?;
        }
        Ok(())
    }

    /// An event that cannot be decoded becomes a dead letter. An error of the database ends the program.
    fn on_error(&mut self, _: &Event, error: &anyhow::Error) -> OnError {
        if error.is::<tokio_postgres::Error>() {
            OnError::Stop
        } else {
            OnError::Park(error.to_string())
        }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = shared::client()?;
    let url = std::env::var("DATABASE_URL").context("read DATABASE_URL")?;
    let (db, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    let projection = client.projection("balances").category("account");
    projection.frozen_after(Duration::from_secs(5)).run(Balances(db)).await
}

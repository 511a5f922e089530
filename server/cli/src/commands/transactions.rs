//! `anabranch transactions`.

use anabranch_client::Client;
use anabranch_client::wire::Transaction;
use anyhow::{Result, bail};
use bytes::Bytes;
use serde_json::json;

use super::Exit;
use super::connect::{Connect, explain};
use super::listing::Listing;
use super::print::utc;

/// List, commit or abort prepared transactions (two-phase commit)
///
/// docs/develop/two-phase-commit.md has an introduction.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the transactions that are in doubt: prepared, but neither committed nor aborted
    List(Listing),
    /// Commit a prepared transaction, which appends its events
    Commit(Named),
    /// Abort a prepared transaction, which discards its events
    Abort(Named),
}

/// Transaction, and the nodes to ask
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name of the transaction; NAME/REGION if several regions have prepared one under that name
    name: String,
    #[command(flatten)]
    connect: Connect,
}

impl Named {
    async fn find(&self) -> Result<(Client, Bytes)> {
        let name = &self.name;
        let client = self.connect.client().await?;
        let mut found = client.in_doubt(name).await.map_err(explain)?;
        let of_user = found.iter().find(|one| one.name.starts_with(&format!("{name}@"))).cloned();
        found.retain(|one| one.name == *name || full_name(one) == *name);
        match &found[..] {
            [] => match of_user {
                Some(one) => {
                    bail!("{name} is in doubt for several users; name one, such as {}", one.name)
                }
                None => bail!("{name} has no transaction in doubt"),
            },
            [one] => Ok((client, one.ticket.clone())),
            [one, ..] => {
                bail!("{name} is in doubt in several regions; name one, such as {}", full_name(one))
            }
        }
    }
}

fn full_name(one: &Transaction) -> String {
    format!("{}/{}", one.name, one.region)
}

/// Runs the subcommand.
pub async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::List(listing) => {
            let all = listing.connect.client().await?.in_doubt("").await.map_err(explain)?;
            listing.heading(&format!("transactions in doubt: {}", all.len()));
            for one in all {
                let prepared = utc(one.unix_ms);
                let json = json!({"name": one.name, "region": one.region, "prepared": prepared});
                listing.print(&format!("{}  prepared at {prepared}", full_name(&one)), &json);
            }
        }
        Command::Commit(named) => {
            let (client, ticket) = named.find().await?;
            client.commit(&ticket).await.map_err(explain)?;
            println!("{} is committed", named.name);
        }
        Command::Abort(named) => {
            let (client, ticket) = named.find().await?;
            client.abort(&ticket).await.map_err(explain)?;
            println!("{} is aborted", named.name);
        }
    }
    Ok(Exit::Done)
}

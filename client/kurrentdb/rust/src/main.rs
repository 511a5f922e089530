//! Runs the tests that the crate `kurrentdb` brings along. `scripts/kurrentdb.sh` puts their files beside this one.

mod common;
mod persistent_subscriptions;
mod streams;

#[tokio::main]
async fn main() -> eyre::Result<()> {
    let address = std::env::args().nth(1).ok_or_else(|| eyre::eyre!("pass a connection string"))?;
    let client = kurrentdb::Client::new(address.parse()?)?;
    streams::tests(client.clone()).await?;
    persistent_subscriptions::tests(client).await?;
    println!("the tests of streams and of persistent subscriptions pass");
    Ok(())
}

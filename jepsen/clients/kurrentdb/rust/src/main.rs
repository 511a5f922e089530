//! Runs the tests that the crate `kurrentdb` brings along. `scripts/kurrentdb.sh` puts their files beside this one.

mod common;
mod persistent_subscriptions;
mod streams;

#[tokio::main]
async fn main() -> eyre::Result<()> {
    let client = |nth: usize| -> eyre::Result<kurrentdb::Client> {
        let address = std::env::args().nth(nth);
        let address = address.ok_or_else(|| eyre::eyre!("pass two connection strings"))?;
        Ok(kurrentdb::Client::new(address.parse()?)?)
    };
    // One test sets `$acl`, which nodes with access control refuse. So the first nodes have none.
    streams::tests(client(1)?).await?;
    persistent_subscriptions::tests(client(2)?).await?;
    println!("the tests of streams and of persistent subscriptions pass");
    Ok(())
}

//! A node that lies to other regions. The harness starts itself as such a node, so the server needs no switch for it.

use std::path::PathBuf;
use std::sync::Arc;

use anabranch_server::config::Config;
use anabranch_server::env::OffsetClock;
use anabranch_server::node::{Environment, Node};
use anabranch_workload::liar::Liar;

/// Arguments that `anabranch serve` gets from the harness.
#[derive(Debug, clap::Args)]
pub struct Serve {
    #[arg(long)]
    config: PathBuf,
    #[arg(long)]
    test_clock_offset: PathBuf,
}

/// Runs the node until it is killed.
///
/// # Errors
/// The node cannot start, or cannot continue.
pub async fn serve(Serve { config, test_clock_offset }: Serve) -> anyhow::Result<()> {
    let config = Config::read(&config)?.validate()?;
    let seed = config.node().0;
    let environment = Environment {
        clock: Arc::new(OffsetClock::follow(test_clock_offset)?),
        tell: Arc::new(move |honest| Liar::over(honest, seed, || true)),
        ..Environment::system()
    };
    anyhow::bail!(Node::start(config, environment).await?.failed().await)
}

//! Measures appends with fresh event ids beside another binary, as the stored ids grow.

use std::path::PathBuf;

use anabranch_client::{Client, EventId, event};
use anyhow::Context as _;
use clap::Args;
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::processes::Launch;
use crate::spread::Spread;
use crate::target::{Target, scratch};

const WRITERS: u64 = 8;
const ROUNDS: usize = 7;
/// Events in one append, and appends of each writer in one round.
const SHAPES: [(u64, u64); 2] = [(1, 2_000), (100, 400)];

/// Settings of the measurement.
#[derive(Debug, Clone, Args)]
pub struct IdsArgs {
    /// Binary to compare with, such as that of the last release
    #[arg(long, value_name = "BINARY")]
    beside: PathBuf,
    /// Millions of stored ids at which to measure
    #[arg(long, value_delimiter = ',', default_value = "2,20")]
    millions: Vec<u64>,
}

/// One node, and its writers' source of ids.
struct Node {
    target: Target,
    random: SmallRng,
    stored: u64,
}

/// Prints the CPU of this build's node, over that of the other binary.
///
/// # Errors
/// A node does not start, or an append fails.
pub async fn run(args: &IdsArgs) -> anyhow::Result<()> {
    let folders = [scratch(None)?, scratch(None)?];
    let first_port = Launch::default().first_port + 1_000;
    let other = Launch { binary: Some(args.beside.clone()), first_port, ..Launch::default() };
    let mut nodes = Vec::new();
    for (folder, launch) in folders.iter().zip([Launch::default(), other]) {
        let target = Target::launch(1, 1, folder.path(), launch)?;
        target.ready().await?;
        nodes.push(Node { target, random: SmallRng::seed_from_u64(1), stored: 0 });
    }
    println!("| stored ids | events in an append | CPU ÷ the other binary |\n|---|---|---|");
    for millions in &args.millions {
        for node in &mut nodes {
            let missing = (millions * 1_000_000).saturating_sub(node.stored);
            node.append(100, missing / 100 / WRITERS).await?;
        }
        for (batch, appends) in SHAPES {
            let mut ratios = Vec::new();
            for _ in 0..ROUNDS {
                let own = nodes[0].append(batch, appends).await?;
                ratios.push(own / nodes[1].append(batch, appends).await?);
            }
            println!(
                "| {millions} million | {batch} | {} |",
                Spread::of(ratios).context("no round")?
            );
        }
    }
    Ok(())
}

impl Node {
    /// Returns the seconds of CPU that the node has needed.
    async fn append(&mut self, batch: u64, appends: u64) -> anyhow::Result<f64> {
        let (client, before) = (self.target.client(0)?, self.target.used()?);
        let writers = (0..WRITERS).map(|_| write(&client, self.random.random(), batch, appends));
        try_join_all(writers).await?;
        self.stored += WRITERS * batch * appends;
        Ok((self.target.used()? - before).nodes.as_secs_f64())
    }
}

async fn write(client: &Client, seed: u64, batch: u64, appends: u64) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed);
    for _ in 0..appends {
        let stream = format!("sent-{}", random.random_range(0..1_000));
        let sent = |_| event("Sent").id(EventId(random.random())).payload(&[b'7'; 64][..]);
        let events = Vec::from_iter((0..batch).map(sent));
        client.append(stream, events).await?;
    }
    Ok(())
}

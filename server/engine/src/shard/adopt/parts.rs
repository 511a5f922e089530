//! Turns the chunks of a snapshot into entries, with the keys and the resident payloads that their events need.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_base::keys::{Name, names_in};
use anabranch_core::region::Outcome;
use anabranch_core::{Bundle, Command, Incarnation, RegionName};
use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use tokio::time::sleep;

use super::Taker;
use super::wire::Part;
use crate::shard::keys;
use crate::shard::payloads::Supply;
use crate::shard::snapshot::Chunk;

/// Size at which a chunk that grows by payloads is split.
const PART_BYTES: usize = 1024 * 1024;
/// Pause before silent holders are asked again.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Entries of one snapshot.
pub(super) struct Parts<'a> {
    taker: &'a Taker,
    giver: &'a RegionName,
    /// Numbers of chunks taken, and of entries proposed. They differ once a chunk was split.
    taken: u64,
    proposed: u64,
}

impl<'a> Parts<'a> {
    pub(super) fn new(taker: &'a Taker, giver: &'a RegionName) -> Self {
        Self { taker, giver, taken: 0, proposed: 0 }
    }

    /// Proposes the next chunk. Waits for as long as its payloads do.
    pub(super) async fn push(&mut self, encoded: Bytes) -> Result<()> {
        let bytes = encoded.clone();
        let (number, chunk, names) = blocking(move || {
            let (number, chunk) = Chunk::decode(bytes)?;
            keys_in(&chunk).map(|names| (number, chunk, names))
        })
        .await?;
        ensure!(number == self.taken, "a chunk is missing or repeated");
        self.taken += 1;
        let Taker { state, inlet, gossip, .. } = self.taker;
        let gossip = Arc::downgrade(gossip);
        let supply = Supply::for_bundles(state, &inlet.waits, &gossip, bundles_in(&chunk));
        match (chunk, supply) {
            (Chunk::Commands(commands), Some(supply)) => {
                self.push_completed(commands, supply).await
            }
            _ if number == self.proposed => self.propose_chunk(encoded, names).await,
            (chunk, _) => self.push_anew(chunk).await,
        }
    }

    /// Makes the log continue from the snapshot.
    pub(super) async fn end(mut self, incarnation: Incarnation) -> Result<()> {
        self.propose(Part::End(incarnation), &[]).await
    }

    /// Gives each bundle a command of its own: with all payloads, one command of the giver may be larger than an entry.
    async fn push_completed(
        &mut self,
        commands: Vec<Command>,
        mut supply: Supply<'_>,
    ) -> Result<()> {
        let mut ready = Vec::new();
        let mut bytes = 0;
        for command in commands {
            let Command::Import { mut position, bundles, digests } = command else {
                bail!("it has a command that is not an import");
            };
            for mut placed in bundles {
                placed.bundle = loop {
                    match supply.complete(&placed.bundle).await {
                        Ok(bundle) => break bundle,
                        Err(_) => sleep(ASK_EVERY).await,
                    }
                };
                if bytes >= PART_BYTES {
                    self.push_anew(Chunk::Commands(std::mem::take(&mut ready))).await?;
                    bytes = 0;
                }
                bytes += placed.bundle.signed_len();
                let events = u64::from(placed.bundle.header().events);
                ready.push(Command::Import {
                    position,
                    bundles: vec![placed],
                    digests: Vec::new(),
                });
                position = position.saturating_add(events);
            }
            if !digests.is_empty() {
                ready.push(Command::Import { position, bundles: Vec::new(), digests });
            }
        }
        self.push_anew(Chunk::Commands(ready)).await
    }

    /// Proposes a chunk under the next number.
    async fn push_anew(&mut self, chunk: Chunk) -> Result<()> {
        let number = self.proposed;
        let (encoded, names) = blocking(move || (chunk.encode(number), keys_in(&chunk))).await;
        self.propose_chunk(encoded, names?).await
    }

    async fn propose_chunk(&mut self, encoded: Bytes, names: BTreeSet<Name>) -> Result<()> {
        let Taker { state, raft, gossip, .. } = self.taker;
        let listed = Vec::from_iter(names.iter().cloned());
        keys::fetch_named(state, &Arc::downgrade(gossip), self.giver, raft.shard(), names).await?;
        self.propose(Part::Chunk(encoded), &listed).await
    }

    async fn propose(&mut self, part: Part, keys: &[Name]) -> Result<()> {
        let Taker { log, raft, term, .. } = self.taker;
        ensure!(log.lack().is_none(), "the disk of the leader has no room");
        let command = part.command(self.proposed, keys);
        self.proposed += 1;
        match raft.propose_in(*term, command).await?.outcome {
            Outcome::Accepted => Ok(()),
            Outcome::Refused(refused) => bail!(refused),
        }
    }
}

fn bundles_in(chunk: &Chunk) -> impl Iterator<Item = &Bundle> {
    let commands = if let Chunk::Commands(commands) = chunk { &commands[..] } else { &[] };
    commands.iter().flat_map(Command::bundles).map(|placed| &placed.bundle)
}

/// Returns the keys that the events of a chunk need. Also checks the events, because nodes trust their own log.
fn keys_in(chunk: &Chunk) -> Result<BTreeSet<Name>> {
    let mut names = BTreeSet::new();
    for bundle in bundles_in(chunk) {
        bundle.try_look()?;
        names.extend(names_in(bundle));
    }
    Ok(names)
}

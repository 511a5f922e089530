//! Turns the chunks of a snapshot into entries, with the keys and the resident payloads that their events need.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_base::keys::{Keys, Name, names_in};
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Outcome;
use anabranch_core::{Bundle, Command, Incarnation, RegionName};
use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use tokio::time::sleep;

use super::Taker;
use super::archive::OldEvents;
use crate::apply::adoption::part::Part;
use crate::apply::snapshot::Chunk;
use crate::exchange::keys;
use crate::exchange::payloads::Supply;

/// Size at which a chunk that grows by payloads is split.
const PART_BYTES: usize = 1024 * 1024;
/// Most keys that one entry names without their events.
const KEYS_IN_AN_ENTRY: usize = 2_048;
/// Pause before silent holders are asked again.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Entries of one snapshot.
pub(super) struct Parts<'a> {
    taker: &'a Taker,
    giver: &'a RegionName,
    incarnation: Incarnation,
    /// Numbers of chunks taken, and of entries proposed. They differ once a chunk was split.
    taken: u64,
    proposed: u64,
    /// Present if the log has an archive.
    old: Option<OldEvents<'a>>,
    /// True once all further commands become entries.
    is_recent: bool,
}

impl<'a> Parts<'a> {
    /// Begins a snapshot from which the log continues with `incarnation`.
    pub(super) fn new(taker: &'a Taker, giver: &'a RegionName, incarnation: Incarnation) -> Self {
        let old = OldEvents::new(taker, incarnation);
        Self { taker, giver, incarnation, taken: 0, proposed: 0, is_recent: old.is_none(), old }
    }

    /// Proposes the next chunk. Waits for as long as its payloads do.
    pub(super) async fn push(&mut self, encoded: Bytes) -> Result<()> {
        let bytes = encoded.clone();
        let (number, chunk, names) = blocking(move || {
            let (number, chunk) = Chunk::decode(bytes)?;
            keys_in(commands_in(&chunk)).map(|names| (number, chunk, names))
        })
        .await?;
        ensure!(number == self.taken, "a chunk is missing or repeated");
        self.taken += 1;
        let Taker { state, inlet, gossip, .. } = self.taker;
        let gossip = Arc::downgrade(gossip);
        match &chunk {
            Chunk::State(bytes) => self.old.iter_mut().for_each(|old| old.push_base(bytes)),
            Chunk::End => self.end_old().await?,
            Chunk::Begin { .. } | Chunk::Heads(_) | Chunk::Commands(_) => {}
            _ => bail!("it has a chunk that only makes sense within its own region"),
        }
        let bundles = bundles_in(commands_in(&chunk));
        let supply = Supply::for_bundles(state, &inlet.waits, &gossip, bundles);
        match (chunk, supply) {
            (Chunk::Commands(commands), Some(supply)) => {
                self.push_completed(commands, supply).await
            }
            (Chunk::Commands(commands), None) if !self.is_recent => {
                self.push_commands(commands).await
            }
            _ if number == self.proposed => self.propose_chunk(encoded, names).await,
            (chunk, _) => self.push_anew(chunk).await,
        }
    }

    /// Makes the log continue from the snapshot.
    pub(super) async fn end(mut self) -> Result<()> {
        self.old.take().into_iter().for_each(OldEvents::keep);
        self.propose(Part::End(self.incarnation), &[]).await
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
                    self.push_commands(std::mem::take(&mut ready)).await?;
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
        self.push_commands(ready).await
    }

    /// Writes commands into the archive, and proposes those from the first recent one on.
    async fn push_commands(&mut self, mut commands: Vec<Command>) -> Result<()> {
        if let Some(old) = self.old.as_mut().filter(|_| !self.is_recent) {
            let recent =
                commands.split_off(commands.iter().take_while(|it| old.is_old(it)).count());
            let (names, moving) = blocking(move || (keys_in(&commands), commands)).await;
            self.taker.fetch_keys(self.giver, names?).await?;
            if !moving.is_empty() {
                old.push(moving).await?;
            }
            if recent.is_empty() {
                return Ok(());
            }
            self.end_old().await?;
            commands = recent;
        }
        self.push_anew(Chunk::Commands(commands)).await
    }

    /// Proposes the names of the parts in the archive, unless that is done.
    async fn end_old(&mut self) -> Result<()> {
        let was_recent = std::mem::replace(&mut self.is_recent, true);
        let Some(old) = self.old.as_mut().filter(|_| !was_recent) else { return Ok(()) };
        let Some(archived) = old.finish().await? else { return Ok(()) };
        self.propose_all_keys().await?;
        for chunk in archived.into_chunks() {
            self.push_anew(chunk).await?;
        }
        Ok(())
    }

    /// Lets Raft send all keys along with empty chunks. Only the events in the archive could tell which keys they need.
    async fn propose_all_keys(&mut self) -> Result<()> {
        let keys = self.taker.state.keys().filter(|_| !planted::is(Bug::ArchivedKeysNotSent));
        let Some(mut pages) = keys.cloned().map(Keys::all_names) else { return Ok(()) };
        loop {
            let page;
            (page, pages) = blocking(move || (pages.next(), pages)).await;
            let Some(names) = page.transpose()? else { return Ok(()) };
            for some in names.chunks(KEYS_IN_AN_ENTRY) {
                let empty = Chunk::Commands(Vec::new()).encode(self.proposed);
                self.propose(Part::Chunk(empty), some).await?;
            }
        }
    }

    /// Proposes a chunk under the next number.
    async fn push_anew(&mut self, chunk: Chunk) -> Result<()> {
        let number = self.proposed;
        let (encoded, names) =
            blocking(move || (chunk.encode(number), keys_in(commands_in(&chunk)))).await;
        self.propose_chunk(encoded, names?).await
    }

    async fn propose_chunk(&mut self, encoded: Bytes, names: BTreeSet<Name>) -> Result<()> {
        let listed = Vec::from_iter(names.iter().cloned());
        self.taker.fetch_keys(self.giver, names).await?;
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

impl Taker {
    async fn fetch_keys(&self, giver: &RegionName, names: BTreeSet<Name>) -> Result<()> {
        let gossip = Arc::downgrade(&self.gossip);
        Ok(keys::fetch_named(&self.state, &gossip, giver, self.raft.shard(), names).await?)
    }
}

fn commands_in(chunk: &Chunk) -> &[Command] {
    if let Chunk::Commands(commands) = chunk { commands } else { &[] }
}

fn bundles_in(commands: &[Command]) -> impl Iterator<Item = &Bundle> {
    commands.iter().flat_map(Command::bundles).map(|placed| &placed.bundle)
}

/// Returns the keys that the events of commands need. Also checks the events, because nodes trust their own log.
fn keys_in(commands: &[Command]) -> Result<BTreeSet<Name>> {
    let mut names = BTreeSet::new();
    for bundle in bundles_in(commands) {
        bundle.try_look()?;
        names.extend(names_in(bundle));
    }
    Ok(names)
}
